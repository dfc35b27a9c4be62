//! Decides what the operator is told, and which member tells them.
//!
//! A lost majority must be reported too, so nothing is kept in the cluster state. The members share a [`Notified`] in
//! their reports instead. There is no queue: each message is the difference between that record and the present.
//! Delivery is at least once, and each side of a partition has its own sender.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::report::Notified;
use cluster::{NodeId, ProblemKey, Time};

/// How long a problem must be absent to have ended.
const RECOVERY: Duration = Duration::from_secs(10);
/// How long a new agent listens to the others before it takes part.
const WARM_UP: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The interval doubles up to this, because a receiver that is only slow gets every attempt.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(240);
/// Limits the size of a report. Further problems of members and proxies wait for others to end.
const OPEN_MAX: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Present,
    /// Planned work explains the problem, or an outage hides it. It neither begins nor ends.
    Undecided,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct ProblemChanges {
    pub begun: Vec<ProblemKey>,
    pub ended: Vec<ProblemKey>,
}

#[derive(Debug)]
struct Sighting {
    /// How long the problem has been present, without its brief absences. `None` while it is undecided.
    lasted: Option<Duration>,
    last: Time,
}

#[derive(Debug)]
pub struct Notifier {
    me: NodeId,
    /// How long a problem must last to be reported.
    delay: Duration,
    started: Time,
    /// The time of the last observation.
    observed: Time,
    record: Notified,
    has_heard_a_peer: bool,
    sightings: BTreeMap<ProblemKey, Sighting>,
    /// When this member last failed to deliver, and how long it yields.
    failed: Option<(Time, Duration)>,
}

impl Notifier {
    /// The history up to `revision` counts as reported, unless another member knows better.
    #[must_use]
    pub fn new(me: NodeId, delay: Duration, revision: u64, now: Time) -> Self {
        let record = Notified { revision, ..Notified::default() };
        Self {
            me,
            delay,
            started: now,
            observed: now,
            record,
            has_heard_a_peer: false,
            sightings: BTreeMap::new(),
            failed: None,
        }
    }

    /// What to share with the other members; `None` until this one takes part.
    #[must_use]
    pub fn record(&self, now: Time) -> Option<Notified> {
        if now.since(self.started) < WARM_UP {
            return None;
        }
        let yields = self.failed.is_some_and(|(failed, pause)| now.since(failed) < pause);
        Some(Notified { yields, ..self.record.clone() })
    }

    /// Learns from the records of the other reachable members. Returns whether this member is the sender.
    pub fn merge(&mut self, peers: &[(&NodeId, &Notified)], now: Time) -> bool {
        for (_, theirs) in peers {
            let is_new = !self.has_heard_a_peer && now.since(self.started) < WARM_UP;
            if is_new || theirs.revision > self.record.revision {
                self.record.revision = theirs.revision;
            }
            if (theirs.sequence, &theirs.open) > (self.record.sequence, &self.record.open) {
                self.record.sequence = theirs.sequence;
                self.record.open.clone_from(&theirs.open);
            }
            self.has_heard_a_peer = true;
        }
        let is_first = peers.iter().all(|(name, theirs)| theirs.yields || self.me < **name);
        is_first && self.record(now).is_some_and(|own| !own.yields)
    }

    /// Notes the current problems, and returns what the operator has not been told.
    pub fn observe(&mut self, problems: &BTreeMap<ProblemKey, Presence>, now: Time) -> ProblemChanges {
        let mut changes = ProblemChanges::default();
        let interval = now.since(self.observed);
        self.observed = now;
        for (key, presence) in problems {
            let sighting = self.sightings.entry(key.clone()).or_insert(Sighting { lasted: None, last: now });
            sighting.last = now;
            if *presence == Presence::Undecided {
                sighting.lasted = None;
                continue;
            }
            let lasted = sighting.lasted.map_or(Duration::ZERO, |before| before + interval);
            sighting.lasted = Some(lasted);
            if lasted >= self.delay
                && !self.record.open.contains(key)
                && (key.path().is_empty() || self.record.open.len() + changes.begun.len() < OPEN_MAX)
            {
                changes.begun.push(key.clone());
            }
        }
        self.sightings.retain(|_, sighting| now.since(sighting.last) < RECOVERY);
        if now.since(self.started) >= RECOVERY {
            changes
                .ended
                .extend(self.record.open.iter().filter(|key| !self.sightings.contains_key(key)).cloned());
        }
        changes
    }

    /// The operator has received `changes`, and the history up to `revision`.
    pub fn delivered(&mut self, changes: ProblemChanges, revision: u64) {
        self.record.sequence = self.record.sequence.saturating_add(1);
        self.record.open.retain(|key| !changes.ended.contains(key));
        self.record.open.extend(changes.begun);
        self.record.revision = self.record.revision.max(revision);
    }

    pub fn delivery_failed(&mut self, now: Time) {
        let pause = match self.failed {
            Some((failed, pause)) if now.since(failed) < pause * 2 => RETRY_INTERVAL_MAX.min(pause * 2),
            Some(_) | None => RETRY_INTERVAL,
        };
        self.failed = Some((now, pause));
    }
}

#[cfg(test)]
mod tests;
