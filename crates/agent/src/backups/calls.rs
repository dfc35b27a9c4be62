//! Sends and answers peer calls about backups: repository checks, listings, retention holds and progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::backups::{BackupList, RestoreBody};
use backup::{Pgbackrest, Scope};
use cluster::CodedError;
use cluster::NodeId;
use cluster::backup::{BackupSettings, Job, Repository};
use cluster::command::Kind;
use cluster::epoch::CutoverPlan;
use cluster::report::Progress;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::proposal::check;
use super::restore_plan::{RestoreProposal, lack_of_room, propose};
use super::service::{BackupError, BackupResult, BackupService, primary_lineage, runtime};
use super::{long_listing, retention, way_back};
use crate::base::random::random_number;
use crate::rpc::{BackupCall, CallResult, CheckStep, PeerCall, call_agent_within, to_answer};

/// The timeouts on the member that handles a call. A repository listing, or all steps of a repository check
/// together, must end within `api::client::REPOSITORY_ANSWER_LIMIT`.
const LIST_LIMIT: Duration = Duration::from_secs(55);
const ACCESS_LIMIT: Duration = Duration::from_secs(25);
const PROBE_LIMIT: Duration = Duration::from_secs(8);
/// How much longer the caller waits than the answering member's time limit.
const CALL_MARGIN: Duration = Duration::from_secs(2);
/// The timeout for asking a job's runner for its progress. It is short, because progress is optional.
const PROGRESS_LIMIT: Duration = Duration::from_millis(500);

/// Each member's result of the repository check: the problem that it found, if any, or `Err` if it could not
/// be asked.
pub(crate) type Verdicts = BTreeMap<NodeId, Result<Option<String>, String>>;

/// Has every data member check the repository of `settings`.
pub(crate) async fn check_on_members(service: Arc<BackupService>, settings: BackupSettings) -> Verdicts {
    let token = random_number();
    let call = |step| BackupCall::Check { settings: Box::new(settings.clone()), token, step };
    let mut verdicts = ask_all(&service, &data_members(&service), call(CheckStep::Access)).await;
    let passed: Vec<NodeId> =
        verdicts.iter().filter(|(_, v)| matches!(v, Ok(None))).map(|(n, _)| n.clone()).collect();
    if passed.len() > 1 && matches!(settings.repository(), Some(Repository::Directory(_))) {
        let (writer, readers) = passed.split_at(1);
        match ask::<Option<String>>(&service, &writer[0], call(CheckStep::WriteProbe)).await {
            Ok(None) => verdicts.extend(ask_all(&service, readers, call(CheckStep::ReadProbe)).await),
            failed => {
                let why = failed.unwrap_or_else(|why| Some(BackupError::NoAnswer(why).to_string()));
                verdicts.insert(writer[0].clone(), Ok(why));
            }
        }
        ask_all(&service, writer, call(CheckStep::RemoveProbe)).await;
    }
    if !settings.key_file.is_empty() {
        verdicts.extend(compare_keys(&service, &passed, &settings.key_file).await);
    }

    verdicts
}

/// Compares the members' encryption keys, because an empty repository accepts any key. Returns only the
/// members whose key differs or could not be checked.
async fn compare_keys(service: &Arc<BackupService>, nodes: &[NodeId], file: &str) -> Verdicts {
    let call = BackupCall::KeyFingerprint { file: file.into(), salt: random_number() };
    let (mut first, mut verdicts) = (None, Verdicts::new());
    for node in nodes {
        let objection = match ask::<Result<String, String>>(service, node, call.clone()).await {
            Ok(Ok(own)) => {
                let (other, theirs) = first.get_or_insert((node, own.clone()));
                (*theirs != own).then(|| BackupError::OtherKey((*other).clone()).to_string())
            }
            Ok(Err(why)) => Some(why),
            Err(why) => Some(BackupError::NoAnswer(why).to_string()),
        };
        verdicts.extend(objection.map(|why| (node.clone(), Ok(Some(why)))));
    }
    verdicts
}

/// Asks the primary to exempt a backup from expiry, or to end that exemption.
pub async fn set_hold(service: &Arc<BackupService>, label: String, is_held: bool) -> Result<(), CodedError> {
    let answer = match &service.store.state().leadership.leader {
        Some(primary) => ask(service, &primary.node, BackupCall::Hold { label, is_held }).await,
        None => Err("the cluster has no primary".to_string()),
    };
    answer.map_err(|why| BackupError::NoAnswer(why).to_string())?
}

/// Has the source of `cutover` plan a restore in place, and every participant check its free space.
pub async fn plan_restore(
    service: &Arc<BackupService>,
    cutover: &CutoverPlan,
    body: RestoreBody,
) -> Result<RestoreProposal, CodedError> {
    let silent = |node: &NodeId, why: String| CodedError::of(BackupError::NoAnswer(format!("{node}: {why}")));
    let source = &cutover.source.node;
    let answer =
        ask::<Result<RestoreProposal, CodedError>>(service, source, BackupCall::PlanRestore(body)).await;
    let proposal = answer.map_err(|why| silent(source, why))??;
    let nodes: Vec<NodeId> = cutover.participants().map(|member| member.node.clone()).collect();
    for (node, verdict) in ask_all(service, &nodes, BackupCall::CheckRoom { bytes: proposal.bytes }).await {
        if let Some(why) = verdict.map_err(|why| silent(&node, why))?.map(CodedError::of) {
            return Err(CodedError::new(
                why.code().unwrap_or("TAN1015"),
                format!("on {node}, {}", why.message()),
            ));
        }
    }
    Ok(proposal)
}

/// Reads the repository. A witness asks a data member.
pub async fn list(service: &Arc<BackupService>) -> Result<BackupList, CodedError> {
    let snapshot = service.shared.aged();
    let rank = |node: &NodeId| {
        (*node == service.me, snapshot.forecast_input().alive(node).is_some(), snapshot.state.is_led_by(node))
    };
    let reader = data_members(service).into_iter().max_by_key(rank);
    let answer = match reader {
        Some(node) => ask(service, &node, BackupCall::List).await,
        None => Err("the cluster has no data member".to_string()),
    };
    answer.map_err(|why| BackupError::NoAnswer(why).to_string())?
}

pub async fn progress(service: &Arc<BackupService>, runner: &NodeId, job: Job) -> Option<Progress> {
    let asking = ask::<Option<Progress>>(service, runner, BackupCall::Progress(job));
    timeout(PROGRESS_LIMIT, asking).await.ok()?.ok()?
}

/// Handles `call` on the backup thread. Dropping the future cancels the work.
pub(crate) async fn answer(service: Arc<BackupService>, call: BackupCall) -> CallResult {
    let (limit, mut task) = (limit(&call), JoinSet::new());
    let answering = async move {
        match call {
            BackupCall::Progress(job) => to_answer(service.progress(job).lock().clone()),
            BackupCall::KeyFingerprint { file, salt } => {
                to_answer(backup::key_fingerprint(&file, salt).map_err(|why| why.to_string()))
            }
            BackupCall::Hold { label, is_held } => {
                to_answer(retention::set_hold(&service, &label, is_held).await.map_err(|why| why.to_string()))
            }
            BackupCall::PlanRestore(body) => {
                let planned =
                    long_listing::within(&service, limit, |pgbackrest| propose(&service, pgbackrest, &body))
                        .await;
                to_answer(planned.map_err(|why| why.to_string()))
            }
            BackupCall::CheckRoom { bytes } => to_answer(lack_of_room(&service, bytes)),
            BackupCall::List => {
                let listed =
                    long_listing::within(&service, limit, |pgbackrest| read_list(&service, pgbackrest)).await;
                to_answer(listed.map_err(|why| why.to_string()))
            }
            BackupCall::Check { settings, token, step } => {
                let has_data = service.local.site().dir.conf("global/pg_control").exists();
                if !has_data && matches!(settings.repository(), Some(Repository::Bucket(_))) {
                    return Err("the data directory is not initialized".to_string());
                }
                to_answer(
                    check(&service, &settings, token, step, limit).await.err().map(|why| why.to_string()),
                )
            }
        }
    };
    task.spawn_on(answering, runtime().handle());
    let ended = timeout(limit + CALL_MARGIN, task.join_next()).await.ok().flatten();
    ended.ok_or("the agent's backup thread is not responding")?.map_err(|e| e.to_string())?
}

fn limit(call: &BackupCall) -> Duration {
    match call {
        BackupCall::List | BackupCall::Hold { .. } | BackupCall::PlanRestore(_) => LIST_LIMIT,
        BackupCall::Progress(_) => PROGRESS_LIMIT,
        BackupCall::Check { step: CheckStep::Access, .. } => ACCESS_LIMIT,
        BackupCall::Check { .. } | BackupCall::KeyFingerprint { .. } | BackupCall::CheckRoom { .. } => {
            PROBE_LIMIT
        }
    }
}

fn data_members(service: &BackupService) -> Vec<NodeId> {
    let state = service.shared.state();
    let members =
        state.members.iter().filter(|(_, member)| member.kind == Kind::Data && member.has_membership());
    members.map(|(node, _)| node.clone()).collect()
}

async fn ask<T: DeserializeOwned>(
    service: &Arc<BackupService>,
    node: &NodeId,
    call: BackupCall,
) -> Result<T, String> {
    if *node == service.me {
        return serde_json::from_value(answer(service.clone(), call).await?).map_err(|e| e.to_string());
    }
    let (state, limit) = (service.shared.state(), limit(&call) + CALL_MARGIN);
    let member = state.members.get(node).ok_or("no longer a cluster member")?;
    call_agent_within(&service.peers, &member.addresses.peers, &PeerCall::Backup(call), limit).await
}

async fn ask_all(service: &Arc<BackupService>, nodes: &[NodeId], call: BackupCall) -> Verdicts {
    let mut asked = JoinSet::new();
    for node in nodes {
        let (service, node, call) = (service.clone(), node.clone(), call.clone());
        asked.spawn(async move {
            let verdict = ask::<Option<String>>(&service, &node, call).await;
            (node, verdict)
        });
    }
    asked.join_all().await.into_iter().collect()
}

async fn read_list(service: &BackupService, pgbackrest: Pgbackrest) -> BackupResult<BackupList> {
    let _turn = service.listing.lock().await;
    let state = service.store.state();
    let repository = state.settings.backup.repository().ok_or(BackupError::Off)?;
    pgbackrest.check_version().await?;
    let lineage = primary_lineage(&service.shared.snapshot());
    let mut catalog = match &lineage {
        Some(lineage) => service.catalog(&pgbackrest, lineage, Scope::All).await?,
        None => pgbackrest.catalog(Scope::Settled).await?,
    };
    let lineage = lineage.unwrap_or_else(|| catalog.lineage(None));
    pgbackrest.find_commits(&mut catalog, &lineage, &service.local.site().programs).await?;
    let mut list = BackupList::new(&repository, &pgbackrest.stanza, &catalog.coverage(&lineage));
    if state.backups.backup.last_success.is_some() && list.broken_chain != state.backups.broken_chain {
        service.chain_in_doubt.store(true, Ordering::Relaxed);
    }
    let ways_back = way_back::after_upgrades(&pgbackrest, &state).await?;
    list.earlier_windows = ways_back.into_iter().map(|(_, window)| window).collect();
    Ok(list.with_earlier(catalog.earlier).with_schedule(&state, api::times::now_ms()))
}
