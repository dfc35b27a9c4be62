//! Tests of stopping a primary's service, and of the incidents that its agent records.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::command::{Change, Command};
use cluster::health::Stalls;
use cluster::incident::{INCIDENT_LEVEL, Incident, IncidentSubject};
use cluster::report::{
    LeaderReport, Progress, Report, ServerReport, ServerState, StandbyProgress, Suspicion,
};
use cluster::state::Phase;
use cluster::{ClusterState, Lsn, NodeId, Reason, Term, Time};
use failover::forecast::ClusterSnapshot;
use failover::incidents::{IncidentInput, Incidents};
use failover::shutdown::{Shutdown, ShutdownStep};

use crate::clarifications::{self, id, node};

/// n1 is the primary; n2 and n3 stream from it.
struct OperationsFixture {
    state: ClusterState,
    reports: BTreeMap<NodeId, (Report, u64)>,
    shutdown: Shutdown,
    incidents: Incidents,
    seconds: u64,
}

impl OperationsFixture {
    fn new() -> OperationsFixture {
        let mut state = clarifications::Fixture::of("n1", 0).state;
        state.level = INCIDENT_LEVEL;
        state.history.clear();
        let row = |name| StandbyProgress {
            member: id(name),
            streaming: true,
            sent: Lsn::ZERO,
            write: Lsn::ZERO,
            flush: Lsn::ZERO,
            replay: Lsn::ZERO,
            reply_age_ms: 0,
            replay_lag_ms: 0,
            replay_rate: 0,
        };
        let (standby, streaming) = (ServerState::Standby, Some(state.leadership.term));
        let report = |name| {
            let server = Some(ServerReport { state: standby, streaming, ..ServerReport::default() });
            let leading = LeaderReport { standbys: vec![row("n2"), row("n3")], ..LeaderReport::default() };
            let leading = (name == "n1").then_some(leading);
            (node(name), (Report { server, leading, ..Report::first(id(name)) }, 0))
        };
        let reports = ["n1", "n2", "n3"].map(report).into();
        OperationsFixture {
            state,
            reports,
            shutdown: Shutdown::default(),
            incidents: Incidents::default(),
            seconds: 100,
        }
    }

    fn report(&mut self, name: &str) -> &mut Report {
        &mut self.reports.get_mut(&node(name)).expect("a member").0
    }

    fn set_reachable(&mut self, name: &str, reachable: bool) {
        self.reports.get_mut(&node(name)).expect("a member").1 = if reachable { 0 } else { 60_000 };
    }

    fn apply(&mut self, change: Change) {
        let command = Command { at_ms: self.seconds * 1000, by: node("n1"), change };
        self.state = self.state.apply(&command).expect("it is accepted");
    }

    /// Advances time by `seconds`, and returns the next shutdown step of `me`. Applies any state change that
    /// the step requests.
    fn stop(&mut self, me: &str, seconds: u64) -> ShutdownStep {
        self.seconds += seconds;
        let snapshot = ClusterSnapshot { state: &self.state, reports: &self.reports };
        let now = Time(Duration::from_secs(self.seconds));
        let step = self.shutdown.step(snapshot, &node(me), now, self.seconds * 1000);
        match step.clone() {
            ShutdownStep::SwitchTo(to) => {
                self.apply(Change::Switchover { to: Some(to), at_ms: None, grace_ms: None })
            }
            ShutdownStep::Cancel(why) => self.apply(Change::CancelSwitchover { why }),
            ShutdownStep::Wait | ShutdownStep::Stop(_) => {}
        }
        step
    }

    /// Checks for incidents on `me` once a second, and records them if the store `accepts` commands.
    fn timers(&mut self, me: &str, seconds: u64, accepts: bool) {
        for _ in 0..seconds {
            self.seconds += 1;
            let seen = IncidentInput {
                snapshot: ClusterSnapshot { state: &self.state, reports: &self.reports },
                stalls: &Stalls::default(),
                proxy_trouble: None,
                now: Time(Duration::from_secs(self.seconds)),
                wall_ms: self.seconds * 1000,
            };
            if let Some(incident) = self.incidents.next(&node(me), seen).filter(|_| accepts) {
                self.apply(Change::Record(incident));
            }
        }
    }

    fn history(&self) -> Vec<Incident> {
        let incident = |reason: &Reason| {
            let Reason::Incident(incident) = reason else { panic!("not an incident: {reason:?}") };
            incident.clone()
        };
        self.state.history.iter().map(|e| incident(&e.reason)).collect()
    }
}

#[test]
fn stopping_primary_waits_while_the_switchover_makes_progress() {
    let mut cluster = OperationsFixture::new();
    assert_eq!(cluster.stop("n1", 0), ShutdownStep::SwitchTo(node("n2")));
    let work =
        |percent| Some(Progress { what: "work".into(), percent: Some(percent), detail: String::new() });
    for percent in 0..100 {
        cluster.report("n1").progress = work(percent);
        assert_eq!(cluster.stop("n1", 60), ShutdownStep::Wait);
    }
    let leadership = &mut cluster.state.leadership;
    (leadership.term, leadership.phase, leadership.leader, leadership.target) =
        (leadership.term.next(), Phase::Elected, Some(id("n2")), None);
    for percent in 0..100 {
        cluster.report("n2").progress = work(percent);
        assert_eq!(cluster.stop("n1", 5), ShutdownStep::Wait);
    }
    assert_eq!(cluster.stop("n1", 10), ShutdownStep::Stop("the switchover makes no progress"));
    cluster.state.leadership.phase = Phase::Open;
    assert_eq!(cluster.stop("n1", 0), ShutdownStep::Stop("another member is the primary now"));
}

#[test]
fn a_stopping_primary_tries_each_successor_once() {
    let mut cluster = OperationsFixture::new();
    cluster.apply(Change::Switchover { to: None, at_ms: Some(u64::MAX), grace_ms: None });
    assert!(
        matches!(cluster.stop("n1", 1), ShutdownStep::Cancel(_)),
        "one that is scheduled for later gives way"
    );
    assert_eq!(cluster.stop("n1", 1), ShutdownStep::SwitchTo(node("n2")));
    cluster.set_reachable("n2", false);
    assert_eq!(cluster.stop("n1", 1), ShutdownStep::Cancel("n2 is not reachable".into()));
    assert_eq!(cluster.stop("n1", 1), ShutdownStep::SwitchTo(node("n3")));
    let primary = std::mem::take(&mut cluster.shutdown);
    assert_eq!(cluster.stop("n3", 0), ShutdownStep::Cancel("n3 is being stopped".into()));
    assert_eq!(cluster.stop("n3", 0), ShutdownStep::Stop("this member is not the primary"));
    cluster.shutdown = primary;
    assert_eq!(cluster.stop("n1", 0), ShutdownStep::Stop("no standby can take over"));
}

/// The subject of an incident and, if it has ended, its duration in seconds.
fn summary(incident: &Incident) -> (IncidentSubject, Option<u64>) {
    (incident.subject.clone(), incident.ended_ms.map(|end| (end - incident.began_ms).div_ceil(1000)))
}

#[test]
fn standby_outage_and_recovery_are_recorded_unless_the_outage_is_brief() {
    let mut cluster = OperationsFixture::new();
    for seconds in [3, 60] {
        cluster.set_reachable("n2", false);
        cluster.timers("n1", seconds, true);
        cluster.set_reachable("n2", true);
        cluster.timers("n1", 30, true);
    }
    let (history, n2) = (cluster.history(), IncidentSubject::Standby(node("n2")));
    assert_eq!(history.iter().map(summary).collect::<Vec<_>>(), [(n2.clone(), None), (n2, Some(60))]);
    assert!(history.iter().all(|i| i.why == "its agent is unreachable" && i.relapses == 0), "{history:?}");
}

#[test]
fn flapping_link_adds_few_history_entries() {
    for up_seconds in [3, 20, 600] {
        let mut cluster = OperationsFixture::new();
        while cluster.seconds < 86_400 {
            cluster.set_reachable("n2", false);
            cluster.timers("n1", 10, true);
            cluster.set_reachable("n2", true);
            cluster.timers("n1", up_seconds, true);
        }
        cluster.timers("n1", 3700, true);
        let history = cluster.history();
        assert!(history.len() <= 30, "{history:#?}");
        assert!(
            history.last().is_some_and(|last| last.ended_ms.is_some() && last.relapses > 0),
            "{history:#?}"
        );
    }
}

#[test]
fn an_outage_without_a_majority_is_recorded_afterwards_unless_a_new_term_began() {
    for new_term in [false, true] {
        let mut cluster = OperationsFixture::new();
        let leading = cluster.report("n1").leading.replace(LeaderReport::default());
        cluster.timers("n1", 20, false);
        cluster.report("n1").leading = leading;
        cluster.state.leadership.term = Term(cluster.state.leadership.term.0 + u64::from(new_term));
        for name in ["n2", "n3"] {
            cluster.report(name).server.get_or_insert_default().streaming =
                Some(cluster.state.leadership.term);
        }
        cluster.timers("n1", 20, true);
        let history = cluster.history();
        assert_eq!(history.len(), usize::from(!new_term), "{history:?}");
        assert!(history.iter().all(|entry| summary(entry) == (IncidentSubject::Writes, Some(20))));
    }
}

#[test]
fn standbys_record_a_primary_that_is_lost_while_failover_is_paused() {
    let mut cluster = OperationsFixture::new();
    cluster.state.leadership.paused = true;
    let suspects = Some(Suspicion { term: cluster.state.leadership.term, silent_ms: 600 });
    cluster.report("n2").suspects = suspects;
    cluster.timers("n2", 10, true);
    assert!(cluster.history().is_empty(), "n2 alone may be the one that is cut off");
    cluster.report("n3").suspects = suspects;
    cluster.timers("n2", 10, true);
    cluster.incidents = Incidents::default();
    cluster.timers("n1", 10, true);
    let history = cluster.history();
    assert_eq!(summary(&history[0]), (IncidentSubject::Writes, None));
    assert_eq!(history[0].why, "the primary n1 is unreachable and failover is paused");
    assert!(
        history.len() == 2 && matches!(summary(&history[1]), (IncidentSubject::Writes, Some(_))),
        "{history:?}"
    );
}

#[test]
fn incident_is_refused_if_repeated_or_below_its_compatibility_level() {
    let mut cluster = OperationsFixture::new();
    cluster.set_reachable("n2", false);
    let mut old = cluster.state.clone();
    cluster.timers("n1", 10, true);
    let change = Change::Record(cluster.state.incidents().next().expect("it was recorded").clone());
    let again = Command { at_ms: 0, by: node("n3"), change };
    assert!(cluster.state.apply(&again).is_err() && old.apply(&again).is_ok());
    old.level = INCIDENT_LEVEL - 1;
    assert!(old.apply(&again).is_err());
}

#[test]
fn switchover_forecast_judges_lag_by_the_time_to_replay_it() {
    for (lag_mb, rate_mb, lag_ms, grace_ms, is_accepted) in [
        (160, 200, 800, 1000, true),
        (160, 0, 0, 1000, false),
        (6, 0, 0, 1000, true),
        (6, 2, 3000, 1000, false),
        (6, 2, 3000, 5000, true),
    ] {
        let mut fixture = OperationsFixture::new();
        fixture.state.level = cluster::state::LEVEL;
        fixture.state.settings.switchover_grace_ms = grace_ms;
        let leading = fixture.report("n1").leading.as_mut().expect("n1 is the primary");
        leading.end = Lsn(lag_mb << 20);
        leading.standbys[0].replay_rate = rate_mb << 20;
        leading.standbys[0].replay_lag_ms = lag_ms;
        let snapshot = ClusterSnapshot { state: &fixture.state, reports: &fixture.reports };
        let forecast = failover::forecast::switchover(snapshot, &node("n1"), Some(&node("n2")), None);
        assert_eq!(forecast.is_ok(), is_accepted, "{lag_mb} MB at {rate_mb} MB/s: {forecast:?}");
        let patient = failover::forecast::switchover(snapshot, &node("n1"), Some(&node("n2")), Some(5000));
        assert_eq!(patient.is_ok(), is_accepted || rate_mb > 0);
    }
}

#[test]
fn a_report_of_the_primary_that_predates_a_standbys_return_is_recognized() {
    let is_outdated = |fixture: &OperationsFixture| {
        ClusterSnapshot { state: &fixture.state, reports: &fixture.reports }.primary_lacks_a_standby()
    };
    let mut fixture = OperationsFixture::new();
    assert!(!is_outdated(&fixture));
    fixture.report("n1").leading.as_mut().expect("n1 is the primary").standbys.remove(0);
    assert!(is_outdated(&fixture), "n2 is synchronous");
    fixture.state.rules.clear();
    for (upstream, expected) in [("n3", false), ("n1", true)] {
        fixture.report("n2").server.as_mut().expect("n2 has a server").upstream = Some(node(upstream));
        assert_eq!(is_outdated(&fixture), expected, "{upstream}");
    }
    fixture.reports.remove(&node("n2"));
    assert!(!is_outdated(&fixture), "nobody waits for a lost host");
}
