//! The checks of the cluster as a whole.

use cluster::command::{Kind, Member, MemberState};
use cluster::health::{missing_acknowledgements, write_failure};
use cluster::mutant::{Mutant, on};
use cluster::policy::is_on;
use cluster::report::{LeaderReport, Report};
use cluster::state::Phase;
use cluster::{ClusterState, CodedError, Durability, MemberId, Problem};
use documents::status::{Activity, MemberStatus, Role, Standing, Status, minority};
use documents::units::span;
use itertools::Itertools;

use crate::observed::Observed;

const BRING_STANDBY_BACK: &str =
    "bring a standby back online or add one; it becomes synchronous automatically";
const RELAX: &str = "bring the standby back online, or commit without it: run 'tanist settings set \
    durability=quorum-relaxed', which requires a majority of the members";
const RELAX_DURING_CLONE: &str = "wait for the re-clone, or store commits only on the primary until it ends: run \
    'tanist settings set durability=quorum-relaxed', which requires a majority of the members, and set it back to \
    quorum afterward";
const WITHIN_ZONE: &str = "bring a standby in another zone back online, or commit within this zone, which loses \
    nothing: run 'tanist settings set across_zones=false'";

pub(super) fn not_writable(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    let state = observed.state;
    if status.writable || state.rds.is_some() || state.standby().is_some() {
        return Vec::new();
    }
    if let Some(blocked) = blocked_commits(observed) {
        return vec![blocked];
    }
    let leader_heard = observed.primary().is_some();
    if let Some(cutover) = state.cutover.as_ref().filter(|_| leader_heard && state.is_cutting_over()) {
        let (purpose, limit) = (&cutover.plan.purpose, span(cutover.plan.pause_limit_ms));
        let what = format!("the cluster is not writable: writes are paused for the {purpose}");
        let advice = format!(
            "no action is needed: it is rolled back if the pause exceeds {limit}; 'tanist operation list' shows its progress"
        );
        return vec![Problem::new("TAN0610", what, advice)];
    }
    if let Some(names) = awaited_clones(observed).filter(|_| minority(&status.members).is_none()) {
        let what = format!("the cluster is not writable: the new primary waits for the re-clone of {names}");
        return vec![Problem::new("TAN0610", what, RELAX_DURING_CLONE)];
    }
    let what = unwritable_reason(state, leader_heard, &status.members);
    let advice = if state.leadership.phase == Phase::Elected && waits_for_another_zone(observed) {
        WITHIN_ZONE.to_string()
    } else {
        unwritable_advice(state, leader_heard, &status.members)
    };
    vec![Problem::new("TAN0610", what, advice)]
}

/// Why the primary of an open term completes no commits.
pub(crate) fn blocked_commits(observed: &Observed<'_>) -> Option<Problem> {
    if observed.state.leadership.phase != Phase::Open {
        return None;
    }
    let stalled = observed.open().and_then(|leading| stall(observed, leading));
    stalled.filter(|_| !on(Mutant::StallHidden)).or_else(|| write_failure(observed.primary()?))
}

pub(super) fn durability(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    let mut all = Vec::from_iter(reduced_durability(observed));
    let (acks, settings) = (status.sync.acks, &observed.state.settings);
    if (1..settings.acks).contains(&acks) && settings.durability != Durability::Async {
        let asked = settings.acks;
        let what = format!(
            "commits wait for only {acks} of the {asked} synchronous standbys that the setting 'acks' requires"
        );
        all.push(Problem::new("TAN0647", what, BRING_STANDBY_BACK));
    }
    all
}

/// Reports commits that wait for no standby, only for a WAL witness, or only for the primary's zone.
pub(crate) fn reduced_durability(observed: &Observed<'_>) -> Option<Problem> {
    let state = observed.state;
    if state.standby().is_some() {
        return None;
    }
    let copies = state.members.values().filter(|m| m.kind == Kind::Data && m.state != MemberState::Removed);
    let has_several = copies.count() > 1;
    let is_synchronous = state.settings.durability != Durability::Async;
    let Some(rule) = observed.weakest_rule().filter(|rule| rule.acks() > 0) else {
        let what =
            "there is no synchronous standby: commits are stored only on the primary, so failover is refused";
        return (has_several && is_synchronous).then(|| Problem::new("TAN0611", what, BRING_STANDBY_BACK));
    };
    // The WAL of a witness is not a second copy of the database, because it has no base backup.
    if has_several && !rule.standbys().iter().any(|m| state.member(m).is_some_and(|m| m.kind == Kind::Data)) {
        let what = "only a WAL witness acknowledges commits: they are safe in its WAL, but only the primary has an up-to-date database";
        return Some(Problem::new("TAN0622", what, BRING_STANDBY_BACK));
    }
    let zone_of = |m: &MemberId| state.members.get(&m.node).map_or("", |m| m.tags.zone.as_str());
    let zone = zone_of(observed.leader()?);
    let near = rule.standbys().iter().filter(|m| ["", zone].contains(&zone_of(m))).count();
    if !state.settings.across_zones || !is_synchronous || near < rule.acks() as usize {
        return None;
    }
    let what = format!("commits are acknowledged within zone '{zone}' only, although 'across_zones' is on");
    let advice = "bring a standby in another zone back online; it becomes synchronous again automatically";
    Some(Problem::new("TAN0646", what, advice))
}

/// Reports a state store that cannot be written, by this agent or by others.
pub(super) fn store(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    if let Some(trouble) = observed.etcd.and_then(|etcd| etcd.trouble.as_deref()) {
        let error = CodedError::of(trouble);
        let what = format!("failover and cluster changes are unavailable: {}", error.message());
        let advice = "restore access to etcd, or resolve its alarm; until then a running primary keeps accepting writes, but is not replaced if it fails";
        return vec![Problem::new(error.code().unwrap_or("TAN0217"), what, advice)];
    }
    if let Some(voters) = minority(&status.members).filter(|_| observed.etcd.is_none()) {
        // Without writes, the headline and the advice of TAN0610 say it.
        let needs_votes = status.writable && observed.state.rds.is_none();
        return if needs_votes { vec![no_majority(voters)] } else { Vec::new() };
    }
    let mut all = Vec::new();
    for report in observed.all_fresh() {
        let (node, Some(why)) = (&report.member.node, &report.store_error) else { continue };
        let what =
            format!("{node} cannot write to the state store, so a failover cannot count on it ({why})");
        all.push(
            Problem::new("TAN0223", what, "check its disk and its network, and read its agent's log")
                .on(node),
        );
    }
    all
}

/// The embedded store has no quorum, because only `heard` of `all` voters are reachable.
pub(crate) fn no_majority((heard, all): (usize, usize)) -> Problem {
    let what = format!(
        "failover and cluster changes are unavailable: only {heard} of {all} voting members are reachable"
    );
    let advice = "the primary keeps accepting writes; bring the other members back online or, if they are permanently lost, run 'tanist force-new-store --dry-run'";
    Problem::new("TAN0649", what, advice)
}

/// Reports what an operator has set or begun, and may have forgotten.
pub(super) fn left_by_operator(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    let mut all = Vec::new();
    if observed
        .state
        .settings
        .parameters
        .get("default_transaction_read_only")
        .is_some_and(|value| is_on(value))
    {
        let what = "transactions are read-only by default because default_transaction_read_only is on";
        all.push(Problem::new(
            "TAN0781",
            what,
            "reset it with 'tanist settings set default_transaction_read_only='",
        ));
    }
    if let Some(to) = status.members.iter().find_map(|m| m.tags.get("moving_to")) {
        let what = format!("the site move to {to} has not finished");
        all.push(Problem::new("TAN0050", what, "if it was interrupted, run 'tanist site move' again"));
    }
    if status.paused {
        let paused =
            Problem::new("TAN0613", "automatic failover is paused", "run 'tanist resume' to enable it again");
        all.push(paused.with_impact("If the primary fails, no standby will be promoted."));
    }
    all
}

/// Detects an outdated store: a server is on a timeline that this store never assigned, and its agent has
/// seen no newer state.
pub(super) fn old_store(observed: &Observed<'_>) -> Option<Problem> {
    let state = observed.state;
    // The timelines of a standby cluster are given out by its source.
    if state.leadership.phase != Phase::Revoking || state.standby().is_some() {
        return None;
    }
    let is_ahead = |r: &&Report| {
        let timeline = r.server.as_ref().map_or(0, |s| s.lineage.timeline.0);
        let is_manual = r.server.as_ref().is_some_and(|s| state.manual_promotion(&s.lineage).is_some());
        r.revision_seen <= state.revision
            && r.store == state.store
            && timeline >= state.tli_next.max(1)
            && !is_manual
    };
    let ahead = observed.all_fresh().filter(is_ahead).map(|r| &r.member.node).join(", ");
    if ahead.is_empty() {
        return None;
    }
    let what =
        format!("no primary can be elected because the state store is older than the database on {ahead}");
    let advice = "restore the state stores that match these databases; if they are lost, see this error code in the manual";
    Some(Problem::new("TAN0648", what, advice))
}

/// Whether the durability mode requires a standby, and only one member could be it.
fn depends_on_one_standby(state: &ClusterState) -> bool {
    let copies = state.members.values().filter(|m| m.kind.keeps_wal() && m.has_membership());
    state.settings.durability == Durability::Quorum && copies.count() == 2
}

/// The synchronous standbys that are being re-cloned, if commits wait for them and there is no better remedy: no other
/// standby can be started, or can acknowledge within the primary's zone.
fn awaited_clones(observed: &Observed<'_>) -> Option<String> {
    let state = observed.state;
    let standbys = state.newest_rule()?.rule.standbys();
    let is_waiting = missing_acknowledgements(state, observed.primary()?.leading.as_ref()?).is_some();
    let is_one_away = standbys.iter().any(|id| observed.fresh(&id.node).is_none());
    let is_strict = state.settings.durability == Durability::Quorum;
    if !is_strict || !is_waiting || is_one_away || waits_for_another_zone(observed) {
        return None;
    }
    let is_cloned = |id: &&MemberId| state.member(id).is_some_and(|m| m.state == MemberState::Clone);
    let names = standbys.iter().filter(is_cloned).map(|id| &id.node).join(", ");
    (!names.is_empty()).then_some(names)
}

/// Whether the only standbys that are left may not acknowledge commits, because they are in the primary's zone.
fn waits_for_another_zone(observed: &Observed<'_>) -> bool {
    let (state, Some(primary)) = (observed.state, observed.primary()) else { return false };
    let is_standby =
        |r: &&Report| r.member != primary.member && state.member(&r.member).is_some_and(Member::is_wal_voter);
    let standbys: Vec<&Report> = observed.all_fresh().filter(is_standby).collect();
    !standbys.is_empty() && standbys.iter().all(|r| !state.zone_allows(&primary.member.node, &r.member.node))
}

/// Reports blocked commits: too few synchronous standbys reply, or their positions do not advance.
fn stall(observed: &Observed<'_>, leads: &LeaderReport) -> Option<Problem> {
    let (state, stalls) = (observed.state, observed.stalls);
    let silent = missing_acknowledgements(state, leads).map(|what| {
        let advice = if awaited_clones(observed).is_some() {
            RELAX_DURING_CLONE
        } else if depends_on_one_standby(state) {
            RELAX
        } else if waits_for_another_zone(observed) {
            WITHIN_ZONE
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
    Some(Problem::new("TAN0626", what, advice))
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
    let leader = members.iter().find(|m| m.role == Role::Leader && m.trouble.is_none());
    if let Some((name, work)) = leader.and_then(|m| Some((&m.name, m.progress.as_ref()?))) {
        return format!("no action is needed while {name} makes progress ({work})");
    }
    let away =
        members.iter().filter(|m| m.state == Activity::Unreachable && m.standing != Standing::Registered);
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
