//! Explains damaged WAL, excluded candidates, failed promotions and manual ones for `tanist status`. Every command that
//! it advises has passed the forecast that the agent will apply to it.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use cluster::command::{Member, MemberState};
use cluster::manual_promotion::ManualPromotion;
use cluster::recruited::is_valid;
use cluster::report::{Report, ServerReport};
use cluster::state::Phase;
use cluster::{ClusterState, CommandRefusal, MemberId, NodeId, Problem};

use super::evidence::{expected_evidence, required_position};
use super::failover::{FailoverRequest, failover, has_lost_wal};
use super::refusal::ForecastError;
use crate::state::ClusterSnapshot;
use crate::verdict::list;

/// The problems of the reachable members' copies, each with the way forward.
#[must_use]
pub fn obstacles(snapshot: ClusterSnapshot<'_>) -> Vec<Problem> {
    let state = snapshot.state;
    let mut all = Vec::new();
    if state.rds.is_some() || state.standby().is_some() {
        return all;
    }
    all.extend(unreadable_wal(snapshot));
    all.extend(excluded_candidate(snapshot));
    all.extend(failed_promotions(state));
    for (id, member) in state.member_ids().filter(|(_, member)| member.has_membership()) {
        let Some(report) = snapshot.alive(&id.node).filter(|r| r.promises.rebuilding.is_none()) else {
            continue;
        };
        let Some(server) = &report.server else { continue };
        if let Some(damage) = server.wal_damage.filter(|_| member.state != MemberState::Clone) {
            let what =
                format!("{} cannot read its WAL between {} and {}", id.node, damage.at, damage.reached);
            let advice = "check its storage and memory, and those of the primary; it is repaired automatically \
                while a primary runs";
            all.push(Problem::new("TAN0659", what, advice).on(&id.node));
        }
        if member.state == MemberState::Voter
            && !state.election().is_some_and(|it| it.leader == id && it.adopts_parent && it.opened.is_none())
            && let Some(manual) = state.own_manual_promotion(server, report.promises.attached)
        {
            all.push(promoted_manually(snapshot, &id.node, server, &manual));
        }
    }
    all
}

fn promoted_manually(
    snapshot: ClusterSnapshot<'_>,
    node: &NodeId,
    server: &ServerReport,
    manual: &ManualPromotion,
) -> Problem {
    let has_commits = manual.may_have_commits(server);
    let since = if has_commits { "may have committed transactions" } else { "has committed nothing" };
    let what = format!("{node} was promoted manually at {} and {since} since", manual.position.lsn);
    let leader = snapshot.state.leadership.leader.as_ref().and_then(|leader| snapshot.alive(&leader.node));
    let advice = if leader.is_some_and(|leader| leader.member.node != *node)
        && snapshot.state.leadership.phase != Phase::Revoking
    {
        let outcome = if has_commits { "quarantined" } else { "rewound" };
        format!("no action is needed yet: it is {outcome} once the primary runs")
    } else if let Some(command) = working_command(snapshot, Some(node)) {
        let other = snapshot.state.members.keys().find(|other| {
            *other != node && failover(snapshot, &request(snapshot.state, node, Some(other), &[])).is_ok()
        });
        match other.filter(|_| has_commits) {
            Some(other) => format!(
                "to keep them, {command}; to discard them, run 'tanist failover --to {other}' and then \
                 'tanist reinit {node}'"
            ),
            None => format!("to make it the primary, {command}"),
        }
    } else {
        match working_command(snapshot, None) {
            Some(command) => {
                format!("it cannot become the primary; if no other member is elected, {command}")
            }
            None => "bring the other members back online".into(),
        }
    };
    Problem::new("TAN0669", what, advice).on(node)
}

/// Reports a member that is elected again and again, although it is never promoted.
fn failed_promotions(state: &ClusterState) -> Option<Problem> {
    const REPORTED_FROM: usize = 3;
    let leader = &state.elections.last()?.leader;
    let failed = state.elections.iter().rev().take_while(|e| e.opened.is_none() && e.leader == *leader);
    if failed.count() < REPORTED_FROM {
        return None;
    }
    let node = &leader.node;
    let what = format!("{node} has been elected repeatedly without becoming the primary");
    let advice = format!(
        "remove the cause that its agent's log gives, or stop Tanist on {node} so that it is passed over"
    );
    Some(Problem::new("TAN0468", what, advice).on(node))
}

/// Reports an election whose only possible candidate is excluded by its tags, by maintenance or by its removal.
fn excluded_candidate(snapshot: ClusterSnapshot<'_>) -> Option<Problem> {
    let state = snapshot.state;
    if state.leadership.phase != Phase::Revoking {
        return None;
    }
    let by = &reachable(snapshot).next()?.member.node;
    let unnamed = failover(snapshot, &request(state, by, None, &[]));
    if !matches!(unnamed, Err(ForecastError::Refused(CommandRefusal::NoCandidate(_)))) {
        return None;
    }
    for (node, member) in state.members.iter().filter(|(_, member)| member.leaving || !member.leads()) {
        let named = request(state, by, Some(node), &[]);
        let is_being_elected = state.leadership.preferred == named.to && !member.leaving;
        if is_being_elected || failover(snapshot, &named).is_err() {
            continue;
        }
        let (why, effect) = if member.leaving {
            ("is being removed", "cancel its removal and promote it")
        } else {
            ("is excluded from automatic failover", "promote it")
        };
        let what = format!("no primary can be elected: {node} has every acknowledged commit, but {why}");
        let advice = format!("bring back another member or, to {effect}, {}", phrase(snapshot, &named));
        return Some(Problem::new("TAN0118", what, advice).on(node));
    }
    None
}

/// Reports an election that waits because WAL is unreadable.
fn unreadable_wal(snapshot: ClusterSnapshot<'_>) -> Option<Problem> {
    let state = snapshot.state;
    if state.leadership.phase != Phase::Revoking {
        return None;
    }
    let term = state.leadership.term;
    let answers =
        || reachable(snapshot).filter(|r| r.recruited.as_ref().is_some_and(|reply| reply.term == term));
    let evidence: Vec<_> = answers().map(|report| expected_evidence(snapshot, report, term)).collect();
    let has_no_position = |report: &&Report| {
        state
            .member(&report.member)
            .is_some_and(|member| member.kind.keeps_wal() && member.state == MemberState::Voter)
            && report.promises.rebuilding.is_none()
            && report.recruited.as_ref().is_some_and(|reply| reply.position.is_none())
    };
    let why = match required_position(snapshot, state, &evidence) {
        Err(ForecastError::UnreadableWal(why)) => format!("{why}"),
        Err(_) => format!("{} cannot find the end of its WAL", answers().find(has_no_position)?.member.node),
        Ok(_) => return None,
    };
    let is_absent =
        |(id, member): (MemberId, &Member)| member.kind.keeps_wal() && snapshot.alive(&id.node).is_none();
    let mut advice = String::from("no other member has this WAL");
    if state.member_ids().filter(|(_, member)| member.has_membership()).any(is_absent) {
        advice = "bring back a member that has this WAL".into();
    }
    if let Some(command) = working_command(snapshot, None) {
        advice += &format!("; to give up the commits in it, {command}");
    }
    Some(Problem::new("TAN0688", format!("no primary can be elected: {why}"), advice))
}

/// The least destructive command that would elect a primary, as a phrase. `to` is the candidate, if it matters.
fn working_command(snapshot: ClusterSnapshot<'_>, to: Option<&NodeId>) -> Option<String> {
    let state = snapshot.state;
    let by = &reachable(snapshot).next()?.member.node;
    let term = state.leadership.term.next();
    let members = || state.members.iter().filter(|(_, member)| member.has_membership());
    let is_lost = |node: &NodeId| match snapshot.alive(node) {
        Some(report) => {
            !is_valid(state, term, &expected_evidence(snapshot, report, term))
                || (state.is_led_by(node) && has_lost_wal(snapshot, report))
        }
        None => true,
    };
    let counts = |node: &NodeId| state.members.get(node).is_some_and(|m| m.state == MemberState::Voter);
    let is_needed = |node: &NodeId| state.needed().any(|member| member.node == *node);
    let holders =
        members().filter(|(node, member)| member.kind.keeps_wal() && (counts(node) || is_needed(node)));
    let lost: Vec<&NodeId> = holders.map(|(node, _)| node).filter(|node| is_lost(node)).collect();
    let damaged = reachable(snapshot).filter(|report| has_lost_wal(snapshot, report));
    let mut requests = Vec::from([request(state, by, to, &[]), request(state, by, to, &lost)]);
    for node in damaged.map(|report| &report.member.node).filter(|node| to.is_none_or(|to| to == *node)) {
        requests.push(request(state, by, Some(node), &[&lost[..], &[node]].concat()));
    }
    for request in &requests {
        match failover(snapshot, request) {
            Ok(_) => return Some(phrase(snapshot, request)),
            Err(ForecastError::NoMajority { .. }) => {
                let dead =
                    list(members().map(|(node, _)| node).filter(|node| snapshot.alive(node).is_none()));
                return Some(format!(
                    "bring {dead} back online first, or else keep {dead} powered off and run 'tanist force-new-store --dead {dead}'"
                ));
            }
            Err(_) => {}
        }
    }
    None
}

fn phrase(snapshot: ClusterSnapshot<'_>, request: &FailoverRequest) -> String {
    let mut command = String::from("tanist failover");
    if let Some(to) = &request.to {
        command += &format!(" --to {to}");
    }
    if !request.accept_loss.is_empty() {
        command += &format!(" --accept-loss {}", list(&request.accept_loss));
    }
    let absent = list(request.accept_loss.iter().filter(|node| snapshot.alive(node).is_none()));
    if absent.is_empty() {
        return format!("run '{command}'");
    }
    format!("keep {absent} powered off and run '{command}'")
}

fn request(state: &ClusterState, by: &NodeId, to: Option<&NodeId>, lost: &[&NodeId]) -> FailoverRequest {
    let accept_loss: BTreeSet<NodeId> = lost.iter().copied().cloned().collect();
    FailoverRequest { by: by.clone(), term: state.leadership.term.next(), to: to.cloned(), accept_loss }
}

fn reachable(snapshot: ClusterSnapshot<'_>) -> impl Iterator<Item = &Report> {
    snapshot.reports.keys().filter_map(move |node| snapshot.alive(node))
}
