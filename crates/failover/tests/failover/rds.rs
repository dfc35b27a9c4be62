//! Tests of RDS failover, with three observers, the primary `shop`, and the replicas `near` and `far`.

use std::collections::BTreeMap;

use cluster::command::{Change, Kind, Member, MemberState};
use cluster::rds::observation::{
    AwsStatus, FleetObservation, InstanceDescription, InstanceObservation, SqlStatus,
};
use cluster::rds::step::{FleetChange, RdsAction, RdsRequest};
use cluster::rds::{Fleet, InstanceId, Observers, Policy, RdsInstance, StorageSpec};
use cluster::state::Phase;
use cluster::{ClusterState, Command, CommandRefusal, Lsn, MemberId, NodeId, Report, Term};
use failover::rds::events::{BackupTracker, RecoveryEvent, is_backing_up};
use failover::rds::replica::acceptable_storage;
use failover::rds::status::is_settled;
use failover::rds::{Ages, decide, reconcile};

const OBSERVERS: [&str; 3] = ["o1", "o2", "o3"];

fn node(name: &str) -> NodeId {
    name.parse().expect("it is a name")
}

struct RdsFixture {
    state: ClusterState,
    /// By observer and instance.
    seen: BTreeMap<NodeId, BTreeMap<NodeId, InstanceObservation>>,
}

fn answering(wrote: bool, lsn: u64, lag_ms: u64) -> InstanceObservation {
    let aws_status = AwsStatus { status: "available".into(), ..AwsStatus::default() };
    let answer = SqlStatus { wrote, lsn: Lsn(lsn), lag_ms: (!wrote).then_some(lag_ms), is_read_only: false };
    InstanceObservation {
        answer: Some((answer, 0)),
        aws_status: Some((aws_status, 0)),
        ..InstanceObservation::default()
    }
}

impl RdsFixture {
    /// The primary has been silent for 3 s, and both replicas have all that it wrote. The patience is 0.
    fn with_silent_primary() -> RdsFixture {
        let instance = |name, region| RdsInstance {
            id: InstanceId::parse(name, region),
            resource: name.into(),
            ..RdsInstance::default()
        };
        let member = Member {
            incarnation: 1,
            raft_id: 1,
            kind: Kind::Witness,
            state: MemberState::Voter,
            ..Member::default()
        };
        let mut state = ClusterState {
            members: OBSERVERS.map(|o| (node(o), member.clone())).into(),
            ..ClusterState::default()
        };
        let fence_groups = [("east".into(), "sg-1".into())].into();
        let policy = Policy { fence_groups, patience_ms: 0, ..Policy::default() };
        let mut fleet = Fleet::of(policy, instance("shop", "east"), &node("o1")).expect("it has a name");
        fleet.add(instance("near", "east"), &state.members);
        fleet.add(instance("far", "west"), &state.members);
        (state.rds, state.leadership.term, state.leadership.phase) =
            (Some(Box::new(fleet)), Term(1), Phase::Open);
        let silent = InstanceObservation { silent_ms: 3000, answer: None, ..answering(true, 9, 0) };
        let each =
            [("shop", silent), ("near", answering(false, 9, 3000)), ("far", answering(false, 9, 3000))];
        let each = BTreeMap::from(each.map(|(name, sighting)| (node(name), sighting)));
        RdsFixture { state, seen: OBSERVERS.map(|o| (node(o), each.clone())).into() }
    }

    fn policy(&mut self) -> &mut Policy {
        &mut self.state.rds.as_mut().expect("it is over RDS").policy
    }

    fn enable_multi_az(&mut self) {
        self.policy().patience_ms = 300_000;
        self.set_aws_status("shop", |s| s.multi_az = true);
    }

    fn see(&mut self, by: &[&str], name: &str, change: impl Fn(&mut InstanceObservation)) {
        by.iter().for_each(|o| change(self.seen.entry(node(o)).or_default().entry(node(name)).or_default()));
    }

    fn set_aws_status(&mut self, name: &str, change: impl Fn(&mut AwsStatus)) {
        self.see(&OBSERVERS, name, |s| change(&mut s.aws_status.get_or_insert_default().0));
    }

    /// Changes the status only for o2, while the other observers have newer descriptions.
    fn set_aws_status_once(&mut self, name: &str, age_ms: u64, change: impl Fn(&mut AwsStatus)) {
        self.see(&["o2"], name, |s| {
            let (aws_status, age) = s.aws_status.get_or_insert_default();
            change(aws_status);
            *age = age_ms;
        });
    }

    fn ask<T>(&self, question: impl FnOnce(&Observers<'_>) -> T) -> T {
        let report = |(who, sightings): (&NodeId, &BTreeMap<_, _>)| {
            let seen = FleetObservation {
                term: self.state.leadership.term,
                sightings: sightings.clone(),
                waiting: None,
            };
            (
                who.clone(),
                (Report { rds: Some(Box::new(seen)), ..Report::first(MemberId::new(who.clone(), 1)) }, 0),
            )
        };
        question(
            &Observers::of(&self.state, &self.seen.iter().map(report).collect()).expect("it is over RDS"),
        )
    }

    fn take(&mut self, revision: u64, step: FleetChange) -> Result<(), CommandRefusal> {
        let change = Change::Rds { revision, step: Box::new(step) };
        self.state = self.state.apply(&Command { at_ms: 0, by: node("o1"), change })?;
        Ok(())
    }

    /// Applies decisions until none is left, with clients held for `closed` ms. Returns a log of them.
    fn run_steps(&mut self, closed: u64) -> String {
        let mut told = String::new();
        for _ in 0..10 {
            let phase = if self.state.leadership.phase == Phase::Elected { 0 } else { closed };
            match self.ask(|panel| decide(panel, &node("o1"), Ages { closed, phase, ..Ages::default() })) {
                Ok(Some(step)) => {
                    told += &format!("{step}; ");
                    self.take(self.state.revision, step).expect("what is decided is accepted");
                }
                Ok(None) => return told + "rests",
                Err(why) => return told + &why,
            }
        }
        panic!("it never ends: {told}");
    }

    fn begin_promotion(&mut self) {
        self.set_aws_status("near", |s| s.status = "modifying".into());
        assert!(!self.run_steps(0).contains("is retired"), "it may be busy with something else");
        let order = RdsRequest { id: InstanceId::parse("near", "east"), operation: RdsAction::Promote(1) };
        assert_eq!(self.take(self.state.revision, FleetChange::Ordered(order)), Ok(()));
        self.check(0, "the old primary is retired");
    }

    #[track_caller]
    fn check(&mut self, closed: u64, words: &str) {
        let transcript = self.run_steps(closed);
        assert!(transcript.contains(words), "{transcript}");
    }
}

#[test]
fn promotion_requires_that_most_observers_lost_the_primary_and_none_can_write() {
    // Each observer gets no answer from the primary, writes to it, is refused by it, or sends no report.
    for case in 0..4_u32.pow(3) {
        let (mut world, views) = (RdsFixture::with_silent_primary(), [case % 4, case / 4 % 4, case / 16]);
        for (o, view) in OBSERVERS.into_iter().zip(views) {
            match view {
                0 => {}
                1 => world.see(&[o], "shop", |s| *s = answering(true, 9, 0)),
                2 => world.see(&[o], "shop", |s| s.silent_ms = 0),
                _ => drop(world.seen.remove(&node(o))),
            }
        }
        let is_gone = views.iter().filter(|view| **view == 0).count() >= 2 && !views.contains(&1);
        assert_eq!(world.run_steps(0).contains("is selected"), is_gone, "{views:?}");
        assert_eq!(world.state.leadership.phase == Phase::Open, !is_gone, "{views:?}");
    }
}

#[test]
fn failover_waits_while_the_primary_may_be_alive_or_recovering() {
    type Case = (fn(&mut RdsFixture), &'static str, Option<u64>);
    let cases: [Case; 25] = [
        (
            |w| w.set_aws_status_once("shop", 900, |s| s.backing_up = true),
            "to finish its backup",
            Some(1_200_000),
        ),
        (
            |w| w.set_aws_status_once("shop", 900, |s| s.failing_over = true),
            "to finish its recovery",
            Some(1_200_000),
        ),
        (|w| w.set_aws_status_once("shop", 900, |s| s.restarting = true), "finish starting", Some(1_200_000)),
        (|w| w.set_aws_status_once("shop", 900, |s| s.has_clients = true), "CloudWatch", None),
        (
            |w| w.set_aws_status("shop", |s| s.events_unknown = true),
            "to list the events of shop",
            Some(10_000),
        ),
        (
            |w| w.set_aws_status("shop", |s| s.status = "backing-up".into()),
            "to finish its backup",
            Some(1_200_000),
        ),
        (|w| w.set_aws_status("shop", |s| s.backing_up = true), "to finish its backup", Some(1_200_000)),
        (|w| w.set_aws_status("shop", |s| s.failing_over = true), "to finish its recovery", Some(1_200_000)),
        (|w| w.set_aws_status("shop", |s| s.restarting = true), "finish starting", Some(1_200_000)),
        (|w| w.see(&["o2"], "shop", |s| s.recovering_ms = Some(0)), "finish starting", None),
        (|w| w.see(&["o2"], "shop", |s| s.stopped_ms = Some(0)), "whose host is running", Some(1_200_000)),
        (|w| w.see(&["o2"], "shop", |s| s.rejected_ms = Some(0)), "rejects logins", Some(1_200_000)),
        (|w| w.policy().patience_ms = 300_000, "a sign of life", Some(45_000)),
        (|w| w.policy().manual_promotion = true, "'tanist failover", None),
        (|w| w.set_aws_status("shop", |s| s.status = "storage-full".into()), "'storage-full'", None),
        (|w| w.set_aws_status_once("shop", 900, |s| s.is_replaced = true), "another instance", None),
        (|w| w.state.leadership.paused = true, "paused", None),
        (|w| w.see(&["o3"], "far", |s| s.moved_ms = Some(100)), "far still receives WAL", None),
        (|w| w.set_aws_status("shop", |s| s.has_clients = true), "CloudWatch", None),
        (|w| w.set_aws_status("shop", |s| s.status = "upgrading".into()), "'upgrading'", None),
        (|w| w.see(&OBSERVERS, "far", |s| *s = answering(true, 9, 0)), "already promoted", None),
        (|w| w.set_aws_status("shop", |s| s.status = "new-in-2030".into()), "'new-in-2030'", Some(1_200_000)),
        (RdsFixture::enable_multi_az, "Multi-AZ standby", Some(300_000)),
        (
            |w| w.set_aws_status("shop", |s| (s.multi_az, s.failing_over) = (true, true)),
            "to finish its Multi-AZ",
            Some(1_200_000),
        ),
        (|w| w.see(&OBSERVERS, "shop", |s| s.aws_status = None), "the status of shop", Some(10_000)),
    ];
    for (change, words, limit) in cases {
        let mut world = RdsFixture::with_silent_primary();
        change(&mut world);
        world.check(limit.unwrap_or(u64::MAX) - 1, words);
        assert_ne!(world.state.leadership.phase, Phase::Elected, "{words}");
        limit.into_iter().for_each(|limit| world.check(limit, "near is selected"));
    }
}

#[test]
fn replica_with_most_wal_is_chosen_within_the_loss_bound() {
    RdsFixture::with_silent_primary().check(0, "near is selected for promotion and is missing at most 5 s");
    let mut world = RdsFixture::with_silent_primary();
    world.see(&OBSERVERS, "near", |s| *s = answering(false, 8, 3000));
    world.check(0, "far is selected");
    let mut world = RdsFixture::with_silent_primary();
    world.see(&OBSERVERS, "near", |s| *s = answering(false, 1, 29_000));
    world.set_aws_status("far", |s| s.status = "backing-up".into());
    world.check(0, "far has status 'backing-up'; near may be missing 31 s");
    let elect = FleetChange::Elect { candidate: node("near"), loss_ms: Some(31_000) };
    assert!(world.take(world.state.revision, elect).is_err(), "the store refuses it too");
}

#[test]
fn primary_resumes_only_after_a_write_in_the_new_term() {
    let mut world = RdsFixture::with_silent_primary();
    world.enable_multi_az();
    world.check(0, "was unreachable");
    world
        .see(&["o2"], "shop", |s| s.answer = Some((SqlStatus { wrote: true, ..SqlStatus::default() }, 2900)));
    assert!(!world.run_steps(50).contains("shop accepts writes"));
    world.check(3000, "shop accepts writes");
}

#[test]
fn one_observer_requests_the_promotion_and_the_old_primary_is_fenced() {
    let mut world = RdsFixture::with_silent_primary();
    assert_eq!(world.run_steps(0).matches("promotion requested").count(), 1);
    assert!(
        world.take(world.state.revision - 1, FleetChange::Try).is_err(),
        "a second observer's proposal is stale"
    );
    world.begin_promotion();
    world.see(&OBSERVERS, "shop", |s| *s = answering(true, 9, 0));
    world.set_aws_status("near", |s| s.status = "failed".into());
    world.check(100, "far is selected");
    world.see(&["o3"], "far", |s| *s = answering(true, 9, 0));
    world.see(&["o1", "o2"], "far", |s| s.answer = None);
    world.check(100, "far accepts writes");
    let fence = |resource: &str| {
        let instance = RdsInstance {
            id: InstanceId::parse("shop", "east"),
            resource: resource.into(),
            ..RdsInstance::default()
        };
        let described = [(
            node("shop"),
            InstanceDescription { instance, status: "available".into(), ..InstanceDescription::default() },
        )];
        world
            .ask(|panel| reconcile::orders(panel, &described.into(), &node("shop")))
            .into_iter()
            .map(|order| order.operation)
    };
    assert!(fence("shop").eq([
        RdsAction::Isolate("sg-1".into()),
        RdsAction::Rename("shop-deposed-2".into()),
        RdsAction::Stop
    ]));
    assert_eq!(fence("another by its name").count(), 0);
}

#[test]
fn isolated_observer_routes_to_no_primary() {
    let mut world = RdsFixture::with_silent_primary();
    for (gone, may_route_to_primary) in [("o3", true), ("o2", false)] {
        world.seen.remove(&node(gone));
        assert_eq!(world.ask(|panel| panel.may_route_to_primary()), may_route_to_primary);
    }
}

#[test]
fn isolated_observer_routes_while_every_replica_keeps_up() {
    let mut world = RdsFixture::with_silent_primary();
    world.state.level = cluster::state::LEVEL;
    world.seen.retain(|observer, _| *observer == node("o1"));
    let mut may_route = |name, lag_ms| {
        world.see(&["o1"], name, |s| {
            *s = InstanceObservation { moved_ms: Some(0), ..answering(false, 9, lag_ms) }
        });
        world.ask(|panel| panel.may_route_to_primary())
    };
    assert_eq!([may_route("near", 0), may_route("far", 0), may_route("far", 9000)], [false, true, false]);
    world.state.rds.as_mut().expect("it is over RDS").instances.retain(|name, _| *name == node("shop"));
    assert!(!world.ask(|panel| panel.may_route_to_primary()));
}

#[test]
fn replica_in_a_region_with_a_failed_api_is_skipped() {
    let mut world = RdsFixture::with_silent_primary();
    world.see(&OBSERVERS, "near", |s| s.aws_status.get_or_insert_default().1 = 13_000);
    world.see(&OBSERVERS, "far", |s| *s = answering(false, 8, 3000));
    world.check(0, "near, which has the most WAL");
    world.check(10_000, "far is selected");
}

#[test]
fn operator_can_reinstate_the_old_primary_if_no_promotion_succeeds() {
    let mut world = RdsFixture::with_silent_primary();
    world.check(0, "promotion requested");
    world.begin_promotion();
    ["near", "far"].into_iter().for_each(|name| world.set_aws_status(name, |s| s.status = "failed".into()));
    world.see(&OBSERVERS, "shop", |s| *s = answering(true, 9, 0));
    world.check(100, "for a read replica that can be promoted");
    assert_eq!(world.take(world.state.revision, FleetChange::Reinstate), Ok(()));
    world.check(100, "shop accepts writes");
}

#[test]
fn refused_promotions_are_retried_only_after_a_pause() {
    let mut world = RdsFixture::with_silent_primary();
    for next in ["near is selected", "far is selected"] {
        world.check(0, next);
        assert_eq!(world.take(world.state.revision, FleetChange::Abandon("denied".into())), Ok(()));
    }
    world.check(29_999, "for a read replica that can be promoted");
    world.check(30_000, "near is selected");
}

fn description(name: &str, status: &str) -> InstanceDescription {
    let instance =
        RdsInstance { id: InstanceId::parse(name, "east"), resource: name.into(), ..RdsInstance::default() };
    InstanceDescription {
        instance,
        status: status.into(),
        version: "15.8".into(),
        ..InstanceDescription::default()
    }
}

#[test]
fn storage_optimization_delays_neither_promotion_nor_fence_nor_replacement() {
    const STATUS: &str = "storage-optimization";
    let mut world = RdsFixture::with_silent_primary();
    world.set_aws_status("near", |s| s.status = STATUS.into());
    world.check(0, "near is selected");
    world.see(&OBSERVERS, "near", |s| *s = answering(true, 9, 0));
    world.check(100, "near accepts writes");
    let described = [("shop", STATUS), ("near", STATUS), ("shop-t2", "not-found")]
        .map(|(name, status)| (node(name), description(name, status)))
        .into();
    let first =
        |name| world.ask(|panel| reconcile::orders(panel, &described, &node(name))).remove(0).operation;
    assert_eq!(first("shop"), RdsAction::Isolate("sg-1".into()));
    assert!(matches!(first("shop-t2"), RdsAction::Create(..)));
}

#[test]
fn staging_instances_and_excluded_replicas_stay_out_of_the_cluster() {
    let world = RdsFixture::with_silent_primary();
    let replica = |name| InstanceDescription {
        source: Some(InstanceId::parse("shop", "east")),
        ..description(name, "available")
    };
    let listed = [
        InstanceDescription { version: "15.9".into(), ..replica("our-green-one") },
        replica("shop-green-x7k2ab"),
        InstanceDescription { version: "16.4".into(), ..replica("newer") },
        InstanceDescription { excluded: true, ..replica("reports") },
    ];
    let mut primary = description("shop", "available");
    primary.replicas = listed.iter().map(|one| one.instance.id.clone()).collect();
    primary.replicas.extend(["near", "undescribed"].map(|name| InstanceId::parse(name, "east")));
    let described =
        [(node("shop"), primary), (node("near"), InstanceDescription { excluded: true, ..replica("near") })]
            .into();
    let Some(FleetChange::Survey(all)) = world.ask(|panel| reconcile::survey(panel, &described, &listed))
    else {
        panic!("the instances have changed");
    };
    assert_eq!(Vec::from_iter(all.keys().map(NodeId::as_str)), ["far", "our-green-one", "shop"]);
}

#[test]
fn rds_recovery_and_backup_events_are_classified_by_their_message_text() {
    let cases = [
        ("Multi-AZ instance failover started.", Some(RecoveryEvent::Started)),
        ("Multi-AZ instance failover completed", Some(RecoveryEvent::Completed)),
        (
            "Multi-AZ failover to standby complete - DNS propagation may take a few minutes.",
            Some(RecoveryEvent::Completed),
        ),
        ("Multi-AZ instance recovery started.", Some(RecoveryEvent::Recovering)),
        (
            "Multi-AZ instance recovery completed. Pending failover or activation.",
            Some(RecoveryEvent::Recovering),
        ),
        ("Multi-AZ instance activation started.", Some(RecoveryEvent::Recovering)),
        ("Multi-AZ instance activation completed.", Some(RecoveryEvent::Recovered)),
        (
            "Recovery of the DB instance has started. Recovery time will vary.",
            Some(RecoveryEvent::Recovering),
        ),
        ("Recovery of the DB instance is complete.", Some(RecoveryEvent::Recovered)),
        (
            "Abandoning user requested failover since a failover recently occurred.",
            Some(RecoveryEvent::Refused),
        ),
        ("Recovery of standby DB instance has started.", None),
        ("The user requested a failover of the DB instance.", None),
    ];
    for (message, stage) in cases {
        assert_eq!(RecoveryEvent::of(message), stage, "{message}");
    }
    let events = ["Backing up DB instance", "DB instance restarted", "Finished DB Instance backup"];
    assert_eq!([0, 2, 3].map(|n| is_backing_up(events.into_iter().take(n))), [false, true, false]);
}

#[test]
fn a_replacement_asks_only_for_storage_that_rds_accepts() {
    let storage = |kind: &str, [size_gib, limit_gib, iops, throughput]: [i32; 4]| StorageSpec {
        kind: Some(kind.into()),
        size_gib,
        limit_gib,
        iops,
        throughput,
    };
    // The storage type, the replaced instance's values, the source's size, and the expected request.
    let cases = [
        ("gp3", [20, 100, 3000, 125], 20, [0, 100, 0, 0]),
        ("gp3", [20, 100, 3000, 125], 500, [0, 0, 0, 0]),
        ("gp3", [500, 0, 20_000, 800], 500, [500, 0, 20_000, 800]),
        ("gp3", [400, 0, 12_000, 500], 390, [0, 0, 0, 0]),
        ("io2", [200, 1000, 5000, 4000], 100, [200, 1000, 5000, 0]),
        ("gp2", [200, 0, 600, 0], 100, [200, 0, 0, 0]),
    ];
    for (kind, had, source_gib, asked) in cases {
        assert_eq!(
            acceptable_storage(storage(kind, had), source_gib),
            storage(kind, asked),
            "{kind} {had:?}"
        );
    }
}

#[test]
fn outdated_rds_events_are_ignored() {
    let mut world = RdsFixture::with_silent_primary();
    world.set_aws_status_once("shop", 30_000, |s| s.backing_up = true);
    world.check(0, "near is selected");
    // In the second case, the events were read before the primary fell silent.
    for (age_ms, words) in [(900, "near is selected"), (4000, "to list the events")] {
        let mut world = RdsFixture::with_silent_primary();
        world.set_aws_status("shop", |s| s.events_unknown = true);
        world.set_aws_status_once("shop", age_ms, |s| s.events_unknown = false);
        world.check(0, words);
    }
}

#[test]
fn unresponsive_instance_is_tolerated_until_ten_seconds_after_a_backup() {
    let mut backups = BackupTracker::default();
    backups.record(0, false, Some(true));
    backups.record(60_000, false, None);
    assert!(backups.explain_silence(60_000, 60_000), "the events could not be read");
    backups.record(61_000, false, Some(false));
    assert!(backups.explain_silence(69_999, 69_999) && !backups.explain_silence(70_000, 70_000));
    assert!(!backups.explain_silence(65_000, 3000), "it has answered since");
    backups.record(100_000, true, None);
    backups.record(110_000, false, None);
    assert!(backups.explain_silence(109_999, 20_000) && !backups.explain_silence(110_000, 20_000));
}

#[test]
fn a_replica_that_any_observer_excludes_is_not_promoted() {
    let exclude = |world: &mut RdsFixture, name| {
        world.set_aws_status_once(name, 900, |s| s.excluded = Some("is tagged".into()))
    };
    let mut world = RdsFixture::with_silent_primary();
    exclude(&mut world, "near");
    world.see(&OBSERVERS, "near", |s| s.answer = answering(true, 9, 0).answer);
    world.check(0, "far is selected");
    let mut world = RdsFixture::with_silent_primary();
    ["near", "far"].into_iter().for_each(|name| exclude(&mut world, name));
    world.check(0, "far is tagged; near is tagged");
    let elect = FleetChange::Elect { candidate: node("near"), loss_ms: Some(5000) };
    assert_eq!(world.take(world.state.revision, elect), Ok(()));
    let transcript = world.run_steps(0);
    assert!(
        transcript.contains("abandoned: near is tagged") && !transcript.contains("promotion requested"),
        "{transcript}"
    );
}

#[test]
fn refused_failover_event_does_not_end_a_pending_rds_failover() {
    let events = [
        "Multi-AZ instance failover completed",
        "Multi-AZ instance recovery completed. Pending failover or activation.",
        "Abandoning user requested failover since a failover recently occurred.",
        "Multi-AZ instance activation completed.",
    ];
    let after =
        |n: usize| RecoveryEvent::current(&events[..n], |message| message).map(|(s, _)| s.is_in_progress());
    assert_eq!([0, 1, 2, 3, 4].map(after), [None, Some(false), Some(true), Some(true), Some(false)]);
}

#[test]
fn instance_is_not_settled_while_configuring_or_backing_up() {
    let statuses = ["available", "storage-optimization", "configuring-log-exports", "backing-up", "creating"];
    assert_eq!(statuses.map(is_settled), [true, true, false, false, false]);
}
