//! What the next leader has not, or has and can't let go: unlogged tables, prepared
//! transactions, and work that has been open for long.

use api::diagnostics::{DatabaseDiagnostics, OpenTransaction, PreparedTransaction};
use api::units::span;

use crate::facts::names;
use crate::finding::literal;
use crate::{ClusterFacts, Finding, Severity};

/// A coordinator ends what it has prepared within moments.
const PREPARED_MS_MIN: u64 = 1_000;
/// A client that does nothing in its transaction for longer has forgotten it.
const IDLE_MS_MIN: u64 = 300_000;
/// Work that would be a pity to do again.
const BUSY_MS_MIN: u64 = 3_600_000;

/// Tables that are empty after a failover or a restart.
pub fn unlogged(facts: &ClusterFacts) -> Vec<Finding> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let finding = |d: &DatabaseDiagnostics| {
        let statements: Vec<String> =
            d.unlogged.iter().map(|t| format!("ALTER TABLE {t} SET LOGGED")).collect();
        Finding::harm(
            "TAN0761",
            format!("database {} has unlogged tables: {}", d.name, names(&d.unlogged)),
            "Unlogged tables are emptied by every failover, switchover and restart of the primary, \
             even a clean one.",
            "if the data cannot be regenerated, convert the tables with SET LOGGED, which locks and \
             rewrites each one",
        )
        .run(leader.name, leader.sql(&d.name, &statements))
    };
    leader.server.databases.iter().filter(|d| !d.unlogged.is_empty()).map(finding).collect()
}

/// Prepared transactions that nobody ends.
pub fn prepared(facts: &ClusterFacts) -> Vec<Finding> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let finding = |p: &PreparedTransaction| {
        let gid = literal(&p.gid).trim_start().to_owned();
        let age = span(p.age_ms);
        Finding::harm(
            "TAN0762",
            format!(
                "transaction {gid} in database {} was prepared {age} ago and is still pending",
                p.database
            ),
            "The transaction keeps its locks across failovers and prevents VACUUM from removing dead rows.",
            "resolve it through its transaction manager or, if that is lost, with ROLLBACK PREPARED \
             or COMMIT PREPARED",
        )
        .run(leader.name, leader.sql(&p.database, &[format!("ROLLBACK PREPARED {gid}")]))
    };
    leader.server.prepared.iter().filter(|p| p.age_ms >= PREPARED_MS_MIN).map(finding).collect()
}

/// Transactions that have been open for long: a failover ends them.
pub fn open(facts: &ClusterFacts) -> Vec<Finding> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let finding = |t: &OpenTransaction| {
        let least = if t.idle { IDLE_MS_MIN } else { BUSY_MS_MIN };
        (t.age_ms >= least).then(|| {
            let (level, does) =
                if t.idle { (Severity::Harm, "is idle") } else { (Severity::Remark, "is active") };
            let (role, pid) = (&t.role, t.pid);
            let found = Finding::new(
                "TAN0778",
                level,
                format!(
                    "a transaction of role {role} (pid {pid}) has been open for {} and {does}",
                    span(t.age_ms)
                ),
                "A failover or switchover will roll the transaction back; until then it prevents \
                 VACUUM from removing dead rows.",
                "let the transaction finish before a switchover, or terminate the session if it is \
                 abandoned",
            );
            let end = leader.sql("postgres", &[format!("SELECT pg_terminate_backend({pid})")]);
            if t.idle { found.run(leader.name, end) } else { found }
        })
    };
    leader.server.transactions.iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires_with;

    #[test]
    fn unlogged_tables_become_logged() {
        let found = fires_with(
            unlogged,
            "TAN0761",
            |f| &mut f.server("n1").databases[0].unlogged,
            "public.cache".into(),
        );
        assert!(found[0].command.as_ref().unwrap().contains("ALTER TABLE public.cache SET LOGGED"));
    }

    #[test]
    fn a_prepared_transaction_that_was_left_is_ended() {
        let left = PreparedTransaction { gid: "order-7".into(), database: "app".into(), age_ms: 3_600_000 };
        fires_with(prepared, "TAN0762", |f| &mut f.server("n1").prepared, left);
    }

    #[test]
    fn a_forgotten_transaction_is_ended_and_a_busy_one_is_told_of() {
        let long = |idle: bool| OpenTransaction { pid: 42, role: "app".into(), idle, age_ms: 7_200_000 };
        for (idle, level) in [(true, Severity::Harm), (false, Severity::Remark)] {
            let found = fires_with(open, "TAN0778", |f| &mut f.server("n1").transactions, long(idle));
            assert_eq!((found[0].level, found[0].command.is_some()), (level, idle));
        }
    }
}
