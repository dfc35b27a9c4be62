//! Three observers that run the real decisions on a model of what `rds-observer` sees, and two clients: one behind a
//! proxy, and one that connects directly.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::command::{Change, Kind, Member, MemberState};
use cluster::rds::observation::{AwsStatus, FleetObservation, InstanceObservation, SqlStatus};
use cluster::rds::step::{FleetChange, RdsAction, RdsRequest};
use cluster::rds::{Fleet, Observers, Policy, RdsInstance};
use cluster::state::{LEVEL, Phase};
use cluster::{ClusterState, Command, Lsn, MemberId, NodeId, Report, Term, Time};
use failover::rds::replica::exclusion;
use failover::rds::{Timers, decide, reconcile};
use route::routes::{LocalStatus, routes};

use crate::account::{Account, Server};

const TICK_MS: u64 = 500;
const PROMOTION_MS: u64 = 90_000;
/// How much longer than a direct client one behind the proxy may wait.
const HELD_MS_MAX: u64 = 6_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    Healthy,
    /// Its password is out of date, so only its open connections work.
    Rejected,
    /// It reaches the replicas, but not the primary.
    Blind,
    Stopped,
}

#[derive(Default)]
pub struct Observer {
    pub condition: Condition,
    /// The instance behind each open connection.
    connections: BTreeMap<NodeId, usize>,
    seen: BTreeMap<NodeId, InstanceObservation>,
    timers: Timers,
}

pub struct World {
    pub account: Account,
    pub observers: BTreeMap<NodeId, Observer>,
    pub state: ClusterState,
    pub now_ms: u64,
    /// Until then, the RDS API answers nothing.
    pub throttled_until_ms: u64,
    /// Whether an application writes to the instance's own endpoint.
    pub has_direct_load: bool,
    /// The replica whose promotion was requested, and when.
    pub promotion: Option<(usize, u64)>,
    held_ms: u64,
}

impl World {
    pub fn new(policy: Policy, is_multi_az: bool) -> Self {
        let mut account = Account { is_multi_az, ..Account::default() };
        let primary = account.create("shop", None);
        account.create("near", Some(primary));
        let names = ["o1", "o2", "o3"].map(|name| NodeId::new(name).unwrap());
        let member = Member {
            incarnation: 1,
            raft_id: 1,
            kind: Kind::Witness,
            state: MemberState::Voter,
            ..Member::default()
        };
        let members = names.clone().map(|name| (name, member.clone())).into();
        let fleet = Fleet::of(policy, account.describe("shop").instance, &names[0]).unwrap();
        let mut state =
            ClusterState { members, level: LEVEL, rds: Some(Box::new(fleet)), ..ClusterState::default() };
        (state.leadership.term, state.leadership.phase) = (Term(1), Phase::Open);
        let observers = names.map(|name| (name, Observer::default())).into();
        Self {
            account,
            observers,
            state,
            now_ms: 0,
            throttled_until_ms: 0,
            has_direct_load: false,
            promotion: None,
            held_ms: 0,
        }
    }

    pub fn fleet(&self) -> &Fleet {
        self.state.rds.as_ref().unwrap()
    }

    pub fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now_ms += TICK_MS;
            if let Some((at, _)) = self.promotion.filter(|(_, since)| self.now_ms == since + PROMOTION_MS) {
                (self.account.instances[at].source, self.account.instances[at].status) = (None, "available");
            }
            if let Some(at) = self.account.reach("shop").ok().filter(|_| self.has_direct_load) {
                self.account.commit(at, self.now_ms);
            }
            let reports = self.observe();
            self.check_client(&reports);
            self.decide(&reports);
        }
    }

    /// A direct client uses the endpoint of the primary that the cluster last opened.
    fn check_client(&mut self, reports: &BTreeMap<NodeId, (Report, u64)>) {
        let me = reports.keys().next().unwrap();
        let is_routed = routes(&self.state, reports, me, LocalStatus::default()).leader.is_some();
        let is_writable = self.account.takes_writes(self.fleet().primary.as_str());
        self.held_ms =
            if is_writable && !is_routed && self.promotion.is_none() { self.held_ms + TICK_MS } else { 0 };
        assert!(
            self.held_ms <= HELD_MS_MAX,
            "clients are held beside a writable primary: {:?}\n{reports:?}",
            self.state.history
        );
    }

    fn observe(&mut self) -> BTreeMap<NodeId, (Report, u64)> {
        let fleet = self.state.rds.as_ref().unwrap();
        let mut reports = BTreeMap::new();
        for (me, observer) in self.observers.iter_mut().filter(|(_, o)| o.condition != Condition::Stopped) {
            observer.seen.retain(|name, _| fleet.instances.contains_key(name));
            for (name, recorded) in fleet.serving() {
                observer.probe(&mut self.account, name, *name == fleet.primary, self.now_ms);
                if self.now_ms >= self.throttled_until_ms {
                    let status = aws_status(&self.account, fleet, name, recorded);
                    observer.seen.get_mut(name).unwrap().aws_status = Some((status, 0));
                }
            }
            let seen = FleetObservation {
                term: self.state.leadership.term,
                sightings: observer.seen.clone(),
                waiting: None,
            };
            let report = Report { rds: Some(Box::new(seen)), ..Report::first(MemberId::new(me.clone(), 1)) };
            reports.insert(me.clone(), (report, 0));
        }
        reports
    }

    fn decide(&mut self, reports: &BTreeMap<NodeId, (Report, u64)>) {
        let all = Observers::of(&self.state, reports).unwrap();
        let (me, observer) = self.observers.iter_mut().find(|(name, _)| reports.contains_key(*name)).unwrap();
        let ages = observer.timers.read(&all, Time(Duration::from_millis(self.now_ms)));
        let survey = || {
            let described = all
                .fleet
                .serving()
                .map(|(name, i)| (name.clone(), self.account.describe(&i.id.name)))
                .collect();
            let replicas = self.account.describe(all.fleet.primary.as_str()).replicas;
            let listed: Vec<_> = replicas.iter().map(|id| self.account.describe(&id.name)).collect();
            reconcile::survey(&all, &described, &listed).filter(|_| self.now_ms >= self.throttled_until_ms)
        };
        let Some(step) = decide(&all, me, ages).ok().flatten().or_else(survey) else { return };
        if !all.is_majority(reports.len()) {
            return;
        }
        self.submit(step.clone());
        if step == FleetChange::Try && self.promotion.is_none() {
            let id = self.fleet().instances[self.fleet().candidate.as_ref().unwrap()].id.clone();
            let at = self.account.find(&id.name).unwrap();
            assert_eq!(
                self.account.instances[at].source,
                self.account.find("shop"),
                "a foreign replica is promoted"
            );
            self.account.instances[at].status = "modifying";
            self.promotion = Some((at, self.now_ms));
            self.submit(FleetChange::Ordered(RdsRequest { id, operation: RdsAction::Promote(1) }));
        }
    }

    pub fn submit(&mut self, step: FleetChange) {
        let change = Change::Rds { revision: self.state.revision, step: Box::new(step) };
        self.state = self
            .state
            .apply(&Command { at_ms: self.now_ms, by: NodeId::new("o1").unwrap(), change })
            .unwrap();
    }
}

fn aws_status(account: &Account, fleet: &Fleet, name: &NodeId, recorded: &RdsInstance) -> AwsStatus {
    let found = account.describe(&recorded.id.name);
    let at = account.find(&recorded.id.name);
    let primary = &fleet.instances[&fleet.primary];
    let excluded =
        exclusion(&found, &account.describe(&primary.id.name)).or(reconcile::foreign_source(&found, primary));
    AwsStatus {
        multi_az: found.instance.shape.multi_az,
        failing_over: at.is_some_and(|at| account.instances[at].is_failing_over),
        is_replaced: at.is_some() && !reconcile::is_same(recorded, &found),
        excluded: excluded.filter(|_| *name != fleet.primary),
        status: found.status,
        ..AwsStatus::default()
    }
}

impl Observer {
    fn probe(&mut self, account: &mut Account, name: &NodeId, is_primary: bool, now_ms: u64) {
        let seen = self.seen.entry(name.clone()).or_default();
        let ages = [&mut seen.moved_ms, &mut seen.recovering_ms, &mut seen.stopped_ms, &mut seen.rejected_ms];
        let ages = ages.into_iter().flatten().chain(seen.answer.iter_mut().map(|(_, age)| age));
        for age in ages.chain(seen.aws_status.iter_mut().map(|(_, age)| age)).chain([&mut seen.silent_ms]) {
            *age += TICK_MS;
        }
        let is_blind = self.condition == Condition::Blind && is_primary;
        let reached = if is_blind { Err(Server::Dark) } else { account.reach(name.as_str()) };
        let was_connected = self.connections.remove(name) == reached.ok();
        match reached {
            Err(Server::Stopped) => seen.stopped_ms = Some(0),
            Err(Server::Starting) => seen.recovering_ms = Some(0),
            Err(_) => {}
            Ok(_) if self.condition == Condition::Rejected && !was_connected => {
                (seen.silent_ms, seen.rejected_ms) = (0, Some(0))
            }
            Ok(at) => {
                self.connections.insert(name.clone(), at);
                let wrote = account.instances[at].source.is_none();
                if wrote {
                    account.commit(at, now_ms);
                }
                let instance = &account.instances[at];
                let lag_ms = if wrote { None } else { Some(now_ms - instance.commit_ms) };
                let answer = SqlStatus {
                    wrote,
                    lsn: Lsn(instance.commit_ms),
                    lag_ms,
                    is_read_only: instance.is_read_only,
                };
                if !wrote && seen.answer.is_some_and(|(before, _)| before.lsn < answer.lsn) {
                    seen.moved_ms = Some(0);
                }
                (seen.answer, seen.silent_ms) = (Some((answer, 0)), 0);
            }
        }
    }
}
