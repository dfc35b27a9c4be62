//! Decides which incidents are written into the history, and when.
//!
//! The primary's agent records them. While failover is paused, a lost primary is not replaced, so the other
//! agents record that outage.
//!
//! A flapping link must not flood the history. A fault is therefore recorded only after it has lasted for a
//! minimum time, and its end only after a quiet period without the fault. A fault that returns within that
//! period belongs to the same incident. Repeated incidents in the past day double the quiet period. They are
//! counted from the history, so neither a restart nor a new primary resets it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use core::time::Duration;

use cluster::command::{Member, MemberState};
use cluster::health::{Stalls, missing_acknowledgements, missing_wal, write_failure};
use cluster::incident::{INCIDENT_LEVEL, Incident, IncidentSubject};
use cluster::report::{Report, ServerState};
use cluster::state::Phase;
use cluster::{ClusterState, NodeId, Term, Time};

use crate::state::ClusterSnapshot;

/// How long an outage must last to be recorded as an incident. A failover would begin a new term before then.
const OUTAGE_ONSET: Duration = Duration::from_secs(1);
/// How long a standby or proxy fault must last to be recorded. Both need time to follow a new primary.
const ONSET: Duration = Duration::from_secs(5);
/// The initial and the maximum time for which a fault must stay away before its incident ends.
const QUIET: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(3600));
/// After this many incidents about the same subject in one day, the `QUIET` period starts to double.
const FREE_INCIDENTS: usize = 2;
const DAY_MS: u64 = 86_400_000;
/// The maximum length of a recorded cause, in characters. It is limited because the history is part of every
/// snapshot.
const WHY_CHARS_MAX: usize = 300;

/// The observations from which incidents are detected.
#[derive(Clone, Copy, Debug)]
pub struct IncidentInput<'a> {
    pub snapshot: ClusterSnapshot<'a>,
    pub stalls: &'a Stalls,
    /// Why a proxy does not serve its clients, if one does not.
    pub proxy_trouble: Option<&'a str>,
    pub now: Time,
    /// Unix milliseconds.
    pub wall_ms: u64,
}

/// The faults that one agent is tracking.
#[derive(Debug, Default)]
pub struct Incidents {
    term: Term,
    faults: BTreeMap<IncidentSubject, TrackedFault>,
}

#[derive(Debug)]
struct TrackedFault {
    incident: Incident,
    began: Time,
    /// When the fault last disappeared, unless it has returned.
    gone: Option<Time>,
}

/// Whether an incident subject (writes, a standby or the proxies) is healthy. Subjects of unknown health are
/// left out.
enum SubjectHealth {
    Healthy,
    /// The cause, and how long it is known to have lasted already.
    Faulty(String, Duration),
}

impl Incidents {
    /// The history entry that this member should record now. The same entry is returned until it appears in
    /// the history. If the store had no majority during an incident, the incident is therefore recorded
    /// afterward, as a single entry for its end.
    pub fn next(&mut self, me: &NodeId, seen: IncidentInput<'_>) -> Option<Incident> {
        let state = seen.snapshot.state;
        // Forget the tracked faults when the term changes. The history already records that change, and an
        // isolated primary may have seen faults that were not real.
        if core::mem::replace(&mut self.term, state.leadership.term) != state.leadership.term {
            self.faults.clear();
        }
        let mut findings = findings(me, seen);
        self.faults.retain(|subject, _| findings.contains_key(subject));
        let mut due = None;
        while let Some((subject, health)) = findings.pop_last() {
            due = self.follow(subject, health, seen).or(due);
        }
        due
    }

    /// Whether an outage in the current term is being followed, which [`Self::next`] will record.
    #[must_use]
    pub fn follows_outage(&self) -> bool {
        self.faults.contains_key(&IncidentSubject::Writes)
    }

    fn follow(
        &mut self,
        subject: IncidentSubject,
        health: SubjectHealth,
        seen: IncidentInput<'_>,
    ) -> Option<Incident> {
        let (state, now) = (seen.snapshot.state, seen.now);
        let last = state.incidents().find(|i| i.subject == subject);
        let open = last.filter(|i| i.ended_ms.is_none());
        let is_closed =
            |f: &TrackedFault| open.is_none() && last.is_some_and(|i| i.began_ms == f.incident.began_ms);
        let known = self.faults.remove(&subject).filter(|f| !is_closed(f));
        let mut fault = match (known, open, &health) {
            (Some(fault), ..) => fault,
            (None, Some(open), _) => TrackedFault { incident: open.clone(), began: now, gone: None },
            (None, None, SubjectHealth::Healthy) => return None,
            (None, None, SubjectHealth::Faulty(why, lasted)) => {
                TrackedFault::new(subject.clone(), why, *lasted, seen)
            }
        };
        if let Some(open) = open {
            fault.incident.began_ms = open.began_ms;
        }
        fault.update(&health, seen);
        let onset = if subject == IncidentSubject::Writes { OUTAGE_ONSET } else { ONSET };
        let counts = open.is_some() || fault.gone.unwrap_or(now).since(fault.began) >= onset;
        let due = match fault.gone {
            Some(_) if !counts => return None,
            Some(gone) => now.since(gone) >= quiet_time(state, &subject, seen.wall_ms),
            None => counts && open.is_none(),
        };
        let incident = due.then(|| fault.incident.clone());
        self.faults.insert(subject, fault);
        incident
    }
}

impl TrackedFault {
    fn new(subject: IncidentSubject, why: &str, lasted: Duration, seen: IncidentInput<'_>) -> Self {
        let began_ms = seen.wall_ms.saturating_sub(u64::try_from(lasted.as_millis()).unwrap_or(u64::MAX));
        let why = why.chars().take(WHY_CHARS_MAX).collect();
        let incident = Incident { subject, why, began_ms, ended_ms: None, relapses: 0 };
        Self { incident, began: seen.now - lasted, gone: None }
    }

    fn update(&mut self, health: &SubjectHealth, seen: IncidentInput<'_>) {
        match (health, self.gone) {
            (SubjectHealth::Healthy, None) => {
                (self.gone, self.incident.ended_ms) = (Some(seen.now), Some(seen.wall_ms))
            }
            (SubjectHealth::Faulty(..), Some(_)) => {
                (self.gone, self.incident.ended_ms) = (None, None);
                self.incident.relapses = self.incident.relapses.saturating_add(1);
            }
            (SubjectHealth::Healthy, Some(_)) | (SubjectHealth::Faulty(..), None) => {}
        }
    }
}

fn quiet_time(state: &ClusterState, subject: &IncidentSubject, wall_ms: u64) -> Duration {
    let recent = |i: &&Incident| i.ended_ms.is_some_and(|ended| wall_ms.saturating_sub(ended) < DAY_MS);
    let count = state.incidents().filter(|i| i.subject == *subject).filter(recent).count();
    let doublings = count.saturating_sub(FREE_INCIDENTS).min(16);
    (QUIET.0 * (1 << doublings)).min(QUIET.1)
}

fn faulty(why: impl ToString) -> SubjectHealth {
    SubjectHealth::Faulty(why.to_string(), Duration::ZERO)
}

/// The health of each incident subject that `me` is responsible for and can assess.
fn findings(me: &NodeId, seen: IncidentInput<'_>) -> BTreeMap<IncidentSubject, SubjectHealth> {
    let state = seen.snapshot.state;
    if state.level < INCIDENT_LEVEL
        || state.leadership.phase != Phase::Open
        || state.rds.is_some()
        || state.is_cutting_over()
    {
        return BTreeMap::new();
    }
    if !state.is_led_by(me) {
        let outage = lost_primary(seen.snapshot).map(|health| (IncidentSubject::Writes, health));
        return outage.into_iter().collect();
    }
    let standbys = state.members.iter().filter(|(_, m)| m.kind.keeps_wal() && m.has_membership());
    let judge = |(node, m): (&NodeId, &Member)| {
        let health = if node == me { SubjectHealth::Healthy } else { standby(node, m, seen)? };
        Some((IncidentSubject::Standby(node.clone()), health))
    };
    let mut all: BTreeMap<IncidentSubject, SubjectHealth> = standbys.filter_map(judge).collect();
    let writes = seen.snapshot.alive(me).and_then(|own| writes(own, seen));
    if matches!(writes, Some(SubjectHealth::Healthy)) {
        all.insert(IncidentSubject::Proxies, seen.proxy_trouble.map_or(SubjectHealth::Healthy, faulty));
    }
    all.extend(writes.map(|health| (IncidentSubject::Writes, health)));
    all
}

/// Reports an outage if a majority suspects the primary while failover is paused.
fn lost_primary(snapshot: ClusterSnapshot<'_>) -> Option<SubjectHealth> {
    let leadership = &snapshot.state.leadership;
    let leader = &leadership.leader.as_ref().filter(|_| leadership.paused)?.node;
    let voters = || snapshot.state.members.iter().filter(|(_, m)| m.votes());
    let suspects =
        |n: &NodeId| snapshot.alive(n).and_then(|r| r.suspects).is_some_and(|m| m.term == leadership.term);
    let missed = voters().filter(|(node, _)| suspects(node)).count() * 2 > voters().count();
    missed.then(|| faulty(format!("the primary {leader} is unreachable and failover is paused")))
}

fn writes(own: &Report, seen: IncidentInput<'_>) -> Option<SubjectHealth> {
    let state = seen.snapshot.state;
    let observed = || write_failure(own).map(|failure| faulty(failure.what));
    let Some(leading) = &own.leading else {
        let down = own.server.as_ref()?.state == ServerState::Down && state.leadership.target.is_none();
        return down
            .then(|| faulty(format!("PostgreSQL is not running on the primary {}", own.member.node)))
            .or_else(observed);
    };
    if leading.handing_over {
        return None;
    }
    let stuck =
        |lasted| SubjectHealth::Faulty("the synchronous standbys acknowledge no commits".into(), lasted);
    let fault = missing_acknowledgements(state, leading).map(faulty);
    Some(
        fault
            .or_else(|| seen.stalls.of_commits().map(stuck))
            .or_else(observed)
            .unwrap_or(SubjectHealth::Healthy),
    )
}

fn standby(node: &NodeId, member: &Member, seen: IncidentInput<'_>) -> Option<SubjectHealth> {
    let fault = match seen.snapshot.alive(node) {
        None => faulty("its agent is unreachable"),
        Some(report) => {
            let server = report.server.as_ref()?;
            let Some(why) = missing_wal(seen.snapshot.state, report, seen.stalls) else {
                return Some(SubjectHealth::Healthy);
            };
            let why = server.trouble.as_ref().map_or(why.into(), |trouble| format!("{why}: {trouble}"));
            SubjectHealth::Faulty(why, seen.stalls.of_standby(node).unwrap_or_default())
        }
    };
    // In these cases the standby is expected to be unavailable, and the history already records why.
    let expected = member.state != MemberState::Voter
        || member.maintenance
        || member.leaving
        || member.reinit
        || member.restart.is_some();
    (!expected).then_some(fault)
}
