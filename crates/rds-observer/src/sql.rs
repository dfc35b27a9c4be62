//! Probes one RDS instance with SQL.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::NodeId;
use cluster::rds::{InstanceMembership, Policy, RdsInstance};
use rds::probe::{ProbeError, ProbeLogin, ProbeReply};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Observer;
use crate::watch::PROBE_INTERVALS;

/// How often a new login is tested. The probe's own connection can outlast a password or a permission.
const LOGIN_INTERVAL: Duration = Duration::from_secs(10);
/// An older answer says nothing about the present.
const RECENT: Duration = Duration::from_secs(2);
/// Reported for a listed replica that is neither a standby nor promoted.
const NOT_PHYSICAL: &str =
    "the instance is read-only but not in recovery, so it is not a physical replica and cannot be promoted";

impl Observer {
    /// Probes the instance with SQL until the task is aborted.
    pub(super) async fn probe(self: Arc<Self>, name: NodeId) {
        loop {
            match self
                .recorded(&name)
                .filter(|(i, _)| i.standing == InstanceMembership::Serving && !i.address.is_empty())
            {
                Some(recorded) => {
                    let address = recorded.0.address.clone();
                    if let Err(failure) = self.poll_loop(&name, recorded).await {
                        // The trouble may be this host's own, such as a missing file.
                        let is_rejected =
                            matches!(failure, ProbeError::Trouble(_)) && listens(&address).await;
                        self.watch(&name, |w| match failure {
                            ProbeError::Trouble(_) => {
                                w.silent = Duration::ZERO;
                                if is_rejected {
                                    w.rejected = Some(Instant::now());
                                }
                            }
                            ProbeError::Stopped(_) => w.stopped = Some(Instant::now()),
                            ProbeError::Recovering(_) => w.recovering = Some(Instant::now()),
                            ProbeError::Silent(_) => {}
                        });
                        self.record_error(&name, "sql", Some(failure.to_string()));
                    }
                }
                None => {
                    // An instance that is not being probed does not count as unreachable.
                    self.watch(&name, |w| w.silent = Duration::ZERO);
                    self.record_error(&name, "sql", None);
                }
            }
            self.pause(PROBE_INTERVALS).await;
        }
    }

    /// Polls over one connection until the instance's record, the address of its name or the policy changes.
    async fn poll_loop(&self, name: &NodeId, recorded: (RdsInstance, Policy)) -> Result<(), ProbeError> {
        self.watch(name, |w| w.is_preparing = true);
        let login = ProbeLogin::prepare(&self.aws, &recorded.1, &recorded.0, self.me.as_str()).await;
        self.watch(name, |w| w.is_preparing = false);
        let login = login?;
        let mut moved = JoinSet::new();
        moved.spawn(rds::endpoint::wait_until_moved(recorded.0.address.clone()));
        let probe = login.connect().await?;
        // A server that accepts logins but commits slowly is overloaded, and a promotion would not help.
        self.watch(name, |w| w.silent = Duration::ZERO);
        while self.recorded(name).as_ref() == Some(&recorded) && moved.try_join_next().is_none() {
            let asked = Instant::now();
            let ProbeReply { answer, is_read_only } = probe.query_status().await?;
            // Stay connected to a logical replica, but do not mistake it for a promoted one.
            let is_logical = answer.wrote && is_read_only && !self.may_lead(name);
            self.record_error(name, "sql", is_logical.then(|| NOT_PHYSICAL.into()));
            self.watch(name, |w| {
                let before = std::mem::replace(&mut w.answer, (!is_logical).then_some((answer, asked)));
                if !answer.wrote
                    && before.is_some_and(|(before, at)| before.lsn < answer.lsn && at.elapsed() < RECENT)
                {
                    w.moved = Some(asked);
                }
                w.silent = Duration::ZERO;
            });
            self.pause(PROBE_INTERVALS).await;
        }
        Ok(())
    }

    /// Reports a login that would fail after the next restart of the instance, until the task is aborted.
    pub(super) async fn test_logins(self: Arc<Self>, name: NodeId) {
        loop {
            sleep(LOGIN_INTERVAL).await;
            let is_connected = self.watch(&name, |w| w.answer.is_some_and(|(_, at)| at.elapsed() < RECENT));
            let mut failure = None;
            if let Some((instance, policy)) = self.recorded(&name).filter(|_| is_connected) {
                let test = async {
                    ProbeLogin::prepare(&self.aws, &policy, &instance, self.me.as_str()).await?.test().await
                };
                if let Err(ProbeError::Trouble(why)) = test.await {
                    failure = Some(format!("a new login fails: {why}"));
                }
            }
            self.record_error(&name, "login", failure);
        }
    }
}

async fn listens(address: &str) -> bool {
    matches!(timeout(Duration::from_millis(500), TcpStream::connect(address)).await, Ok(Ok(_)))
}
