//! Mixes routine work on RDS with faults. Routine work must cause no promotion, and no client of the proxy may be held
//! for long while a direct one could write.

#![allow(clippy::unwrap_used, reason = "a panic fails the run")]

mod account;
mod world;

use cluster::rds::Policy;
use cluster::rds::step::FleetChange;
use sim::Rng;

use account::Server;
use world::{Condition, World};

const RUNS: u64 = 2_000;
const PATIENCE_MS: u64 = 60_000;
/// The last two exchange names.
const ROUTINE: [fn(&mut World, &mut Rng); 9] = [
    restart_without_event,
    brief_silence,
    multi_az_failover,
    backup,
    maintenance,
    full_disk,
    observers_lose_sight,
    restore_by_rename,
    blue_green,
];

/// Keeps the primary in this state for up to `seconds_max`.
fn hold(world: &mut World, rng: &mut Rng, server: Server, status: &'static str, seconds_max: u64) {
    let primary = world.account.find("shop").unwrap();
    (world.account.instances[primary].server, world.account.instances[primary].status) = (server, status);
    world.run(rng.range(1, seconds_max) * 1000);
    (world.account.instances[primary].server, world.account.instances[primary].status) =
        (Server::Up, "available");
}

fn restart_without_event(world: &mut World, rng: &mut Rng) {
    hold(world, rng, Server::Stopped, "available", 100);
    hold(world, rng, Server::Dark, "available", 50);
    hold(world, rng, Server::Starting, "available", 100);
}

fn brief_silence(world: &mut World, rng: &mut Rng) {
    let status = *rng.of(&["available", "incompatible-parameters"]);
    hold(world, rng, Server::Dark, status, 40);
}

/// The event comes late, and so does the new address.
fn multi_az_failover(world: &mut World, rng: &mut Rng) {
    let primary = world.account.find("shop").unwrap();
    hold(world, rng, Server::Dark, "available", if world.account.is_multi_az { 40 } else { 25 });
    world.account.instances[primary].is_failing_over = true;
    hold(world, rng, Server::Dark, "available", 120);
    world.account.instances[primary].is_failing_over = false;
    hold(world, rng, Server::Dark, "available", 15);
}

fn backup(world: &mut World, rng: &mut Rng) {
    let server = if world.account.is_multi_az { Server::Up } else { Server::Dark };
    hold(world, rng, server, "backing-up", 120);
}

fn maintenance(world: &mut World, rng: &mut Rng) {
    let status = *rng.of(&["rebooting", "modifying", "upgrading"]);
    hold(world, rng, Server::Dark, status, 200);
    hold(world, rng, Server::Dark, "available", 30);
}

fn full_disk(world: &mut World, rng: &mut Rng) {
    let server = *rng.of(&[Server::Dark, Server::Stopped]);
    // Some last beyond the limit for the modification that ends them.
    let seconds_max = if rng.chance(50) { 2_400 } else { 200 };
    hold(world, rng, server, "storage-full", seconds_max);
    hold(world, rng, Server::Dark, "modifying", 30);
}

/// Gives the instance at `at` a name that no other has.
fn retire(world: &mut World, at: usize) {
    world.account.instances[at].name = format!("old{at}");
    world.account.dns.insert(format!("old{at}"), at);
}

fn restore_by_rename(world: &mut World, rng: &mut Rng) {
    let (old, replica) = (world.account.find("shop").unwrap(), world.account.find("near").unwrap());
    hold(world, rng, Server::Up, "renaming", 5);
    retire(world, old);
    world.account.dns.remove("shop");
    world.run(rng.range(0, 30) * 1000);
    let new = world.account.create("shop", None);
    if rng.chance(500) {
        retire(world, replica);
        world.account.create("near", Some(new));
    }
    world.account.dns.remove("shop");
    world.run(rng.range(0, 200) * 1000);
    world.account.dns.insert("shop".into(), new);
    world.run(10_000);
    if world.account.find("near") == Some(replica) {
        retire(world, replica);
        world.account.create("near", Some(new));
    }
}

fn blue_green(world: &mut World, rng: &mut Rng) {
    let (blue, replica) = (world.account.find("shop").unwrap(), world.account.find("near").unwrap());
    world.account.instances[blue].is_read_only = true;
    hold(world, rng, Server::Stopped, "available", 30);
    let names = world.account.dns.clone();
    retire(world, blue);
    retire(world, replica);
    let green = world.account.create("shop", None);
    world.account.create("near", Some(green));
    let moved = std::mem::replace(&mut world.account.dns, names);
    world.run(rng.range(0, 10) * 1000);
    world.account.dns = moved;
}

/// A firewall keeps the observers from the primary during a restart, and the application resumes directly.
fn observers_lose_sight(world: &mut World, rng: &mut Rng) {
    // Without the WAL of that application, this could not be told from a lost host.
    world.has_direct_load = true;
    set_observers(world, 3, Condition::Blind);
    hold(world, rng, Server::Stopped, "available", 20);
    world.run(rng.range(1, 100) * 1000);
}

fn set_observers(world: &mut World, count: usize, condition: Condition) {
    for observer in world.observers.values_mut().rev().take(count) {
        observer.condition = condition;
    }
}

fn simulate(seed: u64) {
    let rng = &mut Rng::new(seed);
    let manual_promotion = rng.chance(200);
    let policy = Policy { patience_ms: PATIENCE_MS, manual_promotion, ..Policy::default() };
    let world = &mut World::new(policy, rng.chance(500));
    for _ in 0..2 {
        world.run(5_000);
        world.has_direct_load = rng.chance(500);
        let work = rng.below(ROUTINE.len() as u64) as usize;
        let swaps_names = work >= ROUTINE.len() - 2;
        match rng.below(6) {
            0 if !swaps_names => set_observers(world, 1 + rng.below(3) as usize, Condition::Rejected),
            // The last observer cannot change the list of instances, so it would wait for a replica that is gone.
            1 if !swaps_names => set_observers(world, 2, Condition::Stopped),
            2 => set_observers(world, 1, Condition::Stopped),
            3 => world.throttled_until_ms = world.now_ms + rng.range(1, 15) * 1000,
            _ => {}
        }
        ROUTINE[work](world, rng);
        world.run(10_000);
        set_observers(world, 3, Condition::Healthy);
        assert_eq!(world.promotion, None, "routine work caused a promotion: {:?}", world.state.history);
    }
    lose_the_primary(world, manual_promotion);
}

fn lose_the_primary(world: &mut World, is_manual: bool) {
    world.run(10_000);
    let primary = world.account.find("shop").unwrap();
    world.account.instances[primary].server = Server::Dark;
    world.run(PATIENCE_MS + 10_000);
    if is_manual {
        assert_eq!(world.promotion, None);
        world.submit(FleetChange::Ask { to: None, any_loss: false });
    }
    world.run(100_000);
    assert_eq!(world.fleet().primary.as_str(), "near", "{:?}", world.state.history);
}

#[test]
fn routine_work_causes_no_promotion_and_holds_no_client() {
    for seed in 1..=RUNS {
        assert!(std::panic::catch_unwind(|| simulate(seed)).is_ok(), "seed {seed}");
    }
}
