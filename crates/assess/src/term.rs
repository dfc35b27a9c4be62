//! Why the current term began.

use cluster::ClusterState;
use cluster::command::Trigger;
use cluster::rds::step::FleetChange;
use cluster::state::Phase;
use itertools::Itertools;

/// Describes why the current term began, and any data loss. The wording suits both an ongoing and a completed
/// change of primary.
#[must_use]
pub fn why(state: &ClusterState) -> String {
    use cluster::Reason as R;
    if let Some(epoch) = state.epoch().filter(|epoch| epoch.term == state.leadership.term) {
        return epoch.plan.purpose.to_string();
    }
    let over_rds = |step: &FleetChange| {
        matches!(
            step,
            FleetChange::Revoke { .. }
                | FleetChange::Ask { .. }
                | FleetChange::Abandon(_)
                | FleetChange::Elect { .. }
        )
    };
    let cluster::state::Leadership { leader, phase, .. } = &state.leadership;
    let elected = leader.as_ref().filter(|_| *phase != Phase::Revoking).map(|m| &m.node);
    let describe = |reason: &R| match reason {
        R::TermBegan { trigger, old_leader: Some(old) } => {
            Some(match (matches!(trigger, Trigger::HandedOver { .. }), elected == Some(old)) {
                (true, false) => format!("switchover from {old}"),
                (true, true) => format!("restart of {old} in place"),
                (false, false) => format!("failover from {old}: {trigger}"),
                (false, true) => format!("{old} re-elected: {trigger}"),
            })
        }
        R::TermBegan { trigger, old_leader: None } => Some(format!("election: {trigger}")),
        R::MayBeLost { leader, beyond, .. } => {
            Some(format!("commits on {leader} after {beyond} may be lost"))
        }
        R::Claimed { leader, .. } => Some(format!("cluster created on {leader}")),
        R::NewStoreForced { .. } | R::Standby(_) => Some(reason.to_string()),
        R::Rds(step) => over_rds(step).then(|| reason.to_string()),
        R::Elected { .. }
        | R::Opened { .. }
        | R::RuleBegan { .. }
        | R::RuleInForce { .. }
        | R::MemberAdded(_)
        | R::MemberLeaving(_)
        | R::MemberRemoved(_)
        | R::MemberJoined(_)
        | R::MemberStateChanged { .. }
        | R::ReinitAsked(_)
        | R::SwitchoverAsked { .. }
        | R::SwitchoverCancelled(_)
        | R::Paused
        | R::Resumed
        | R::SettingsChanged { .. }
        | R::TagsChanged { .. }
        | R::Maintenance { .. }
        | R::RestartAsked { .. }
        | R::Restarted(_)
        | R::RestartCancelled { .. }
        | R::ReloadAsked
        | R::Planned(_)
        | R::Unplanned { .. }
        | R::TokenCreated { .. }
        | R::TokenRevoked(_)
        | R::ClientsDisconnected { .. }
        | R::Invited(_)
        | R::Redeemed(_)
        | R::Operation(..)
        | R::EpochBegan(_)
        | R::Raised { .. }
        | R::Contested { .. }
        | R::Incident(_)
        | R::Backup(_) => None,
    };
    let events = state.history.iter().filter(|e| e.term == state.leadership.term);
    events.filter_map(|e| describe(&e.reason)).join("; ")
}
