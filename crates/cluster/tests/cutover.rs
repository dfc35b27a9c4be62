//! How `apply` advances a major upgrade or a restore in place, and begins an epoch.

mod common;

use cluster::command::{Change, Command, Evidence, MemberState};
use cluster::epoch::{
    CutoverChange, CutoverPlan, CutoverUpdate, Epoch, Purpose, RestorePlan, RevertUpdate, ShutdownPoint,
    UpgradePlan,
};
use cluster::lineage::Branch;
use cluster::operation::{CutoverStep, OperationChange, OperationKind, Outcome};
use cluster::report::ServerReport;
use cluster::state::{LEVEL, Phase};
use cluster::{ClusterState, CommandRefusal, Durability, Lineage, Lsn, Position, SyncRule, Term, Timeline};
use common::*;

const CANCEL: Change = Change::Operation(OperationKind::MajorUpgrade, OperationChange::Cancel);

fn upgrade() -> Purpose {
    Purpose::Upgrade(UpgradePlan::default())
}

fn restore() -> Purpose {
    Purpose::Restore(RestorePlan::default())
}

fn raised(s: &ClusterState) -> ClusterState {
    must(s, "n1", Change::Raise { level: LEVEL })
}

fn start(purpose: Purpose, partners: &[&str]) -> Change {
    let partners = partners.iter().map(|name| member(name)).collect();
    let plan = Box::new(CutoverPlan { purpose, source: member("n1"), partners, pause_limit_ms: 1000 });
    Change::Cutover(CutoverChange::Start { term: Term(1), plan })
}

fn update(s: &ClusterState, update: CutoverUpdate) -> Change {
    Change::Cutover(CutoverChange::Update {
        id: s.cutover_operation().expect("a cutover is running").id,
        update,
    })
}

/// The new database. The old one ends at LSN 500, and a restore goes back to 300.
fn base(s: &ClusterState) -> ShutdownPoint {
    let cutover = s.cutover.as_ref().expect("the epoch has not begun");
    if cutover.plan.purpose.is_upgrade() {
        return ShutdownPoint { sysid: 8, lineage: Lineage::initdb(), end: Lsn(900) };
    }
    let mut lineage = Lineage { timeline: cutover.timeline, ..on_term_1() };
    lineage.ancestors.push(Branch { timeline: Timeline(2), end: Lsn(300) });
    ShutdownPoint { sysid: 7, lineage, end: Lsn(400) }
}

/// The state in which only the source n1 has yet to stage its directory.
fn staging(s: &ClusterState, purpose: Purpose, partners: &[&str]) -> ClusterState {
    let mut s = must(&raised(s), "n1", start(purpose, partners));
    for name in partners.iter().chain(&["n1"]) {
        s = must(&s, name, update(&s, CutoverUpdate::Prepared { member: member(name), base: None }));
    }
    let at = ShutdownPoint { sysid: 7, lineage: on_term_1(), end: Lsn(500) };
    s = must(&s, "n1", update(&s, CutoverUpdate::Stopped { term: Term(1), at }));
    for name in partners {
        s = must(&s, name, update(&s, CutoverUpdate::Staged { member: member(name), base: None }));
    }
    s
}

fn staged(s: &ClusterState, base: ShutdownPoint) -> Change {
    update(s, CutoverUpdate::Staged { member: member("n1"), base: Some(base) })
}

fn complete(s: &ClusterState) -> ClusterState {
    must(s, "n1", staged(s, base(s)))
}

fn outcome(s: &ClusterState) -> Option<Outcome> {
    s.operations.values().find_map(|operation| operation.outcome)
}

#[test]
fn last_staged_directory_begins_an_epoch_that_cannot_be_canceled() {
    let s = complete(&staging(&three(), upgrade(), &["n2"]));
    assert_eq!((s.leadership.term, s.leadership.phase, s.sysid), (Term(2), Phase::Elected, 8));
    assert_eq!(s.rules.iter().map(|active| &active.rule).collect::<Vec<_>>(), [&rule(&["n2"], 1)]);
    assert_eq!(s.members[&node("n3")].state, MemberState::Clone);
    assert!(matches!(ask(&s, "n1", CANCEL), Err(CommandRefusal::CannotCancel(_))));
    assert!(ask(&s, "n1", update(&s, CutoverUpdate::RollBack { why: String::new() })).is_err());
    assert_eq!(must(&s, "n2", begin(&s, operator(None, &[]))).cutover_step(), Some(CutoverStep::Start));
}

#[test]
fn all_upgrades_and_the_last_32_restores_are_remembered() {
    let record = |purpose| complete(&staging(&three(), purpose, &["n2"])).epochs.remove(0);
    let mut s = ClusterState { revision: 100, ..three() };
    s = staging(&s, restore(), &["n2"]);
    for id in 1..=40 {
        s.epochs.push(Epoch {
            id,
            at_ms: id,
            term: Term(0),
            ..record(if id == 3 { upgrade() } else { restore() })
        });
    }
    let ids: Vec<u64> = complete(&s).epochs.iter().map(|epoch| epoch.id).collect();
    assert_eq!((ids.len(), &ids[..2]), (33, &[3, 10][..]));
    assert_eq!(complete(&s).trimmed.restore_ms, 9);
}

fn revert(s: &ClusterState, revert: RevertUpdate) -> Change {
    let step_revision = s.cutover_operation().expect("a cutover is running").step_revision;
    update(s, CutoverUpdate::Revert { step_revision, update: revert })
}

fn retracted(s: &ClusterState, name: &str) -> Change {
    revert(s, RevertUpdate::Retracted { member: member(name) })
}

/// The state in which only n2 has yet to retract its directory.
fn reverting(s: &ClusterState) -> ClusterState {
    let s = must(s, "n1", revert(s, RevertUpdate::Begin { why: "no start".into() }));
    must(&s, "n1", retracted(&s, "n1"))
}

#[test]
fn epoch_is_withdrawn_once_all_participants_have_retracted_in_one_attempt() {
    let first = reverting(&complete(&staging(&three(), upgrade(), &["n2"])));
    assert!(ask(&first, "n3", retracted(&first, "n3")).is_err());
    let s = reverting(&must(&first, "n1", revert(&first, RevertUpdate::Resume)));
    assert!(ask(&s, "n2", retracted(&first, "n2")).is_err());
    let s = must(&s, "n2", retracted(&s, "n2"));
    assert_eq!((outcome(&s), s.sysid, s.epochs.len()), (Some(Outcome::RolledBack), 7, 0));
    assert_eq!((s.leadership.term, s.leadership.phase), (Term(3), Phase::Revoking));
    assert_eq!(s.operations[&OperationKind::MajorUpgrade].error.as_deref(), Some("no start"));
}

#[test]
fn epoch_stays_if_another_member_has_followed_or_a_participant_has_lost_its_disk() {
    let s = reverting(&complete(&staging(&three(), upgrade(), &["n2"])));
    let wipe = Change::Join { node: node("n1"), addresses: Default::default(), nonce: 99 };
    for next in [must(&s, "n3", set_state("n3", MemberState::Catchup, 2)), must(&s, "n1", wipe)] {
        let next = must(&next, "n2", retracted(&next, "n2"));
        assert_eq!((next.cutover_step(), next.sysid), (Some(CutoverStep::Start), 8));
    }
}

#[test]
fn election_or_new_store_before_the_epoch_rolls_back() {
    let s = staging(&three(), upgrade(), &["n2"]);
    let forced = s.with_new_store(&node("n3"), &[node("n1"), node("n2")].into(), 0, 2).unwrap();
    for next in [must(&s, "n2", begin(&s, resigned("n1", 1))), forced] {
        assert_eq!((outcome(&next), next.sysid, &next.rules), (Some(Outcome::RolledBack), 7, &s.rules));
        assert!(ask(&next, "n1", staged(&s, base(&s))).is_err());
    }
}

#[test]
fn duplicate_does_not_restart_a_canceled_operation() {
    let change = start(upgrade(), &["n2"]);
    let s = must(&must(&raised(&three()), "n1", change.clone()), "n1", CANCEL);
    assert!(matches!(ask(&s, "n1", change.clone()), Err(CommandRefusal::NothingToDo(_))));
    assert!(s.apply(&Command { at_ms: 1, by: node("n1"), change }).is_ok());
}

#[test]
fn without_partners_an_upgrade_is_refused_and_a_restore_waits_for_a_standby() {
    assert!(matches!(
        ask(&raised(&three()), "n1", start(upgrade(), &[])),
        Err(CommandRefusal::NoCandidate(_))
    ));
    assert_eq!(complete(&staging(&three(), restore(), &[])).rules[0].rule, rule(&["n2", "n3"], 1));
}

#[test]
fn rule_change_during_the_shutdown_does_not_weaken_the_epoch() {
    let s = staging(&cluster(&["n1", "n2", "w"], Durability::QuorumRelaxed), upgrade(), &["n2"]);
    let s = must(&s, "n1", change_rule(1, 2, SyncRule::leader_only(), &["n2"]));
    assert_eq!(complete(&s).rules[0].rule, rule(&["n2"], 1));
}

#[test]
fn lost_partner_or_indistinguishable_directory_rolls_back() {
    for purpose in [upgrade(), restore()] {
        let s = staging(&three(), purpose, &["n2"]);
        let wiped =
            must(&s, "n2", Change::Join { node: node("n2"), addresses: Default::default(), nonce: 99 });
        let old = ShutdownPoint { sysid: 7, lineage: on_term_1(), end: Lsn(500) };
        for next in [complete(&wiped), must(&s, "n1", staged(&s, old))] {
            assert_eq!((outcome(&next), next.epochs.len()), (Some(Outcome::RolledBack), 0));
        }
    }
}

#[test]
fn only_a_descendant_of_the_base_is_elected() {
    for purpose in [upgrade(), restore()] {
        let s = complete(&staging(&three(), purpose, &["n2"]));
        let base = s.epochs[0].base.clone();
        let s = must(&s, "n2", begin(&s, operator(None, &[])));
        let on_base = |name, lsn| Evidence {
            position: Some(Position::new(Term(0), lsn)),
            lineage: base.lineage.clone(),
            ..evidence_from(name, 3, 0)
        };
        let wins = |name, evidence| ask(&s, name, elect(&s, name, evidence, rule(&["n1"], 1))).is_ok();
        assert!(wins("n2", vec![on_base("n2", base.end)]));
        assert!(!wins("n2", vec![on_base("n2", Lsn(base.end.0 - 1))]));
        assert!(!wins("n2", vec![evidence_from("n2", 3, 5000)]));
        assert!(!wins("n3", vec![on_base("n2", base.end), evidence_from("n3", 3, 5000)]));
    }
}

#[test]
fn member_catches_up_only_with_a_primary_of_the_epoch() {
    let s = complete(&staging(&three(), restore(), &["n2"]));
    assert!(ask(&s, "n3", set_state("n3", MemberState::Catchup, 1)).is_err());
    must(&s, "n3", set_state("n3", MemberState::Catchup, 2));
}

#[test]
fn restore_supersedes_only_directories_past_its_target() {
    let at = |end| ServerReport { sysid: 7, lineage: on_term_1(), end: Lsn(end), ..ServerReport::default() };
    let restored = complete(&staging(&three(), restore(), &["n2"]));
    assert!(restored.is_superseded(&at(301)));
    assert!(!restored.is_superseded(&at(300)));
    assert!(complete(&staging(&three(), upgrade(), &["n2"])).is_superseded(&at(300)));
}

#[test]
fn paused_restore_needs_level_6_and_stops_the_primary_only_after_a_confirmation() {
    let paused = start(Purpose::Restore(RestorePlan { pause: true, ..RestorePlan::default() }), &[]);
    assert_eq!((paused.level(), start(restore(), &[]).level()), (6, 5));
    let s = must(&raised(&three()), "n1", paused);
    let prepared = update(&s, CutoverUpdate::Prepared { member: member("n1"), base: Some(base(&s)) });
    assert!(s.apply(&Command { at_ms: 0, by: node("n1"), change: prepared.clone() }).is_err());
    let s = must(&s, "n2", update(&s, CutoverUpdate::Confirmed));
    assert_eq!(must(&s, "n1", prepared).cutover_step(), Some(CutoverStep::Stop));
}

#[test]
fn restart_for_slots_yields_to_operators_and_elections() {
    let automatic = |name| Change::RestartForSlots { node: node(name), pid: 13 };
    let s = must(&raised(&three()), "n1", automatic("n3"));
    assert_eq!(s.restarts(), [&node("n3")]);
    assert!(ask(&s, "n1", automatic("n2")).is_err());
    for change in [start(upgrade(), &["n2"]), start(restore(), &["n2"]), begin(&s, operator(None, &[]))] {
        assert_eq!(must(&s, "n1", change).next_restart(), None);
    }
    let servers = [(node("n2"), 12)].into();
    let s = must(&s, "n1", Change::Restart { servers, leader_first: false, anyway: false });
    assert_eq!(s.restarts(), [&node("n2")]);
    assert!(ask(&s, "n1", automatic("n3")).is_err());
    assert!(ask(&s, "n1", start(restore(), &["n2"])).is_err());
}
