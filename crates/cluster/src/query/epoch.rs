//! Questions about the current epoch and a cutover in progress.

use crate::epoch::{Epoch, Purpose, UpgradePlan};
use crate::history::reason::Reason;
use crate::member::{Member, MemberState};
use crate::mutant::{Mutant, on};
use crate::operation::{CutoverStep, Operation, Outcome};
use crate::protocol::election::Trigger;
use crate::report::{ServerReport, ServerState};
use crate::state::ClusterState;
use crate::types::{Term, Timeline};

impl ClusterState {
    /// The latest epoch, unless the cluster has since taken its history from another cluster.
    #[must_use]
    pub fn epoch(&self) -> Option<&Epoch> {
        let is_own =
            |epoch: &&Epoch| self.promoted.as_ref().is_none_or(|promoted| promoted.term < epoch.term);
        self.epochs.last().filter(is_own).filter(|_| self.standby().is_none())
    }

    /// The last major upgrade whose epoch has begun.
    #[must_use]
    pub fn last_upgrade(&self) -> Option<&UpgradePlan> {
        self.epochs.iter().rev().find_map(|epoch| match &epoch.plan.purpose {
            Purpose::Upgrade(upgrade) => Some(upgrade),
            Purpose::Restore(_) => None,
        })
    }

    /// The latest term that may have begun without some acknowledged commits: after a restore in place, a forced
    /// failover, or the loss of a primary with durability `async`.
    #[must_use]
    pub fn last_lossy_term(&self) -> Option<Term> {
        let event = self.history.iter().rfind(|event| match &event.reason {
            Reason::EpochBegan(purpose) => !purpose.is_upgrade(),
            Reason::TermBegan { trigger: Trigger::Operator { accept_loss: lost, .. }, .. }
            | Reason::NewStoreForced { dead: lost, .. } => !lost.is_empty(),
            Reason::MayBeLost { .. } => true,
            _ => false,
        })?;
        Some(event.term)
    }

    /// Whether a cutover was canceled or rolled back in `term`, or by the command that began it, after the primary
    /// had been told to stop.
    #[must_use]
    pub fn was_cutover_abandoned_in(&self, term: Term) -> bool {
        let mut recent = self.history.iter().rev().take_while(|event| event.term >= term);
        recent.any(|event| {
            let Reason::Operation(kind, Some(Outcome::Canceled | Outcome::RolledBack)) = event.reason else {
                return false;
            };
            let step = self.operations.get(&kind).and_then(Operation::cutover_step);
            event.term == term && matches!(step, Some(CutoverStep::Stop | CutoverStep::Stage))
        })
    }

    /// The running major upgrade or restore in place. It outlasts `cutover`, which ends when the epoch begins.
    #[must_use]
    pub fn cutover_operation(&self) -> Option<&Operation> {
        self.operations.values().find(|operation| operation.kind.is_cutover() && operation.outcome.is_none())
    }

    #[must_use]
    pub fn cutover_step(&self) -> Option<CutoverStep> {
        self.cutover_operation()?.cutover_step()
    }

    /// Whether the primary must shut down for a cutover, or has done so.
    #[must_use]
    pub fn is_cutting_over(&self) -> bool {
        matches!(self.cutover_step(), Some(CutoverStep::Stop | CutoverStep::Stage))
    }

    /// Whether an epoch has begun, but none of its terms has opened.
    #[must_use]
    pub fn is_starting_epoch(&self) -> bool {
        matches!(self.cutover_step(), Some(CutoverStep::Start | CutoverStep::Revert))
    }

    /// Whether all participants of `epoch` have kept their data, and no other member has followed a primary of it.
    #[must_use]
    pub fn only_participants_hold(&self, epoch: &Epoch) -> bool {
        let is_voter = |id| self.member(id).is_some_and(|m| m.state == MemberState::Voter);
        let has_followed = |m: &Member| matches!(m.state, MemberState::Catchup | MemberState::Voter);
        let mut holders = self.member_ids().filter(|(_, m)| m.kind.keeps_wal() && has_followed(m));
        epoch.plan.participants().all(is_voter) && holders.all(|(id, _)| epoch.plan.includes(&id))
    }

    /// Whether this cluster had the system identifier `sysid` before a major upgrade.
    #[must_use]
    pub fn is_former_sysid(&self, sysid: u64) -> bool {
        sysid != self.sysid
            && self.epochs.iter().any(|epoch| epoch.previous.sysid == sysid)
            && !on(Mutant::FormerIsForeign)
    }

    /// Whether a data directory belongs to an earlier epoch, and cannot reach the current one by replaying WAL.
    #[must_use]
    pub fn is_superseded(&self, server: &ServerReport) -> bool {
        let is_abandoned = |epoch: &Epoch| {
            let (own, base) = (&server.lineage, &epoch.base.lineage);
            let is_known = server.sysid == self.sysid && own.timeline != Timeline(0);
            // A history without ancestors may only lack its history file.
            let descends =
                own.contains(base.timeline) || self.own_elections().iter().any(|e| e.tli == own.timeline);
            !epoch.plan.purpose.is_upgrade() && is_known && !descends && !own.can_follow(server.end, base)
        };
        server.state != ServerState::Empty
            && (self.is_former_sysid(server.sysid) || self.epoch().is_some_and(is_abandoned))
    }
}
