//! The changing verbs. Each asks the store, and says in one sentence
//! what was done or why not.

#![allow(clippy::result_large_err)] // an HTTP answer is the error here, and is moved once

use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use cluster::command::{Addresses, Change, Command, Kind, MemberState};
use cluster::rds::seen::Panel;
use cluster::{ClusterState, NodeId, Term};
use failover::forecast::{self, Asked, Unwise};
use postgres::unlogged::Unlogged;
use serde::de::DeserializeOwned;
use store::SubmitError;
use tokio::time::timeout;

use api::host_config::check_address;
use api::verbs::{Done, FailoverBody, MemberBody, SwitchoverBody};

use super::refusal::unreadable;
use super::{Desk, problem};
use crate::archive::Question;
use crate::clock;

/// Longest wait for another member's check; a client gives up on us after 5 s.
const CHECK_LIMIT: Duration = Duration::from_secs(3);

pub(super) type Answer = Result<Response, Response>;

pub(super) fn body<T: DeserializeOwned + Default>(bytes: &Bytes) -> Result<T, Response> {
    if bytes.is_empty() || bytes.as_ref() == b"null" {
        return Ok(T::default());
    }
    let bad = |e: serde_json::Error| {
        problem(StatusCode::BAD_REQUEST, "TAN0616", &unreadable(&e), "See the handbook")
    };
    serde_json::from_slice(bytes).map_err(bad)
}

/// A node that was taken out has no store to ask: the client goes to the next.
fn has_seat(desk: &Desk) -> Result<(), Response> {
    let state = &desk.shared.picture().state;
    let gone = state.members.get(&desk.config.name).is_some_and(|m| m.state == MemberState::Removed);
    if !gone {
        return Ok(());
    }
    let what = format!("{} is no member of the cluster any more", desk.config.name);
    Err(problem(StatusCode::MISDIRECTED_REQUEST, "TAN0619", &what, "Ask an agent that is, with --api URL"))
}

pub(super) async fn submit(desk: &Desk, change: Change) -> Result<std::sync::Arc<ClusterState>, Response> {
    has_seat(desk)?;
    let command = Command { at_ms: clock::unix_ms(), by: desk.config.name.clone(), change };
    desk.store.submit(command).await.map_err(|e| match e {
        SubmitError::Refused(why) => problem(
            StatusCode::CONFLICT,
            why.code(),
            &why.to_string(),
            "Nothing was changed; 'tanist status' shows how things are",
        ),
        SubmitError::Unknown => {
            let what = "the store did not answer in time, so whether it was done is not known";
            problem(
                StatusCode::GATEWAY_TIMEOUT,
                "TAN0201",
                what,
                "Look with 'tanist status' before trying again",
            )
        }
        SubmitError::Down => problem(
            StatusCode::SERVICE_UNAVAILABLE,
            "TAN0202",
            "this node's store is not running",
            "Ask another node",
        ),
        SubmitError::Distrusted(why) => {
            let (code, what) = why.split_once(": ").unwrap_or(("TAN0215", &why));
            problem(StatusCode::SERVICE_UNAVAILABLE, code, what, "Nothing was changed")
        }
    })
}

pub(super) fn done(state: &ClusterState, said: String, dry_run: bool) -> Response {
    Json(Done { said, term: state.ctl.term.0, dry_run }).into_response()
}

pub(super) fn parse_node(name: &str) -> Result<NodeId, Response> {
    let bad = |e: cluster::node::BadName| {
        problem(StatusCode::BAD_REQUEST, "TAN0005", &e.to_string(), "'tanist status' lists the nodes")
    };
    NodeId::new(name).map_err(bad)
}

pub(super) async fn switchover(State(desk): State<Desk>, bytes: Bytes) -> Answer {
    has_seat(&desk)?;
    let asked: SwitchoverBody = body(&bytes)?;
    let whom = foresee_switchover(&desk, &asked).await?;
    if asked.dry_run {
        let except = unlogged_rows(&desk).await.map(|rows| format!(", except {rows}")).unwrap_or_default();
        let said = format!("It would go to {whom}: nothing acknowledged would be lost{except}");
        return Ok(done(&desk.shared.picture().state, said, true));
    }
    let change = Change::Switchover { to: asked.to.clone(), at_ms: asked.at_ms };
    let state = submit(&desk, change).await?;
    let when = if asked.at_ms.is_some() { "planned" } else { "under way" };
    Ok(done(&state, format!("a switchover to {whom} is {when}"), false))
}

/// Refuses at once what would only be called off later, and says to whom it
/// would go. One that is for later is judged by what is agreed alone: who is
/// healthy then, the leader sees then.
async fn foresee_switchover(desk: &Desk, asked: &SwitchoverBody) -> Result<String, Response> {
    let picture = desk.shared.picture();
    let me = &desk.config.name;
    let judged = if asked.at_ms.is_some_and(|at| at > clock::unix_ms()) {
        let change = Change::Switchover { to: asked.to.clone(), at_ms: asked.at_ms };
        let judged = picture.state.apply(&Command { at_ms: clock::unix_ms(), by: me.clone(), change });
        judged.map(|_| asked.to.as_ref().map_or("the best standby then".to_string(), ToString::to_string))
    } else {
        let picture = crate::slot_copies::with_lacking(&desk.callee, &desk.shared).await;
        forecast::switchover(picture.scene(), me, asked.to.as_ref()).map(|n| n.to_string())
    };
    let advice = "Nothing was changed; 'tanist status' shows how things are";
    judged.map_err(|e| problem(StatusCode::CONFLICT, e.code(), &e.to_string(), advice))
}

pub(super) fn unwise(e: Unwise) -> Response {
    problem(StatusCode::CONFLICT, e.code(), &e.to_string(), &e.advice())
}

pub(super) async fn cancel(State(desk): State<Desk>) -> Answer {
    let state = submit(&desk, Change::CancelSwitchover { why: "an operator asked".to_string() }).await?;
    Ok(done(&state, "the switchover was called off".to_string(), false))
}

/// The request may name the term that it is meant to end, so that a repetition
/// of it finds another term and ends nothing.
pub(super) async fn failover(State(desk): State<Desk>, bytes: Bytes) -> Answer {
    has_seat(&desk)?;
    let asked: FailoverBody = body(&bytes)?;
    let picture = desk.shared.picture();
    if let Some(panel) = Panel::of(&picture.state, &picture.reports) {
        return super::rds::failover(&desk, &panel, asked).await;
    }
    let asked_for = Asked {
        by: desk.config.name.clone(),
        term: asked.term.map_or(picture.state.ctl.term, Term).next(),
        to: asked.to,
        accept_loss: asked.accept_loss.into_iter().collect(),
    };
    let forecast = forecast::failover(picture.scene(), &asked_for).map_err(unwise)?;
    if asked.dry_run {
        return Ok(done(&picture.state, format!("It would be done: {forecast}"), true));
    }
    let state = submit(&desk, asked_for.change()).await?;
    Ok(done(&state, format!("a leader is being elected; most likely {forecast}"), false))
}

pub(super) async fn reinit(State(desk): State<Desk>, Path(node): Path<String>) -> Answer {
    let node = parse_node(&node)?;
    has_seat(&desk)?;
    let foreseen =
        forecast::reinit(desk.shared.picture().scene(), &desk.config.name, &node).map_err(unwise)?;
    check_storage(&desk, &node).await?;
    let state = submit(&desk, Change::Reinit { node: node.clone() }).await?;
    Ok(done(&state, format!("{node} {foreseen}"), false))
}

/// Refuses a re-clone that `node` could not store. A member that gives no answer is not refused: it
/// repeats the check before it stops its server.
async fn check_storage(desk: &Desk, node: &NodeId) -> Result<(), Response> {
    let picture = desk.shared.aged();
    let state = &picture.state;
    let is_heard = picture.scene().alive(node).is_some();
    if !is_heard || state.members.get(node).is_none_or(|member| member.kind != Kind::Data) {
        return Ok(());
    }
    let leader =
        state.ctl.leader.as_ref().filter(|_| state.standby().is_none()).and_then(|l| state.member(l));
    let primary = leader.map(|member| member.addresses.postgres.clone()).unwrap_or_default();
    let call =
        Question::CheckCopy { primary, may_discard: forecast::may_discard(picture.scene(), node) }.call();
    let answer = timeout(CHECK_LIMIT, desk.callee.ask_member::<Option<String>>(state, node, &call)).await;
    let Ok(Ok(Some(why))) = answer else { return Ok(()) };
    let (code, why) = why.split_once(": ").unwrap_or(("TAN0462", &why));
    let (what, remedy) = why.rsplit_once(". ").unwrap_or((why, "Check its storage"));
    let what = format!("{node} cannot be re-cloned: {what}");
    Err(problem(StatusCode::CONFLICT, code, &what, &format!("{remedy}. Nothing was changed")))
}

/// The rows that the primary would lose by stopping, for a dry run; `None` if there are none.
pub(super) async fn unlogged_rows(desk: &Desk) -> Option<String> {
    let state = desk.shared.picture().state.clone();
    let leader = state.ctl.leader.as_ref().filter(|_| state.standby().is_none())?;
    let call = Question::UnloggedTables.call();
    let asked = desk.callee.ask_member::<Unlogged>(&state, &leader.node, &call);
    let tables = match timeout(CHECK_LIMIT, asked).await {
        Ok(Ok(found)) => found.describe()?,
        Ok(Err(_)) | Err(_) => format!("any unlogged tables, which {} did not list", leader.node),
    };
    Some(format!("the rows of {tables}"))
}

pub(super) async fn add_member(State(desk): State<Desk>, bytes: Bytes) -> Answer {
    let bad = |e: serde_json::Error| {
        problem(StatusCode::BAD_REQUEST, "TAN0616", &unreadable(&e), "See the handbook")
    };
    let asked: MemberBody = serde_json::from_slice(&bytes).map_err(bad)?;
    check_addresses(&asked.registration.addresses)?;
    let change = Change::AddMember { node: asked.name.clone(), registration: asked.registration };
    let state = submit(&desk, change).await?;
    let said = format!(
        "{} may join: start its agent with a certificate of this cluster's CA in that name",
        asked.name
    );
    Ok(done(&state, said, false))
}

/// The agent that joins says its own addresses; what is given beforehand must
/// be one where somebody could listen.
fn check_addresses(given: &Addresses) -> Result<(), Response> {
    let known = |a: &&String| !a.is_empty();
    for address in [&given.peers, &given.api, &given.postgres].into_iter().filter(known) {
        if let Err(why) = check_address(address) {
            let advice = "Nothing was changed; give the address where its agent listens for others";
            let what = format!("'{address}' can't be an address: {why}");
            return Err(problem(StatusCode::BAD_REQUEST, "TAN0620", &what, advice));
        }
    }
    Ok(())
}

/// Refuses to take the vote of one without whom most of the others are not there: nothing could be
/// agreed any more, and in async nobody led.
pub(super) fn must_leave_a_majority(desk: &Desk, node: &NodeId) -> Result<(), Response> {
    has_seat(desk)?;
    let picture = desk.shared.aged();
    let votes = picture.state.members.iter().filter(|(n, m)| *n != node && m.votes());
    let (there, silent): (Vec<&NodeId>, Vec<&NodeId>) =
        votes.map(|(n, _)| n).partition(|n| picture.scene().alive(n).is_some());
    if silent.is_empty() || there.len() > silent.len() {
        return Ok(());
    }
    let silent: Vec<&str> = silent.into_iter().map(NodeId::as_str).collect();
    let what = format!(
        "without {node} only {} of {} votes would be there, and nothing could be agreed any more",
        there.len(),
        there.len() + silent.len()
    );
    let advice = format!("Bring {} back first, or take out those that never come back", silent.join(", "));
    Err(problem(StatusCode::CONFLICT, "TAN0661", &what, &advice))
}

pub(super) async fn remove_member(State(desk): State<Desk>, Path(node): Path<String>) -> Answer {
    let node = parse_node(&node)?;
    must_leave_a_majority(&desk, &node)?;
    let state = submit(&desk, Change::RemoveMember { node: node.clone() }).await?;
    Ok(done(&state, format!("{node} is being taken out"), false))
}
