//! The work before and after a major upgrade.
//!
//! The primary's agent runs the checks and keeps their result in memory. Only a check that has passed can start an
//! upgrade, and nothing enters the cluster state until then.

mod checks;
mod consequences;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::upgrade::{CHECK_EXPIRED, UpgradeBody, UpgradeCheck};
use cluster::epoch::{Cutover, Purpose, UpgradePlan};
use cluster::{ClusterState, CodedError};
use os::sync::Mutex;
use postgres::cutover::{Workspace, prepare_upgrade};
use postgres::upgrade_check::{self, maintenance};
use tokio::task::JoinSet;

use super::cutover_plan;
use crate::backups;
use crate::base::clock;
use crate::dispatch::calls::Dispatcher;
use crate::rpc::{CallResult, UpgradeCall, to_answer};
use checks::Checks;

/// A running check is abandoned when nobody has asked about it for this long.
const UNWATCHED_LIMIT: Duration = Duration::from_secs(60);

/// The latest check. Replacing it aborts its task.
static LATEST: Mutex<Option<Latest>> = Mutex::new(None);

struct Latest {
    checks: Arc<Checks>,
    polled: Instant,
    _task: JoinSet<()>,
}

pub(super) async fn answer(dispatcher: &Dispatcher, call: UpgradeCall) -> CallResult {
    let pg = &dispatcher.local.pg;
    match call {
        UpgradeCall::Check(request) => to_answer(begin_check(dispatcher, request).map_err(text)?),
        UpgradeCall::ShowCheck(id) => to_answer(find_check(id).map_err(text)?.report()),
        UpgradeCall::Start(id) => {
            let checks = find_check(id).map_err(text)?;
            to_answer(checks.start_upgrade().await.map_err(text)?)
        }
        UpgradeCall::CheckHost { check, plan, needs } => {
            to_answer(checks::poll_this_host(dispatcher, check, plan, *needs).await)
        }
        UpgradeCall::ExtensionUpdates => {
            let survey = upgrade_check::survey(pg).await.map_err(text)?;
            to_answer(consequences::extension_updates(&survey, &survey.default_versions))
        }
        UpgradeCall::UpdateExtension { database, name } => {
            to_answer(maintenance::update_extension(pg, &database, &name).await.map_err(text)?)
        }
    }
}

/// A participant's job in the step `Prepare`.
pub(super) async fn prepare(
    dispatcher: &Dispatcher,
    cutover: &Cutover,
    plan: &UpgradePlan,
) -> Result<(), String> {
    let (pg, site) = (&dispatcher.local.pg, dispatcher.local.site());
    let new = site.programs.locate(plan.to, plan.pg_bin.as_deref()).await.map_err(text)?;
    prepare_upgrade(pg, &Workspace::new(&site.dir, site.run_as, cutover.id), &new).await.map_err(text)
}

/// The primary's job in the step `Finish`. The epoch has already requested the backup.
pub(super) async fn finish(
    dispatcher: &Dispatcher,
    progress: &(dyn Fn(String) + Sync),
) -> Result<(), String> {
    progress("collecting statistics".into());
    let analyzed = maintenance::analyze(&dispatcher.local.pg).await.map_err(text);
    if dispatcher.store.state().settings.backup.is_enabled() {
        progress("waiting for a full backup".into());
    }
    let backed_up = backups::epoch::wait_for_backup(&dispatcher.backups).await;
    let problems: Vec<String> = [backed_up, analyzed].into_iter().filter_map(Result::err).collect();
    if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
}

/// Starts the checks, unless the same checks or the upgrade itself are running, or there is nothing to do.
fn begin_check(dispatcher: &Dispatcher, request: UpgradeBody) -> Result<UpgradeCheck, CodedError> {
    let (state, to) = (dispatcher.store.state(), request.to);
    if let Some((id, plan)) = running_upgrade(&state).filter(|(_, plan)| plan.to == to) {
        return Ok(UpgradeCheck { from: plan.from, to, operation: Some(id), ..UpgradeCheck::default() });
    }
    if !state.is_led_by(&dispatcher.certificates.config.name) {
        return Err(cutover_plan::not_ready("its primary is changing"));
    }
    let from = dispatcher.local.site().programs.version.major();
    if from == to {
        return Ok(UpgradeCheck { from, to, ..UpgradeCheck::default() });
    }
    consequences::check_versions(from, to)?;
    let mut latest = LATEST.lock();
    let same = latest
        .as_ref()
        .filter(|latest| latest.checks.request == request)
        .map(|latest| latest.checks.report());
    if let Some(running) = same.filter(|report| report.step.is_some()) {
        return Ok(running);
    }
    let checks = Arc::new(Checks::new(dispatcher.clone(), clock::unix_ms(), from, request));
    let mut task = JoinSet::new();
    task.spawn(run_while_watched(checks.clone()));
    Ok(latest.insert(Latest { checks, polled: Instant::now(), _task: task }).checks.report())
}

async fn run_while_watched(checks: Arc<Checks>) {
    let is_abandoned = || LATEST.lock().take_if(|latest| latest.polled.elapsed() > UNWATCHED_LIMIT).is_some();
    let unwatched = async {
        while !is_abandoned() {
            tokio::time::sleep(UNWATCHED_LIMIT / 10).await;
        }
    };
    tokio::select! {
        () = checks.run() => {}
        () = unwatched => {}
    }
}

fn find_check(id: u64) -> Result<Arc<Checks>, CodedError> {
    let mut latest = LATEST.lock();
    let latest = latest.as_mut().filter(|latest| latest.checks.report().id == id).ok_or_else(|| {
        let cause = "the primary or its agent has changed, or another check has started";
        CodedError::new(
            CHECK_EXPIRED,
            format!("the upgrade check was interrupted: {cause}. Repeat the command"),
        )
    })?;
    latest.polled = Instant::now();
    Ok(latest.checks.clone())
}

fn running_upgrade(state: &ClusterState) -> Option<(u64, &UpgradePlan)> {
    let id = state.cutover_operation()?.id;
    let plan = state
        .cutover
        .as_ref()
        .map(|cutover| &cutover.plan)
        .or(state.epochs.last().map(|epoch| &epoch.plan))?;
    match &plan.purpose {
        Purpose::Upgrade(upgrade) => Some((id, upgrade)),
        Purpose::Restore(_) => None,
    }
}

fn text(why: impl ToString) -> String {
    why.to_string()
}
