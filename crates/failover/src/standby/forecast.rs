//! Whether a cluster may follow another, and what its promotion would lose: refused at once, or foretold.
//!
//! Never takes silence for a stop: only a source that says it was demoted has a known end.

use alloc::format;
use alloc::string::String;

use cluster::command::Member;
use cluster::report::{ServerReport, ServerState};
use cluster::standby::{Look, Order, Point, Promoted, Sight, Source, SourceEnd};
use cluster::{Lsn, NodeId};

use crate::forecast::{ALIVE_MS, Scene};

/// Why not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Objection {
    /// Its page in `errors/`.
    pub code: &'static str,
    /// What speaks against it.
    pub what: String,
    /// What to do.
    pub advice: &'static str,
}

fn object<T>(code: &'static str, what: String, advice: &'static str) -> Result<T, Objection> {
    Err(Objection { code, what, advice })
}

/// Of several looks the one that knows most: a leader's, else that with the most WAL.
pub fn best(looks: impl IntoIterator<Item = Look>) -> Look {
    let rank =
        |look: &Look| look.as_ref().ok().map(|s| (s.primary, s.lineage.timeline, s.end, s.notice.is_some()));
    looks.into_iter().max_by_key(rank).unwrap_or_else(|| Err("nobody is there to ask".into()))
}

/// The servers that run, of those members that are heard and `count`.
fn servers(scene: Scene<'_>, count: fn(&Member) -> bool) -> impl Iterator<Item = &ServerReport> {
    let heard = scene.reports.values().filter(|(_, age)| *age < ALIVE_MS).map(|(r, _)| r);
    let whole = heard
        .filter(move |r| r.vows.rebuilding.is_none() && scene.state.member(&r.member).is_some_and(count));
    whole
        .filter_map(|r| r.server.as_ref())
        .filter(|s| matches!(s.state, ServerState::Standby | ServerState::Primary))
}

/// What is replayed is whole; what is only received may end within a record.
fn replayed(server: &ServerReport) -> Point {
    Point { timeline: server.lineage.owner_of(Lsn(server.replay.0.saturating_sub(1))), lsn: server.replay }
}

/// What following `source` would come to, in words. `scene` must be from before `sight`, or a cluster that
/// streams would seem to be ahead.
///
/// # Errors
/// This cluster has WAL that it would lose, or nobody would take writes.
pub fn follow(scene: Scene<'_>, source: &Source, sight: &Sight, rewinds: bool) -> Result<String, Objection> {
    let (name, writes) = (&source.cluster, scene.state.standby().is_none());
    let Some(own) = servers(scene, Member::is_data_voter).max_by_key(|s| replayed(s)) else {
        if writes {
            return object("TAN0695", "no server of this cluster runs".into(), "'tanist status' shows why");
        }
        return Ok(format!("its members are copied from '{name}' where they have to be"));
    };
    let follows_us = sight.notice.as_ref().is_some_and(|n| n.source == scene.state.cluster);
    if follows_us && !sight.primary && sight.lineage.can_follow(sight.end, &own.lineage) {
        return Ok(format!(
            "nothing is lost, and no writes are taken until 'tanist site promote' on '{name}'"
        ));
    }
    let shared = sight.shared(&own.lineage, own.replay);
    let bytes = own.replay.bytes_past(shared);
    if bytes == 0 && !writes {
        return Ok(format!("'{name}' has all that is here"));
    }
    let ahead = format!("this cluster is ahead of '{name}' by {bytes} bytes of WAL, from {shared} on");
    if sight.lineage.timeline <= own.lineage.timeline {
        return object("TAN0693", ahead, "That one is on no later timeline: have it follow this one instead");
    }
    if !rewinds {
        return object("TAN0693", ahead, "Save what you need of it; --rewind then gives it up");
    }
    Ok(format!("all that it has from {shared} on is given up, {bytes} bytes of WAL so far"))
}

/// The order for a promotion now, and what it would lose, in words.
///
/// # Errors
/// Nobody could lead; or, unless `force`, more would be lost than has to be.
pub fn promote(scene: Scene<'_>, look: &Look, force: bool) -> Result<(Order, String), Objection> {
    let state = scene.state;
    let Some(follows) = state.standby() else {
        return object("TAN0122", "this is no standby cluster".into(), "'tanist status' shows who leads");
    };
    let name = &follows.source.cluster;
    let Some(own) = servers(scene, |m| m.is_data_voter() && m.leads()).max_by_key(|s| replayed(s)) else {
        return object(
            "TAN0695",
            "no member that may lead has a copy that runs".into(),
            "'tanist status' shows why",
        );
    };
    let (least, sight) = (replayed(own), look.as_ref().ok());
    let notice =
        sight.filter(|s| !s.primary).and_then(|s| s.notice.as_ref()).filter(|n| n.source == state.cluster);
    let last_write = notice.and_then(|n| n.last_write).max(follows.last_write);
    let end = match (sight, notice.and(last_write)) {
        (_, Some(last)) => SourceEnd::Final(last.lsn),
        (Some(sight), None) => SourceEnd::Moving(sight.end),
        (None, None) => SourceEnd::Unknown,
    };
    let fork = sight.filter(|s| s.has_left(&own.lineage, own.end)).map(|s| s.shared(&own.lineage, own.end));
    let loss =
        Promoted { term: state.ctl.term, source: name.clone(), shared: fork.unwrap_or(least.lsn), end };
    let alive = match end {
        SourceEnd::Moving(_) if sight.is_some_and(|s| s.primary) => Some("still takes writes"),
        SourceEnd::Moving(_) => {
            Some("runs and was not demoted for this cluster, so it may take writes again")
        }
        SourceEnd::Unknown if servers(scene, Member::is_data_voter).any(|s| s.streaming.is_some()) => {
            Some("still sends WAL")
        }
        SourceEnd::Unknown | SourceEnd::Final(_) => None,
    };
    if let Some(how) = alive.filter(|_| !force) {
        let advice = "Demote it first, with 'tanist site follow' there; with --force both take writes";
        return object("TAN0694", format!("'{name}' {how}"), advice);
    }
    let most = servers(scene, Member::is_data_voter).map(replayed).max().max(last_write);
    if let Some(most) = most.filter(|most| least < *most && !force) {
        let what = format!(
            "there is WAL up to {}, and who may lead here has replayed it up to {}",
            most.lsn, least.lsn
        );
        return object("TAN0696", what, "Ask again when it has caught up; --force gives the rest up");
    }
    let mut words = format!("{loss}");
    if let Err(why) = look {
        words += &format!(" ({why})");
        let silent = |n: &NodeId| scene.reports.get(n).is_none_or(|(_, age)| *age >= ALIVE_MS);
        for (node, _) in state.members.iter().filter(|(n, m)| m.is_data_voter() && silent(n)) {
            words += &format!("; {node} is not heard and may have more");
        }
    }
    Ok((Order { least, end, fork }, words))
}
