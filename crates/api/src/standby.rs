//! A standby cluster in `/v1`: the link by which it follows, its verbs, and its part of the status.

use std::collections::BTreeMap;

use cluster::report::{FROM_ARCHIVE, Report, ServerState};
use cluster::standby::{Sight, Source, Stage};
use cluster::{ClusterState, NodeId, Settings};
use serde::{Deserialize, Serialize};

use crate::host_config::check_address;
use crate::status::{REPORT_AGE_MS_MAX, Status};
use crate::verbs::Problem;

/// Refusals of a promotion that may pass: no member is ready, WAL is on its way.
pub const NOT_YET: [&str; 2] = ["TAN0695", "TAN0696"];
/// A promotion may lose something, and that was not accepted.
pub const LOSES: &str = "TAN0697";
/// Most addresses in a link: each is asked by a process of its own.
const ADDRESSES_MAX: usize = 64;

/// All that one cluster needs to follow another. Holds a password, so it has no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Link {
    /// Where it leads.
    pub source: Source,
    /// Of the source's role.
    pub password: String,
    /// The major version of its PostgreSQL.
    pub major: u32,
    /// What a cluster that is made from this link begins with.
    pub settings: Settings,
}

impl Link {
    /// Whether its addresses and settings can be used.
    ///
    /// # Errors
    /// Why not, in words.
    pub fn check(&self) -> Result<(), String> {
        let mut all = self.source.proxies.iter().chain(&self.source.servers);
        if !(1..=ADDRESSES_MAX).contains(&all.clone().count()) {
            return Err(format!("it must have 1 to {ADDRESSES_MAX} addresses"));
        }
        all.try_for_each(|a| check_address(a).map_err(|why| format!("'{a}' can't be an address: {why}")))?;
        self.settings.check().map_err(|why| why.to_string())
    }
}

/// `POST /v1/site/link`; answered by a `Link`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LinkBody {
    /// Name of the cluster that is to follow.
    pub name: String,
    /// Where that one reaches our proxies; empty: on the members' hosts.
    pub proxies: Vec<String>,
    /// Replace the link that was made for it before.
    pub renew: bool,
}

/// `POST /v1/site/follow`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FollowBody {
    /// Whom.
    pub link: Link,
    /// Give up what only this cluster has.
    pub rewind: bool,
    /// Also where the source can't be asked or is far behind, or a promotion is under way.
    pub force: bool,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// `POST /v1/site/promote`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PromoteBody {
    /// Also where it is not known that nothing is lost.
    pub accept_loss: bool,
    /// Also while the source takes writes, or has WAL that could still be had.
    pub force: bool,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// Whom a standby cluster follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceStatus {
    /// Name of that cluster.
    pub cluster: String,
    /// `writable`, `demoted`, `leaderless`, `unreachable` or `not asked yet`.
    pub state: String,
    /// Where it answered.
    pub address: Option<String>,
    /// An operator has asked for this cluster's promotion.
    pub promoting: bool,
}

/// Makes the status of a standby cluster out of one that takes it for a cluster in an election.
pub(crate) fn amend(
    mut status: Status,
    state: &ClusterState,
    reports: &BTreeMap<NodeId, (Report, u64)>,
) -> Status {
    status.promoted = state.promoted.as_ref().map(ToString::to_string);
    let Some(follows) = state.standby() else { return status };
    let fresh = || reports.values().filter(|(_, age)| *age < REPORT_AGE_MS_MAX).map(|(r, _)| r);
    let sights = fresh().filter_map(|r| r.source.as_ref()?.as_ref().ok());
    let sight = sights.max_by_key(|s| (s.primary, s.lineage.timeline, s.end));
    let name = &follows.source.cluster;
    status.problems.retain(|p| !["TAN0610", "TAN0611"].contains(&p.code.as_str()));
    for member in status.members.iter_mut().filter(|m| m.role == "standby") {
        let Some(report) = fresh().find(|r| r.member.node.as_str() == member.name) else { continue };
        let Some(server) = report.server.as_ref().filter(|s| s.state == ServerState::Standby) else {
            if !["stopped", "quarantined"].contains(&member.state.as_str()) {
                status.problems.push(no_wal(report, name, &format!("it is {}", member.state)));
            }
            continue;
        };
        member.lag_bytes = sight.map(|s| s.end.bytes_past(s.shared(&server.lineage, server.end)));
        member.replay_lag_ms = server.streaming.map(|_| server.replay_lag_ms);
        if server.streaming.is_none() && report.progress.as_ref().is_none_or(|p| p.what != FROM_ARCHIVE) {
            member.state = "waiting".to_string();
            let why = match sight {
                Some(s) if !s.primary => "nobody leads there",
                Some(s) if s.has_left(&server.lineage, server.end) => "it has to be rewound",
                Some(s) if s.shared(&server.lineage, server.end) < server.end => "it is ahead",
                Some(s) if server.end < s.oldest => "the WAL that it needs is gone there",
                Some(_) | None => "it is connecting",
            };
            status.problems.push(no_wal(report, name, why));
        }
    }
    let source = SourceStatus {
        cluster: name.clone(),
        state: state_of(sight, fresh().any(|r| r.source.is_some())).to_string(),
        address: sight.map(|s| s.address.clone()),
        promoting: follows.stage != Stage::Following,
    };
    Status { phase: "following".to_string(), degraded: false, source: Some(source), ..status }
}

fn state_of(sight: Option<&Sight>, asked: bool) -> &'static str {
    match sight {
        None if asked => "unreachable",
        None => "not asked yet",
        Some(s) if s.primary => "writable",
        Some(s) if s.notice.is_some() => "demoted",
        Some(_) => "leaderless",
    }
}

fn no_wal(report: &Report, source: &str, why: &str) -> Problem {
    let why = report.source.as_ref().and_then(|look| look.as_ref().err()).map_or(why, String::as_str);
    Problem {
        code: "TAN0690".to_string(),
        what: format!("{} does not stream from '{source}': {why}", report.member.node),
        advice: "look at that cluster and at the line to it; 'tanist site promote --dry-run' says what taking over would lose".to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_unreachable_only_once_it_was_asked() {
        assert_eq!([state_of(None, false), state_of(None, true)], ["not asked yet", "unreachable"]);
    }
}
