//! The cluster-wide problems in `status`, with their advice.

use api::requests::Problem;
use api::status::{MemberStatus, minority};
use cluster::health::{Stalls, missing_acknowledgements};
use cluster::policy::is_on;
use cluster::report::{LeaderReport, Report};
use cluster::state::Phase;
use cluster::{ClusterState, CodedError, Durability, MemberId, SyncRule};
use itertools::Itertools;

const BRING_STANDBY_BACK: &str = "bring a standby back online; it becomes synchronous again automatically";
const RELAX: &str = "bring the standby back online, or commit without it: run 'tanist settings set \
    durability=quorum-relaxed', which requires a majority of the members";

/// Whether the durability mode requires a standby, and only one member could be it.
fn depends_on_one_standby(state: &ClusterState) -> bool {
    let copies = state.members.values().filter(|m| m.kind.keeps_wal() && m.has_membership());
    state.settings.durability == Durability::Quorum && copies.count() == 2
}

pub(crate) fn problem(code: &str, what: String, advice: &str) -> Problem {
    Problem { code: code.to_string(), what, advice: advice.to_string() }
}

/// Reports that only a WAL witness acknowledges commits. Its WAL is not a second copy of the database,
/// because it has no base backup.
pub(crate) fn only_witness_acknowledges() -> Problem {
    let what = "only a WAL witness acknowledges commits: they are safe in its WAL, but only the primary has an up-to-date database".into();
    problem("TAN0622", what, BRING_STANDBY_BACK)
}

/// Reports that commits wait for fewer standbys than configured, which keeps the cluster writable.
pub(crate) fn few_acks(state: &ClusterState, acks: u32) -> Option<Problem> {
    let asked = state.settings.acks;
    (0 < acks && acks < asked && state.settings.durability != Durability::Async).then(|| Problem {
        code: "TAN0647".to_string(),
        what: format!("commits wait for only {acks} of the {asked} synchronous standbys that the setting 'acks' requires"),
        advice: BRING_STANDBY_BACK.to_string(),
    })
}

/// Reports a writable primary whose transactions are read-only by default.
pub(crate) fn read_only(state: &ClusterState) -> Option<Problem> {
    let set = state.settings.parameters.get("default_transaction_read_only");
    set.filter(|value| is_on(value)).map(|_| Problem {
        code: "TAN0781".to_string(),
        what: "transactions are read-only by default because default_transaction_read_only is on".to_string(),
        advice: "reset it with 'tanist settings set default_transaction_read_only='".to_string(),
    })
}

/// Detects an outdated store: a server is on a timeline that this store never assigned, and its agent has
/// seen no newer state.
pub(crate) fn old_store<'a>(
    state: &ClusterState,
    reports: impl Iterator<Item = &'a Report>,
) -> Option<Problem> {
    let is_ahead = |r: &&Report| {
        let timeline = r.server.as_ref().map_or(0, |s| s.lineage.timeline.0);
        let is_manual = r.server.as_ref().is_some_and(|s| state.manual_promotion(&s.lineage).is_some());
        r.revision_seen <= state.revision
            && r.store == state.store
            && timeline >= state.tli_next.max(1)
            && !is_manual
    };
    let ahead: Vec<&str> = reports.filter(is_ahead).map(|r| r.member.node.as_str()).collect();
    // The timelines of a standby cluster are given out by its source.
    (state.leadership.phase == Phase::Revoking && state.standby().is_none() && !ahead.is_empty()).then(|| Problem {
        code: "TAN0648".to_string(),
        what: format!("no primary can be elected because the state store is older than the database on {}", ahead.join(", ")),
        advice: "restore the state stores that match these databases; if they are lost, see this error code in the manual".to_string(),
    })
}

/// Reports that etcd is unavailable. The primary keeps running but cannot be replaced.
pub(crate) fn no_etcd(trouble: &str) -> Problem {
    let error = CodedError::of(trouble);
    let (code, why) = (error.code().unwrap_or("TAN0217"), error.message());
    let what = format!("failover and cluster changes are unavailable: {why}");
    let advice = "restore access to etcd; until then a running primary keeps accepting writes, but is not replaced if it fails";
    problem(code, what, advice)
}

/// The embedded store has no quorum, because only `heard` of `all` voters are reachable.
pub(crate) fn no_majority((heard, all): (usize, usize)) -> Problem {
    let what = format!(
        "failover and cluster changes are unavailable: only {heard} of {all} voting members are reachable"
    );
    let advice = "the primary keeps accepting writes; bring the other members back online or, if they are permanently lost, run 'tanist force-new-store --dry-run'";
    problem("TAN0649", what, advice)
}

/// Whether standbys in the primary's zone suffice to acknowledge a commit, despite `across_zones`.
pub(crate) fn is_one_zone(state: &ClusterState, rule: &SyncRule, leader: &MemberId) -> bool {
    let zone = |m: &MemberId| state.members.get(&m.node).map_or("", |m| m.tags.zone.as_str());
    let near = |m: &&MemberId| zone(m).is_empty() || zone(m) == zone(leader);
    let asked = state.settings.across_zones && state.settings.durability != Durability::Async;
    asked && rule.standbys().iter().filter(near).count() >= rule.acks().max(1) as usize
}

pub(crate) fn one_zone(state: &ClusterState, leader: &MemberId) -> Problem {
    let zone = state.members.get(&leader.node).map_or("", |m| m.tags.zone.as_str());
    let what = format!("commits are acknowledged within zone '{zone}' only, although 'across_zones' is on");
    let advice = "bring a standby in another zone back online; it becomes synchronous again automatically";
    problem("TAN0646", what, advice)
}

/// Reports blocked commits: too few synchronous standbys reply, or their positions do not advance.
pub(crate) fn stall(state: &ClusterState, leads: &LeaderReport, stalls: &Stalls) -> Option<Problem> {
    let silent = missing_acknowledgements(state, leads).map(|what| {
        let advice = if depends_on_one_standby(state) {
            RELAX
        } else {
            "bring one of these standbys back online, or restore its connection to the primary's PostgreSQL port"
        };
        (what, advice)
    });
    let stuck = || {
        let what =
            "commits are waiting, and the synchronous standbys have stopped acknowledging WAL".to_string();
        let advice = "check the standbys' disks; with synchronous_commit = remote_apply, check that their replay is not paused or blocked by a query";
        stalls.of_commits().map(|_| (what, advice))
    };
    let (what, advice) = silent.or_else(stuck)?;
    Some(problem("TAN0626", what, advice))
}

/// Explains why the cluster is not known to be writable.
fn unwritable_reason(state: &ClusterState, leader_heard: bool, members: &[MemberStatus]) -> String {
    let (term, leader) =
        (state.leadership.term, state.leadership.leader.as_ref().map_or("(none)", |l| l.node.as_str()));
    match state.leadership.phase {
        Phase::Open if members.iter().any(MemberStatus::is_unobserved_primary) => format!(
            "write availability is unknown: the agent on primary {leader} (term {term}) cannot query PostgreSQL"
        ),
        Phase::Open if leader_heard => {
            format!(
                "the cluster is not writable: PostgreSQL on primary {leader} (term {term}) is not accepting writes"
            )
        }
        Phase::Open => format!(
            "write availability is unknown: primary {leader} (term {term}) is unreachable from this agent"
        ),
        Phase::Elected => {
            format!("the cluster is not writable: {leader} was elected for term {term} and is being promoted")
        }
        Phase::Revoking => format!("the cluster is not writable: a primary is being elected for term {term}"),
    }
}

/// Advice for a cluster that is not writable. An election may need the unreachable members, and only the
/// previous primary can be elected while failover is paused.
fn unwritable_advice(state: &ClusterState, leader_heard: bool, members: &[MemberStatus]) -> String {
    let leader = members.iter().find(|m| m.role == "leader" && m.trouble.is_none());
    if let Some((name, work)) = leader.and_then(|m| Some((&m.name, m.progress.as_ref()?))) {
        return format!("no action is needed while {name} makes progress ({work})");
    }
    let away = members.iter().filter(|m| m.state == "unreachable" && m.standing != "registered");
    let names = away.map(|m| &m.name).join(", ");
    let mut advice = "wait a moment".to_string();
    if state.leadership.phase == Phase::Open && !leader_heard {
        advice += "; query another agent with --api URL, because this one may be isolated";
    }
    if state.leadership.paused {
        advice +=
            "; automatic failover is paused: run 'tanist resume', or 'tanist failover' for a manual failover";
    }
    if state.leadership.phase == Phase::Elected && leader_heard && depends_on_one_standby(state) {
        return format!("{advice}; if the problem persists, {RELAX}");
    }
    if names.is_empty() {
        return advice
            + "; if the problem persists, check PostgreSQL on the primary and read the agents' logs";
    }
    let if_gone = if minority(members).is_some() {
        "; if a majority of members is permanently lost, 'tanist force-new-store --dry-run' shows the possible data loss of continuing without them"
    } else {
        ", because the only other copy of a commit may be there; if a member is permanently lost, run 'tanist failover --accept-loss NODE', first with --dry-run to see the possible data loss"
    };
    format!("{advice}; if the problem persists, bring {names} back online{if_gone}")
}

/// Combines the cluster-wide problems with those of the members.
pub(crate) fn problems(
    state: &ClusterState,
    (open, leader_heard): (bool, bool),
    no_sync_standby: bool,
    members: &[MemberStatus],
    of_members: Vec<Problem>,
) -> Vec<Problem> {
    let mut all = Vec::new();
    if let Some(cutover) = state.cutover.as_ref().filter(|_| !open && leader_heard && state.is_cutting_over())
    {
        let (purpose, limit) = (&cutover.plan.purpose, api::units::span(cutover.plan.pause_limit_ms));
        let advice = format!(
            "no action is needed: it is rolled back if the pause exceeds {limit}; 'tanist operation list' shows its progress"
        );
        all.push(problem(
            "TAN0610",
            format!("the cluster is not writable: writes are paused for the {purpose}"),
            &advice,
        ));
    } else if !open {
        let what = unwritable_reason(state, leader_heard, members);
        all.push(problem("TAN0610", what, &unwritable_advice(state, leader_heard, members)));
    }
    if no_sync_standby {
        let what =
            "there is no synchronous standby: commits are stored only on the primary, so failover is refused"
                .into();
        all.push(problem("TAN0611", what, BRING_STANDBY_BACK));
    }
    all.extend(of_members);
    let mut add = |code: &str, what: String, advice: &str| all.push(problem(code, what, advice));
    if let Some(to) = members.iter().find_map(|m| m.tags.get("moving_to")) {
        let what = format!("the site move to {to} has not finished");
        add("TAN0050", what, "if it was interrupted, run 'tanist site move' again");
    }
    if state.leadership.paused {
        add("TAN0613", "automatic failover is paused".into(), "run 'tanist resume' to enable it again");
    }
    all
}
