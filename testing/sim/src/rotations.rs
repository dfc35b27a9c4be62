//! Randomized simulation of CA and password rotations, using the real cluster state and decision code.
//!
//! Coordinators crash between any two calls, run concurrently, and act on stale states. Calls arrive late,
//! and operators cancel rotations.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use cluster::command::Change;
use cluster::operation::{OPERATION_LEVEL, OperationChange, OperationKind, Outcome, RotationStep};
use cluster::{ClusterState, Command, NodeId, Term};
use failover::operation::{Adoption, Next, is_current, next};

use crate::base::rng::Rng;

/// A member and the credentials that it accepts and uses. Credentials are identified by the ID of the
/// rotation that created them.
struct Host {
    state: Rc<ClusterState>,
    accepts: BTreeSet<u64>,
    uses: u64,
}

enum Message {
    Call { to: NodeId, step_revision: u64, step: RotationStep, credentials: u64 },
    Submit(OperationChange),
}

struct Simulation {
    kind: OperationKind,
    is_fenced: bool,
    state: Rc<ClusterState>,
    hosts: BTreeMap<NodeId, Host>,
    network: Vec<Message>,
}

impl Simulation {
    fn submit(&mut self, change: OperationChange) -> bool {
        let command = Command { at_ms: 0, by: name(0), change: Change::Operation(self.kind, change) };
        self.state.apply(&command).map(|state| self.state = Rc::new(state)).is_ok()
    }

    /// Returns the host if it accepts calls for the rotation step at `step_revision`. The host refreshes its
    /// cluster state only if that revision is newer than its own.
    fn reach(&mut self, node: &NodeId, step_revision: u64) -> Option<&mut Host> {
        let host = self.hosts.get_mut(node)?;
        if host.state.revision < step_revision {
            host.state = self.state.clone();
        }
        (!self.is_fenced || is_current(&host.state, step_revision)).then_some(host)
    }

    fn coordinate(&mut self, me: &NodeId) -> Option<()> {
        let operation = self.hosts[me].state.running_operation(self.kind)?.clone();
        let (step_revision, credentials, mut members) =
            (operation.step_revision, operation.id, BTreeMap::new());
        for node in (0..3).map(name) {
            let host = self.reach(&node, step_revision)?;
            let adoption = match (host.uses == credentials, host.accepts.contains(&credentials)) {
                (true, _) if host.accepts.len() == 1 => Adoption::Exclusive,
                (true, _) => Adoption::InUse,
                (false, true) => Adoption::Accepted,
                (false, false) => Adoption::Absent,
            };
            members.insert(node, adoption);
        }
        match next(operation.rotation().expect("only rotations are started"), me, &members) {
            Next::Perform(step, nodes) => self.network.extend(nodes.into_iter().map(|to| Message::Call {
                to,
                step_revision,
                step,
                credentials,
            })),
            Next::Record(update) => {
                self.network.push(Message::Submit(OperationChange::Update { step_revision, update }))
            }
            Next::WaitForOperator => self.network.push(Message::Submit(OperationChange::Confirm)),
        }
        Some(())
    }

    fn deliver(&mut self, index: usize) {
        match self.network.remove(index) {
            Message::Submit(change) => drop(self.submit(change)),
            Message::Call { to, step_revision, step, credentials } => {
                let Some(host) = self.reach(&to, step_revision) else { return };
                match step {
                    RotationStep::Distribute => drop(host.accepts.insert(credentials)),
                    RotationStep::Activate if host.accepts.contains(&credentials) => host.uses = credentials,
                    RotationStep::Retire if host.uses == credentials => host.accepts = [credentials].into(),
                    RotationStep::RollBack if host.uses != credentials => {
                        host.accepts.remove(&credentials);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Whether all members accept each other's credentials, and only one set of credentials remains once the
    /// rotation has ended.
    fn is_sound(&self) -> bool {
        let ended = self
            .state
            .operations
            .get(&self.kind)
            .and_then(|operation| Some((operation.id, operation.outcome?)));
        self.hosts.values().all(|host| {
            self.hosts.values().all(|other| other.accepts.contains(&host.uses))
                && ended.is_none_or(|(id, outcome)| {
                    host.accepts.len() == 1 && (host.uses == id) == (outcome == Outcome::Completed)
                })
        })
    }
}

fn name(number: u64) -> NodeId {
    NodeId::new(&format!("db{number}")).unwrap()
}

/// Returns the outcome of the last rotation, or `None` if an invariant was violated or the rotation did not end.
fn run(seed: u64, is_fenced: bool) -> Option<Outcome> {
    let (mut rng, mut state) =
        (Rng::new(seed), ClusterState { level: OPERATION_LEVEL, ..ClusterState::default() });
    state.leadership.term = Term(1);
    let (state, kind) =
        (Rc::new(state), *rng.of(&[OperationKind::CaRotation, OperationKind::PasswordRotation]));
    let hosts =
        (0..3).map(|n| (name(n), Host { state: state.clone(), accepts: [0].into(), uses: 0 })).collect();
    let mut sim = Simulation { kind, is_fenced, state, hosts, network: Vec::new() };
    for _ in 0..1000 {
        let node = name(rng.below(3));
        match rng.below(40) {
            0 => drop(sim.submit(OperationChange::Cancel)),
            // A crash loses the calls that were not yet made.
            1 => sim.network.retain(|_| rng.chance(500)),
            2..6 => {
                if sim.submit(OperationChange::Start {
                    fingerprint: String::new(),
                    needs_confirmation: rng.chance(300),
                }) {
                    let id = sim.state.revision;
                    sim.network.push(Message::Call {
                        to: node,
                        step_revision: id,
                        step: RotationStep::Distribute,
                        credentials: id,
                    });
                }
            }
            6..12 => sim.hosts.get_mut(&node)?.state = sim.state.clone(),
            12..24 => drop(sim.coordinate(&node)),
            _ if sim.network.is_empty() => {}
            _ => sim.deliver(rng.below(sim.network.len() as u64) as usize),
        }
        sim.is_sound().then_some(())?;
    }
    let survivor = name(rng.below(3));
    for _ in 0..12 {
        sim.hosts.get_mut(&survivor)?.state = sim.state.clone();
        sim.coordinate(&survivor);
        (0..sim.network.len()).for_each(|_| sim.deliver(0));
        sim.is_sound().then_some(())?;
    }
    sim.state.operations[&kind].outcome
}

#[test]
fn every_rotation_completes_or_rolls_back_and_locks_no_member_out() {
    let outcomes: Vec<_> =
        (0..1000).map(|seed| run(seed, true).unwrap_or_else(|| panic!("seed {seed}"))).collect();
    assert!(outcomes.contains(&Outcome::Completed) && outcomes.contains(&Outcome::RolledBack));
}

#[test]
fn accepting_stale_rotation_calls_violates_the_invariants() {
    assert!((0..1000).any(|seed| run(seed, false).is_none()));
}
