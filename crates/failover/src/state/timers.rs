//! Since when each condition that a decision waits on has held, by this agent's clock.

use alloc::collections::VecDeque;
use core::time::Duration;

use cluster::mutant::{Mutant, on};
use cluster::report::Report;
use cluster::state::Phase;
use cluster::{ClusterState, Durability, NodeId, Term, Time};

use crate::state::packet_loss::PacketLossDetector;

/// Longest that one whose loop ran late suspects nobody. What waited for it to run again
/// is read in far less, and a host that stood still for an hour must not be blind for one.
pub const LATE_MAX: Duration = Duration::from_secs(3);

/// So many of the newest terms are kept; who led one that is older waits from a later one.
pub const TERMS_MAX: usize = 16;

/// How long things have lasted, by our own clock.
#[derive(Clone, Debug, Default)]
pub struct Timers {
    /// When we first saw the current term and phase.
    pub phase_since: Time,
    /// Which those are.
    seen: (Term, Phase),
    /// When the leader last said that it hears us, or counts as having said so.
    pub leader_heard_us: Time,
    /// Reports in a row in which the leader did not hear us.
    pub(crate) deaf: u32,
    /// Since when the leader of this term says that its server is a primary.
    pub leader_up_since: Option<Time>,
    /// When the leader last reported that its server's recovery advances.
    pub leader_advanced_at: Time,
    /// Whether the network loses packets.
    pub link: PacketLossDetector,
    /// Since when we miss the leader.
    pub missing_since: Option<Time>,
    /// When we first saw that the leader has resigned.
    pub resigned_since: Option<Time>,
    /// When C-3 first held for the term that recruits.
    pub recruited_since: Option<Time>,
    /// Until when we suspect nobody, because our own loop ran late.
    pub late_until: Time,
    /// How the switchover that is due is getting on.
    pub switchover: Option<SwitchoverProgress>,
    /// The level that every member could take, and since when.
    pub ready_since: Option<(u32, Time)>,
    /// Since when our rule change leads where nobody is left to acknowledge.
    pub nowhere_since: Option<Time>,
    /// The newest term that we had to give up because no standby reached our server.
    pub isolated: Term,
    /// When we first saw our own standing as it is.
    pub standing_since: Time,
    /// When our own agent last heard enough peers to be sure it leads.
    pub grants_at: Time,
    /// When a linearizable read last *started* that showed our term.
    pub store_read_at: Time,
    /// What others must wait for before they may take it that we give or grant no read any more.
    pub ends: LeaseExpiry,
    /// Whose server is to be restarted now, and since when that has not gone on.
    pub turn: Option<(NodeId, Time)>,
    /// Since when the server whose turn it is says without a break why it does not run.
    pub failing_since: Option<Time>,
    /// Whether a rule of async is active: commits are acknowledged by lease.
    pub leased: bool,
    /// Since when.
    pub leased_since: Time,
    /// The deadline that the guard is known to hold.
    pub confirmed_deadline: Option<Time>,
    /// How the standby that we are to stream from has been.
    pub upstream: UpstreamHealth,
    /// When each of the newest terms was first seen.
    pub terms: TermStarts,
}

impl Timers {
    /// Takes note of a new agreed state.
    pub fn on_state(&mut self, state: &ClusterState, now: Time) {
        let leased = state.rules.iter().any(|r| r.mode == Durability::Async);
        if leased && !self.leased {
            self.leased_since = now;
        }
        self.leased = leased;
        self.terms.saw(state.ctl.term, now);
        let seen = (state.ctl.term, state.ctl.phase);
        if seen != self.seen {
            self.seen = seen;
            self.phase_since = now;
            self.leader_heard_us = now;
            self.deaf = 0;
            self.missing_since = None;
            self.resigned_since = None;
            self.recruited_since = None;
        }
    }

    /// Takes note of a report from the leader. One that never heard us says nothing
    /// by that while it or we (`up_ms`) have only just started.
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
        let age = report.hears.get(me).copied();
        if age.is_some_and(|age| age < suspicion_ms) {
            self.leader_heard_us = now;
            self.deaf = 0;
        } else if age.unwrap_or(report.up_ms.min(up_ms)) >= suspicion_ms {
            self.deaf = self.deaf.saturating_add(1);
        }
    }

    /// Our loop ran late by `late`: all of that counts as heard, and for as long nobody is
    /// suspected, at most `LATE_MAX`.
    pub fn on_late(&mut self, late: Duration, now: Time) {
        if on(Mutant::LateIsSilent) {
            return;
        }
        self.leader_heard_us = (self.leader_heard_us + late).min(now);
        self.missing_since = None;
        self.late_until = now + late.min(LATE_MAX);
    }
}

/// When the read leases and grants that this agent gave expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseExpiry {
    /// Since when this agent process runs, once it does: one before it may have said anything.
    pub began: Option<Time>,
    /// When the last read that we granted ends.
    pub granted: Time,
    /// The newest rule by which we gave leases, and when the last of them ends.
    newest: (Term, u64, Time),
    /// When the last one by an older rule of that term ends.
    older: Time,
}

impl LeaseExpiry {
    pub(crate) fn gave(&mut self, term: Term, sub: u64, until: Time) {
        let (of, by, last) = self.newest;
        let older = if of != term { Time::default() } else { self.older };
        self.older = if of == term && by < sub { older.max(last) } else { older };
        let last = if (of, by) == (term, sub) { last } else { Time::default() };
        self.newest = (term, sub, last.max(until));
    }

    /// When the last lease by a rule of `term` ends that is older than `sub`.
    pub(crate) fn before(&self, term: Term, sub: u64) -> Time {
        match self.newest {
            (of, ..) if of != term => Time::default(),
            (_, by, last) if by < sub => last.max(self.older),
            _ => self.older,
        }
    }
}

/// How a switchover that is due is getting on, as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct SwitchoverProgress {
    /// When it was asked for, which identifies it.
    pub(crate) asked_ms: u64,
    /// When it was first seen to be due, or last came closer.
    pub(crate) advanced_at: Time,
    /// The least replay lag that a possible successor has had, in bytes.
    pub(crate) least_lag: u64,
}

/// How our upstream has been of late.
#[derive(Clone, Copy, Debug, Default)]
pub struct UpstreamHealth {
    /// Since when it streams without a break.
    pub(crate) well_since: Option<Time>,
    /// When it last did.
    pub(crate) well_at: Option<Time>,
    /// When it last streamed and gave us nothing all the same.
    pub(crate) useless_at: Option<Time>,
}

/// When we first saw each of the newest terms.
#[derive(Clone, Debug, Default)]
pub struct TermStarts(VecDeque<(Term, Time)>);

impl TermStarts {
    /// Takes note of the term that is agreed.
    pub(crate) fn saw(&mut self, term: Term, now: Time) {
        if self.0.back().is_some_and(|(newest, _)| *newest >= term) {
            return;
        }
        self.0.push_back((term, now));
        if self.0.len() > TERMS_MAX {
            self.0.pop_front();
        }
    }

    /// Since when we know that `term` is over.
    pub(crate) fn over_since(&self, term: Term) -> Option<Time> {
        self.0.iter().find(|(later, _)| *later > term).map(|(_, at)| *at)
    }
}
