//! The operations of an RDS cluster, and the rejection of those that need self-managed servers.

use std::sync::Arc;

use api::endpoints::Endpoint;
use api::requests::FailoverBody;
use axum::extract::{self, State};
use axum::middleware::Next;
use axum::response::Response;
use cluster::command::Change;
use cluster::goal::Goal;
use cluster::rds::Observers;
use cluster::rds::step::FleetChange;
use cluster::state::Phase;
use cluster::{ClusterState, CommandRefusal, Term};

use crate::ApiState;
use crate::idempotent::ensure;
use crate::reply::{CommandResult, HttpResult, Request, conflict, done, submit};

/// How many times a change is submitted while concurrent changes invalidate its revision.
const TRIES_MAX: u32 = 4;

/// Middleware that rejects operations that do not apply to RDS. The store would reject them too, but a
/// handler's forecast would fail first, with a misleading reason.
pub(crate) async fn refuse_unsupported(
    State(api): State<ApiState>,
    request: extract::Request,
    next: Next,
) -> Response {
    let endpoint = Endpoint::find(request.method().as_str(), request.uri().path());
    let applies = request.method().is_safe() || endpoint.is_some_and(|endpoint| endpoint.over_rds);
    if applies || api.store.state().rds.is_none() {
        next.run(request).await
    } else {
        refused(&CommandRefusal::OverRds)
    }
}

pub(crate) async fn fail_over(
    api: &ApiState,
    observers: &Observers<'_>,
    asked: FailoverBody,
) -> CommandResult {
    let (leadership, old) = (&observers.state.leadership, &observers.fleet.primary);
    if let Some(term) = asked.term.map(Term).filter(|term| *term != leadership.term) {
        return Err(refused(&CommandRefusal::WrongTerm { asked: term, current: leadership.term }));
    }
    if leadership.phase == Phase::Revoking && observers.fleet.is_deposed() && asked.to.as_ref() == Some(old) {
        if !asked.dry_run {
            submit_step(api, observers.state, FleetChange::Reinstate).await?;
        }
        return Ok(done(observers.state, FleetChange::Reinstate.to_string(), asked.dry_run));
    }
    let any_loss = !asked.accept_loss.is_empty();
    let forecast = match &observers.fleet.candidate {
        Some(name)
            if leadership.phase == Phase::Elected
                && (!any_loss || asked.to.as_ref().is_none_or(|to| to == name)) =>
        {
            Err(format!(
                "{name} is already being promoted; to abandon that promotion, name another replica \
                 with --to and add --accept-loss {old}"
            ))
        }
        _ if asked.accept_loss.iter().any(|name| name != old) => {
            Err(format!("--accept-loss must name the primary, {old}"))
        }
        _ => {
            let (_, ages) = api.shared.inbox.observed().unwrap_or_default();
            failover::rds::forecast(observers, asked.to.as_ref(), any_loss, ages)
        }
    };
    let forecast = forecast.map_err(|why| {
        let what = format!("no read replica can be promoted: {why}");
        conflict("TAN0922", &what, "Nothing was changed; 'tanist status' shows the replicas")
    })?;
    if asked.dry_run {
        let waiting = observers.heard.values().find_map(|(seen, _)| seen.waiting.as_ref());
        let instead = waiting.map_or(String::new(), |why| format!(". Automatic failover is waiting {why}"));
        let said = format!(
            "{forecast}. Clients wait while RDS promotes the replica, which takes minutes. This \
             cannot be undone: {old} is fenced, and new read replicas are created and billed{instead}"
        );
        return Ok(done(observers.state, said, true));
    }
    let state = submit_step(api, observers.state, FleetChange::Ask { to: asked.to, any_loss }).await?;
    Ok(done(&state, format!("failover started; expected result: {forecast}"), false))
}

pub(crate) async fn set_rds_policy(api: ApiState, request: Request<cluster::rds::Policy>) -> CommandResult {
    let policy = request.body()?;
    let step = FleetChange::Set(policy.clone());
    let apply = async {
        let said = step.to_string();
        let state = submit_step(&api, &api.store.state(), step).await?;
        Ok(done(&state, said, false))
    };
    ensure(&api, &request.head, Goal::RdsPolicy(&policy), apply).await
}

/// Submits `step`, provided that the term and phase have not changed since the state `seen` was read. Retries
/// after an unrelated state change, such as an update of the RDS instance list.
async fn submit_step(
    api: &ApiState,
    seen: &ClusterState,
    step: FleetChange,
) -> HttpResult<Arc<ClusterState>> {
    let (mut revision, mut tries) = (seen.revision, 1);
    loop {
        let taken = submit(api, Change::Rds { revision, step: Box::new(step.clone()) }).await;
        let now = api.store.state();
        if taken.is_ok()
            || now.revision == revision
            || now.leadership != seen.leadership
            || tries == TRIES_MAX
        {
            return taken;
        }
        (revision, tries) = (now.revision, tries + 1);
    }
}

fn refused(why: &CommandRefusal) -> Response {
    conflict(why.code(), &why.to_string(), "Nothing was changed")
}
