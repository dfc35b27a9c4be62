//! The steps of a rotation of the passwords and the API token.

use std::collections::BTreeMap;

use cluster::operation::RotationStep;
use cluster::state::Phase;
use cluster::{ClusterState, NodeId};
use failover::operation::Adoption;

use super::members::Members;
use crate::rpc::{PeerCall, SecretsCall};
use crate::secret_rotation::steps::{MemberStates, adoption, unfinished};

pub fn primary(state: &ClusterState) -> Option<&NodeId> {
    state
        .leadership
        .leader
        .as_ref()
        .filter(|_| state.leadership.phase == Phase::Open)
        .map(|leader| &leader.node)
}

pub async fn states(members: &Members<'_>) -> Result<MemberStates, String> {
    members.ask_all(PeerCall::Secrets(SecretsCall::Standing)).await
}

pub(super) async fn observe(
    members: &Members<'_>,
    set: &String,
) -> Result<BTreeMap<NodeId, Adoption>, String> {
    Ok(adoption(&states_during(members, set).await?, set))
}

pub(super) async fn perform(
    members: &Members<'_>,
    set: &String,
    step: RotationStep,
    nodes: Vec<NodeId>,
) -> Result<(), String> {
    let (tell, primary) =
        (|nodes, call| members.tell(nodes, PeerCall::Secrets(call)), primary(&members.state));
    match step {
        RotationStep::Distribute => {
            let all = states_during(members, set).await?;
            let (holder, _) =
                all.iter().find(|(_, has)| has.is_ready_for(set)).ok_or("no member has the new passwords")?;
            for to in nodes {
                let seen = all[&to].clone();
                tell(vec![holder.clone()], SecretsCall::Hand { print: set.clone(), to, seen }).await?;
            }
            Ok(())
        }
        RotationStep::AwaitConfirmation => Ok(()),
        RotationStep::Activate => {
            // The primary goes first, because its roles determine which passwords are valid.
            let (first, rest) = nodes.into_iter().partition(|node| Some(node) == primary);
            tell(first, SecretsCall::Use(set.clone())).await?;
            tell(rest, SecretsCall::Use(set.clone())).await
        }
        RotationStep::Retire => {
            tell(
                vec![primary.ok_or("the cluster has no primary")?.clone()],
                SecretsCall::Settle(set.clone()),
            )
            .await?;
            // The coordinator revokes the old API token last, so that a client can still retry its request
            // there with that token.
            let (last, rest) = nodes.into_iter().partition(|node| node == members.me());
            tell(rest, SecretsCall::Forget(set.clone())).await?;
            tell(last, SecretsCall::Forget(set.clone())).await
        }
        RotationStep::RollBack => tell(nodes, SecretsCall::Withdraw(set.clone())).await,
    }
}

/// Reads which secrets each member holds during the rotation to `set`. Fails if a concurrent rotation takes
/// precedence, which can happen only if this one is not recorded in the cluster state.
async fn states_during(members: &Members<'_>, set: &String) -> Result<MemberStates, String> {
    let all = states(members).await?;
    if members.step_revision.is_none() && unfinished(&all).is_some_and(|other| other != *set) {
        return Err("another rotation is running".into());
    }
    Ok(all)
}
