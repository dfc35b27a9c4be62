//! Patroni's mutating endpoints. They call the `/v1` handlers, but respond with Patroni's status codes and
//! one line of text.

use std::collections::BTreeSet;
use std::time::Duration;

use api::operations::{RestartBody, ScheduleBody};
use api::requests::{FailoverBody, SwitchoverBody};
use axum::body::{Bytes, to_bytes};
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use cluster::Problem;
use cluster::command::Change;
use cluster::plan::Task;
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{ClusterState, NodeId};
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::ApiState;
use super::node::LocalNode;
use crate::reply::{HttpResult, Request, submit};
use crate::v1::{members, operations, switchover};
use agent::base::clock;

/// How long a request waits for its operation to complete.
const DONE_LIMIT: Duration = Duration::from_secs(60);
/// The upper limit for a timeout that the client specifies.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn reply(status: StatusCode, text: &str) -> Response {
    (status, text.to_string()).into_response()
}

/// Converts a `/v1` error to one line of text, with the status code that Patroni would use.
async fn refused(answer: Response, as_patroni: StatusCode) -> Response {
    // Authorization and parse errors have the same status codes in Patroni.
    let status = match answer.status() {
        StatusCode::CONFLICT => as_patroni,
        other => other,
    };
    let bytes = to_bytes(answer.into_body(), api::BODY_BYTES_MAX).await.unwrap_or_default();
    let message = serde_json::from_slice(&bytes).map_or_else(
        |_| String::from_utf8_lossy(&bytes).into_owned(),
        |p: Problem| format!("{}: {}. {}", p.code, p.what, p.advice),
    );
    (status, message).into_response()
}

/// Polls the cluster state until `seen` returns a value or `limit` elapses.
async fn wait_for_state<T>(
    api: &ApiState,
    limit: Duration,
    seen: impl Fn(&ClusterState) -> Option<T>,
) -> Option<T> {
    let end = Instant::now() + limit;
    while Instant::now() < end {
        if let Some(found) = seen(&api.store.state()) {
            return Some(found);
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}

fn read<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, Response> {
    let bytes = if bytes.is_empty() { b"{}".as_slice() } else { bytes };
    serde_json::from_slice(bytes)
        .map_err(|e| reply(StatusCode::BAD_REQUEST, &format!("TAN0616: invalid request body: {e}")))
}

/// Parses a future timestamp into Unix milliseconds.
fn scheduled(text: &str, what: &str) -> Result<u64, Response> {
    let at: Timestamp = text.parse().map_err(|_| {
        let message = format!("TAN0616: invalid timestamp '{text}'; use the form 2027-01-31T04:00:00+00:00");
        reply(StatusCode::UNPROCESSABLE_ENTITY, &message)
    })?;
    let at = u64::try_from(at.as_millisecond()).unwrap_or(0);
    let past = || reply(StatusCode::UNPROCESSABLE_ENTITY, &format!("Cannot schedule {what} in the past"));
    if at > clock::unix_ms() { Ok(at) } else { Err(past()) }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PatroniSwitchoverRequest {
    leader: Option<NodeId>,
    #[serde(alias = "member")]
    candidate: Option<NodeId>,
    scheduled_at: Option<String>,
}

pub(crate) async fn switchover(State(api): State<ApiState>, bytes: Bytes) -> HttpResult {
    switch(api, read(&bytes)?).await
}

async fn switch(api: ApiState, asked: PatroniSwitchoverRequest) -> HttpResult {
    let state = api.store.state();
    let leads = state.leadership.leader.as_ref().map(|l| l.node.clone());
    let Some(leader) = asked.leader else {
        let text = "Switchover could be performed only from a specific leader";
        return Ok(reply(StatusCode::BAD_REQUEST, text));
    };
    if asked.candidate.as_ref() == Some(&leader) {
        return Ok(reply(StatusCode::BAD_REQUEST, "Switchover target and source are the same"));
    }
    if leads.as_ref() != Some(&leader) {
        return Ok(reply(StatusCode::PRECONDITION_FAILED, "leader name does not match"));
    }
    let at_ms = asked.scheduled_at.as_deref().map(|at| scheduled(at, "switchover")).transpose()?;
    let body = SwitchoverBody { to: asked.candidate.clone(), at_ms, ..SwitchoverBody::default() };
    if let Err(no) = switchover::switchover(api.clone(), Request::internal(&body)).await {
        return Err(refused(no, StatusCode::PRECONDITION_FAILED).await);
    }
    if at_ms.is_some() {
        return Ok(reply(StatusCode::ACCEPTED, "Switchover scheduled"));
    }
    Ok(wait_for_new_primary(&api, "Switch", state.leadership.term.0, asked.candidate.as_ref()).await)
}

pub(crate) async fn failover(State(api): State<ApiState>, bytes: Bytes) -> HttpResult {
    let asked: PatroniSwitchoverRequest = read(&bytes)?;
    // As in Patroni, a request that names the primary is a switchover.
    if asked.leader.is_some() {
        return switch(api, asked).await;
    }
    let Some(candidate) = asked.candidate else {
        let message = "Failover could be performed only to a specific candidate";
        return Ok(reply(StatusCode::BAD_REQUEST, message));
    };
    if asked.scheduled_at.is_some() {
        return Ok(reply(StatusCode::BAD_REQUEST, "Failover can't be scheduled"));
    }
    let term = api.store.state().leadership.term.0;
    let body = FailoverBody { to: Some(candidate.clone()), term: Some(term), ..FailoverBody::default() };
    if let Err(no) = switchover::failover(api.clone(), Request::internal(&body)).await {
        return Err(refused(no, StatusCode::PRECONDITION_FAILED).await);
    }
    Ok(wait_for_new_primary(&api, "Fail", term, Some(&candidate)).await)
}

/// Waits for the outcome of a switchover or failover that was accepted in `term`.
async fn wait_for_new_primary(api: &ApiState, verb: &str, term: u64, candidate: Option<&NodeId>) -> Response {
    let over = |s: &ClusterState| {
        let open = s.leadership.phase == Phase::Open;
        let changed = open && s.leadership.term.0 > term;
        let called_off = open && s.leadership.term.0 == term && s.leadership.target.is_none();
        (changed || called_off)
            .then(|| s.leadership.leader.as_ref().filter(|_| changed).map(|l| l.node.clone()))
    };
    let warming = Duration::from_secs(api.store.state().settings.switchover_warming_s.into());
    match wait_for_state(api, DONE_LIMIT + warming, over).await {
        Some(Some(now)) if candidate.is_none_or(|c| *c == now) => {
            let verb = verb.to_lowercase();
            reply(StatusCode::OK, &format!("Successfully {verb}ed over to \"{now}\""))
        }
        Some(Some(now)) => {
            let wanted = candidate.map(NodeId::as_str).unwrap_or_default();
            reply(StatusCode::OK, &format!("{verb}ed over to \"{now}\" instead of \"{wanted}\""))
        }
        Some(None) => reply(StatusCode::SERVICE_UNAVAILABLE, &format!("{verb}over failed")),
        None => reply(StatusCode::SERVICE_UNAVAILABLE, &format!("{verb}over status unknown")),
    }
}

pub(crate) async fn cancel_switchover(State(api): State<ApiState>) -> HttpResult {
    if api.store.state().leadership.target.as_ref().is_none_or(|t| t.at_ms.is_none()) {
        return Ok(reply(StatusCode::NOT_FOUND, "no switchover is scheduled"));
    }
    switchover::cancel_switchover(api, Request::internal(&())).await?;
    Ok(reply(StatusCode::OK, "scheduled switchover deleted"))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PatroniRestartRequest {
    schedule: Option<String>,
    role: Option<String>,
    postgres_version: Option<String>,
    restart_pending: Option<Value>,
    timeout: Option<Value>,
}

impl PatroniRestartRequest {
    /// Whether this member meets the request's conditions.
    fn conditions_match(&self, local_node: &LocalNode) -> Result<bool, Response> {
        let server = local_node.server().cloned().unwrap_or_default();
        let leads = server.state == ServerState::Primary;
        let role = match self.role.as_deref() {
            None => true,
            Some("primary" | "master") => leads,
            Some("replica") => !leads,
            Some("standby_leader") => false,
            Some(_) => {
                let message = "PostgreSQL role should be either primary, standby_leader, or replica";
                return Err(reply(StatusCode::BAD_REQUEST, message));
            }
        };
        let older = match self.postgres_version.as_deref().map(version) {
            None => true,
            Some(Some(wanted)) => server.version < wanted,
            Some(None) => {
                return Err(reply(StatusCode::BAD_REQUEST, "Invalid PostgreSQL version: use the form 15.2"));
            }
        };
        let pending = self.restart_pending.as_ref().is_none_or(|v| *v == Value::Bool(false));
        Ok(role && older && (pending || !server.pending_restart.is_empty()))
    }

    fn has_conditions(&self) -> bool {
        self.role.is_some() || self.postgres_version.is_some() || self.restart_pending.is_some()
    }

    fn limit(&self) -> Result<Duration, Response> {
        let seconds =
            |v: &Value| v.as_u64().or_else(|| v.as_str()?.trim_end_matches('s').trim().parse().ok());
        match self.timeout.as_ref().map(seconds) {
            None => Ok(DONE_LIMIT),
            Some(Some(s)) if s > 0 => Ok(Duration::from_secs(s).min(TIMEOUT_MAX)),
            _ => Err(reply(StatusCode::BAD_REQUEST, "Timeout should be a positive number of seconds")),
        }
    }
}

/// Converts a version such as `15.2` to the format of `server_version_num`.
fn version(text: &str) -> Option<u32> {
    let (major, minor) = text.split_once('.').unwrap_or((text, "0"));
    major.parse::<u32>().ok()?.checked_mul(10_000)?.checked_add(minor.parse().ok()?)
}

pub(crate) async fn restart(State(api): State<ApiState>, bytes: Bytes) -> HttpResult {
    let asked: PatroniRestartRequest = read(&bytes)?;
    let at_ms = asked.schedule.as_deref().map(|at| scheduled(at, "restart")).transpose()?;
    if at_ms.is_some() && asked.has_conditions() {
        let message = "A scheduled restart cannot have conditions; request it when they are satisfied";
        return Err(reply(StatusCode::BAD_REQUEST, message));
    }
    let (conditions_match, limit) = (asked.conditions_match(&LocalNode::of(&api))?, asked.limit()?);
    if !conditions_match {
        let message = "restart conditions are not satisfied";
        return Ok(reply(StatusCode::SERVICE_UNAVAILABLE, message));
    }
    if at_ms.is_some() && scheduled_restart(&api).is_some() {
        return Ok(reply(StatusCode::CONFLICT, "Another restart is already scheduled"));
    }
    let (me, before) = (api.config.name.clone(), postmaster(&api));
    let body = RestartBody { nodes: BTreeSet::from([me.clone()]), at_ms, ..RestartBody::default() };
    if let Err(no) = operations::restart(api.clone(), Request::internal(&body)).await {
        return Err(refused(no, StatusCode::SERVICE_UNAVAILABLE).await);
    }
    if at_ms.is_some() {
        return Ok(reply(StatusCode::ACCEPTED, "Restart scheduled"));
    }
    let over = |s: &ClusterState| (!s.restarts().contains(&&me)).then_some(());
    let over = wait_for_state(&api, limit, over).await;
    Ok(match over {
        Some(()) if postmaster(&api) != before => reply(StatusCode::OK, "restarted successfully"),
        Some(()) => reply(StatusCode::SERVICE_UNAVAILABLE, "restart failed: see 'tanist history'"),
        None => reply(StatusCode::SERVICE_UNAVAILABLE, "restart status unknown: see 'tanist status'"),
    })
}

fn postmaster(api: &ApiState) -> u32 {
    LocalNode::of(api).server().map_or(0, |s| s.postmaster_pid)
}

/// The ID of a scheduled restart of only this member.
fn scheduled_restart(api: &ApiState) -> Option<u64> {
    let me = BTreeSet::from([api.config.name.clone()]);
    let ours = |task: &Task| matches!(task, Task::Restart { nodes, .. } if *nodes == me);
    api.store.state().plans.iter().find(|p| ours(&p.task)).map(|p| p.id)
}

pub(crate) async fn cancel_restart(State(api): State<ApiState>) -> HttpResult {
    let Some(id) = scheduled_restart(&api) else {
        return Ok(reply(StatusCode::NOT_FOUND, "no restarts are scheduled"));
    };
    submit(&api, Change::UnscheduleTask { id, outcome: None }).await?;
    Ok(reply(StatusCode::OK, "scheduled restart deleted"))
}

/// Unlike Patroni, reloads every member, because settings are cluster-wide.
pub(crate) async fn reload(State(api): State<ApiState>) -> HttpResult {
    operations::reload(api, Request::internal(&ScheduleBody::default())).await?;
    Ok(reply(StatusCode::ACCEPTED, "reload scheduled"))
}

/// `force` and `from_leader` are implied: the clone comes from the primary, and replaces any clone in
/// progress.
pub(crate) async fn reinitialize(State(api): State<ApiState>) -> HttpResult {
    let me = api.config.name.to_string();
    match members::reinit(api, me, Request::internal(&())).await {
        Ok(_) => Ok(reply(StatusCode::OK, "reinitialize started")),
        Err(no) => Err(refused(no, StatusCode::SERVICE_UNAVAILABLE).await),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheduled_time_needs_a_zone_and_must_be_in_the_future() {
        let code = |text| scheduled(text, "restart").map_err(|reply| reply.status().as_u16());
        assert_eq!(code("2100-01-01T00:00:00+01:00"), Ok(4_102_441_200_000));
        assert_eq!(code("2100-01-01T00:00:00"), Err(422));
        assert_eq!(code("2020-01-01T00:00:00+00:00"), Err(422));
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        assert_eq!((version("15.2"), version("9"), version("new")), (Some(150_002), Some(90_000), None));
    }
}
