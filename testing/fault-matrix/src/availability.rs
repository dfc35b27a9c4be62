//! Checks availability as clients see it: an outage must lead to a failover or a reported cause.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use api::Status;
use drill::load::WriteLoad;
use drill::server::ConnectTarget;
use playground::LocalCluster;
use tokio::time::{sleep, timeout};

/// The longest allowed outage during which no new term begins and the status reports no cause.
pub const UNEXPLAINED_LIMIT: Duration = Duration::from_secs(15);
const VOLUME_PROBLEM: &str = "TAN0681";
/// The status problem codes that count as an explanation for failing commits.
const CAUSES: [&str; 5] = ["TAN0511", "TAN0610", "TAN0626", "TAN0680", VOLUME_PROBLEM];
const INTERVAL: Duration = Duration::from_millis(500);
const ATTEMPT_LIMIT: Duration = Duration::from_secs(3);
const RETURN_LIMIT: Duration = Duration::from_secs(30);
/// The rows are wide, so that the table soon needs space on its volume.
const INSERT: &str = "INSERT INTO logins VALUES (repeat('x', 1900))";

/// The outages and volume problems observed during one cell of the fault matrix.
#[derive(Default)]
pub struct Availability {
    /// The longest outage during which no new term began and the status reported no cause.
    pub unexplained: Duration,
    volume_problems: BTreeSet<String>,
    term: u64,
    /// The commit count and the start of the current unexplained outage, first for new clients and then for
    /// connected ones.
    clients: [(usize, Duration); 2],
}

/// Creates the table of the client that logs in for each commit.
pub async fn prepare(url: &str) -> Result<(), String> {
    let client = ConnectTarget::new(url)?.reach(RETURN_LIMIT).await?;
    client.batch_execute("CREATE TABLE logins (filler text)").await.map_err(|e| e.to_string())
}

/// Waits until a new client can log in and commit.
pub async fn wait_until_commit(server: &ConnectTarget) -> Result<(), String> {
    let retrying = async {
        while !commits(server).await {
            sleep(INTERVAL).await;
        }
    };
    timeout(RETURN_LIMIT, retrying).await.map_err(|_| "a new client cannot commit after the fault".into())
}

async fn commits(server: &ConnectTarget) -> bool {
    let attempt = async { server.connect().await?.batch_execute(INSERT).await.ok() };
    timeout(ATTEMPT_LIMIT, attempt).await == Ok(Some(()))
}

impl Availability {
    /// Observes a new client, the connected clients of `load` and the status, until it is dropped.
    pub async fn watch(
        &mut self,
        stage: &LocalCluster,
        server: &ConnectTarget,
        load: &WriteLoad,
    ) -> Infallible {
        let (began, logins) = (Instant::now(), AtomicUsize::new(0));
        let client = async {
            loop {
                logins.fetch_add(commits(server).await.into(), Ordering::Relaxed);
                sleep(INTERVAL).await;
            }
        };
        let operator = async {
            loop {
                let status = stage.client().current_status().await.unwrap_or_default();
                self.record(began.elapsed(), [logins.load(Ordering::Relaxed), load.acknowledged()], &status);
                sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            never = client => never,
            never = operator => never,
        }
    }

    /// Whether the status reported a fault of a volume of `node`.
    pub fn reported_volume_of(&self, node: &str) -> bool {
        self.volume_problems.iter().any(|what| what.contains(node))
    }

    fn record(&mut self, now: Duration, commits: [usize; 2], status: &Status) {
        let explained = status.term > self.term || status.problems.iter().any(|p| CAUSES.contains(&&*p.code));
        self.term = self.term.max(status.term);
        let volumes = status.problems.iter().filter(|problem| problem.code == VOLUME_PROBLEM);
        self.volume_problems.extend(volumes.map(|problem| problem.what.clone()));
        for ((before, since), commits) in self.clients.iter_mut().zip(commits) {
            if explained || commits > *before {
                (*before, *since) = (commits, now);
            }
            self.unexplained = self.unexplained.max(now - *since);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_counts_as_unexplained_unless_status_shows_a_failover_or_a_cause() {
        // Each case: the commit rates, the term and problem code shown from second 10 on, and the expected
        // length of the unexplained outage.
        for (rates, term, code, expected) in [
            ([1, 1], 0, "", 0),
            ([0, 1], 0, "", 30),
            ([1, 0], 0, "TAN0613", 30),
            ([0, 0], 0, "TAN0680", 9),
            ([0, 0], 1, "", 20),
        ] {
            let problem = cluster::Problem::new(code, "", "");
            let statuses = [Status::default(), Status { term, problems: vec![problem], ..Status::default() }];
            let mut seen = Availability::default();
            for second in 0..=30u8 {
                let commits = rates.map(|rate| rate * usize::from(second));
                seen.record(
                    Duration::from_secs(second.into()),
                    commits,
                    &statuses[usize::from(second >= 10)],
                );
            }
            assert_eq!(seen.unexplained.as_secs(), expected, "{rates:?} {code}");
        }
    }
}
