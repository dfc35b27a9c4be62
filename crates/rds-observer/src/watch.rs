//! Monitors one RDS instance through the AWS APIs, and keeps what `sql` finds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::NodeId;
use cluster::rds::observation::{
    AwsStatus, InstanceDescription, InstanceObservation, NOT_FOUND, REACH_MS, SqlStatus,
};
use cluster::rds::status::BACKING_UP;
use cluster::rds::{InstanceId, InstanceMembership, Policy, RdsInstance};
use cluster::state::Phase;
use failover::rds::events::{BackupTracker, RecoveryEvent, is_backing_up};
use failover::rds::reconcile::{foreign_source, is_same};
use failover::rds::replica::{exclusion, undescribed};
use rds::{Error, MetricPoint, RdsEvent};
use tokio::time::sleep;

use super::{Observer, TICK, ms};
use agent::base::clock;

/// The intervals between SQL probes: normally, and while the primary is suspected to have failed.
pub(super) const PROBE_INTERVALS: (Duration, Duration) =
    (Duration::from_millis(500), Duration::from_millis(150));
/// The intervals between RDS descriptions: normally, and while the primary is suspected. The whole account
/// shares one rate limit.
const DESCRIBE_INTERVALS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(1));
/// The timeout of an AWS call.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// A primary that has not answered for this long is suspected to have failed.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
/// The most that one loop iteration adds to the time for which an instance has been unresponsive. A longer
/// gap between iterations means that the observer itself stalled.
const TICK_MAX: Duration = Duration::from_millis(250);
/// CloudWatch's period for RDS. Each query is billed, so a metric is read at most this often.
const MINUTE: Duration = Duration::from_secs(60);
/// DNS updates and crash recovery may continue for this long after RDS reports a completed failover.
const AFTER_FAILOVER_MS: u64 = 60_000;
/// A shutdown event counts as the cause of an outage even if its timestamp is up to this long before the
/// server's last reply.
const SHUTDOWN_EVENT_MARGIN: Duration = Duration::from_secs(2);
/// An instance counts as gone only after RDS fails to find it this many times in a row, because it can
/// disappear briefly during a rename or promotion.
const MISSES_MAX: u32 = 12;

/// The result of a request for an instance's events.
enum EventsResult {
    /// No request was made, because events are fetched only for an unresponsive primary.
    NotNeeded,
    Failed,
    Read(Vec<RdsEvent>),
}

/// What is known of one instance.
#[derive(Default)]
pub(super) struct InstanceWatch {
    pub silent: Duration,
    pub answer: Option<(SqlStatus, Instant)>,
    pub moved: Option<Instant>,
    pub recovering: Option<Instant>,
    pub stopped: Option<Instant>,
    pub rejected: Option<Instant>,
    described: Option<(InstanceDescription, AwsStatus, Instant)>,
    backups: BackupTracker,
    /// If this is the primary, the read replicas that RDS lists for it and that are outside the cluster.
    pub listed: Vec<InstanceDescription>,
    /// The newest point of a metric, and when CloudWatch was asked.
    points: BTreeMap<&'static str, (Option<MetricPoint>, Instant)>,
    /// Whether a login is still being prepared. That time does not count as the server's silence.
    pub is_preparing: bool,
    troubles: BTreeMap<&'static str, String>,
}

impl InstanceWatch {
    /// The current observation. `passed` is the time since the previous call.
    pub fn observation(&mut self, passed: Duration) -> InstanceObservation {
        if !self.is_preparing {
            self.silent += passed.min(TICK_MAX);
        }
        InstanceObservation {
            silent_ms: ms(self.silent),
            answer: self.answer.map(|(answer, at)| (answer, ms(at.elapsed()))),
            moved_ms: self.moved.map(|at| ms(at.elapsed())),
            recovering_ms: self.recovering.map(|at| ms(at.elapsed())),
            stopped_ms: self.stopped.map(|at| ms(at.elapsed())),
            rejected_ms: self.rejected.map(|at| ms(at.elapsed())),
            aws_status: self
                .described
                .as_ref()
                .map(|(_, aws_status, at)| (aws_status.clone(), ms(at.elapsed()))),
            troubles: self.troubles.values().cloned().collect(),
        }
    }

    /// The last description from RDS, if it is recent.
    pub fn description(&self) -> Option<&InstanceDescription> {
        let (description, _, at) = self.described.as_ref()?;
        (ms(at.elapsed()) < REACH_MS).then_some(description)
    }
}

impl Observer {
    /// Sets or clears the error of one kind for instance `name`, and logs a new one.
    pub(super) fn record_error(&self, name: &NodeId, kind: &'static str, why: Option<String>) {
        let Some(why) = why else { return drop(self.watch(name, |w| w.troubles.remove(kind))) };
        if self.watch(name, |w| w.troubles.insert(kind, why.clone())).as_ref() != Some(&why) {
            tracing::warn!(instance = %name, "{why}");
        }
    }

    pub(super) fn recorded(&self, name: &NodeId) -> Option<(RdsInstance, Policy)> {
        let state = self.store.state();
        state.rds.as_ref().and_then(|fleet| Some((fleet.instances.get(name)?.clone(), fleet.policy.clone())))
    }

    /// Sleeps between polls. The first interval normally applies. The second, shorter one applies while the
    /// primary seems down or is being replaced.
    pub(super) async fn pause(&self, (at_rest, in_doubt): (Duration, Duration)) {
        let is_in_doubt = || {
            let state = self.store.state();
            state.leadership.phase != Phase::Open
                || state.rds.iter().any(|f| self.watch(&f.primary, |w| w.silent >= SUSPECT_AFTER))
        };
        let began = Instant::now();
        sleep(in_doubt).await;
        while began.elapsed() < at_rest && !is_in_doubt() {
            sleep(at_rest.saturating_sub(began.elapsed()).min(TICK * 8)).await;
        }
    }

    /// Describes the instance through the AWS APIs until the task is aborted.
    pub(super) async fn describe(self: Arc<Self>, name: NodeId) {
        let (mut misses, began) = (0, Instant::now());
        loop {
            let asked = Instant::now();
            if let Some((instance, policy)) = self.recorded(&name)
                && let (Some(found), events) = tokio::join!(
                    self.ask(&name, "describe", self.find(&instance)),
                    self.events(&name, &instance, &policy)
                )
            {
                let is_missed = found.status == NOT_FOUND
                    && (instance.was_tried || matches!(instance.standing, InstanceMembership::Deposed(_)));
                misses = if is_missed { misses + 1 } else { 0 };
                if !(1..MISSES_MAX).contains(&misses) {
                    let aws_status = self.aws_status(&name, &found, &events, ms(began.elapsed())).await;
                    self.watch(&name, |w| w.described = Some((found, aws_status, asked)));
                }
            }
            self.pause(DESCRIBE_INTERVALS).await;
        }
    }

    async fn find(&self, instance: &RdsInstance) -> Result<InstanceDescription, Error> {
        let renamed = match instance.standing {
            InstanceMembership::Deposed(term) => {
                Some(instance.id.deposed(term)).filter(|id| *id != instance.id)
            }
            InstanceMembership::Serving | InstanceMembership::Wanted | InstanceMembership::Orphan => None,
        };
        for id in renamed.iter().chain([&instance.id]) {
            match self.aws.instance(id).await {
                Err(why) if why.is_not_found() => {}
                // An unrelated instance from an earlier cluster may already have the name that fencing would
                // assign.
                Ok(other) if *id != instance.id && other.instance.resource != instance.resource => {}
                found => return found,
            }
        }
        Ok(InstanceDescription {
            instance: instance.clone(),
            status: NOT_FOUND.into(),
            ..InstanceDescription::default()
        })
    }

    async fn events(&self, name: &NodeId, instance: &RdsInstance, policy: &Policy) -> EventsResult {
        if !self.leads(name) || self.watch(name, |w| w.silent < PROBE_INTERVALS.0) {
            self.record_error(name, "events", None);
            return EventsResult::NotNeeded;
        }
        let (id, last) = (&instance.id, Duration::from_millis(policy.work_limit_ms()));
        let events = self.ask(name, "events", self.aws.events(&id.region, Some(&id.name), last)).await;
        events.map_or(EventsResult::Failed, EventsResult::Read)
    }

    fn leads(&self, name: &NodeId) -> bool {
        self.store.state().rds.as_ref().is_some_and(|f| f.primary == *name && !f.is_deposed())
    }

    /// Whether instance `name` is the primary, or may have been promoted at the observers' request.
    pub(super) fn may_lead(&self, name: &NodeId) -> bool {
        let state = self.store.state();
        state.rds.iter().any(|f| f.primary == *name || f.instances.get(name).is_some_and(|i| i.was_tried))
    }

    /// The reason that a replica is not a failover candidate, or `None` if it is one. The replica is compared
    /// with the primary's last known description, because the primary's region might be down by now.
    fn excluded(&self, name: &NodeId, found: &InstanceDescription) -> Option<String> {
        let state = self.store.state();
        let fleet = state.rds.as_ref().filter(|fleet| fleet.primary != *name)?;
        let recorded = fleet.instances.get(&fleet.primary)?;
        let last = self.watch(&fleet.primary, |w| w.described.as_ref().map(|(last, ..)| last.clone()));
        exclusion(found, &last.unwrap_or_else(|| undescribed(&recorded.id)))
            .or_else(|| foreign_source(found, recorded))
    }

    /// The instance's status according to AWS. CloudWatch is queried only if the SQL probes are inconclusive.
    /// `steady_ms` is a monotonic time.
    async fn aws_status(
        &self,
        name: &NodeId,
        found: &InstanceDescription,
        events: &EventsResult,
        steady_ms: u64,
    ) -> AwsStatus {
        let (id, multi_az, now_ms) = (&found.instance.id, found.instance.shape.multi_az, clock::unix_ms());
        let mut aws_status = AwsStatus { status: found.status.clone(), multi_az, ..AwsStatus::default() };
        aws_status.excluded = self.excluded(name, found);
        aws_status.is_replaced = self.recorded(name).is_some_and(|(recorded, _)| !is_same(&recorded, found));
        aws_status.events_unknown = !matches!(events, EventsResult::Read(_));
        let (silent, answer) = self.watch(name, |w| (w.silent, w.answer));
        let events = match events {
            EventsResult::NotNeeded => Some([].as_slice()),
            EventsResult::Failed => None,
            EventsResult::Read(events) => Some(events.as_slice()),
        };
        (aws_status.failing_over, aws_status.restarting) = match events {
            Some(events) => {
                let is_recent = |event: &RdsEvent, ms: u64| now_ms.saturating_sub(event.at_ms) < ms;
                (
                    RecoveryEvent::current(events, |event| &event.message).is_some_and(
                        |(recovery, event)| recovery.is_in_progress() || is_recent(event, AFTER_FAILOVER_MS),
                    ),
                    events.iter().any(|event| {
                        event.is_shutdown() && is_recent(event, ms(silent + SHUTDOWN_EVENT_MARGIN))
                    }),
                )
            }
            None => self
                .watch(name, |w| w.described.as_ref().map(|(_, was, _)| (was.failing_over, was.restarting)))
                .unwrap_or_default(),
        };
        let in_events = events.map(|events| is_backing_up(events.iter().map(|e| e.message.as_str())));
        aws_status.backing_up = self.watch(name, |w| {
            w.backups.record(steady_ms, found.status == BACKING_UP, in_events);
            w.backups.explain_silence(steady_ms, ms(silent))
        });
        let age = |point: &MetricPoint| now_ms.saturating_sub(point.at_ms);
        if self.leads(name) && silent >= MINUTE {
            let point = self.newest(name, id, "DatabaseConnections").await;
            aws_status.has_clients =
                point.is_some_and(|point| point.value > 0.0 && age(&point) + ms(SUSPECT_AFTER) < ms(silent));
        } else if silent < SUSPECT_AFTER
            && answer.is_some_and(|(answer, _)| !answer.wrote && answer.lag_ms.is_none())
        {
            // RDS reports -1 while the lag is unknown.
            let point = self.newest(name, id, "ReplicaLag").await.filter(|point| point.value >= 0.0);
            aws_status.lag_ms = point.map(|point| age(&point).saturating_add((point.value * 1e3) as u64));
        } else {
            self.record_error(name, "cloudwatch", None);
        }
        aws_status
    }

    async fn newest(&self, name: &NodeId, id: &InstanceId, metric: &'static str) -> Option<MetricPoint> {
        if let Some((point, _)) =
            self.watch(name, |w| w.points.get(metric).copied()).filter(|(_, at)| at.elapsed() < MINUTE)
        {
            return point;
        }
        let series = self.ask(name, "cloudwatch", self.aws.series(id, metric, MINUTE * 3, MINUTE)).await;
        let point = series.and_then(|mut all| all.pop());
        self.watch(name, |w| w.points.insert(metric, (point, Instant::now())));
        point
    }

    async fn ask<T>(
        &self,
        name: &NodeId,
        kind: &'static str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Option<T> {
        let answer = rds::answer_within(ANSWER_LIMIT, call).await;
        self.record_error(name, kind, answer.as_ref().err().cloned());
        answer.ok()
    }
}
