//! Tests `tanist status` by acting on it: `examine n2` watches the status of every agent for a while.
//!
//! If writes have failed throughout, each agent must say so, with a problem. If one has promised throughout to tolerate a
//! failure, the named host loses its power, and writes must resume. The invariants check that no commit is lost.

use std::collections::BTreeMap;
use std::time::Duration;

use assess::Observed;
use cluster::health::Stalls;
use cluster::report::{Report, VolumeCondition, VolumeContents, VolumeFault};

use crate::actor::operator::reports;
use crate::base::clock::us;
use crate::base::network::HostIndex;
use crate::base::syntax::ScenarioLine;
use crate::world::{RECENT, World};

const INTERVAL: Duration = Duration::from_millis(500);
const SAMPLES: u32 = 24;
/// The longest downtime after a failure that was promised to be tolerated.
const DOWNTIME_MAX: Duration = Duration::from_secs(25);

/// What one agent has shown.
#[derive(Default)]
struct Observer {
    stalls: Stalls,
    promises: u32,
    /// The number of the latest samples that showed no outage.
    denials: u32,
}

pub(super) fn examine(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    if !world.load {
        return Err("examine needs a load".into());
    }
    let mut observers: BTreeMap<HostIndex, Observer> = BTreeMap::new();
    let mut has_served = false;
    for _ in 0..SAMPLES {
        world.run_for(INTERVAL);
        has_served |= world.is_serving();
        for at in 0..world.hosts.len() {
            if world.hosts[at].is_awake() {
                observers.entry(at).or_default().look(world, at);
            }
        }
    }
    if !has_served {
        world.mark("promise: an outage is examined");
        if let Some((at, _)) = observers.iter().find(|(_, observer)| observer.denials >= SAMPLES / 4) {
            return Err(format!("writes fail, and {} does not report it", world.hosts[*at].name));
        }
    }
    let Some((at, _)) = observers.iter().find(|(_, observer)| observer.promises == SAMPLES) else {
        return Ok(());
    };
    world.mark("promise: a host is failed");
    let kill = ScenarioLine { number: line.number, words: vec!["kill".into(), line.word(1).into()] };
    crate::fault::act(world, &kill)?;
    world.run_for(RECENT * 2);
    if world.run_until_true(world.now + us(DOWNTIME_MAX), World::is_serving) {
        return Ok(());
    }
    Err(format!("{} promised to tolerate a failure, and writes did not resume", world.hosts[*at].name))
}

impl Observer {
    fn look(&mut self, world: &mut World, at: HostIndex) {
        let (state, mut reports) = (world.seen_by(at).clone(), reports(world, at));
        for (node, (report, _)) in &mut reports {
            if let Some(sender) = world.host_indexes.get(node) {
                add_host_checks(world, *sender, report);
            }
        }
        self.stalls.observe(&state, &reports, world.hosts[at].clock.local(world.now));
        let status = assess::status(&Observed::of(&state, &reports, &self.stalls));
        self.promises += u32::from(status.outlook.may_fail > 0);
        // An agent with a hung disk has an outdated cluster state, and can only report that disk.
        let is_current = world.hosts[at].disk.stalled_until <= world.now;
        self.denials =
            if (status.writable && is_current) || status.problems.is_empty() { self.denials + 1 } else { 0 };
    }
}

/// Models what the real agent adds to its controller's report.
fn add_host_checks(world: &World, at: HostIndex, report: &mut Report) {
    let host = &world.hosts[at];
    if !world.reaches_store(at) || world.store.leaderless_until > world.now || host.disk.full {
        report.store_error = Some("no quorum".into());
    }
    if host.disk.stalled_until > world.now {
        let (contents, condition) = (VolumeContents::Auxiliary, VolumeCondition::Hung);
        report.volumes.push(VolumeFault { path: "data_dir".into(), contents, condition });
    }
}
