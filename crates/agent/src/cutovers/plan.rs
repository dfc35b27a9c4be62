//! Plans and starts a major upgrade or a restore in place: who takes part, and how long writes may pause.

use std::time::Duration;

use api::times::millis;
use cluster::command::{Change, Command, Kind};
use cluster::epoch::{CutoverChange, CutoverPlan, Purpose};
use cluster::operation::OPERATION_LEVEL;
use cluster::{ClusterState, CodedError, CommandRefusal, MemberId, Term};
use store::SubmitError;

use crate::base::clock;
use crate::base::context::AgentContext;
use crate::base::requester::attributed;

/// The default of the proxy setting `hold.timeout_s`, which applies if no proxy reports its own.
const DEFAULT_HOLD: Duration = Duration::from_secs(60);
/// A quarter of the hold time, up to this much, is reserved for the shutdown and for a rollback.
const ROLLBACK_RESERVE: Duration = Duration::from_secs(15);
/// A cutover counts as stuck after three times the expected pause, plus this much.
const STUCK_MARGIN: Duration = Duration::from_secs(60);

/// The member that a cutover would start from.
pub fn primary(state: &ClusterState) -> Result<&MemberId, CodedError> {
    let why = if state.rds.is_some() {
        CommandRefusal::OverRds
    } else if let Some(follows) = &state.follows {
        CommandRefusal::Follows(follows.source.cluster.clone())
    } else if state.level < OPERATION_LEVEL {
        CommandRefusal::TooNew { level: OPERATION_LEVEL, agreed: state.level }
    } else {
        return state.leadership.leader.as_ref().ok_or_else(|| not_ready("it has no primary"));
    };
    Err(refused(&why))
}

/// Plans a cutover that the cluster would accept now. Changes nothing.
pub fn plan(
    context: &AgentContext,
    purpose: Purpose,
    expected_pause: Duration,
) -> Result<(Term, CutoverPlan), CodedError> {
    let snapshot = context.shared.aged();
    let (state, seen) = (&snapshot.state, snapshot.forecast_input());
    let plan = CutoverPlan {
        purpose,
        source: primary(state)?.clone(),
        partners: failover::cutover::partners(seen),
        pause_limit_ms: millis(pause_limit(expected_pause, hold_time(context))),
    };
    let term = state.leadership.term;
    state.apply(&start_command(context, term, plan.clone())).map_err(|why| refused(&why))?;
    let is_witness = |id: &&MemberId| {
        state.member(id).is_some_and(|member| member.kind == Kind::WalWitness)
            && seen.alive(&id.node).is_some()
    };
    let rule = &state.newest_rule().ok_or_else(|| not_ready("it has no primary"))?.rule;
    let (ready, needed) =
        (plan.partners.len() + rule.standbys().iter().filter(is_witness).count(), rule.acks());
    if ready < needed as usize {
        return Err(not_ready(&format!(
            "a commit needs {needed} of the standbys, and {ready} can take part"
        )));
    }
    Ok((term, plan))
}

/// Returns the ID of the new operation.
pub async fn start(context: &AgentContext, term: Term, plan: CutoverPlan) -> Result<u64, CodedError> {
    let kind = plan.purpose.kind();
    let started = context.store.submit(start_command(context, term, plan)).await;
    match started.map(|state| state.operations.get(&kind).map(|operation| operation.id)) {
        Ok(Some(id)) => Ok(id),
        Err(SubmitError::Refused(why)) => Err(refused(&why)),
        Ok(None) | Err(_) => Err(CodedError::new(
            "TAN0201",
            format!(
                "the state store did not confirm that the {kind} has started. Check 'tanist operation list'"
            ),
        )),
    }
}

/// How long the least patient proxy holds its clients.
pub(super) fn hold_time(context: &AgentContext) -> Duration {
    let proxies = context.shared.proxy_statuses_of(|_| true);
    let times = proxies.iter().map(|proxy| proxy.hold_ms.map_or(DEFAULT_HOLD, Duration::from_millis));
    times.min().unwrap_or(DEFAULT_HOLD)
}

/// Whether clients would be held through a pause that is half as long again as expected, and then a rollback.
pub(super) fn fits(expected: Duration, hold: Duration) -> bool {
    expected * 3 / 2 <= budget(hold)
}

pub(super) fn not_ready(why: &str) -> CodedError {
    CodedError::new(
        "TAN1131",
        format!("the cluster is not ready: {why}. Fix the problems in 'tanist status'"),
    )
}

fn budget(hold: Duration) -> Duration {
    hold - ROLLBACK_RESERVE.min(hold / 4)
}

pub(super) fn pause_limit(expected: Duration, hold: Duration) -> Duration {
    let stuck = expected * 3 + STUCK_MARGIN;
    if fits(expected, hold) { stuck.min(budget(hold)) } else { stuck }
}

fn start_command(context: &AgentContext, term: Term, plan: CutoverPlan) -> Command {
    let change = Change::Cutover(CutoverChange::Start { term, plan: Box::new(plan) });
    let change = attributed(&context.store.state(), change);
    Command { at_ms: clock::unix_ms(), by: context.config.name.clone(), change }
}

pub(super) fn refused(why: &CommandRefusal) -> CodedError {
    CodedError::new(why.code(), why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_limit_leaves_time_for_a_rollback_unless_the_pause_does_not_fit() {
        let seconds = Duration::from_secs;
        for (expected, hold, is_held, limit) in [
            (3, 60, true, 45),
            (30, 60, true, 45),
            (31, 60, false, 153),
            (3, 8, true, 6),
            (3, 86_400, true, 69),
        ] {
            assert_eq!(fits(seconds(expected), seconds(hold)), is_held);
            assert_eq!(pause_limit(seconds(expected), seconds(hold)), seconds(limit));
        }
    }
}
