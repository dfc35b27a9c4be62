//! What a writable cluster does about its standby clusters and its former source.
//!
//! A promoted cluster announces itself on the servers of its former source. A source that was down at the promotion
//! yields before it accepts a write. One that kept running only reports it, because the promotion may be a test.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::standby_cluster::{Announcement, FormerSource, LinkSessions, SourceServer};
use cluster::{ClusterState, NodeId, Problem, Time};

use crate::state::ClusterSnapshot;

/// How long an elected member waits for an announcement. A promoted cluster tries every second.
pub const ANNOUNCEMENT_WAIT: Duration = Duration::from_secs(3);
/// No operator promotes the other site during a shorter outage.
const OUTAGE_MS_MIN: u64 = 10_000;
/// An outage seems to begin this much too early, because the time of the last write is not stored at once.
const OUTAGE_ERROR_MS: u64 = 4_000;
/// A former source that is gone for this long is not expected back.
const WATCHED_MS: u64 = 30 * 24 * 3600 * 1000;
/// A standby cluster reconnects within this time after a failover or a restart.
const SILENCE_LIMIT: Duration = Duration::from_secs(30);
/// An announcement is renewed at once.
const ANNOUNCEMENT_LASTS: Duration = Duration::from_secs(3);
/// The former source is probed at least this often.
const SIGHTING_LASTS: Duration = Duration::from_secs(15);

/// How long the cluster has accepted no writes, if a standby cluster may have been promoted meanwhile. `own_ms` is the
/// measurement of `me`. A member that was away overestimates, so the shortest counts.
#[must_use]
pub fn outage_to_check(snapshot: ClusterSnapshot<'_>, me: &NodeId, own_ms: u64) -> Option<u64> {
    let state = snapshot.state;
    let others = state.members.keys().filter(|node| *node != me).filter_map(|node| snapshot.alive(node));
    let mut lasted_ms = own_ms;
    for report in others {
        match &report.outage {
            Some(outage) => lasted_ms = lasted_ms.min(outage.lasted_ms),
            None if report.up_ms >= OUTAGE_MS_MIN => return None,
            None => {}
        }
    }
    let is_planned = state.cutover.is_some() || state.leadership.target.is_some();
    (!state.links.is_empty() && !is_planned && lasted_ms >= OUTAGE_MS_MIN).then_some(lasted_ms)
}

/// An announcement on any member's server. The promoted cluster does not know the members that joined after its link.
#[must_use]
pub fn announcement(snapshot: ClusterSnapshot<'_>) -> Option<Announcement> {
    let reports = snapshot.state.members.keys().filter_map(|node| snapshot.alive(node));
    reports
        .filter_map(|report| report.server.as_ref()?.links.as_ref()?.announcement.clone())
        .min_by_key(|one| one.age_s)
}

/// Whether the promotion fell into an outage that has lasted `outage_ms`.
#[must_use]
pub fn must_yield(announcement: &Announcement, outage_ms: u64) -> bool {
    announcement.age_s.saturating_mul(1000).saturating_add(OUTAGE_ERROR_MS) <= outage_ms
}

/// The former source, as long as it is to be told of the promotion.
#[must_use]
pub fn watched_source(state: &ClusterState, now_ms: u64) -> Option<&FormerSource> {
    state.former_source.as_deref().filter(|former| now_ms.saturating_sub(former.promoted_ms) < WATCHED_MS)
}

/// What one primary has seen of other clusters.
#[derive(Debug, Default)]
pub struct OtherSites {
    /// When each known link last streamed, or this member became the primary.
    streamed: BTreeMap<String, Time>,
    announced: Option<(String, Time)>,
    former_source: Option<(FormerRole, Time)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FormerRole {
    Writable,
    Demoted,
}

impl OtherSites {
    pub fn observe(&mut self, state: &ClusterState, sessions: &LinkSessions, now: Time) {
        for role in &state.links {
            self.streamed.entry(role.clone()).or_insert(now);
        }
        self.streamed.extend(sessions.streaming.iter().map(|role| (role.clone(), now)));
        if let Some(announcement) = &sessions.announcement {
            self.announced = Some((announcement.cluster.clone(), now));
        }
    }

    /// Forgets the links that were revoked.
    pub fn retain(&mut self, roles: &BTreeSet<String>) {
        self.streamed.retain(|role, _| roles.contains(role));
    }

    pub fn observe_former_source(&mut self, server: &SourceServer, now: Time) {
        if server.primary {
            self.former_source = Some((FormerRole::Writable, now));
        } else if server.notice.is_some() {
            self.former_source = Some((FormerRole::Demoted, now));
        }
    }

    /// The roles of the links that have stopped.
    #[must_use]
    pub fn silent(&self, now: Time) -> BTreeSet<String> {
        let all = self.streamed.iter().filter(|(_, at)| now.since(**at) >= SILENCE_LIMIT);
        all.map(|(role, _)| role.clone()).collect()
    }

    #[must_use]
    pub fn problems(&self, state: &ClusterState, now: Time, now_ms: u64) -> Vec<Problem> {
        let own = &state.cluster;
        let is_recent = |at: Time| now.since(at) < SIGHTING_LASTS;
        if let Some((other, _)) =
            self.announced.as_ref().filter(|(_, at)| now.since(*at) < ANNOUNCEMENT_LASTS)
        {
            let what =
                format!("standby cluster '{other}' was promoted, so both it and '{own}' accept writes");
            return [split_brain(what, other)].into();
        }
        let mut all = Vec::new();
        if let Some((former, (role, _))) =
            state.former_source.as_ref().zip(self.former_source.filter(|(_, at)| is_recent(*at)))
        {
            let other = &former.source.cluster;
            let has_had_time =
                u128::from(now_ms.saturating_sub(former.promoted_ms)) >= SILENCE_LIMIT.as_millis();
            match role {
                FormerRole::Writable => {
                    let what = format!("both '{own}' and its former source '{other}' accept writes");
                    all.push(split_brain(what, other));
                }
                FormerRole::Demoted if state.links.is_empty() && has_had_time => {
                    let what =
                        format!("the former source '{other}' accepts no writes, but does not follow '{own}'");
                    let advice =
                        format!("run 'tanist site link {other}' here, and 'tanist site follow' there");
                    all.push(Problem::new("TAN1302", what, advice).about("cluster", other));
                }
                FormerRole::Demoted => {}
            }
        }
        for role in self.silent(now) {
            let what = format!("the standby cluster that logs in as {role} has stopped streaming");
            let advice = format!(
                "check 'tanist status' there; if it no longer exists, run DROP ROLE {role} on the primary"
            );
            all.push(Problem::new("TAN1301", what, advice).about("link", &role));
        }
        all
    }
}

fn split_brain(what: String, other: &str) -> Problem {
    let advice = "find out which cluster the applications use, and run 'tanist site follow' on the other one; \
        it first counts the commits that would be discarded";
    Problem::new("TAN1300", what, advice).about("cluster", other)
}
