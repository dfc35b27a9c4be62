//! Selects the problems and the events that deserve a notification.

use std::collections::BTreeMap;

use cluster::Problem;
use cluster::ProblemKey;
use cluster::command::Trigger;
use cluster::operation::Outcome;
use cluster::rds::step::FleetChange;
use cluster::state::{HistoryEvent, Switchover};
use cluster::{ClusterState, Reason};
use documents::Status;
use documents::history::{HistoryEntry, entries};
use documents::status::Activity;
use documents::status::{MemberStatus, minority};
use failover::notification::Presence;

use crate::checks::no_majority;

/// What a restart or a cutover causes: standbys that do not stream or acknowledge.
const OF_STOPPED_STANDBYS: [&str; 5] = ["TAN0611", "TAN0612", "TAN0622", "TAN0646", "TAN0647"];
const OF_MEMBER: &str = "TAN0612";
const NOT_WRITABLE: &str = "TAN0610";

/// Whether the cluster does its job. A standby cluster is never writable.
#[must_use]
pub fn is_available(status: &Status) -> bool {
    status.writable || status.source.is_some()
}

/// The problems of `status`. Of several with one key, the first is kept.
#[must_use]
pub fn problems(status: &Status) -> BTreeMap<ProblemKey, Problem> {
    let mut all = BTreeMap::new();
    // Without writes, `status` has the lost majority only in its headline.
    let lost = minority(&status.members).filter(|_| status.etcd.is_none() && status.rds.is_none());
    let lost = lost.map(|voters| Problem {
        advice: "bring the other members back online".into(),
        ..no_majority(voters)
    });
    for problem in status.problems.iter().cloned().chain(lost) {
        all.entry(problem.key()).or_insert(problem);
    }
    all
}

/// Judges a problem that `status` lists.
#[must_use]
pub fn presence(key: &ProblemKey, status: &Status, state: &ClusterState) -> Presence {
    let ProblemKey { code, subject, .. } = key;
    let stops_standbys = !status.restarts.is_empty() || state.is_cutting_over() || state.is_starting_epoch();
    let is_planned = if code == NOT_WRITABLE {
        state.is_cutting_over()
    } else if code == OF_MEMBER && is_making_progress(subject, status) {
        // A message now would take the place of one about a later failure, which has the same key.
        true
    } else {
        stops_standbys && OF_STOPPED_STANDBYS.contains(&code.as_str()) && !is_unreachable(subject, status)
    };
    if is_planned { Presence::Undecided } else { Presence::Present }
}

/// Whether `status` could lack this problem although it continues.
#[must_use]
pub fn may_be_hidden(key: &ProblemKey, status: &Status) -> bool {
    let is_unobserved = |member: &MemberStatus| {
        let is_down = matches!(member.state, Activity::Unreachable | Activity::Stopped | Activity::Starting);
        member.name == key.subject && is_down && !member.maintenance
    };
    // Agents up to release 0.3.0 report a problem without its object, and some without their subject.
    let is_refined = |problem: &Problem| {
        let has_subject = key.subject.is_empty() || key.subject == problem.subject;
        problem.code == key.code && key.object.is_empty() && has_subject && problem.key() != *key
    };
    !is_available(status)
        || status.problems.iter().any(is_refined)
        || status.members.iter().any(is_unobserved)
        || status
            .accepted
            .iter()
            .filter_map(|accepted| accepted.problem.as_ref())
            .any(|problem| problem.key() == *key)
}

/// The failovers and failed operations after revision `since`. A failed backup is a problem instead.
#[must_use]
pub fn events(state: &ClusterState, since: u64) -> Vec<HistoryEntry> {
    // The summaries are expensive, and are rarely needed.
    if !state.history.iter().any(|event| event.revision > since && is_notable(event, state)) {
        return Vec::new();
    }
    entries(&state.history, since)
        .filter(|(event, _)| is_notable(event, state))
        .map(|(_, entry)| entry)
        .collect()
}

fn is_notable(event: &HistoryEvent, state: &ClusterState) -> bool {
    let is_failover = |earlier: &HistoryEvent| {
        earlier.term == event.term
            && matches!(&earlier.reason, Reason::TermBegan { trigger, .. } if !matches!(trigger, Trigger::HandedOver { .. }))
    };
    let reason = &event.reason;
    if let Reason::Opened { .. } = reason {
        return state.history.iter().any(is_failover);
    }
    matches!(reason, Reason::SwitchoverCancelled(why) if why != Switchover::CANCELED_BY_OPERATOR)
        || matches!(reason, Reason::Unplanned { outcome: Some(outcome), .. } if outcome != "done")
        || matches!(reason, Reason::Rds(step) if matches!(**step, FleetChange::Elect { .. }))
        || matches!(
            reason,
            Reason::Operation(_, Some(Outcome::Failed | Outcome::RolledBack))
                | Reason::RestartCancelled { why: Some(_), .. }
                | Reason::MayBeLost { .. }
                | Reason::Contested { .. }
        )
}

fn is_making_progress(name: &str, status: &Status) -> bool {
    let Some(member) = status.members.iter().find(|member| member.name == name) else { return false };
    member.progress.is_some()
        && member.trouble.is_none()
        && !matches!(member.state, Activity::Unreachable | Activity::Quarantined)
}

fn is_unreachable(name: &str, status: &Status) -> bool {
    status
        .members
        .iter()
        .any(|member| member.name == name && member.state == Activity::Unreachable && !member.maintenance)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rolling_restart_excuses_a_stopped_standby_but_not_a_lost_one() {
        for (state, restarts, expected) in [
            (Activity::Stopped, vec![], Presence::Present),
            (Activity::Stopped, vec!["n2".into()], Presence::Undecided),
            (Activity::Unreachable, vec!["n2".into()], Presence::Present),
        ] {
            let members = vec![MemberStatus { name: "n2".into(), state, ..MemberStatus::default() }];
            let status = Status { members, restarts, ..Status::default() };
            assert_eq!(
                presence(&Problem::new(OF_MEMBER, "", "").on("n2").key(), &status, &ClusterState::default()),
                expected
            );
        }
    }
}
