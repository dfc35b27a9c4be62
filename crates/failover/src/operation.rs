//! Decides which agent coordinates a recorded operation, such as a CA rotation, and what it does next.
//!
//! A decision depends only on the operation's record and on the credentials that each member holds now, so
//! any agent can take over from a failed coordinator. Overlapping coordinators are safe, because members
//! refuse calls for a step that has ended.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use cluster::operation::{Operation, OperationKind, Outcome, Rotation, RotationStep, Update};
use cluster::{ClusterState, NodeId};

/// How far a member has adopted the new credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Adoption {
    Absent,
    /// The member accepts the new credentials, and presents the old ones.
    Accepted,
    /// The member presents the new credentials, and still accepts the old ones.
    InUse,
    /// The member accepts only the new credentials.
    Exclusive,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// These members have yet to perform this step.
    Perform(RotationStep, Vec<NodeId>),
    Record(Update),
    WaitForOperator,
}

/// Chooses the coordinator of `operation`: the member that started it or, while that one is down or removed,
/// the first live member that holds CA keys.
#[must_use]
pub fn coordinator<'a>(
    state: &'a ClusterState,
    operation: &Operation,
    is_alive: impl Fn(&NodeId) -> bool,
) -> Option<&'a NodeId> {
    let live = state.members.iter().filter(|(node, member)| member.has_membership() && is_alive(node));
    live.min_by_key(|(node, member)| (**node != operation.started_by, !state.signs(member.kind)))
        .map(|(node, _)| node)
}

/// Whether the step that began at `step_revision` is still the current step of an unfinished operation, so
/// that a member may act on it.
#[must_use]
pub fn is_current(state: &ClusterState, step_revision: u64) -> bool {
    state
        .operations
        .values()
        .any(|operation| operation.outcome.is_none() && operation.step_revision == step_revision)
}

/// Decides what `me`, the coordinator of `rotation`, does next. `members` must contain every member of the
/// cluster.
#[must_use]
pub fn next(rotation: Rotation, me: &NodeId, members: &BTreeMap<NodeId, Adoption>) -> Next {
    let advance = |step| Next::Record(Update::Advance(step));
    let perform = |step, is_pending: fn(Adoption) -> bool| {
        let nodes: Vec<_> =
            members.iter().filter(|(_, has)| is_pending(**has)).map(|(node, _)| node.clone()).collect();
        (!nodes.is_empty()).then_some(Next::Perform(step, nodes))
    };
    // Later steps repeat the earlier ones for any member that joined during the rotation.
    let distribute = || perform(RotationStep::Distribute, |has| has == Adoption::Absent);
    let activate = || distribute().or_else(|| perform(RotationStep::Activate, |has| has < Adoption::InUse));
    // Any member that has the new passwords can send them, but only the coordinator sends a CA key.
    let has_source = members.iter().any(|(node, has)| {
        *has > Adoption::Absent && (node == me || rotation.kind != OperationKind::CaRotation)
    });
    let is_in_use = members.values().any(|has| *has >= Adoption::InUse);
    match rotation.step {
        RotationStep::Distribute if !has_source && !is_in_use => advance(RotationStep::RollBack),
        RotationStep::Distribute if rotation.needs_confirmation => {
            distribute().unwrap_or(advance(RotationStep::AwaitConfirmation))
        }
        RotationStep::AwaitConfirmation if rotation.needs_confirmation => Next::WaitForOperator,
        RotationStep::Distribute | RotationStep::AwaitConfirmation => {
            distribute().unwrap_or(advance(RotationStep::Activate))
        }
        RotationStep::Activate => activate().unwrap_or(advance(RotationStep::Retire)),
        RotationStep::Retire => activate()
            .or_else(|| perform(RotationStep::Retire, |has| has < Adoption::Exclusive))
            .unwrap_or(Next::Record(Update::Finish(Outcome::Completed))),
        // Roll forward instead: an earlier, unrecorded rotation has already put the new credentials into use.
        RotationStep::RollBack if is_in_use => advance(RotationStep::Distribute),
        RotationStep::RollBack => perform(RotationStep::RollBack, |has| has > Adoption::Absent)
            .unwrap_or(Next::Record(Update::Finish(Outcome::RolledBack))),
    }
}
