//! What the servers are working on: open transactions, who blocks whom, and the costliest statements.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The most statements in a list of the costliest.
pub const COSTLIEST_MAX: usize = 10;

/// A PostgreSQL backend.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ServerProcess {
    /// The member's name, or else the server's address.
    pub server: String,
    /// Process ID.
    pub pid: u32,
}

/// The open transaction of a server process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SessionWork {
    /// Seconds since the transaction began.
    pub age_s: u64,
    /// The wait event of a running statement, such as `Lock:relation`.
    pub wait: Option<String>,
    /// The processes on the same server whose locks it waits for; 0 is a prepared transaction.
    pub blocked_by: Vec<u32>,
    /// The beginning of the running or last statement; null unless the caller is an administrator.
    pub statement: Option<String>,
}

/// A process that blocks others and waits for no lock itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RootBlocker {
    /// The process; its ID is 0 for a prepared transaction.
    pub process: ServerProcess,
    /// Number of sessions that wait for it, directly or not.
    pub sessions: usize,
    /// A description, with the command that ends it.
    pub words: String,
}

/// The totals of one statement on one server, from `pg_stat_statements`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CostlyStatement {
    /// The member's name.
    pub server: String,
    /// Name of the role.
    pub role: String,
    /// Name of the database.
    pub database: String,
    /// Number of executions.
    pub calls: u64,
    /// Their total time.
    pub total_ms: u64,
    /// The `queryid` in `pg_stat_statements`.
    pub query_id: String,
    /// The beginning of the statement; null unless the caller is an administrator.
    pub statement: Option<String>,
}

/// The statements that have taken the most time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Costliest {
    /// At most ten statements, the costliest first.
    pub statements: Vec<CostlyStatement>,
    /// Why statements are missing, and the remedy.
    pub note: Option<String>,
}

impl Costliest {
    /// Adds the answer of another server.
    pub fn merge(&mut self, other: Costliest) {
        self.statements.extend(other.statements);
        self.statements.sort_by_key(|statement| Reverse(statement.total_ms));
        self.statements.truncate(COSTLIEST_MAX);
        self.note = self.note.take().or(other.note);
    }
}

/// The root blockers, beginning with the one that blocks the most sessions.
#[must_use]
pub fn root_blockers(works: &BTreeMap<ServerProcess, SessionWork>) -> Vec<RootBlocker> {
    let mut waiters: BTreeMap<ServerProcess, Vec<&ServerProcess>> = BTreeMap::new();
    for (process, work) in works {
        for &pid in &work.blocked_by {
            waiters.entry(ServerProcess { pid, ..process.clone() }).or_default().push(process);
        }
    }
    let mut roots = Vec::new();
    for root in waiters.keys() {
        if works.get(root).is_some_and(|work| !work.blocked_by.is_empty()) {
            continue;
        }
        let mut behind = BTreeSet::new();
        let mut open = vec![root];
        while let Some(next) = open.pop() {
            for waiter in waiters.get(next).into_iter().flatten() {
                if behind.insert(*waiter) {
                    open.push(waiter);
                }
            }
        }
        let sessions = behind.len();
        roots.push(RootBlocker { process: root.clone(), sessions, words: describe(root, sessions) });
    }
    roots.sort_by_key(|root| Reverse(root.sessions));
    roots
}

fn describe(ServerProcess { server, pid }: &ServerProcess, count: usize) -> String {
    let sessions = if count == 1 { "1 session".into() } else { format!("{count} sessions") };
    match pid {
        0 => format!("A prepared transaction on {server} blocks {sessions}. See pg_prepared_xacts there."),
        _ => format!(
            "Process {pid} on {server} blocks {sessions}. To end it, run there: SELECT pg_terminate_backend({pid})"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_head_of_a_queue_is_a_root_and_a_deadlock_has_none() {
        let waits: [(u32, &[u32]); 7] =
            [(1, &[0]), (2, &[]), (3, &[2]), (4, &[3]), (5, &[3, 4]), (6, &[7]), (7, &[6])];
        let works = waits.map(|(pid, blocked_by)| {
            let work = SessionWork { blocked_by: blocked_by.to_vec(), ..SessionWork::default() };
            (ServerProcess { server: "n1".into(), pid }, work)
        });
        let roots = root_blockers(&works.into());
        let found: Vec<_> = roots.iter().map(|root| (root.process.pid, root.sessions)).collect();
        assert_eq!(found, [(2, 3), (0, 1)]);
        assert!(roots[1].words.starts_with("A prepared transaction on n1 blocks 1 session."));
    }
}
