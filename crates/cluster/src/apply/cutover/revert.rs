//! Withdraws the epoch of an upgrade whose new version does not start.
//!
//! Every participant first proves that its directory was never promoted, and freezes it. The epoch then has no
//! commit and can get none, so the old directories still have every acknowledged one.

use alloc::collections::BTreeSet;

use super::{advance, step_ended};
use crate::apply::election::begin;
use crate::command::Command;
use crate::epoch::{Epoch, RevertUpdate};
use crate::operation::{CutoverStep, Outcome};
use crate::protocol::election::Trigger;
use crate::refused::Result;
use crate::state::ClusterState;

pub(super) fn update(
    s: &mut ClusterState,
    c: &Command,
    step: CutoverStep,
    update: &RevertUpdate,
) -> Result<()> {
    let epoch = s.epoch().filter(|epoch| epoch.plan.purpose.is_upgrade()).ok_or_else(step_ended)?.clone();
    match (update, step) {
        (RevertUpdate::Begin { why }, CutoverStep::Start) if s.only_participants_hold(&epoch) => {
            advance(s, CutoverStep::Revert);
            s.epochs.last_mut().ok_or_else(step_ended)?.retracted = Some(BTreeSet::new());
            s.cutover_operation_mut().ok_or_else(step_ended)?.set_error(why);
        }
        (RevertUpdate::Retracted { member }, CutoverStep::Revert) if epoch.plan.includes(member) => {
            let retracted = s.epochs.last_mut().and_then(|last| last.retracted.as_mut());
            let retracted = retracted.ok_or_else(step_ended)?;
            if !retracted.insert(member.clone()) {
                return Err(step_ended());
            }
            if epoch.plan.participants().all(|participant| retracted.contains(participant)) {
                withdraw(s, c, &epoch)?;
            }
        }
        (RevertUpdate::Resume, CutoverStep::Revert) => advance(s, CutoverStep::Start),
        _ => return Err(step_ended()),
    }
    Ok(())
}

/// Begins an election among the old directories. Only the participants are voters, and each has all commits.
fn withdraw(s: &mut ClusterState, c: &Command, epoch: &Epoch) -> Result<()> {
    if !s.only_participants_hold(epoch) {
        advance(s, CutoverStep::Start);
        return Ok(());
    }
    s.epochs.pop();
    s.sysid = epoch.previous.sysid;
    s.end_cutover(c.at_ms, &c.by, Outcome::RolledBack, None);
    let (phase, waited_ms) = (s.leadership.phase, c.at_ms.saturating_sub(epoch.at_ms));
    begin(s, c, s.leadership.term.next(), &Trigger::Stuck { phase, waited_ms })?;
    // `pg_upgrade` has added WAL to the source, which would have to be rewound if a partner were elected. While
    // failover is paused, however, only the member that was elected last can be elected again.
    s.leadership.preferred = if s.leadership.paused { None } else { Some(epoch.plan.source.node.clone()) };
    Ok(())
}
