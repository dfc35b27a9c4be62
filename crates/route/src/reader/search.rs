//! One reader's wait for a standby that has replayed enough WAL.

use alloc::vec::Vec;
use core::time::Duration;

use cluster::Time;
use cluster::mutant::{Mutant, on};

use super::positions::{Instance, Position, Positions};
use super::{Home, Reason, Request, Servers};

/// How long a server may take to answer, including a login. The wait for replay is counted separately.
const ANSWER_LIMIT: Duration = Duration::from_millis(500);
/// For this long after the loss of the primary, readers that cannot continue without one wait for the next.
const STRANDED_AFTER: Duration = Duration::from_secs(10);
/// The longest that replay may stall before the primary is made to flush its WAL.
const FLUSH_AFTER_MAX: Duration = Duration::from_millis(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A fresh read on any standby.
    Fresh,
    /// A fresh read on the standby to which the client is pinned.
    Pinned,
    /// The client's own standby must reach `tanist.read_after`.
    Stay,
    /// The client has no eligible standby, or prefers the primary.
    Leave,
    /// The client has read on the primary, and may again.
    Return,
    /// A move to a standby with less load.
    Balance,
    /// A move to the standby that has exported a snapshot.
    Import,
}

pub(super) enum Progress<S> {
    Waiting,
    Found(S, Instance),
    Failed(Reason),
}

#[derive(Debug)]
pub(super) struct Search<S> {
    pub purpose: Purpose,
    pub request: Request<S>,
    home: Home<S>,
    began: Time,
    /// Positions are comparable only within one term.
    term: u64,
    has_primary: bool,
    stage: Stage,
    /// When the current stage began.
    since: Time,
    mark: u64,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    ConfirmingPrimary,
    FindingGoal,
    Replaying(Goal),
}

#[derive(Clone, Copy, Debug)]
struct Goal {
    lsn: u64,
    /// Replay may stop short of it until the primary flushes more WAL.
    needs_flush: bool,
}

impl<S: Clone + Ord> Search<S> {
    pub fn new(
        purpose: Purpose,
        request: Request<S>,
        home: Home<S>,
        servers: &impl Servers<Id = S>,
        positions: &Positions<S>,
    ) -> Self {
        let now = servers.now();
        let mark = positions.mark().saturating_sub(u64::from(on(Mutant::PositionReused)));
        let (term, has_primary) = (servers.term(), servers.primary().is_some());
        let stage = Stage::ConfirmingPrimary;
        Self { purpose, request, home, began: now, term, has_primary, stage, since: now, mark }
    }

    pub fn step(&mut self, servers: &impl Servers<Id = S>, positions: &mut Positions<S>) -> Progress<S> {
        let now = servers.now();
        if self.term != servers.term() || self.has_primary != servers.primary().is_some() {
            (self.term, self.has_primary) = (servers.term(), servers.primary().is_some());
            self.begin_stage(Stage::ConfirmingPrimary, positions, now);
        }
        if matches!(self.stage, Stage::ConfirmingPrimary) {
            if self.needs_lease(servers) && !servers.has_lease() && now.since(self.since) < ANSWER_LIMIT {
                return Progress::Waiting;
            }
            (self.stage, self.since) = (Stage::FindingGoal, now);
        }
        let progress = self.advance(servers, positions, now);
        let needs_primary = matches!(self.purpose, Purpose::Leave | Purpose::Pinned);
        let has_failed = matches!(progress, Progress::Failed(Reason::Lag | Reason::NoPosition));
        let is_expected = now.since(self.began.min(servers.primary_lost_at())) < STRANDED_AFTER;
        if has_failed && needs_primary && !self.has_primary && is_expected {
            self.begin_stage(Stage::FindingGoal, positions, now);
            return Progress::Waiting;
        }
        progress
    }

    fn begin_stage(&mut self, stage: Stage, positions: &Positions<S>, now: Time) {
        (self.stage, self.mark, self.since) = (stage, positions.mark(), now);
    }

    /// Whether the reader may have seen commits that the routed primary lacks, because the proxy has missed an
    /// election. The wait for a lease is bounded, since a primary that has lost its standbys can grant none.
    fn needs_lease(&self, servers: &impl Servers<Id = S>) -> bool {
        let (Purpose::Leave, Some(primary)) = (self.purpose, servers.primary()) else { return false };
        match &self.home {
            Home::Standby(home, _) => home != primary,
            Home::Lost => true,
            Home::Nowhere | Home::Primary => false,
        }
    }

    fn advance(
        &mut self,
        servers: &impl Servers<Id = S>,
        positions: &mut Positions<S>,
        now: Time,
    ) -> Progress<S> {
        let mut standbys = self.standbys(servers);
        if standbys.is_empty() {
            return Progress::Failed(Reason::NoStandby);
        }
        standbys.retain(|standby| !self.has_primary || servers.follows(standby));
        let is_behind = |standby: &S| positions.is_behind(standby, self.term, now);
        if self.is_optional() && standbys.iter().all(is_behind) {
            standbys.iter().for_each(|standby| positions.ask(standby, 0));
            return Progress::Failed(Reason::Lag);
        }
        if matches!(self.stage, Stage::FindingGoal) {
            match self.find_goal(servers, positions, now) {
                Ok(goal) => self.begin_stage(Stage::Replaying(goal), positions, now),
                Err(progress) => return progress,
            }
        }
        self.wait_for_replay(&standbys, servers, positions, now)
    }

    /// Whether the reader has an alternative that costs little.
    fn is_optional(&self) -> bool {
        match self.purpose {
            Purpose::Fresh | Purpose::Return | Purpose::Balance => true,
            Purpose::Import => !self.request.is_fresh,
            Purpose::Pinned | Purpose::Stay | Purpose::Leave => false,
        }
    }

    fn patience(&self) -> Duration {
        match self.purpose {
            Purpose::Fresh | Purpose::Return | Purpose::Balance => self.request.short_wait,
            Purpose::Pinned | Purpose::Stay | Purpose::Leave | Purpose::Import => self.request.long_wait,
        }
    }

    /// The standbys that may answer once they have caught up.
    fn standbys(&self, servers: &impl Servers<Id = S>) -> Vec<S> {
        let mut standbys = match (self.purpose, &self.home, &self.request.preference) {
            (Purpose::Pinned | Purpose::Stay, Home::Standby(home, _), _) => alloc::vec![home.clone()],
            (_, _, Some(preference)) => alloc::vec![preference.server().clone()],
            (_, _, None) => {
                servers.candidates().iter().filter(|server| servers.is_eligible(server)).cloned().collect()
            }
        };
        standbys.retain(|server| servers.primary() != Some(server));
        standbys
    }

    fn find_goal(
        &self,
        servers: &impl Servers<Id = S>,
        positions: &mut Positions<S>,
        now: Time,
    ) -> Result<Goal, Progress<S>> {
        let given = self.request.read_after.unwrap_or(0);
        let is_moving = self.purpose != Purpose::Stay && !matches!(self.home, Home::Nowhere);
        let is_skipped = on(if self.request.is_fresh { Mutant::FreshUnwaited } else { Mutant::MoveUnwaited });
        if !self.request.is_fresh && !is_moving || is_skipped {
            return Ok(Goal { lsn: given, needs_flush: true });
        }
        let source = self.source_position(servers, positions, now)?;
        Ok(Goal { lsn: source.bound.max(given), needs_flush: !source.is_flushed || given > source.bound })
    }

    /// The position of the server whose data the reader must see, from a query that began after the request arrived.
    fn source_position(
        &self,
        servers: &impl Servers<Id = S>,
        positions: &mut Positions<S>,
        now: Time,
    ) -> Result<Position, Progress<S>> {
        let mut limit = ANSWER_LIMIT;
        if let Home::Standby(home, instance) = &self.home
            && !self.request.is_fresh
            && servers.is_reachable(home)
        {
            if positions.has_answered(home, self.mark) {
                if let Some(position) = positions.get(home).filter(|position| position.instance == *instance)
                {
                    return Ok(position);
                }
            } else if now.since(self.since) < limit {
                positions.ask(home, self.mark);
                return Err(Progress::Waiting);
            }
            limit += ANSWER_LIMIT;
        }
        let is_trusted = !self.request.is_fresh || servers.has_lease();
        let Some(primary) = servers.primary().filter(|_| is_trusted) else {
            return Err(Progress::Failed(Reason::NoPosition));
        };
        if positions.has_answered(primary, self.mark) {
            let position = positions.get(primary).filter(|position| position.is_primary);
            return position.ok_or(Progress::Failed(Reason::NoPosition));
        }
        if now.since(self.since) >= limit {
            return Err(Progress::Failed(Reason::NoPosition));
        }
        positions.ask(primary, self.mark);
        Err(Progress::Waiting)
    }

    fn wait_for_replay(
        &mut self,
        standbys: &[S],
        servers: &impl Servers<Id = S>,
        positions: &mut Positions<S>,
        now: Time,
    ) -> Progress<S> {
        let patience = self.patience();
        let pinned_to = match self.home {
            Home::Standby(_, instance) if self.purpose == Purpose::Pinned => Some(instance),
            _ => None,
        };
        let Stage::Replaying(goal) = &mut self.stage else { return Progress::Waiting };
        let ready = standbys.iter().filter_map(|standby| {
            let position = positions.get(standby)?;
            let is_usable = !position.is_primary && pinned_to.is_none_or(|own| own == position.instance);
            if is_usable && position.reached >= goal.lsn { Some((standby, position.instance)) } else { None }
        });
        if let Some((standby, instance)) = ready.min_by_key(|(standby, _)| servers.rank(standby)) {
            return Progress::Found(standby.clone(), instance);
        }
        let waited = now.since(self.since);
        let answered = || standbys.iter().filter(|standby| positions.has_answered(standby, self.mark));
        let is_late =
            waited >= patience && answered().count() == standbys.len() || waited >= patience + ANSWER_LIMIT;
        let is_stalled = waited >= FLUSH_AFTER_MAX.min(patience / 8)
            && answered().any(|standby| positions.is_stalled(standby));
        if (is_stalled || is_late)
            && self.purpose != Purpose::Balance
            && core::mem::take(&mut goal.needs_flush)
        {
            positions.want_flush();
        }
        for standby in standbys {
            if !is_late {
                positions.ask(standby, self.mark);
            } else if self.request.read_after.is_none() && self.purpose != Purpose::Balance {
                // A position from a client or from another standby says little about what other readers need.
                positions.note_miss(standby, self.term, goal.lsn);
            }
        }
        if is_late { Progress::Failed(Reason::Lag) } else { Progress::Waiting }
    }
}
