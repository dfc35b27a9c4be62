//! The progress of every kind of cluster-wide operation, wherever the cluster state stores it.

use alloc::format;
use alloc::string::{String, ToString};

use crate::backup::Job;
use crate::history::reason::Reason;
use crate::operation::{Operation, OperationKind, Outcome};
use crate::standby_cluster::{StandbyEvent, StandbyPhase};
use crate::state::{ClusterState, Phase};

/// The latest operation of one kind. It has a `step` while it runs, and an `outcome` afterward.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    pub step: Option<String>,
    pub outcome: Option<Outcome>,
    pub error: Option<String>,
    /// When the operation ended.
    pub at_ms: Option<u64>,
}

impl ClusterState {
    #[must_use]
    pub fn running_operation(&self, kind: OperationKind) -> Option<&Operation> {
        self.operations.get(&kind).filter(|operation| operation.outcome.is_none())
    }

    /// Returns `None` if no operation of this kind has run, or if the history no longer reaches back to it.
    #[must_use]
    pub fn progress(&self, kind: OperationKind) -> Option<Progress> {
        let step = self.current_step(kind);
        let (outcome, error, at_ms) = if let Some(operation) = self.operations.get(&kind) {
            let event =
                self.history.iter().rfind(|event| event.reason == Reason::Operation(kind, operation.outcome));
            (operation.outcome, operation.error.clone(), event.map(|event| event.at_ms))
        } else if let Some(job) = [Job::Backup, Job::Verify].into_iter().find(|job| kind == (*job).into()) {
            let runs = self.backups.job(job);
            match (&runs.last_failure, &runs.last_success) {
                (Some(failure), _) => (Some(Outcome::Failed), Some(failure.why.clone()), Some(failure.at_ms)),
                (None, Some(success)) => (Some(Outcome::Completed), None, Some(success.at_ms)),
                (None, None) => (None, None, None),
            }
        } else {
            let ended = self.outcome_in_history(kind).filter(|_| step.is_none());
            ended.map_or((None, None, None), |((outcome, why), at_ms)| (Some(outcome), why, Some(at_ms)))
        };
        let outcome = outcome.filter(|_| step.is_none());
        (step.is_some() || outcome.is_some()).then_some(Progress {
            step,
            outcome,
            error,
            at_ms: outcome.and(at_ms),
        })
    }

    /// Describes the step of the running operation of this kind, if there is one.
    #[must_use]
    pub fn current_step(&self, kind: OperationKind) -> Option<String> {
        let attempt = |job| {
            let claim = self
                .backups
                .job(job)
                .run
                .as_ref()?
                .claim
                .as_ref()
                .filter(|claim| claim.term == self.leadership.term);
            Some(claim.map_or("waiting to start".into(), |claim| format!("running on {}", claim.runner)))
        };
        match kind {
            OperationKind::Switchover => self.leadership.target.as_ref().map(|switchover| {
                let to = switchover.to.as_ref().map_or("the best standby", |node| node.as_str());
                format!(
                    "{} {to}",
                    if self.leadership.phase == Phase::Open {
                        "waiting to hand over to"
                    } else {
                        "promoting"
                    }
                )
            }),
            OperationKind::Restart => {
                let (any, _) = self.members.iter().find(|(_, member)| member.restart.is_some())?;
                Some(format!("restarting {}", self.next_restart().unwrap_or(any)))
            }
            OperationKind::SiteDemotion => self.is_demoting().then(|| "stopping the primary".into()),
            OperationKind::SitePromotion => {
                let is_running = match &self.follows {
                    Some(follows) => matches!(follows.stage, StandbyPhase::Promoting(_)),
                    None => {
                        self.promoted.is_some()
                            && self.own_elections().iter().all(|election| election.opened.is_none())
                    }
                };
                is_running.then(|| "promoting a standby".into())
            }
            OperationKind::Verification => None,
            OperationKind::Backup => attempt(Job::Backup),
            OperationKind::RestoreTest => attempt(Job::Verify),
            OperationKind::CertificateRenewal
            | OperationKind::CaRotation
            | OperationKind::PasswordRotation
            | OperationKind::MajorUpgrade
            | OperationKind::RestoreInPlace => {
                let operation = self.running_operation(kind)?;
                if operation.paused_copy().is_some() {
                    return Some("waiting for 'tanist restore --in-place --resume'".into());
                }
                Some(operation.step.to_string())
            }
        }
    }

    /// The outcome of an operation that has ended, with the cause if it did not complete.
    fn outcome_in_history(&self, kind: OperationKind) -> Option<((Outcome, Option<String>), u64)> {
        use OperationKind::{Restart, SiteDemotion, SitePromotion, Switchover};
        let mut next_primary = None;
        let mut outcome = |reason: &Reason| match (kind, reason) {
            (Switchover, Reason::Opened { leader, .. }) => {
                next_primary = Some(leader.clone());
                None
            }
            (Switchover, Reason::SwitchoverAsked { to, .. }) if *to != next_primary => {
                Some((Outcome::Failed, Some("a failover intervened".into())))
            }
            (Switchover, Reason::SwitchoverCancelled(why)) => Some((Outcome::Canceled, Some(why.clone()))),
            (Restart, Reason::RestartCancelled { why, .. }) => Some((Outcome::Canceled, why.clone())),
            (SitePromotion, Reason::Standby(StandbyEvent::Asked)) => Some((Outcome::Canceled, None)),
            (Switchover, Reason::SwitchoverAsked { .. })
            | (Restart, Reason::RestartAsked { .. })
            | (SiteDemotion, Reason::Standby(StandbyEvent::Demoted(_)))
            | (SitePromotion, Reason::Standby(StandbyEvent::Promoted(_))) => Some((Outcome::Completed, None)),
            _ => None,
        };
        let (at, found) = self
            .history
            .iter()
            .enumerate()
            .rev()
            .find_map(|(at, event)| Some((at, outcome(&event.reason)?)))?;
        let event = &self.history[at];
        let mut later = self.history.range(at..);
        // A request shows the outcome, but the operation has ended at a later event.
        let mut end = None;
        if matches!(event.reason, Reason::SwitchoverAsked { .. }) {
            end = later.find(|event| matches!(event.reason, Reason::Opened { .. }));
        } else if matches!(event.reason, Reason::RestartAsked { .. }) {
            end = later.rfind(|event| matches!(event.reason, Reason::Restarted(_)));
        }
        Some((found, end.unwrap_or(event).at_ms))
    }
}

impl From<Job> for OperationKind {
    fn from(job: Job) -> Self {
        match job {
            Job::Backup => Self::Backup,
            Job::Verify => Self::RestoreTest,
        }
    }
}
