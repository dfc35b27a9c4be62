//! Sends and answers the calls of a verification.

use std::sync::Arc;
use std::time::Duration;

use api::verification::{MemberCopy, Verification, VerifyBody};
use cluster::operation::Outcome;
use cluster::operations::Progress;
use cluster::state::Phase;
use cluster::{Lsn, NodeId};
use futures_util::future::join_all;
use postgres::blocking::off_loop;
use postgres::copy::{self, DataFiles};
use serde::de::DeserializeOwned;
use verify::commit_status::Finished;
use verify::compare::Reading;
use verify::files::{Directory, Extent};
use verify::run::{Run, Scope};

use crate::base::clock;
use crate::base::context::AgentContext;
use crate::rpc::{CallResult, PeerCall, SLOW_CALL_LIMIT, VerifyCall, call_other_member, to_answer};

const PUBLISH_LIMIT: Duration = Duration::from_secs(2);
/// A standby with more lag is not waited for.
const LAG_MS_MAX: u64 = 10_000;
const RATE_MB_MAX: u32 = 100_000;

/// Calls a member, which may be this one.
pub async fn ask<T: DeserializeOwned>(
    context: &Arc<AgentContext>,
    node: &NodeId,
    call: VerifyCall,
) -> Result<T, String> {
    if *node != context.config.name {
        return call_other_member(context, node, &PeerCall::Verify(call), SLOW_CALL_LIMIT).await;
    }
    let answering = context.runtime.spawn(answer(context.clone(), call));
    serde_json::from_value(answering.await.map_err(|why| why.to_string())??).map_err(|why| why.to_string())
}

/// The latest verification that this member knows of, as an operation.
#[must_use]
pub fn progress(context: &AgentContext) -> Option<Progress> {
    let run = latest(context)?;
    let step = if run.outcome.is_none() { Some("comparing the data".to_string()) } else { None };
    Some(Progress { step, outcome: run.outcome, error: run.error, at_ms: run.ended_ms })
}

pub(super) fn latest(context: &AgentContext) -> Option<Run> {
    context.shared.inbox.ledger.lock().run.clone()
}

pub(crate) async fn answer(context: Arc<AgentContext>, call: VerifyCall) -> CallResult {
    let (pg, ledger) = (&context.local.pg, &context.shared.inbox.ledger);
    let pgdata = pg.site.dir.pgdata();
    let text = |why: postgres::Error| why.to_string();
    match call {
        VerifyCall::Directories => {
            to_answer(off_loop(move || DataFiles::open(&pgdata)?.directories()).await.map_err(text)?)
        }
        VerifyCall::List { directory, from } => {
            to_answer(off_loop(move || DataFiles::open(&pgdata)?.list(&directory, from)).await.map_err(text)?)
        }
        VerifyCall::Finished => to_answer(pg.finished_transactions().await.map_err(text)?),
        VerifyCall::Read { directory, extents, finished, after } => {
            to_answer(read(&context, (directory, extents), finished, after).await.map_err(text)?)
        }
        VerifyCall::Explain { directory, short, since } => {
            to_answer(pg.unexplained_loss(&directory, &short, since).await.map_err(text)?)
        }
        VerifyCall::Record(damage) => {
            tracing::error!("{}: {damage}", damage.key(&context.config.name).code);
            ledger.lock().record(damage);
            to_answer(())
        }
        VerifyCall::Forget(file) => {
            ledger.lock().damage.retain(|damage| damage.file != file);
            to_answer(())
        }
        VerifyCall::Decided(file) => {
            ledger.lock().damage.retain(|damage| damage.file != file || damage.is_certain);
            to_answer(())
        }
        VerifyCall::Follow(run) => {
            ledger.lock().follow(&context.config.name, *run);
            to_answer(())
        }
        VerifyCall::Damage => to_answer(ledger.lock().damage.clone()),
        VerifyCall::Start(body) => to_answer(start(&context, body).await?),
        VerifyCall::Cancel => to_answer(cancel(&context).await),
        VerifyCall::Show => to_answer(show(&context).await),
    }
}

async fn read(
    context: &AgentContext,
    (directory, extents): (Directory, Vec<Extent>),
    finished: Finished,
    after: Option<Lsn>,
) -> postgres::Result<Reading> {
    let (snapshot, me) = (context.shared.snapshot(), &context.config.name);
    let delay_s = snapshot.state.members.get(me).map_or(0, |member| member.tags.delay_s);
    let behind = match snapshot.reports.get(me).and_then(|(report, _)| report.server.as_ref()) {
        Some(server) if server.replay_paused => Some(Duration::MAX),
        _ if delay_s > 0 => Some(Duration::from_secs(delay_s.into())),
        Some(server) if server.replay_lag_ms > LAG_MS_MAX => {
            Some(Duration::from_millis(server.replay_lag_ms))
        }
        Some(_) | None => None,
    };
    let path = extents.first().map(|extent| directory.path(extent.file)).unwrap_or_default();
    let is_discredited =
        context.shared.inbox.ledger.lock().damage.iter().any(|known| known.is_certain && known.file == path);
    let reading = context.local.pg.read_pages((directory, extents), finished, after, behind).await?;
    Ok(Reading { is_discredited, ..reading })
}

/// Begins or resumes a verification. The coordinator picks it up in its next round.
async fn start(context: &AgentContext, body: VerifyBody) -> Result<(), String> {
    let (state, me) = (context.shared.state(), &context.config.name);
    if state.leadership.phase != Phase::Open || !state.is_led_by(me) {
        return Err("TAN1203: a verification needs a primary. Check 'tanist status'".into());
    }
    let refusal = |why: String| format!("TAN1204: {why}. Nothing was started; see 'tanist verify --help'");
    if body.rate_mb.is_some_and(|rate| rate > RATE_MB_MAX) {
        return Err(refusal(format!("the rate must be at most {RATE_MB_MAX} MB/s, or 0 for no limit")));
    }
    let scope = match (&body.database, &body.table) {
        (Some(_), _) | (_, Some(_)) if body.resume => {
            return Err(refusal("a resumed verification keeps its scope".into()));
        }
        (None, Some(_)) => return Err(refusal("a table needs its database".into())),
        (None, None) => Scope::Everything,
        (Some(database), table) => {
            let scope = copy::resolve(&context.local.pg, database, table.as_deref()).await;
            scope.map_err(|why| why.to_string())?.map_err(refusal)?
        }
    };
    {
        let mut ledger = context.shared.inbox.ledger.lock();
        let run = match ledger.run.clone() {
            // A request takes the place of a scheduled verification, which can run for days.
            Some(run) if run.outcome.is_none() && !body.resume && !run.is_scheduled => {
                return Err("TAN1205: another verification is running. Follow it with 'tanist verify --resume', or end \
                    it with 'tanist verify --cancel'"
                    .into());
            }
            Some(run) if body.resume && run.outcome != Some(Outcome::Completed) => run.resumed(body.rate_mb),
            _ if body.resume => return Err(refusal("there is no unfinished verification".into())),
            _ => Run { rate_mb: body.rate_mb, ..ledger.new_run(scope, clock::unix_ms()) },
        };
        ledger.follow(me, run);
    }
    publish(context).await;
    Ok(())
}

/// Returns whether a verification was running.
async fn cancel(context: &AgentContext) -> bool {
    let Some(run) = latest(context).filter(|run| run.outcome.is_none()) else { return false };
    context
        .shared
        .inbox
        .ledger
        .lock()
        .follow(&context.config.name, run.ended(Outcome::Canceled, None, clock::unix_ms()));
    publish(context).await;
    true
}

/// Sends the latest verification to the other members.
pub(super) async fn publish(context: &AgentContext) {
    static IN_ORDER: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _turn = IN_ORDER.lock().await;
    if let Some(run) = latest(context) {
        ask_others::<()>(context, VerifyCall::Follow(Box::new(run))).await;
    }
}

/// The answers of the other members that respond in time.
async fn ask_others<T: DeserializeOwned>(context: &AgentContext, call: VerifyCall) -> Vec<(NodeId, T)> {
    let (snapshot, call) = (context.shared.aged(), PeerCall::Verify(call));
    let is_other =
        |node: &&NodeId| **node != context.config.name && snapshot.forecast_input().alive(node).is_some();
    let ask = async |node: &NodeId| {
        Some((node.clone(), call_other_member(context, node, &call, PUBLISH_LIMIT).await.ok()?))
    };
    join_all(snapshot.state.members.keys().filter(is_other).map(ask)).await.into_iter().flatten().collect()
}

async fn show(context: &AgentContext) -> Option<Verification> {
    let run = latest(context)?;
    let mut damage = vec![(context.config.name.clone(), context.shared.inbox.ledger.lock().damage.clone())];
    if run.outcome.is_some() {
        publish(context).await;
        damage.extend(ask_others(context, VerifyCall::Damage).await);
    }
    let snapshot = context.shared.snapshot();
    let copy = |node: &NodeId| {
        let reported = || Some(snapshot.reports.get(node)?.0.server.as_ref()?.copy.as_ref()?.damage.clone());
        let known = damage.iter().find(|(other, _)| other == node).map(|(_, damage)| damage.clone());
        MemberCopy {
            name: node.to_string(),
            is_included: run.members.contains(node),
            damage: known.or_else(reported).unwrap_or_default(),
        }
    };
    let members = snapshot.state.members.iter().filter(|(_, member)| member.is_data_member());
    Some(Verification {
        began_ms: run.began_ms,
        scope: run.scope.to_string(),
        is_scheduled: run.is_scheduled,
        percent: run.percent(),
        pages_read: run.pages_read,
        pages_equal: run.pages_equal,
        outcome: run.outcome,
        ended_ms: run.ended_ms,
        error: run.error.clone(),
        members: members.map(|(node, _)| copy(node)).collect(),
    })
}
