//! Timers that record, by this agent's clock, when each condition that a decision waits on became true.

use alloc::collections::VecDeque;
use core::time::Duration;

use cluster::mutant::{Mutant, on};
use cluster::report::Report;
use cluster::state::Phase;
use cluster::{ClusterState, Durability, Lsn, NodeId, Term, Time};

use crate::state::packet_loss::PacketLossDetector;

/// After the agent's own loop was delayed, failure detection is suspended for at most this long. Queued
/// reports are read much sooner, and a host that was frozen for an hour must not ignore failures for another
/// hour.
pub const LATE_MAX: Duration = Duration::from_secs(3);

/// The number of terms whose start time is remembered. Older terms are treated as having ended when the
/// oldest remembered term began.
pub const TERMS_MAX: usize = 16;

#[derive(Clone, Debug, Default)]
pub struct Timers {
    /// When we first saw the current term and phase.
    pub phase_since: Time,
    /// The term and phase to which `phase_since` refers.
    seen: (Term, Phase),
    /// When the primary last confirmed that it receives this agent's reports. A new phase resets it.
    pub leader_heard_us: Time,
    /// The number of consecutive reports in which the primary lacked recent contact with this agent.
    pub(crate) one_way_reports: u32,
    /// Since when the elected member has reported that its server is a primary.
    pub leader_up_since: Option<Time>,
    /// When the elected member last reported progress in its recovery.
    pub leader_advanced_at: Time,
    /// Whether the network loses packets.
    pub link: PacketLossDetector,
    /// Since when this agent has suspected the primary.
    pub missing_since: Option<Time>,
    /// When this agent first saw that the primary had stepped down.
    pub resigned_since: Option<Time>,
    /// Since when enough members have reported their WAL positions for the current election to be safe.
    pub recruited_since: Option<Time>,
    /// How many members have announced fetched WAL in the current election, and since when.
    pub fetchers_since: (usize, Time),
    /// Suspicion is suspended until this time, because the agent's own loop was delayed.
    pub late_until: Time,
    pub switchover: Option<SwitchoverProgress>,
    /// A higher compatibility level that all members support, and since when they have.
    pub ready_since: Option<(u32, Time)>,
    /// Since when this primary has had unresponsive synchronous standbys that only a new term can replace.
    pub rule_stuck_since: Option<Time>,
    /// The newest term in which no standby could reach this primary's server.
    pub isolated: Term,
    /// When this agent first saw its current `MemberState`.
    pub member_state_since: Time,
    /// The first WAL position that the current primary has reported since then.
    pub catch_up_target: Option<Lsn>,
    /// When this primary was last in contact with as many synchronous standbys as its newest `SyncRule`
    /// requires.
    pub grants_at: Time,
    /// The *start* of the last linearizable store read that showed the current term.
    pub store_read_at: Time,
    pub ends: LeaseExpiry,
    /// The member whose turn it is in a rolling restart, and when it last made progress.
    pub turn: Option<(NodeId, Time)>,
    /// Since when the server whose turn it is in a rolling restart has been failing to start.
    pub failing_since: Option<Time>,
    /// Whether an active `SyncRule` has durability `async`, so that the primary needs a lease.
    pub leased: bool,
    pub leased_since: Time,
    /// The deadline that the guard is known to hold.
    pub confirmed_deadline: Option<Time>,
    pub upstream: UpstreamHealth,
    /// When each of the newest terms was first seen.
    pub terms: TermStarts,
}

impl Timers {
    pub fn on_state(&mut self, state: &ClusterState, now: Time) {
        let leased = state.rules.iter().any(|r| r.mode == Durability::Async);
        if leased && !self.leased {
            self.leased_since = now;
        }
        self.leased = leased;
        self.terms.saw(state.leadership.term, now);
        let seen = (state.leadership.term, state.leadership.phase);
        let fetchers = state.leadership.fetched.len();
        if seen != self.seen || fetchers != self.fetchers_since.0 {
            self.fetchers_since = (fetchers, now);
        }
        if seen != self.seen {
            self.seen = seen;
            self.phase_since = now;
            self.leader_heard_us = now;
            self.catch_up_target = None;
            self.one_way_reports = 0;
            self.missing_since = None;
            self.resigned_since = None;
            self.recruited_since = None;
        }
    }

    /// Records a report from the primary. If the primary has never heard from this agent and either agent has
    /// just started, the link does not count as one-way yet. `up_ms` is this agent's uptime.
    pub fn on_leader_report(
        &mut self,
        report: &Report,
        me: &NodeId,
        suspicion_ms: u64,
        up_ms: u64,
        now: Time,
    ) {
        if report.server.as_ref().is_some_and(|server| server.work.is_some()) && !on(Mutant::RecoveryDeadline)
        {
            self.leader_advanced_at = now;
        }
        if let Some(leading) = &report.leading
            && leading.term == self.seen.0
            && leading.end > Lsn::ZERO
            && now > self.member_state_since
        {
            self.catch_up_target.get_or_insert(leading.end);
        }
        let age = report.hears.get(me).copied();
        if age.is_some_and(|age| age < suspicion_ms) {
            self.leader_heard_us = now;
            self.one_way_reports = 0;
        } else if age.unwrap_or(report.up_ms.min(up_ms)) >= suspicion_ms {
            self.one_way_reports = self.one_way_reports.saturating_add(1);
        }
    }

    /// Records a delay of the agent's own loop. The delay does not count as silence from the primary. The
    /// primary is also not suspected for a further period of the same length, up to `LATE_MAX`.
    pub fn on_late(&mut self, late: Duration, now: Time) {
        if on(Mutant::LateIsSilent) {
            return;
        }
        self.leader_heard_us = (self.leader_heard_us + late).min(now);
        self.missing_since = None;
        self.late_until = now + late.min(LATE_MAX);
    }
}

/// When read leases expire: those that this agent issued as the primary, and those for which it promised, as
/// a standby, to stay out of elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseExpiry {
    /// When this agent process started. Until then, the previous process may have issued read leases or
    /// promised to stay out of elections.
    pub began: Option<Time>,
    /// When this member's last promise to stay out of elections (its read grant) expires.
    pub granted: Time,
    /// The term and number of the newest `SyncRule` under which leases were issued, and when the last of them
    /// expires.
    newest: (Term, u64, Time),
    /// The latest expiry of the read leases issued in the same term as `newest`, but under an earlier
    /// `SyncRule`.
    older: Time,
}

impl LeaseExpiry {
    pub(crate) fn record_issued(&mut self, term: Term, rule_number: u64, until: Time) {
        let (of, by, last) = self.newest;
        let older = if of != term { Time::default() } else { self.older };
        self.older = if of == term && by < rule_number { older.max(last) } else { older };
        let last = if (of, by) == (term, rule_number) { last } else { Time::default() };
        self.newest = (term, rule_number, last.max(until));
    }

    /// The latest expiry of the read leases issued in `term` under a `SyncRule` older than `rule_number`.
    pub(crate) fn before(&self, term: Term, rule_number: u64) -> Time {
        match self.newest {
            (of, ..) if of != term => Time::default(),
            (_, by, last) if by < rule_number => last.max(self.older),
            _ => self.older,
        }
    }
}

/// The progress of a switchover, as the primary sees it.
#[derive(Clone, Copy, Debug)]
pub struct SwitchoverProgress {
    /// The time of the request, which identifies the switchover.
    pub(crate) asked_ms: u64,
    /// When the switchover became due or last made progress.
    pub(crate) advanced_at: Time,
    /// The least replay lag that a possible successor has had, in bytes.
    pub(crate) least_lag: u64,
}

/// The recent health of the upstream of a cascading standby.
#[derive(Clone, Copy, Debug, Default)]
pub struct UpstreamHealth {
    /// Since when the upstream has been healthy without interruption.
    pub(crate) healthy_since: Option<Time>,
    /// When the upstream was last healthy.
    pub(crate) healthy_at: Option<Time>,
    /// When the local server last timed out waiting for WAL from the upstream.
    pub(crate) timed_out_at: Option<Time>,
}

/// When we first saw each of the newest terms.
#[derive(Clone, Debug, Default)]
pub struct TermStarts(VecDeque<(Term, Time)>);

impl TermStarts {
    pub(crate) fn saw(&mut self, term: Term, now: Time) {
        if self.0.back().is_some_and(|(newest, _)| *newest >= term) {
            return;
        }
        self.0.push_back((term, now));
        if self.0.len() > TERMS_MAX {
            self.0.pop_front();
        }
    }

    /// When this agent first saw a term later than `term`.
    pub(crate) fn over_since(&self, term: Term) -> Option<Time> {
        self.0.iter().find(|(later, _)| *later > term).map(|(_, at)| *at)
    }
}
