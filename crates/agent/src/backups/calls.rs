//! Calls about backups, on both sides: checking a proposed repository, listing the current one, and progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::backups::BackupList;
use backup::Pgbackrest;
use cluster::NodeId;
use cluster::backup::{BackupSettings, Job, Repository};
use cluster::command::Kind;
use cluster::report::Progress;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::server;
use super::service::{BackupError, BackupResult, BackupService, primary_lineage, runtime};
use crate::base::random::random_number;
use crate::rpc::{BackupCall, CallResult, CheckStep, PeerCall, call_agent_within, to_answer};

/// The time limits of the answering member. A listing, or all steps of a check, must end within
/// `api::client::REPOSITORY_ANSWER_LIMIT`.
const LIST_LIMIT: Duration = Duration::from_secs(55);
const ACCESS_LIMIT: Duration = Duration::from_secs(25);
const PROBE_LIMIT: Duration = Duration::from_secs(8);
/// The caller waits this much longer.
const CALL_MARGIN: Duration = Duration::from_secs(2);
/// Progress is optional, so a slow runner does not delay the response.
const PROGRESS_LIMIT: Duration = Duration::from_millis(500);

/// For each member: its objection if it has one, or why it could not be asked.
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
    verdicts
}

/// Reads the repository. A witness asks a data member. The error begins with its code.
pub(crate) async fn list(service: &Arc<BackupService>) -> Result<BackupList, String> {
    let snapshot = service.shared.aged();
    let rank = |node: &NodeId| {
        (*node == service.me, snapshot.forecast_input().alive(node).is_some(), snapshot.state.is_led_by(node))
    };
    let reader = data_members(service).into_iter().max_by_key(rank);
    let answer = match reader {
        Some(node) => ask::<Result<BackupList, String>>(service, &node, BackupCall::List).await,
        None => Err("the cluster has no data member".to_string()),
    };
    answer.map_err(|why| BackupError::NoAnswer(why).to_string())?
}

pub(crate) async fn progress(service: &Arc<BackupService>, runner: &NodeId, job: Job) -> Option<Progress> {
    let asking = ask::<Option<Progress>>(service, runner, BackupCall::Progress(job));
    timeout(PROGRESS_LIMIT, asking).await.ok()?.ok()?
}

/// Answers on the thread for backups. Dropping the future ends the work.
pub(crate) async fn answer(service: Arc<BackupService>, call: BackupCall) -> CallResult {
    let (limit, mut task) = (limit(&call), JoinSet::new());
    let answering = async move {
        match call {
            BackupCall::Progress(job) => to_answer(service.progress(job).lock().clone()),
            BackupCall::List => {
                let listed =
                    timeout(limit, read_list(&service)).await.unwrap_or_else(|_| Err(timed_out(limit)));
                to_answer(listed.map_err(|why| why.to_string()))
            }
            BackupCall::Check { settings, token, step } => {
                let has_data = service.local.site().dir.conf("global/pg_control").exists();
                if !has_data && matches!(settings.repository(), Some(Repository::S3(_))) {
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
        BackupCall::List => LIST_LIMIT,
        BackupCall::Progress(_) => PROGRESS_LIMIT,
        BackupCall::Check { step: CheckStep::Access, .. } => ACCESS_LIMIT,
        BackupCall::Check { .. } => PROBE_LIMIT,
    }
}

fn timed_out(limit: Duration) -> BackupError {
    BackupError::NoAnswer(format!("timed out after {limit:?}"))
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

async fn read_list(service: &BackupService) -> BackupResult<BackupList> {
    let _turn = service.listing.lock().await;
    let state = service.store.state();
    let repository = state.settings.backup.repository().ok_or(BackupError::Off)?;
    let pgbackrest = service.configured().await?;
    pgbackrest.check_version().await?;
    let mut catalog = pgbackrest.catalog().await?;
    let lineage = primary_lineage(&service.shared.snapshot()).unwrap_or_else(|| catalog.lineage(None));
    pgbackrest.find_commits(&mut catalog, &lineage, &service.local.site().programs).await?;
    let list = BackupList::new(&repository, &pgbackrest.stanza, &catalog.coverage(&lineage));
    if state.backups.backup.last_success.is_some() && list.broken_chain != state.backups.broken_chain {
        service.chain_in_doubt.store(true, Ordering::Relaxed);
    }
    Ok(list.with_schedule(&state, api::times::now_ms()))
}

/// Uses a configuration of its own, so that archiving to the current repository continues.
async fn check(
    service: &BackupService,
    settings: &BackupSettings,
    token: u64,
    step: CheckStep,
    limit: Duration,
) -> BackupResult<()> {
    let (site, token, deadline) = (service.local.site(), token.to_string(), Instant::now() + limit);
    let repository = settings.repository().ok_or(BackupError::Off)?;
    let _turn = timeout_at(deadline, service.checking.lock()).await.map_err(|_| timed_out(limit))?;
    let (dir, pgdata) = (site.dir.dir().join("pgbackrest-check"), site.dir.pgdata());
    let pgbackrest = Pgbackrest { dir, ..server::pgbackrest(&service.local, &service.store.state()) };
    let checking = async {
        match step {
            CheckStep::Access => {
                pgbackrest.configure(&repository, &settings.credentials_file, &pgdata, 1)?;
                pgbackrest.check(&repository, &pgdata).await
            }
            CheckStep::WriteProbe => pgbackrest.write_probe(&repository, &token).await,
            CheckStep::ReadProbe => pgbackrest.check_probe(&repository, &token).await,
            CheckStep::RemoveProbe => pgbackrest.remove_probe(&repository, &token).await,
        }
    };
    let checked = timeout_at(deadline, checking).await;
    // Only the first step creates the directory, and the next check removes what is left.
    let _ = std::fs::remove_dir_all(&pgbackrest.dir);
    Ok(checked.map_err(|_| timed_out(limit))??)
}
