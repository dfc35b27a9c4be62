//! Checks whether a member may become the primary.

use crate::member::{Kind, MemberState};
use crate::refused::{CommandRefusal, Result};
use crate::state::ClusterState;
use crate::types::NodeId;

/// Whether `node` may lead at all. An operator may name one that is tagged.
pub(super) fn check_eligible(s: &ClusterState, node: &NodeId, named: bool) -> Result<()> {
    let unfit = |why: &'static str| Err(CommandRefusal::unfit(node, why));
    let Some(m) = s.members.get(node) else { return Err(CommandRefusal::NoSuchNode(node.clone())) };
    if m.kind != Kind::Data {
        return unfit("it is a witness and has no database");
    }
    if !m.leads() && !named {
        let tagged = if m.maintenance { "it is under maintenance" } else { "its tags forbid it" };
        return unfit(if m.tags.no_failover { "it is tagged no_failover" } else { tagged });
    }
    match &m.state {
        MemberState::Voter if m.leaving => unfit("it is being taken out"),
        MemberState::Voter => Ok(()),
        MemberState::Registered => unfit("it has not joined yet"),
        MemberState::Clone | MemberState::Catchup => unfit("it is not caught up with the leader"),
        MemberState::Removed => unfit("it was taken out of the cluster"),
        MemberState::Quarantined { .. } => unfit("it is quarantined"),
        MemberState::WrittenOff => unfit("it was declared dead"),
    }
}
