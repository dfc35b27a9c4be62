//! Checks whether a cluster can follow another, and predicts what its promotion would lose.
//!
//! An unreachable source may still be writing. Its WAL has a known end only if all of its servers confirm its
//! demotion.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use cluster::command::Member;
use cluster::report::{ServerReport, ServerState};
use cluster::standby_cluster::{
    CommitCount, Follows, OTHER_SITE_LEVEL, Promoted, PromotionOrder, Source, SourceEnd, SourceProbe,
    SourceServer, StandbyPhase, WalPoint,
};
use cluster::{ClusterState, Lsn, NodeId};
use jiff::Timestamp;

use super::follow::rebuild_needs_consent;
use crate::state::{ALIVE_MS, ClusterSnapshot};

/// A source cluster is demoted only if its standby cluster lags by at most this much WAL, unless the operator
/// forces it. The value is half of the default WAL retention.
const LAG_BYTES_MAX: u64 = 64 << 20;
/// Describes a source without a primary whose demotion is not confirmed yet. The `tanist site` commands match
/// this text, also across versions, so it cannot be reworded.
pub const UNCONFIRMED: &str = "not all of its servers say that it is demoted for this cluster";

/// Why an operation on a standby cluster is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyError {
    pub code: &'static str,
    pub what: String,
    pub advice: &'static str,
}

fn refuse<T>(code: &'static str, what: String, advice: &'static str) -> Result<T, StandbyError> {
    Err(StandbyError { code, what, advice })
}

/// The most informative probe: that of a primary, or else the one with the most WAL.
pub fn best(looks: impl IntoIterator<Item = SourceProbe>) -> SourceProbe {
    let rank = |look: &SourceProbe| {
        let remote = look.as_ref().ok();
        let known = remote
            .map(|s| (s.primary, s.lineage.timeline, s.end, s.unanimous, s.notice.is_none(), s.streams));
        (known, is_refusal(look))
    };
    looks.into_iter().max_by_key(rank).unwrap_or_else(|| Err("no server is available to query".into()))
}

/// Whether a server answered but the login failed.
fn is_refusal(look: &SourceProbe) -> bool {
    look.as_ref().is_err_and(|why| why.contains("FATAL") || why.contains("certificate"))
}

/// Combines the probe results from all addresses of the source cluster.
///
/// A server's claim to belong to a standby cluster (`notice`) can be stale, because another server might
/// already be promoted. The claim is confirmed only if all servers make it, and is discarded if any server
/// responds without making it.
pub fn gather(source: &Source, looks: &BTreeMap<String, SourceProbe>) -> SourceProbe {
    let mut remote = best(looks.values().cloned())?;
    let direct =
        || looks.iter().filter(|(address, _)| source.servers.contains(address)).map(|(_, look)| look);
    if direct().any(|look| is_refusal(look) || look.as_ref().is_ok_and(|s| s.notice.is_none())) {
        remote.notice = None;
    }
    let same = direct().flatten().filter(|s| s.notice == remote.notice).count();
    remote.unanimous = remote.notice.as_ref().is_some_and(|n| n.servers <= same);
    Ok(remote)
}

/// The WAL position of the last write in either cluster, if `remote` reports that the source cluster now
/// follows this one.
fn claimed_end(state: &ClusterState, follows: &Follows, remote: &SourceServer) -> Option<WalPoint> {
    let notice = remote.notice.as_ref().filter(|n| !remote.primary && n.source == state.cluster)?;
    notice.last_write.max(follows.kept_write()).filter(|last| remote.lineage.timeline <= last.timeline)
}

/// What a probe proves about the end of the source's WAL.
pub(super) fn source_end(state: &ClusterState, follows: &Follows, look: &SourceProbe) -> SourceEnd {
    let Ok(remote) = look else { return SourceEnd::Unknown };
    match claimed_end(state, follows, remote) {
        Some(last) if remote.unanimous => SourceEnd::Final(last.lsn),
        Some(_) => SourceEnd::Unknown,
        None => SourceEnd::Moving(remote.end),
    }
}

/// Checks that `node` can be re-cloned from the source without losing data.
pub(crate) fn reinit(
    snapshot: ClusterSnapshot<'_>,
    follows: &Follows,
    node: &NodeId,
) -> Result<(), StandbyError> {
    let has_trusted_copy = snapshot.state.members.get(node).is_some_and(Member::is_data_voter);
    // Skip a member that is unreachable or has not caught up. Its own agent checks for data loss later.
    let Some((report, _)) = snapshot.reports.get(node).filter(|(_, age)| has_trusted_copy && *age < ALIVE_MS)
    else {
        return Ok(());
    };
    let Some(server) = report.server.as_ref().filter(|s| s.state == ServerState::Standby) else {
        return Ok(());
    };
    let name = &follows.source.cluster;
    match report.source.iter().flatten().find(|s| s.primary) {
        None => {
            let what = format!("{node} cannot reach a primary of '{name}' to clone from");
            refuse("TAN0699", what, "Retry when it is reachable, or after 'tanist site promote'")
        }
        Some(remote) if rebuild_needs_consent(snapshot.state, remote, server) => {
            let what = format!("{node} has writes that are missing from '{name}'");
            refuse("TAN0699", what, "Run 'tanist site follow LINK --rewind' to discard them")
        }
        Some(_) => Ok(()),
    }
}

/// Whether `tanist site follow` would cancel a promotion, which is refused without `force`.
pub fn cancels_promotion(state: &ClusterState, force: bool) -> Result<bool, StandbyError> {
    let promoting = state.standby().is_some_and(|f| f.stage != StandbyPhase::Following);
    if promoting && !force {
        return refuse(
            "TAN0698",
            "this cluster is being promoted".into(),
            "Use --force to cancel the promotion",
        );
    }
    Ok(promoting)
}

/// The running servers of the reachable members for which `count` returns true, except those being rebuilt.
fn servers(snapshot: ClusterSnapshot<'_>, count: fn(&Member) -> bool) -> impl Iterator<Item = &ServerReport> {
    let heard = snapshot.reports.values().filter(|(_, age)| *age < ALIVE_MS).map(|(r, _)| r);
    let whole = heard.filter(move |r| {
        r.promises.rebuilding.is_none() && snapshot.state.member(&r.member).is_some_and(count)
    });
    whole
        .filter_map(|r| r.server.as_ref())
        .filter(|s| matches!(s.state, ServerState::Standby | ServerState::Primary))
}

/// The server's replay position and its timeline. The received position is not used, because it may end in a
/// partial record.
fn replayed(server: &ServerReport) -> WalPoint {
    WalPoint { timeline: server.lineage.owner_of(Lsn(server.replay.0.saturating_sub(1))), lsn: server.replay }
}

/// The server with the most WAL that is to be kept.
fn most_advanced(snapshot: ClusterSnapshot<'_>, count: fn(&Member) -> bool) -> Option<&ServerReport> {
    servers(snapshot, count)
        .max_by_key(|s| (!snapshot.state.has_abandoned(replayed(s).timeline), replayed(s)))
}

/// The member with the most WAL, and the range of it that `remote` lacks, if any.
#[must_use]
pub fn diverged_wal(snapshot: ClusterSnapshot<'_>, remote: &SourceServer) -> Option<(NodeId, Lsn)> {
    let own = servers(snapshot, Member::is_data_voter).max_by_key(|s| replayed(s))?;
    let (node, _) = snapshot.reports.iter().find(|(_, (report, _))| report.server.as_ref() == Some(own))?;
    let shared = remote.shared(&own.lineage, own.replay);
    (shared < own.replay).then(|| (node.clone(), shared))
}

/// Whether following `remote` means giving up a later timeline that this cluster has written, as after a test.
#[must_use]
pub fn abandons_own(state: &ClusterState, remote: &SourceServer) -> bool {
    let has_later = state.own_elections().iter().any(|election| election.tli > remote.lineage.timeline);
    remote.primary && has_later && state.level >= OTHER_SITE_LEVEL
}

/// Says whose commits these are, how many, and from what time.
fn describe(cluster: &str, commits: Option<CommitCount>) -> String {
    let time = |ms: u64| Timestamp::from_second((ms / 1000).cast_signed()).unwrap_or_default();
    match commits {
        Some(CommitCount { count: 0, is_complete: true, .. }) => format!("no commits of '{cluster}'"),
        None | Some(CommitCount { count: 0, .. }) => format!("an unknown number of commits of '{cluster}'"),
        Some(CommitCount { count, first_ms, last_ms, is_complete }) => {
            let (first, last) = (time(first_ms), time(last_ms));
            let when =
                if first == last { format!("at {first}") } else { format!("between {first} and {last}") };
            let more = if is_complete { "" } else { "more than the " };
            format!("{more}{count} commit{} that '{cluster}' made {when}", if count == 1 { "" } else { "s" })
        }
    }
}

/// Describes the effect of following the source cluster, or refuses if WAL would be lost or neither cluster
/// could accept writes. Take `snapshot` before probing the source (`remote`), or a streaming cluster would
/// seem to be ahead of its source. `commits` are those of `diverged_wal`.
pub fn follow(
    snapshot: ClusterSnapshot<'_>,
    source: &Source,
    (remote, commits): (&SourceServer, Option<CommitCount>),
    rewinds: bool,
    force: bool,
) -> Result<String, StandbyError> {
    let (name, writes) = (&source.cluster, snapshot.state.standby().is_none());
    let Some(own) = servers(snapshot, Member::is_data_voter).max_by_key(|s| replayed(s)) else {
        if writes {
            return refuse(
                "TAN0695",
                "PostgreSQL is not running on any member of this cluster".into(),
                "Run 'tanist status' to see the cause",
            );
        }
        let own = snapshot
            .state
            .standby()
            .and_then(Follows::kept_write)
            .filter(|last| rewinds && !remote.has(*last));
        let loss = own.map(|_| format!(", which discards {}", describe(&snapshot.state.cluster, None)));
        return Ok(format!("its members are cloned from '{name}' as needed{}", loss.unwrap_or_default()));
    };
    let follows_us = remote.notice.as_ref().is_some_and(|n| n.source == snapshot.state.cluster);
    if follows_us && !remote.primary && remote.lineage.can_follow(remote.end, &own.lineage) {
        let lag = own.replay.bytes_past(remote.end);
        let lacks = format!(
            "is {lag} bytes of WAL behind{}",
            if remote.streams { "" } else { " and is not streaming" }
        );
        if writes && !force && (lag > LAG_BYTES_MAX || !remote.streams) {
            let advice = "Retry when it has caught up. With --force, neither cluster is writable until then";
            return refuse("TAN0696", format!("'{name}' {lacks}"), advice);
        }
        return Ok(format!(
            "no data is lost, and writes are unavailable until you run 'tanist site promote' on '{name}', \
             which {lacks}"
        ));
    }
    let shared = remote.shared(&own.lineage, own.replay);
    let bytes = own.replay.bytes_past(shared);
    if bytes == 0 && !writes {
        return Ok(format!("'{name}' has all of this cluster's WAL"));
    }
    let commits = describe(&snapshot.state.cluster, commits);
    let ahead = format!(
        "this cluster is ahead of '{name}' by {bytes} bytes of WAL, starting at {shared}, with {commits}"
    );
    let is_own_branch = remote.lineage.timeline < own.lineage.timeline
        && snapshot.state.own_elections().iter().any(|election| election.tli == own.lineage.timeline);
    if remote.lineage.timeline > own.lineage.timeline {
        if !rewinds {
            let advice = "If the applications use the other cluster, save any data that you need, then use --rewind \
                to discard this WAL. If they use this one, and the other was promoted for a test, run \
                'tanist site follow' there instead";
            return refuse("TAN0693", ahead, advice);
        }
    } else if !is_own_branch || !abandons_own(snapshot.state, remote) {
        let advice = "The other cluster is not on a later timeline, and cannot replace this one. Check \
            'tanist status' there";
        return refuse("TAN0693", ahead, advice);
    } else if !(rewinds && force) {
        let advice = "The other cluster is not on a later timeline. If this cluster was promoted only for a test, \
            --rewind --force discards its commits. If the applications use it, keep it as it is";
        return refuse("TAN0693", ahead, advice);
    }
    Ok(format!("its writes after {shared} are discarded: {commits} ({bytes} bytes of WAL so far)"))
}

/// Plans an immediate promotion of this standby cluster, and describes the data loss. Refuses if there is no
/// candidate, or if the loss is avoidable and `force` is not set.
pub fn promote(
    snapshot: ClusterSnapshot<'_>,
    look: &SourceProbe,
    force: bool,
) -> Result<(PromotionOrder, String), StandbyError> {
    let state = snapshot.state;
    let Some(follows) = state.standby() else {
        return refuse(
            "TAN0122",
            "this cluster is not a standby cluster".into(),
            "Run 'tanist status' to see the primary",
        );
    };
    let name = &follows.source.cluster;
    let Some(own) = most_advanced(snapshot, |m| m.is_data_voter() && m.leads()) else {
        let what = "PostgreSQL is not running on any member eligible for promotion".into();
        return refuse("TAN0695", what, "Run 'tanist status' to see the cause");
    };
    let (least, remote) = (replayed(own), look.as_ref().ok());
    let last_write = remote.and_then(|s| claimed_end(state, follows, s)).max(follows.kept_write());
    let end = source_end(state, follows, look);
    let fork = remote
        .filter(|s| state.must_rewind_to(s, &own.lineage, own.end))
        .map(|s| s.shared(&own.lineage, own.end));
    let loss = Promoted {
        term: state.leadership.term,
        source: name.clone(),
        shared: fork.unwrap_or(least.lsn),
        end,
    };
    if let Some(how) = sign_of_life(snapshot, look, end).filter(|_| !force) {
        let advice = "To move the applications, demote it first by running 'tanist site follow' there. With --force, \
             both clusters accept writes (split brain)";
        return refuse("TAN0694", format!("'{name}' {how}"), advice);
    }
    let most = most_advanced(snapshot, Member::is_data_voter).map(replayed).max(last_write);
    if let Some(most) = most.filter(|most| least < *most && !force) {
        let what = format!(
            "WAL exists up to {}, but the best candidate for promotion has replayed only up to {}",
            most.lsn, least.lsn
        );
        let advice = "Retry when replay has caught up. If it cannot, run 'tanist site promote' on the \
             demoted cluster to reopen it without data loss, or use --force here to discard the \
             remaining WAL";
        return refuse("TAN0696", what, advice);
    }
    let mut words = format!("{loss}");
    if end == SourceEnd::Unknown {
        let why = look.as_ref().err().map_or(UNCONFIRMED, String::as_str);
        words += &format!(" ({why})");
        let silent = |n: &NodeId| snapshot.reports.get(n).is_none_or(|(_, age)| *age >= ALIVE_MS);
        for (node, _) in state.members.iter().filter(|(n, m)| m.is_data_voter() && silent(n)) {
            words += &format!("; {node} is unreachable and may have more WAL");
        }
    }
    if state.has_abandoned(least.timeline) {
        words += "; no member has been rewound yet, so the writes of the test are kept";
    } else if follows.reopens(least.timeline) {
        words += &format!("; this reverses the demotion, so '{name}' must not be promoted");
    }
    Ok((PromotionOrder { least, end, fork }, words))
}

/// Whether an operator must confirm the promotion. The only exception is a promotion that follows the
/// source's planned demotion and loses no data.
#[must_use]
pub fn needs_consent(state: &ClusterState, order: PromotionOrder) -> bool {
    let whole = matches!(order.end, SourceEnd::Final(end) if end <= order.fork.unwrap_or(order.least.lsn));
    !whole || state.standby().is_some_and(|f| f.reopens(order.least.timeline))
}

/// Evidence that the source may still accept writes, as a phrase that follows its name.
fn sign_of_life(snapshot: ClusterSnapshot<'_>, look: &SourceProbe, end: SourceEnd) -> Option<String> {
    match look {
        Ok(remote) if remote.primary => Some("still accepts writes".into()),
        Ok(_) => matches!(end, SourceEnd::Moving(_))
            .then(|| format!("is running and may accept writes again: {UNCONFIRMED}")),
        Err(why) if is_refusal(look) => Some(format!("is reachable and may accept writes ({why})")),
        // After it has yielded, a member may stream from another.
        Err(_) if snapshot.state.standby().is_some_and(|follows| !follows.source.has_address()) => None,
        Err(_) => servers(snapshot, Member::is_data_voter)
            .any(|s| s.streaming.is_some())
            .then(|| "still sends WAL".into()),
    }
}
