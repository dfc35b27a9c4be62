//! Changes of the leader on request: switchover and manual failover.

#![allow(clippy::result_large_err)] // an HTTP answer is the error here, and is moved once

use api::verbs::{FailoverBody, SwitchoverBody};
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use cluster::Term;
use cluster::command::{Change, Command};
use cluster::rds::seen::Panel;
use failover::forecast::{self, Asked};

use super::members::unlogged_rows;
use crate::base::clock;
use crate::dispatch::fan_out;
use crate::http::Desk;
use crate::http::reply::{Answer, body, done, has_seat, problem, submit, unwise};

pub(crate) async fn switchover(State(desk): State<Desk>, bytes: Bytes) -> Answer {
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
        let picture = fan_out::with_lacking(&desk.callee, &desk.shared).await;
        forecast::switchover(picture.scene(), me, asked.to.as_ref()).map(|n| n.to_string())
    };
    let advice = "Nothing was changed; 'tanist status' shows how things are";
    judged.map_err(|e| problem(StatusCode::CONFLICT, e.code(), &e.to_string(), advice))
}

pub(crate) async fn cancel(State(desk): State<Desk>) -> Answer {
    let state = submit(&desk, Change::CancelSwitchover { why: "an operator asked".to_string() }).await?;
    Ok(done(&state, "the switchover was called off".to_string(), false))
}

/// The request may name the term that it is meant to end, so that a repetition
/// of it finds another term and ends nothing.
pub(crate) async fn failover(State(desk): State<Desk>, bytes: Bytes) -> Answer {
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
