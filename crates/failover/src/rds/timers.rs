//! Measures the [`Ages`] of one observer.

use cluster::rds::Observers;
use cluster::state::Phase;
use cluster::{Term, Time};

use super::recovery::{Ages, SignOfLife, sign_of_life};

/// When this observer first saw the current outage, phase and promotion attempt. A restart resets these
/// timers, which lengthens most waits and raises loss estimates.
#[derive(Debug, Default)]
pub struct Timers {
    closed: Option<((Term, bool), Time)>,
    phase: Option<((Term, Phase), Time)>,
    tried: Option<((Term, u32), Time)>,
    last_sign: Option<Time>,
    last_unlimited_sign: Option<Time>,
}

impl Timers {
    pub fn read(&mut self, observers: &Observers<'_>, now: Time) -> Ages {
        let (leadership, fleet) = (&observers.state.leadership, observers.fleet);
        let is_open = leadership.phase == Phase::Open;
        let closed = age(&mut self.closed, (fleet.opened, is_open), now);
        let sign = sign_of_life(observers);
        if matches!(sign, Some(SignOfLife::Lasting(_))) {
            self.last_unlimited_sign = Some(now);
        }
        if sign.is_some() {
            self.last_sign = Some(now);
        } else if observers.answer(&fleet.primary).is_some_and(|(_, age)| age < 1000) {
            self.last_sign = None;
        }
        Ages {
            closed: if is_open { 0 } else { closed },
            phase: age(&mut self.phase, (leadership.term, leadership.phase), now),
            tried: age(&mut self.tried, (leadership.term, fleet.tries), now),
            quiet: self.last_sign.map(|at| elapsed_ms(at, now)),
            unlimited: self.last_unlimited_sign.map(|at| elapsed_ms(at, now)),
        }
    }
}

fn age<T: PartialEq>(known: &mut Option<(T, Time)>, current: T, now: Time) -> u64 {
    known.take_if(|(was, _)| *was != current);
    elapsed_ms(known.get_or_insert((current, now)).1, now)
}

fn elapsed_ms(since: Time, now: Time) -> u64 {
    u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX)
}
