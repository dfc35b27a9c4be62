//! Searches random worlds of proxies, pools and clients for a violation of the scheduler's promises.

use std::collections::VecDeque;
use std::time::Duration;

use cluster::Time;
use route::scheduler::{BRIEF_PIN, HEAD_START, Limits, Need, PinVerdict, Scheduler, Scope, Usage, Waiter};

use crate::pool::SeededRng;

const STEP: Duration = Duration::from_millis(10);
const STEPS: u32 = 600;
const TRANSACTION_STEPS_MAX: usize = 20;

struct Pool {
    user: usize,
    database: usize,
    limits: Limits,
    size: usize,
    /// When each client arrived, and how many that arrived clearly later have been served before it.
    queue: VecDeque<(Time, usize)>,
    /// When each running transaction ends.
    busy: Vec<Time>,
    /// When each idle connection was released.
    idle: Vec<Time>,
    /// When each other client sends its next request.
    thinking: Vec<Time>,
    waits_at: Option<Scope>,
}

impl Pool {
    fn connections(&self) -> usize {
        self.busy.len() + self.idle.len()
    }

    fn shares(&self, other: &Pool, scope: Scope) -> bool {
        match scope {
            Scope::User => self.user == other.user,
            Scope::Database => self.database == other.database,
            Scope::Server => true,
        }
    }
}

struct Proxy {
    scheduler: Scheduler,
    pools: Vec<Pool>,
    /// The maximum for each user and for each database; 0 means no limit.
    maxima: [usize; 2],
    clients: usize,
    think_steps_max: usize,
}

impl Proxy {
    fn new(rng: &mut SeededRng, maxima: [usize; 2], pools: usize, think_steps_max: usize) -> Self {
        let mut scheduler = Scheduler::default();
        scheduler.share_servers();
        let mut all = Vec::new();
        for number in 0..pools {
            let (user, database) = (number / 3, number % 3);
            let limits = scheduler.limits(&user.to_string(), &database.to_string(), "server");
            scheduler.configure(limits, Scope::User, maxima[0]);
            scheduler.configure(limits, Scope::Database, maxima[1]);
            let clients = 1 + rng.below(6);
            all.push(Pool {
                user,
                database,
                limits,
                size: 1 + rng.below(8),
                queue: VecDeque::new(),
                busy: Vec::new(),
                idle: Vec::new(),
                thinking: (0..clients).map(|_| later(Time::default(), rng.below(100))).collect(),
                waits_at: None,
            });
        }
        let clients = all.iter().map(|pool| pool.thinking.len()).sum();
        Self { scheduler, pools: all, maxima, clients, think_steps_max }
    }

    fn connections(&self) -> usize {
        self.pools.iter().map(Pool::connections).sum()
    }

    fn observe(&mut self, others: usize, limit: usize, now: Time) -> Usage {
        let usage = Usage { used: others + self.connections(), limit };
        self.scheduler.observe(self.pools[0].limits, Scope::Server, Some(usage), now);
        usage
    }

    fn step(&mut self, rng: &mut SeededRng, others: usize, limit: usize, now: Time) {
        for pool in &mut self.pools {
            pool.queue.extend(pool.thinking.extract_if(.., |at| *at <= now).map(|_| (now, 0)));
            for _ in pool.busy.extract_if(.., |end| *end <= now) {
                pool.idle.push(now);
                pool.thinking.push(later(now, rng.below(self.think_steps_max + 1)));
            }
        }
        if self.scheduler.claim_observation("server", now) {
            self.observe(others, limit, now);
        }
        while self.make_room(now) | self.serve_queues(rng, others, limit, now) {}
    }

    fn make_room(&mut self, now: Time) -> bool {
        let before = self.connections();
        for pool in &mut self.pools {
            while let Some(used) = pool.idle.first() {
                let need = match pool.queue.front() {
                    Some((since, _)) => Need::Waiting(*since),
                    None if *used + HEAD_START > now => Need::Recent,
                    None => Need::Unused,
                };
                if !(self.scheduler.is_contended() && self.scheduler.must_close(pool.limits, need, now)) {
                    break;
                }
                pool.idle.remove(0);
                self.scheduler.closed(pool.limits);
            }
        }
        self.connections() < before
    }

    /// Serves the queues in random order, as threads would. Returns whether anything has changed.
    fn serve_queues(&mut self, rng: &mut SeededRng, others: usize, limit: usize, now: Time) -> bool {
        let (first, count) = (rng.below(self.pools.len()), self.pools.len());
        let mut has_changed = false;
        for index in (0..count).map(|offset| (first + offset) % count) {
            let before = self.pools[index].waits_at.take();
            while let Some(&(since, _)) = self.pools[index].queue.front() {
                if self.pools[index].idle.is_empty() && !self.log_in(index, since, others, limit, now) {
                    break;
                }
                let pool = &mut self.pools[index];
                pool.idle.pop();
                pool.queue.pop_front();
                pool.busy.push(later(now, 1 + rng.below(TRANSACTION_STEPS_MAX)));
                self.count_overtaking(index, since);
                has_changed = true;
            }
            if self.pools[index].waits_at.is_none() {
                self.scheduler.withdraw(index as u64);
            }
            has_changed |= before != self.pools[index].waits_at;
        }
        has_changed
    }

    fn log_in(&mut self, index: usize, since: Time, others: usize, limit: usize, now: Time) -> bool {
        let pool = &mut self.pools[index];
        if pool.connections() == pool.size {
            return false;
        }
        let waiter = Waiter { queue: index as u64, since, has_alternative: pool.connections() > 0 };
        pool.waits_at = self.scheduler.open(pool.limits, Some(waiter), now).err();
        if pool.waits_at.is_some() {
            return false;
        }
        pool.idle.push(now);
        let limits = pool.limits;
        self.scheduler.end_login(limits);
        let usage = self.observe(others, limit, now);
        if usage.used > limit || usage.is_in_headroom() && self.scheduler.exceeds_share(limits) {
            self.pools[index].idle.pop();
            self.scheduler.closed(limits);
            return self.log_in_later(index, waiter, now);
        }
        true
    }

    /// A refused login keeps the client in its queue.
    fn log_in_later(&mut self, index: usize, waiter: Waiter, now: Time) -> bool {
        let pool = &mut self.pools[index];
        pool.waits_at = self.scheduler.open(pool.limits, Some(waiter), now).err();
        if pool.waits_at.is_none() {
            self.scheduler.end_login(pool.limits);
            self.scheduler.closed(pool.limits);
        }
        false
    }

    fn count_overtaking(&mut self, served: usize, since: Time) {
        for index in 0..self.pools.len() {
            let pool = &self.pools[index];
            if pool.waits_at.is_some_and(|scope| pool.shares(&self.pools[served], scope))
                && let Some((earlier, overtaken)) = self.pools[index].queue.front_mut()
                && *earlier + HEAD_START <= since
            {
                *overtaken += 1;
            }
        }
    }

    fn check(&self, now: Time) -> Result<(), String> {
        for pool in &self.pools {
            for (scope, max) in [Scope::User, Scope::Database].into_iter().zip(self.maxima) {
                let sharing = self.pools.iter().filter(|other| pool.shares(other, scope));
                if max > 0 && sharing.map(Pool::connections).sum::<usize>() > max {
                    return Err(format!("the limit of a {scope:?} is exceeded"));
                }
            }
            let Some(&(since, overtaken)) = pool.queue.front() else { continue };
            if overtaken > self.clients {
                return Err(format!("a client was overtaken {overtaken} times"));
            }
            let Some(scope) = pool.waits_at.filter(|_| since + HEAD_START <= now) else { continue };
            if self.pools.iter().any(|other| pool.shares(other, scope) && !other.idle.is_empty()) {
                return Err(format!("a client waits at the limit of a {scope:?} while a connection idles"));
            }
        }
        Ok(())
    }
}

fn later(now: Time, steps: usize) -> Time {
    now + STEP * u32::try_from(steps).expect("few steps")
}

fn run(seed: u64) -> Result<bool, String> {
    let rng = &mut SeededRng::new(seed);
    let maxima = [0; 2].map(|_| if rng.one_in(2) { 0 } else { 1 + rng.below(12) });
    let (pools, think_steps_max) = (2 + rng.below(30), [0, 5, 200][rng.below(3)]);
    let mut proxy = Proxy::new(rng, maxima, pools, think_steps_max);
    let limit = 20 + rng.below(60);
    let direct = rng.below(limit / 2);
    let mut has_waited = false;
    for step in 0..STEPS {
        let now = Time(STEP * step);
        proxy.step(rng, direct, limit, now);
        proxy.check(now).map_err(|why| format!("{why} at step {step}"))?;
        if direct + proxy.connections() + limit / 40 > limit - 1 + usize::from(limit >= 40) {
            return Err(format!("direct logins have too little room at step {step}"));
        }
        has_waited |= proxy.scheduler.is_contended();
    }
    Ok(has_waited)
}

#[test]
fn no_client_waits_beside_an_idle_connection_or_starves_and_direct_logins_keep_their_room() {
    let seeds: u64 = std::env::var("TANIST_SCHEDULER_SEEDS").map_or(1000, |count| count.parse().unwrap());
    let contended =
        (0..seeds).filter(|seed| run(*seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"))).count();
    assert!(contended as u64 > seeds / 2, "only {contended} worlds reached a limit");
}

#[test]
fn busy_proxies_share_a_server_although_one_came_first() {
    let limit = 197;
    for count in 2..=5 {
        let rng = &mut SeededRng::new(count);
        let mut proxies: Vec<Proxy> = (0..count).map(|_| Proxy::new(rng, [0, 0], 120, 0)).collect();
        for step in 0..4000 {
            for index in 0..if step < 200 { 1 } else { proxies.len() } {
                let others =
                    proxies.iter().map(Proxy::connections).sum::<usize>() - proxies[index].connections();
                proxies[index].step(rng, others, limit, Time(STEP * step));
            }
        }
        let shares: Vec<usize> = proxies.iter().map(Proxy::connections).collect();
        let total: usize = shares.iter().sum();
        assert!((limit * 9 / 10..=limit - 5).contains(&total), "{shares:?}");
        assert!(shares.iter().all(|share| share * 3 * shares.len() > total), "{shares:?}");
    }
}

#[test]
fn only_pins_count_against_further_pins() {
    let mut scheduler = Scheduler::default();
    let limits = scheduler.limits("worker", "shop", "server");
    (0..180).for_each(|_| scheduler.opened(limits));
    scheduler.observe(limits, Scope::Server, Some(Usage { used: 183, limit: 197 }), Time::default());
    let ids: Vec<_> = (0..171).map(|_| scheduler.pin(limits, Time::default())).collect();
    assert_eq!(scheduler.decide_on_pin(limits, ids[150], 20, Time(BRIEF_PIN)), PinVerdict::Granted);
    assert_eq!(scheduler.decide_on_pin(limits, ids[170], 20, Time(BRIEF_PIN)), PinVerdict::Refused);
}

#[test]
fn requests_for_a_pin_wait_in_order_until_earlier_pins_end_or_last() {
    let mut scheduler = Scheduler::default();
    let limits = scheduler.limits("worker", "shop", "server");
    let start = Time::default();
    scheduler.observe(limits, Scope::User, Some(Usage { used: 0, limit: 10 }), start);
    let ids: Vec<_> = (0..10).map(|_| scheduler.pin(limits, start)).collect();
    let last_three =
        |scheduler: &Scheduler, now| [7, 8, 9].map(|n| scheduler.decide_on_pin(limits, ids[n], 10, now));
    assert_eq!(last_three(&scheduler, start), [PinVerdict::Granted, PinVerdict::Wait, PinVerdict::Wait]);
    scheduler.unpin(limits, ids[0]);
    assert_eq!(last_three(&scheduler, start), [PinVerdict::Granted, PinVerdict::Granted, PinVerdict::Wait]);
    assert_eq!(last_three(&scheduler, Time(BRIEF_PIN))[2], PinVerdict::Refused);
    scheduler.renew_pin(limits, ids[8], Time(BRIEF_PIN));
    assert_eq!(last_three(&scheduler, Time(BRIEF_PIN))[2], PinVerdict::Wait);
    ids[..9].iter().for_each(|id| scheduler.unpin(limits, *id));
    assert_eq!(last_three(&scheduler, Time(BRIEF_PIN))[2], PinVerdict::Granted);
}

#[test]
fn a_client_that_leaks_connections_leaves_the_proxy_some() {
    let mut scheduler = Scheduler::default();
    scheduler.share_servers();
    let limits = scheduler.limits("app", "shop", "server");
    (0..9).for_each(|_| scheduler.opened(limits));
    for used in [20, 200] {
        scheduler.observe(limits, Scope::Server, Some(Usage { used, limit: 197 }), Time::default());
        assert!(!scheduler.must_close(limits, Need::Unused, Time::default()));
    }
}
