//! Balances load across servers.
//!
//! A new reader gets the server with the fewest active connections, waiters and logins, and ties rotate. A slow
//! standby accumulates these, and so loses readers. All pools of a thread share the counts.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use os::sync::Mutex;

/// The weight of the latest tick in a server's average load.
const SAMPLE_WEIGHT: f32 = 0.25;
const MOVE_INTERVAL: Duration = Duration::from_millis(150);

#[derive(Debug, Default)]
pub struct ServerLoad {
    in_use: Cell<u32>,
    opening: Cell<u32>,
    turn: Cell<u64>,
    /// The mean of `in_use` over the last few ticks.
    average: Cell<f32>,
}

/// Counts one connection in use or wanted, or one login that is under way, until it is dropped.
pub struct LoadGuard {
    load: Rc<ServerLoad>,
    counter: Counter,
}

type Counter = fn(&ServerLoad) -> &Cell<u32>;

impl LoadGuard {
    #[must_use]
    pub fn of(load: &Rc<ServerLoad>) -> Self {
        Self::counted(load, |load| &load.in_use)
    }

    #[must_use]
    pub fn login(load: &Rc<ServerLoad>) -> Self {
        Self::counted(load, |load| &load.opening)
    }

    fn counted(load: &Rc<ServerLoad>, counter: Counter) -> Self {
        counter(load).update(|n| n + 1);
        Self { load: load.clone(), counter }
    }
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        (self.counter)(&self.load).update(|n| n - 1);
    }
}

impl ServerLoad {
    /// The sort key. The server with the lowest one is chosen.
    pub fn rank(&self) -> (u32, u64) {
        (self.in_use.get() + self.opening.get(), self.turn.get())
    }
}

/// The number of a pool's connections to each server, across all threads.
#[derive(Debug, Default)]
pub struct ConnectionDistribution {
    counts: Mutex<BTreeMap<String, usize>>,
}

impl ConnectionDistribution {
    pub fn change(&self, address: &str, by: isize) {
        let mut counts = self.counts.lock();
        let n = counts.get(address).copied().unwrap_or(0).saturating_add_signed(by);
        if n == 0 {
            counts.remove(address);
        } else {
            counts.insert(address.to_string(), n);
        }
    }

    #[must_use]
    pub fn count(&self, address: &str) -> usize {
        self.counts.lock().get(address).copied().unwrap_or(0)
    }
}

/// The average loads of all threads.
#[derive(Debug, Default)]
pub struct SharedLoads {
    by_thread: BTreeMap<usize, BTreeMap<String, f32>>,
    moved_at: Option<Instant>,
}

impl SharedLoads {
    pub fn of(&self, address: &str) -> f32 {
        self.by_thread.values().filter_map(|loads| loads.get(address)).sum()
    }

    /// Claims the right to move one reader. Succeeds once in `MOVE_INTERVAL`.
    pub fn may_move(&mut self, now: Instant) -> bool {
        let is_due = self.moved_at.is_none_or(|at| now >= at + MOVE_INTERVAL);
        if is_due {
            self.moved_at = Some(now);
        }
        is_due
    }
}

/// All servers' loads, as one thread knows them.
#[derive(Debug, Default)]
pub struct ServerLoads {
    all: RefCell<BTreeMap<Rc<str>, Rc<ServerLoad>>>,
    turn: Cell<u64>,
}

impl ServerLoads {
    #[must_use]
    pub fn of(&self, address: &Rc<str>) -> Rc<ServerLoad> {
        self.all.borrow_mut().entry(address.clone()).or_default().clone()
    }

    /// Records that a server was chosen, so that it loses the next tie.
    pub fn record_choice(&self, load: &ServerLoad) {
        self.turn.set(self.turn.get() + 1);
        load.turn.set(self.turn.get());
    }

    /// The least loaded of the candidates.
    #[must_use]
    pub fn least<'a>(
        &self,
        candidates: impl Iterator<Item = &'a Rc<str>>,
    ) -> Option<(Rc<str>, Rc<ServerLoad>)> {
        let best = candidates.map(|address| (address, self.of(address))).min_by_key(|(_, load)| load.rank());
        best.map(|(address, load)| (address.clone(), load))
    }

    /// The index of the least loaded entry; the last one in a tie.
    #[must_use]
    pub fn pick<'a>(&self, loads: impl Iterator<Item = &'a Rc<ServerLoad>>) -> Option<usize> {
        loads.enumerate().min_by_key(|(at, load)| (load.rank(), Reverse(*at))).map(|(at, _)| at)
    }

    /// Updates the averages, and publishes them as those of `thread`.
    pub fn sample(&self, thread: usize, shared: &Mutex<SharedLoads>) {
        let mut averages = BTreeMap::new();
        for (address, load) in self.all.borrow().iter() {
            let in_use = f32::from(u16::try_from(load.in_use.get()).unwrap_or(u16::MAX));
            load.average.update(|average| average + (in_use - average) * SAMPLE_WEIGHT);
            averages.insert(address.to_string(), load.average.get());
        }
        shared.lock().by_thread.insert(thread, averages);
    }

    /// Anticipates the effect of a reader's move on the averages, so that not too many follow it.
    pub fn record_move(&self, from: &Rc<str>, to: &Rc<str>) {
        self.of(from).average.update(|average| average - 1.0);
        self.of(to).average.update(|average| average + 1.0);
    }

    /// Forgets the servers that have no connections.
    pub fn remove_unused(&self) {
        self.all.borrow_mut().retain(|_, load| Rc::strong_count(load) > 1);
    }
}

/// The servers from which and to which a reader should move; `None` if the load is even enough. One busy reader
/// makes a difference of 1 wherever it is.
#[must_use]
pub fn imbalance(candidates: &[Rc<str>], load: impl Fn(&str) -> f32) -> Option<(&Rc<str>, &Rc<str>)> {
    let most = candidates.iter().max_by(|a, b| load(a).total_cmp(&load(b)))?;
    let least = candidates.iter().min_by(|a, b| load(a).total_cmp(&load(b)))?;
    if load(most) > load(least) * 1.1 + 1.2 { Some((most, least)) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(names: &[&str]) -> Vec<Rc<str>> {
        names.iter().map(|n| Rc::from(*n)).collect()
    }

    #[test]
    fn least_loaded_server_is_chosen_and_ties_rotate() {
        let loads = ServerLoads::default();
        let all = addresses(&["a", "b", "c"]);
        let mut uses = Vec::new();
        let mut order = String::new();
        for _ in 0..6 {
            let (address, load) = loads.least(all.iter()).expect("a candidate exists");
            loads.record_choice(&load);
            uses.push(LoadGuard::of(&load));
            order.push_str(&address);
        }
        assert_eq!(order, "abcabc");
        // Release both connections to b.
        uses.retain(|u| !Rc::ptr_eq(&u.load, &loads.of(&all[1])));
        assert_eq!(loads.least(all.iter()).expect("a candidate exists").0, all[1]);
        let logins = [LoadGuard::login(&loads.of(&all[1])), LoadGuard::login(&loads.of(&all[1]))];
        assert_eq!(loads.least(all.iter()).expect("a candidate exists").0, all[0], "logins count");
        drop(logins);
        let idle = [loads.of(&all[0]), loads.of(&all[1]), loads.of(&all[1]), loads.of(&all[2])];
        assert_eq!(loads.pick(idle.iter()), Some(2));
        assert_eq!(loads.pick([].iter()), None);
    }

    #[test]
    fn threads_share_their_average_loads_and_the_right_to_move_a_reader() {
        let (shared, address) = (Mutex::<SharedLoads>::default(), Rc::from("a"));
        for thread in 0..2 {
            let loads = ServerLoads::default();
            let _busy = LoadGuard::of(&loads.of(&address));
            (0..20).for_each(|_| loads.sample(thread, &shared));
        }
        let (mut shared, now) = (shared.lock(), Instant::now());
        assert!((1.9..=2.0).contains(&shared.of("a")));
        assert!(shared.may_move(now) && !shared.may_move(now) && shared.may_move(now + MOVE_INTERVAL));
    }

    #[test]
    fn imbalance_requires_more_than_one_busy_reader() {
        let all = addresses(&["a", "b", "c"]);
        let check = |loads: [f32; 3], expect: Option<(&str, &str)>| {
            let of =
                |address: &str| loads[all.iter().position(|a| **a == *address).expect("the entry exists")];
            let found = imbalance(&all, of).map(|(from, to)| (from.to_string(), to.to_string()));
            assert_eq!(found, expect.map(|(a, b)| (a.to_string(), b.to_string())), "{loads:?}");
        };
        check([0.0, 1.0, 0.0], None);
        check([53.0, 50.0, 50.0], None);
        check([5.0, 5.0, 0.0], Some(("b", "c")));
        check([1.0, 0.0, 2.0], Some(("c", "b")));
        assert_eq!(imbalance(&[], |_| 0.0), None);
    }
}
