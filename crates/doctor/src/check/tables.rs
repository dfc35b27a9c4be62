//! Checks for unlogged tables, abandoned prepared transactions and long-running transactions.

use api::diagnostics::{DatabaseDiagnostics, OpenTransaction, PreparedTransaction};
use api::units::span;

use crate::finding::literal;
use crate::{ClusterFacts, finding};
use api::units::names;
use cluster::{Problem, Severity};

/// A transaction manager normally resolves a prepared transaction well within this time.
const PREPARED_MS_MIN: u64 = 1_000;
/// An idle transaction of this age is considered abandoned.
const IDLE_MS_MIN: u64 = 300_000;
/// An active transaction of this age is reported, because a failover would discard much work.
const BUSY_MS_MIN: u64 = 3_600_000;

/// Tables that are empty after a failover or a restart.
pub fn unlogged(facts: &ClusterFacts) -> Vec<Problem> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let finding = |d: &DatabaseDiagnostics| {
        let statements: Vec<String> =
            d.unlogged.iter().map(|t| format!("ALTER TABLE {t} SET LOGGED")).collect();
        finding::warning(
            "TAN0761",
            format!("database {} has unlogged tables: {}", d.name, names(&d.unlogged)),
            "Unlogged tables are emptied by every failover, switchover and restart of the primary, \
             even a clean one.",
            "if the data cannot be regenerated, convert the tables with SET LOGGED, which locks and \
             rewrites each one",
        )
        .about("database", &d.name)
        .run(leader.name, leader.sql(&d.name, &statements))
    };
    // The agents' own examination enters no database on the primary.
    let current = facts.standbys().filter(|m| !facts.is_delayed(m.name));
    let source =
        [leader].into_iter().chain(current).find(|m| !m.server.databases.is_empty()).unwrap_or(leader);
    source.server.databases.iter().filter(|d| !d.unlogged.is_empty()).map(finding).collect()
}

/// Reports prepared transactions that were never resolved.
pub fn prepared(facts: &ClusterFacts) -> Vec<Problem> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let finding = |p: &PreparedTransaction| {
        let gid = literal(&p.gid).trim_start().to_owned();
        let age = span(p.age_ms);
        finding::warning(
            "TAN0762",
            format!(
                "transaction {gid} in database {} was prepared {age} ago and is still pending",
                p.database
            ),
            "The transaction keeps its locks across failovers and prevents VACUUM from removing dead rows.",
            "resolve it through its transaction manager or, if that is lost, with ROLLBACK PREPARED \
             or COMMIT PREPARED",
        )
        .about("transaction", &p.gid)
        .run(leader.name, leader.sql(&p.database, &[format!("ROLLBACK PREPARED {gid}")]))
    };
    leader.server.prepared.iter().filter(|p| p.age_ms >= PREPARED_MS_MIN).map(finding).collect()
}

/// Reports long-running transactions, which a failover would roll back.
pub fn open(facts: &ClusterFacts) -> Vec<Problem> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let finding = |t: &OpenTransaction| {
        let least = if t.idle { IDLE_MS_MIN } else { BUSY_MS_MIN };
        (t.age_ms >= least).then(|| {
            let (level, does) =
                if t.idle { (Severity::Warning, "is idle") } else { (Severity::Info, "is active") };
            let (role, pid) = (&t.role, t.pid);
            let found = finding::new(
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
            )
            .about("role", role);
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
    fn unlogged_table_suggests_set_logged() {
        let found = fires_with(
            unlogged,
            "TAN0761",
            |f| &mut f.server("n1").databases[0].unlogged,
            "public.cache".into(),
        );
        assert!(found[0].command.as_ref().unwrap().line.contains("ALTER TABLE public.cache SET LOGGED"));
    }

    #[test]
    fn old_prepared_transaction_is_reported() {
        let left = PreparedTransaction { gid: "order-7".into(), database: "app".into(), age_ms: 3_600_000 };
        fires_with(prepared, "TAN0762", |f| &mut f.server("n1").prepared, left);
    }

    #[test]
    fn only_idle_transactions_get_a_terminate_command() {
        let long = |idle: bool| OpenTransaction { pid: 42, role: "app".into(), idle, age_ms: 7_200_000 };
        for (idle, level) in [(true, Severity::Warning), (false, Severity::Info)] {
            let found = fires_with(open, "TAN0778", |f| &mut f.server("n1").transactions, long(idle));
            assert_eq!((found[0].severity, found[0].command.is_some()), (level, idle));
        }
    }
}
