//! Notices that this member cannot write to the state store.

use std::time::Duration;

use cluster::Time;
use store::StoreStatus;

/// An election of the store's leader takes less.
const LEADERLESS_LIMIT: Duration = Duration::from_secs(5);
const NO_QUORUM: &str = "it is not in contact with a majority of the voting members";

#[derive(Debug, Default)]
pub(crate) struct StoreWatch {
    leaderless_since: Option<Time>,
    has_logged: bool,
    pub error: Option<String>,
}

impl StoreWatch {
    pub fn observe(&mut self, health: &StoreStatus, now: Time) {
        // etcd has no voters here, and logs its own errors.
        let is_leaderless = health.leader == 0 && !health.voters.is_empty();
        self.leaderless_since = is_leaderless.then(|| self.leaderless_since.unwrap_or(now));
        let lacks_quorum = self.leaderless_since.is_some_and(|since| now.since(since) >= LEADERLESS_LIMIT);
        match (std::mem::replace(&mut self.has_logged, lacks_quorum), lacks_quorum) {
            (false, true) => tracing::error!("TAN0223: this agent has no quorum, because {NO_QUORUM}"),
            (true, false) => tracing::info!("this agent has a quorum again"),
            (true, true) | (false, false) => {}
        }
        self.error = health.trouble.clone().or_else(|| lacks_quorum.then(|| NO_QUORUM.into()));
    }
}
