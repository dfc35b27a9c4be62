//! What is wrong now, and what to do: the problems in `status`.

use cluster::health::{Stalls, missing_acknowledgements};
use cluster::policy::is_on;
use cluster::report::{LeaderReport, Report};
use cluster::state::Phase;
use cluster::{ClusterState, Durability, MemberId, SyncRule};
use itertools::Itertools;

use crate::requests::Problem;
use crate::status::{MemberStatus, minority};

const BRING_STANDBY_BACK: &str = "bring a standby back; it acknowledges again by itself";

pub(crate) fn problem(code: &str, what: String, advice: &str) -> Problem {
    Problem { code: code.to_string(), what, advice: advice.to_string() }
}

/// WAL without a base is no second copy ((g), C-15).
pub(crate) fn one_copy() -> Problem {
    let what = "commits wait for a witness alone: its WAL keeps them, and the database has one copy".into();
    problem("TAN0622", what, BRING_STANDBY_BACK)
}

/// The rule has shrunk below what the settings ask for, so that writes go on.
pub(crate) fn few_acks(state: &ClusterState, acks: u32) -> Option<Problem> {
    let asked = state.settings.acks;
    (0 < acks && acks < asked && state.settings.durability != Durability::Async).then(|| Problem {
        code: "TAN0647".to_string(),
        what: format!("commits wait for {acks} of the {asked} standbys that the setting acks asks for"),
        advice: BRING_STANDBY_BACK.to_string(),
    })
}

/// The leader takes writes, and no client that is set up as usual sends it one.
pub(crate) fn read_only(state: &ClusterState) -> Option<Problem> {
    let set = state.settings.parameters.get("default_transaction_read_only");
    set.filter(|value| is_on(value)).map(|_| Problem {
        code: "TAN0781".to_string(),
        what: "sessions are read-only unless they ask to write: default_transaction_read_only is on"
            .to_string(),
        advice: "'tanist settings set default_transaction_read_only=' takes it back".to_string(),
    })
}

/// A server is on a timeline that no election of this store gave out, and its agent knows of none either.
pub(crate) fn old_store<'a>(
    state: &ClusterState,
    reports: impl Iterator<Item = &'a Report>,
) -> Option<Problem> {
    let is_ahead = |r: &&Report| {
        let timeline = r.server.as_ref().map_or(0, |s| s.lineage.timeline.0);
        r.revision_seen <= state.revision && r.store == state.store && timeline >= state.tli_next.max(1)
    };
    let ahead: Vec<&str> = reports.filter(is_ahead).map(|r| r.member.node.as_str()).collect();
    // The timelines of a standby cluster are given out by its source.
    (state.ctl.phase == Phase::Revoking && state.standby().is_none() && !ahead.is_empty()).then(|| Problem {
        code: "TAN0648".to_string(),
        what: format!("the store is an older copy than the database of {}, so nobody is elected", ahead.join(", ")),
        advice: "put back the stores that belong to these databases; if there are none, this code's page tells how to go on".to_string(),
    })
}

/// Nothing can be agreed: the leader goes on, and nobody could follow it.
pub(crate) fn no_etcd(trouble: &str) -> Problem {
    let (code, why) = trouble.split_once(": ").unwrap_or(("TAN0217", trouble));
    let what = format!("nobody can be elected, and nothing can be changed: {why}");
    let advice = "a leader that takes writes goes on meanwhile; should it fail, nobody follows it";
    problem(code, what, advice)
}

/// The same where the members agree among themselves, and only `heard` of `all` who vote are there.
pub(crate) fn no_majority((heard, all): (usize, usize)) -> Problem {
    let what =
        format!("nobody can be elected, and nothing can be changed: only {heard} of {all} voters are heard");
    let advice = "the leader goes on meanwhile; bring the others back, or, if they are gone for good, see 'tanist force-new-store --dry-run'";
    problem("TAN0649", what, advice)
}

/// Whether commits are to reach another zone, and may be acknowledged without.
pub(crate) fn is_one_zone(state: &ClusterState, rule: &SyncRule, leader: &MemberId) -> bool {
    let zone = |m: &MemberId| state.members.get(&m.node).map_or("", |m| m.tags.zone.as_str());
    let near = |m: &&MemberId| zone(m).is_empty() || zone(m) == zone(leader);
    let asked = state.settings.across_zones && state.settings.durability != Durability::Async;
    asked && rule.standbys().iter().filter(near).count() >= rule.acks().max(1) as usize
}

pub(crate) fn one_zone(state: &ClusterState, leader: &MemberId) -> Problem {
    let zone = state.members.get(&leader.node).map_or("", |m| m.tags.zone.as_str());
    let what = format!("commits are acknowledged within zone '{zone}' alone, and are to reach another");
    let advice = "bring a standby of another zone back; it acknowledges again by itself";
    problem("TAN0646", what, advice)
}

/// Commits that nobody acknowledges: too few synchronous standbys reply, or their replies do not advance.
pub(crate) fn stall(state: &ClusterState, leads: &LeaderReport, stalls: &Stalls) -> Option<Problem> {
    let silent = missing_acknowledgements(state, leads).map(|what| {
        (what, "bring one of them back, or open the way from it to the leader's PostgreSQL port")
    });
    let stuck = || {
        let what = "commits are waiting, and the synchronous standbys acknowledge nothing new".to_string();
        let advice = "check the standbys' disks; with synchronous_commit = remote_apply, check that their replay is not paused or blocked by a query";
        stalls.of_commits().map(|_| (what, advice))
    };
    let (what, advice) = silent.or_else(stuck)?;
    Some(problem("TAN0626", what, advice))
}

/// What is known of writes where none are seen to be taken.
fn no_writes(state: &ClusterState, leader_heard: bool, members: &[MemberStatus]) -> String {
    let (term, leader) = (state.ctl.term, state.ctl.leader.as_ref().map_or("nobody", |l| l.node.as_str()));
    match state.ctl.phase {
        Phase::Open if members.iter().any(MemberStatus::is_unobserved_primary) => format!(
            "whether writes are taken is not known: {leader} leads term {term}, and its agent cannot query PostgreSQL"
        ),
        Phase::Open if leader_heard => {
            format!("no writes are taken: {leader} leads term {term} and its server does not take them now")
        }
        Phase::Open => format!(
            "whether writes are taken is not known here: {leader} leads term {term}, and this agent does not hear it"
        ),
        Phase::Elected => {
            format!("no writes are taken: {leader} was elected for term {term} and has not opened yet")
        }
        Phase::Revoking => format!("no writes are taken: a leader for term {term} is being chosen"),
    }
}

/// What an operator can do about that. An election may need whoever is away, and while
/// automatic failover is off nobody else than the leader that was may lead.
fn until_writes(state: &ClusterState, leader_heard: bool, members: &[MemberStatus]) -> String {
    let leader = members.iter().find(|m| m.role == "leader" && m.trouble.is_none());
    if let Some((name, work)) = leader.and_then(|m| Some((&m.name, m.progress.as_ref()?))) {
        return format!("no action is needed while {name} makes progress ({work})");
    }
    let away = members.iter().filter(|m| m.state == "unreachable" && m.standing != "registered");
    let names = away.map(|m| &m.name).join(", ");
    let mut advice = "wait a moment".to_string();
    if state.ctl.phase == Phase::Open && !leader_heard {
        advice += "; ask another agent too, with --api URL, as this one may be cut off";
    }
    if state.ctl.paused {
        advice += "; automatic failover is paused: 'tanist resume', or 'tanist failover' for this once";
    }
    if names.is_empty() {
        return advice + "; if it lasts, look at the leader's server and at the logs of the agents";
    }
    let if_gone = if minority(members).is_some() {
        "; if most are gone for good, 'tanist force-new-store --dry-run' says what going on without them could lose"
    } else {
        ", as the only other copy of a commit may be there; what is gone for good is given up with 'tanist failover --accept-loss NODE', and --dry-run says what that could lose"
    };
    format!("{advice}; if it lasts, bring {names} back{if_gone}")
}

/// Of the cluster as a whole and of each member.
pub(crate) fn problems(
    state: &ClusterState,
    (open, leader_heard): (bool, bool),
    lonely: bool,
    members: &[MemberStatus],
    of_members: Vec<Problem>,
) -> Vec<Problem> {
    let mut all = Vec::new();
    if !open {
        let what = no_writes(state, leader_heard, members);
        all.push(problem("TAN0610", what, &until_writes(state, leader_heard, members)));
    }
    if lonely {
        let what = "commits are on the leader's disk alone, and a failover is refused meanwhile".into();
        all.push(problem("TAN0611", what, BRING_STANDBY_BACK));
    }
    all.extend(of_members);
    let mut add = |code: &str, what: String, advice: &str| all.push(problem(code, what, advice));
    if let Some(to) = members.iter().find_map(|m| m.tags.get("moving_to")) {
        let what = format!("the sites are half way through changing places, to {to}");
        add("TAN0050", what, "if that was broken off, 'tanist site move' goes on");
    }
    if state.ctl.paused {
        add("TAN0613", "automatic failover is paused".into(), "'tanist resume' when the work is done");
    }
    all
}
