//! Tells the operator what a host or proxy is waiting for, without flooding the log.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use failover::founding::Obstacle;

use agent::membership::admit::shared_secret::AskError;

const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The last message about each seed, and its time.
#[derive(Default)]
pub(super) struct WaitLog(BTreeMap<String, (String, Instant)>);

impl WaitLog {
    pub fn obstacle(&mut self, seed: &str, obstacle: &Obstacle) {
        let message = match obstacle {
            Obstacle::Unreachable(why) => format!("TAN0063: it is unreachable: {why}"),
            Obstacle::WrongSecret => {
                "TAN0064: it has a different secret, or none. Use the same secret file on both hosts".into()
            }
            Obstacle::Differs(difference) => {
                format!("TAN0065: {difference}. Use the same declaration on all hosts")
            }
            Obstacle::DuplicateName(name) => {
                format!("TAN0066: two hosts are named '{name}'. Set TANIST_NAME to a unique name on each")
            }
            Obstacle::OtherHost(name) => format!(
                "TAN0066: host '{name}' responds there, but it is not the one host configured as that seed. Set \
                 TANIST_ADDRESS on each seed to its entry in the seeds"
            ),
            Obstacle::HasData => {
                "TAN0068: it has data but is not a member, so no new cluster is created. Start a \
                 member of its cluster, or move the data away"
                    .into()
            }
            Obstacle::DataElsewhere(name) => format!(
                "TAN0068: member {name} still has this cluster's data, so no new cluster is created. Add its \
                 address to the seeds and restart this host"
            ),
            Obstacle::PledgedElsewhere => {
                "TAN0069: it pledged to a first seed that has since been replaced. If no \
                 cluster exists, remove founding.json from its data directory and restart it"
                    .into()
            }
        };
        self.warn(seed, message);
    }

    pub fn failure(&mut self, seed: &str, why: AskError) {
        match why {
            AskError::Unreachable(why) => self.obstacle(seed, &Obstacle::Unreachable(why)),
            AskError::WrongSecret => self.obstacle(seed, &Obstacle::WrongSecret),
            AskError::Refused(message) => self.warn(seed, message),
        }
    }

    pub fn warn(&mut self, seed: &str, message: String) {
        if self.0.get(seed).is_none_or(|(last, at)| *last != message || at.elapsed() >= REPEAT_INTERVAL) {
            tracing::warn!("waiting for seed {seed}: {message}");
            self.0.insert(seed.to_string(), (message, Instant::now()));
        }
    }
}
