//! Selects the problems and the events that deserve a notification.

use std::collections::BTreeMap;

use api::Status;
use api::history::{HistoryEntry, entries};
use api::requests::Problem;
use api::status::minority;
use cluster::command::Trigger;
use cluster::operation::Outcome;
use cluster::rds::step::FleetChange;
use cluster::state::{HistoryEvent, Switchover};
use cluster::{ClusterState, Reason};
use failover::notification::{Presence, ProblemKey};

use crate::problems::no_majority;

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
        all.entry((problem.code.clone(), subject(&problem, status).to_string())).or_insert(problem);
    }
    all
}

/// Judges a problem that `status` lists.
#[must_use]
pub fn presence((code, subject): &ProblemKey, status: &Status, state: &ClusterState) -> Presence {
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
pub fn may_be_hidden((_, subject): &ProblemKey, status: &Status) -> bool {
    !is_available(status) || is_unreachable(subject, status)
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

/// The member or proxy with which the description begins, as in "db1 is" or "on proxy app1,".
fn subject<'a>(problem: &'a Problem, status: &Status) -> &'a str {
    let rest = problem.what.strip_prefix("on ").unwrap_or(&problem.what);
    let proxy = rest.strip_prefix("proxy ");
    let word = proxy.unwrap_or(rest).split([' ', ',']).next().unwrap_or_default();
    if proxy.is_some() || status.members.iter().any(|member| member.name == word) { word } else { "" }
}

fn is_making_progress(name: &str, status: &Status) -> bool {
    let Some(member) = status.members.iter().find(|member| member.name == name) else { return false };
    member.progress.is_some()
        && member.trouble.is_none()
        && !["unreachable", "quarantined"].contains(&member.state.as_str())
}

fn is_unreachable(name: &str, status: &Status) -> bool {
    status
        .members
        .iter()
        .any(|member| member.name == name && member.state == "unreachable" && !member.maintenance)
}

#[cfg(test)]
mod tests {
    use api::status::MemberStatus;

    use super::*;

    #[test]
    fn rolling_restart_excuses_a_stopped_standby_but_not_a_lost_one() {
        for (state, restarts, expected) in [
            ("stopped", vec![], Presence::Present),
            ("stopped", vec!["n2".into()], Presence::Undecided),
            ("unreachable", vec!["n2".into()], Presence::Present),
        ] {
            let members =
                vec![MemberStatus { name: "n2".into(), state: state.into(), ..MemberStatus::default() }];
            let status = Status { members, restarts, ..Status::default() };
            assert_eq!(
                presence(&(OF_MEMBER.into(), "n2".into()), &status, &ClusterState::default()),
                expected
            );
        }
    }
}
