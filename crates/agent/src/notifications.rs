//! Tells the operator of problems, failovers and failed operations. `failover::notification` decides when.
//!
//! One task observes and delivers, and nothing waits for it.

mod delivery;
mod failures;
mod message;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::Status;
use assess::notable;
use cluster::report::Notified;
use cluster::{Problem, ProblemKey, Time};
use failover::notification::{Notifier, Presence, ProblemChanges};
use host_config::{HostConfig, NotificationSection};

use self::failures::{Channel, Failures};
use self::message::{Entry, Kind, Message};
use crate::base::clock;
use crate::base::snapshot::{STALL_MS, SharedSnapshot, Snapshot};

const INTERVAL: Duration = Duration::from_secs(1);
/// An event that could not be delivered for this long is dropped.
const EVENT_AGE_MS_MAX: u64 = 86_400_000;
/// A message has only the latest events.
const EVENTS_MAX: usize = 10;

pub(crate) async fn run(config: Arc<HostConfig>, shared: Arc<SharedSnapshot>) {
    let Some(section) = config.notifications.clone() else { return };
    while !shared.state().exists() {
        shared.periodic.rest(INTERVAL).await;
    }
    let delay = Duration::from_secs(section.delay_s.into());
    let notifier = Notifier::new(config.name.clone(), delay, shared.state().revision, clock::now());
    let (known, next_ping, failures) = Default::default();
    let mut sender = Sender { config, section, shared, notifier, known, next_ping, failures };
    loop {
        sender.shared.periodic.rest(INTERVAL).await;
        sender.step().await;
        if sender.shared.inbox.delivery_tested.swap(false, Ordering::Relaxed) {
            sender.failures = Failures::default();
        }
        *sender.shared.inbox.delivery_problems.lock() = sender.failures.problems(&sender.config.name);
        // A member that only pings must not keep the others from sending.
        if sender.section.has_receiver() {
            *sender.shared.inbox.notified.lock() = sender.notifier.record(clock::now()).map(Box::new);
        }
    }
}

/// Sends a test message and a ping, as far as they are configured.
pub async fn test(config: &Arc<HostConfig>, shared: &SharedSnapshot) -> Result<(), String> {
    let section = config.notifications.as_ref().ok_or("its configuration has no [notifications] section")?;
    let snapshot = shared.aged();
    let entries = vec![Entry::new(Kind::Test, "this member can send notifications")];
    delivery::send(config, &snapshot.state, Message::new(&config.name, &shared.status(&snapshot), entries))
        .await?;
    delivery::ping(section).await?;
    shared.inbox.delivery_tested.store(true, Ordering::Relaxed);
    Ok(())
}

struct Sender {
    config: Arc<HostConfig>,
    section: NotificationSection,
    shared: Arc<SharedSnapshot>,
    notifier: Notifier,
    /// The current problems, and the reported ones as this member saw them at that time.
    known: BTreeMap<ProblemKey, Problem>,
    next_ping: Time,
    failures: Failures,
}

impl Sender {
    async fn step(&mut self) {
        let snapshot = self.shared.aged();
        let now = clock::now();
        let others =
            snapshot.reports.iter().filter(|(node, (_, age))| **node != self.config.name && *age < STALL_MS);
        let peers: Vec<_> =
            others.filter_map(|(node, (report, _))| Some((node, report.notified.as_deref()?))).collect();
        let is_sender = self.notifier.merge(&peers, now);
        let Some(record) = self.notifier.record(now) else { return };
        let status = self.shared.status(&snapshot);
        let changes = self.observe(&record, &status, &snapshot);
        let entries = self.entries(&record, &changes, &snapshot);
        let has_receiver = self.section.has_receiver();
        let is_overdue = !entries.is_empty() && (has_receiver || !peers.is_empty());
        let (channel, outcome) = if is_overdue && is_sender && has_receiver {
            let message = Message::new(&self.config.name, &status, entries);
            let sent = delivery::send(&self.config, &snapshot.state, message).await;
            match sent {
                Ok(()) => self.notifier.delivered(changes, snapshot.state.revision),
                Err(_) => self.notifier.delivery_failed(clock::now()),
            }
            (Channel::Receiver, sent)
        } else if self.failures.is_retry_due(now) {
            // Another member has taken over, so only a test can show that this one has recovered.
            let entries = vec![Entry::new(Kind::Test, "this member can send notifications again")];
            let message = Message::new(&self.config.name, &status, entries);
            (Channel::Receiver, delivery::send(&self.config, &snapshot.state, message).await)
        } else if !is_overdue && now >= self.next_ping && notable::is_available(&status) {
            self.next_ping = now + Duration::from_secs(self.section.ping_interval_s.into());
            (Channel::Ping, delivery::ping(&self.section).await)
        } else {
            return;
        };
        self.failures.note(channel, outcome, clock::now());
    }

    fn observe(&mut self, record: &Notified, status: &Status, snapshot: &Snapshot) -> ProblemChanges {
        let hidden = record.open.iter().filter(|key| notable::may_be_hidden(key, status));
        let mut presences: BTreeMap<_, _> = hidden.map(|key| (key.clone(), Presence::Undecided)).collect();
        self.known.retain(|key, _| record.open.contains(key));
        for (key, problem) in notable::problems(status) {
            presences.insert(key.clone(), notable::presence(&key, status, &snapshot.state));
            self.known.entry(key).or_insert(problem);
        }
        self.notifier.observe(&presences, clock::now())
    }

    fn entries(&self, record: &Notified, changes: &ProblemChanges, snapshot: &Snapshot) -> Vec<Entry> {
        let mut events = notable::events(&snapshot.state, record.revision);
        events.retain(|event| clock::unix_ms().saturating_sub(event.at_ms) < EVENT_AGE_MS_MAX);
        let latest = &events[events.len().saturating_sub(EVENTS_MAX)..];
        let mut entries: Vec<Entry> = latest
            .iter()
            .map(|event| Entry::new(Kind::Event, event.summary.as_ref().unwrap_or(&event.what)))
            .collect();
        for (kind, keys) in [(Kind::Problem, &changes.begun), (Kind::Resolved, &changes.ended)] {
            entries.extend(keys.iter().map(|key| Entry::of_problem(kind, key, self.known.get(key))));
        }
        entries
    }
}
