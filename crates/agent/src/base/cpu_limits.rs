//! Which members run under a CPU limit. The kernel can stall such a member as a whole, whatever the priority of
//! its agent, so its heartbeats carry a flag that tells the others how to probe it.

use std::collections::BTreeSet;

use cluster::NodeId;
use cluster::report::Report;
use os::sync::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// A report with the flag, which older agents ignore.
#[derive(Serialize)]
pub(crate) struct Heartbeat<'a> {
    #[serde(flatten)]
    pub report: &'a Report,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cpu_limited: bool,
}

#[derive(Deserialize)]
struct Flag {
    #[serde(default)]
    cpu_limited: bool,
}

/// The members with a limit, including this one.
#[derive(Debug, Default)]
pub(crate) struct CpuLimits {
    members: Mutex<BTreeSet<NodeId>>,
    /// Notified when the main loop runs late, which may be the first sign of a new limit.
    pub recheck: Notify,
}

impl CpuLimits {
    pub fn contains(&self, node: &NodeId) -> bool {
        self.members.lock().contains(node)
    }

    pub fn set(&self, node: &NodeId, limited: bool) {
        if limited {
            self.members.lock().insert(node.clone());
        } else {
            self.members.lock().remove(node);
        }
    }

    pub fn record_heartbeat(&self, from: &NodeId, body: &[u8]) {
        self.set(from, serde_json::from_slice::<Flag>(body).is_ok_and(|flag| flag.cpu_limited));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_carries_the_flag_and_is_still_a_report() {
        let (report, limits) = (Report::first("n1_1".parse().unwrap()), CpuLimits::default());
        for cpu_limited in [true, false] {
            let body = serde_json::to_vec(&Heartbeat { report: &report, cpu_limited }).unwrap();
            assert_eq!(serde_json::from_slice::<Report>(&body).unwrap(), report);
            limits.record_heartbeat(&report.member.node, &body);
            assert_eq!(limits.contains(&report.member.node), cpu_limited);
        }
    }
}
