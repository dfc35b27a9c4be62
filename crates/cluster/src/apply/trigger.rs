//! Checks whether a new term may begin, and which members an operator may declare dead.

use alloc::collections::BTreeSet;

use super::eligibility::check_eligible;
use crate::member::{Kind, Member, MemberState};
use crate::mutant::{Mutant, on};
use crate::policy::Durability;
use crate::protocol::election::{Phase, Trigger};
use crate::protocol::sync_rule::ActiveRule;
use crate::refused::{CommandRefusal, Result};
use crate::state::{ClusterState, SALVAGE_LEVEL};
use crate::types::{MemberId, NodeId};

pub(super) fn check(s: &ClusterState, trigger: &Trigger) -> Result<()> {
    let recruits = s.leadership.phase == Phase::Revoking;
    match trigger {
        Trigger::HandedOver { .. } if s.leadership.target.is_none() => Err(CommandRefusal::NoSwitchover),
        Trigger::Resigned { .. } | Trigger::HandedOver { .. } if recruits => {
            Err(no_trigger("there is no primary that could step down"))
        }
        Trigger::Resigned { leader, term, .. } | Trigger::HandedOver { leader, term }
            if s.leadership.leader.as_ref() == Some(leader) && *term >= s.leadership.term =>
        {
            Ok(())
        }
        Trigger::Resigned { .. } | Trigger::HandedOver { .. } => {
            Err(no_trigger("the member that stepped down is not the primary of this term"))
        }
        Trigger::Missed { .. } if recruits => Err(no_trigger("there is no primary that could have failed")),
        Trigger::Missed { .. } if s.leadership.paused && !on(Mutant::PauseIgnored) => {
            Err(no_trigger("automatic failover is paused"))
        }
        Trigger::Missed { by, .. } => check_missed(s, by),
        Trigger::Operator { to, accept_loss } => check_operator(s, to.as_ref(), accept_loss),
        Trigger::Stuck { .. } if s.leadership.phase == Phase::Open => {
            Err(no_trigger("the promotion has already completed"))
        }
        Trigger::Stuck { .. } => Ok(()),
    }
}

fn no_trigger(why: &'static str) -> CommandRefusal {
    CommandRefusal::NoTrigger(why.into())
}

/// Checks that the members that cannot reach the primary (`by`) could complete an election on their own.
/// Otherwise the new term would disable a working primary without replacing it.
fn check_missed(s: &ClusterState, by: &BTreeSet<NodeId>) -> Result<()> {
    let may_vote = |n: &&NodeId| s.members.get(*n).is_some_and(Member::votes) && !s.is_led_by(n);
    let ids: BTreeSet<MemberId> = by.iter().filter(may_vote).filter_map(|n| s.member_id(n)).collect();
    if !ids.iter().any(|m| s.member(m).is_some_and(|m| m.kind == Kind::Data)) {
        return Err(no_trigger("no data member finds the primary unreachable"));
    }
    if s.elections.iter().all(|e| e.opened.is_none()) {
        return Err(no_trigger("no other member has a copy of the database yet"));
    }
    let could_block = |r: &ActiveRule| {
        if r.mode == Durability::Async && r.rule.is_leader_only() {
            return ids.len() * 2 > s.members.values().filter(|m| m.votes()).count();
        }
        r.rule.is_blocked_by(&ids) || ids.contains(&r.leader)
    };
    if s.rules.iter().all(could_block) {
        Ok(())
    } else {
        Err(no_trigger("the members that find the primary unreachable are too few to elect a new one"))
    }
}

fn check_operator(s: &ClusterState, to: Option<&NodeId>, accept_loss: &BTreeSet<NodeId>) -> Result<()> {
    if let Some(node) = to {
        check_eligible(s, node, true)?;
        if accept_loss.contains(node) && s.level < SALVAGE_LEVEL {
            return Err(CommandRefusal::unfit(node, "the same request declares it dead"));
        }
    }
    let known = |n: &&NodeId| s.members.get(*n).is_some_and(Member::has_membership);
    if let Some(unknown) = accept_loss.iter().find(|n| !known(n)) {
        return Err(CommandRefusal::NoSuchNode(unknown.clone()));
    }
    // A member that is declared dead cannot be elected, so another candidate must remain.
    let banned = |n: &NodeId| accept_loss.contains(n) && Some(n) != to && bans(s, n);
    let may_lead = |n: &NodeId| check_eligible(s, n, true).is_ok() && !banned(n);
    if accept_loss.is_empty() || s.members.keys().any(may_lead) {
        Ok(())
    } else {
        Err(CommandRefusal::NoCandidate(
            "every eligible member is declared dead, so all data would be lost".into(),
        ))
    }
}

/// The current and former member IDs of `node` that appear in an active synchronous replication rule, as a
/// standby or as the primary.
fn incarnations_in_rules(s: &ClusterState, node: &NodeId) -> BTreeSet<MemberId> {
    s.needed().filter(|m| m.node == *node).cloned().collect()
}

/// Whether declaring `node` dead applies to its current member ID. If the primary n1 rejoined with a new
/// disk, only its old ID n1_1 is declared dead, not the healthy n1_2.
fn bans(s: &ClusterState, node: &NodeId) -> bool {
    let incarnations = incarnations_in_rules(s, node);
    incarnations.is_empty() || s.member_id(node).is_some_and(|id| incarnations.contains(&id))
}

/// Declares the members in `lost` dead, except for the candidate `to`, which only gives up its unreadable WAL.
pub(super) fn accept_loss(s: &mut ClusterState, to: Option<&NodeId>, lost: &BTreeSet<NodeId>) {
    for node in lost {
        if Some(node) == to {
            s.leadership.gives_up_damaged_wal = true;
            continue;
        }
        let (incarnations, bans) = (incarnations_in_rules(s, node), bans(s, node));
        s.leadership.written_off.extend(incarnations);
        if !bans {
            continue;
        }
        s.leadership.written_off.extend(s.member_id(node));
        if let Some(m) = s.members.get_mut(node) {
            m.state = MemberState::WrittenOff;
        }
    }
}
