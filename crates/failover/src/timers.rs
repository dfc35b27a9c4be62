//! Records, after every event, since when each condition that a decision waits on has held.

use cluster::Time;
use cluster::state::Phase;

use crate::controller::Controller;
use crate::{
    election, fencing, level, rejoin, restart, rules, severed, suspicion, switchover, upstream, wal_trust,
};

impl Controller {
    /// What follows from the passing of time alone.
    pub(crate) fn observe(&mut self, now: Time, wall_ms: u64) {
        let view = self.view(now, wall_ms);
        let missing = suspicion::missing(&view).is_some();
        let grants = fencing::has_grants(&view);
        let nowhere = rules::leads_nowhere(&view) || rules::opens_nowhere(&view);
        let resigned = view.leader_resigned();
        let term = self.state.ctl.term;
        let up = view.leader_is_up();
        let electable = self.state.ctl.phase == Phase::Revoking
            && wal_trust::needed_now(&view, &election::evidence(&view, term)).is_ok();
        let (preparation, stranded_by) = (switchover::observe(&view), rejoin::stranded_by(&view).cloned());
        let severed = severed::is_severed(&view);
        let (ready, turn) = (level::common(&view), restart::turn(&view));
        let (upstream, failing) = (upstream::observe(&view), restart::failing(&view).is_some());
        self.facts.wal = wal_trust::observe(&view);
        let w = &mut self.watch;
        w.upstream = upstream;
        w.severed = if severed { term } else { w.severed };
        w.switchover = preparation;
        w.ready_since = ready.map(|level| w.ready_since.filter(|r| r.0 == level).unwrap_or((level, now)));
        w.turn = turn;
        w.failing_since = failing.then(|| w.failing_since.unwrap_or(now));
        w.nowhere_since = nowhere.then(|| w.nowhere_since.unwrap_or(now));
        w.leader_up_since = up.then(|| w.leader_up_since.unwrap_or(now));
        w.missing_since = missing.then(|| w.missing_since.unwrap_or(now));
        w.resigned_since = resigned.then(|| w.resigned_since.unwrap_or(now));
        w.recruited_since = electable.then(|| w.recruited_since.unwrap_or(now));
        if grants {
            w.grants_at = now;
        }
        self.facts.stranded_by = stranded_by.or(self.facts.stranded_by.take());
        let work = self.facts.work().cloned();
        self.facts.estimate.observe(now, work.as_ref());
    }
}
