//! The work before and after a major upgrade.
//!
//! The primary's agent runs the checks and keeps their result in memory. Only a check that has passed can start an
//! upgrade, and nothing enters the cluster state until then.

mod checks;
mod consequences;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::upgrade::{CHECK_EXPIRED, ExtensionUpdate, UpgradeBody, UpgradeCheck};
use cluster::epoch::{Cutover, Purpose, UpgradePlan};
use cluster::{ClusterState, CodedError, CommandRefusal};
use os::sync::Mutex;
use postgres::cutover::{Workspace, prepare_upgrade};
use postgres::upgrade_check::{self, HostFindings, Needs, maintenance, script, statistics};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::plan;
use crate::backups;
use crate::backups::service::BackupService;
use crate::base::clock;
use crate::base::context::AgentContext;
use crate::base::requester::REQUESTER;
use crate::rpc::{
    CallResult, CutoverCall, PeerCall, SLOW_CALL_LIMIT, UpgradeCall, call_other_member, to_answer,
};
use checks::Checks;

/// A running check is abandoned when nobody has asked about it for this long.
const UNWATCHED_LIMIT: Duration = Duration::from_secs(60);
/// The checks of a host may take longer than a call can, so each call waits only this long.
const HOST_POLL_LIMIT: Duration = Duration::from_secs(2);

pub(super) struct UpgradeService {
    context: Arc<AgentContext>,
    backups: Arc<BackupService>,
    /// The latest check. Replacing it aborts its task.
    latest: Arc<Mutex<Option<Latest>>>,
    /// This host's part of the primary's check, with the ID of that check.
    host_check: tokio::sync::Mutex<Option<(u64, JoinSet<HostFindings>)>>,
}

struct Latest {
    checks: Arc<Checks>,
    polled: Instant,
    _task: JoinSet<()>,
}

impl UpgradeService {
    pub fn new(context: Arc<AgentContext>, backups: Arc<BackupService>) -> Self {
        Self { context, backups, latest: Arc::default(), host_check: tokio::sync::Mutex::default() }
    }

    pub async fn answer(&self, call: UpgradeCall) -> CallResult {
        let pg = &self.context.local.pg;
        match call {
            UpgradeCall::Check(request) => to_answer(self.begin_check(request).map_err(text)?),
            UpgradeCall::ShowCheck(id) => to_answer(self.find_check(id).map_err(text)?.report()),
            UpgradeCall::Start(id) => {
                let checks = self.find_check(id).map_err(text)?;
                to_answer(checks.start_upgrade().await.map_err(text)?)
            }
            UpgradeCall::StartFor(id, requester) => {
                let checks = self.find_check(id).map_err(text)?;
                to_answer(REQUESTER.scope(requester, checks.start_upgrade()).await.map_err(text)?)
            }
            UpgradeCall::CheckHost { check, plan, needs } => {
                to_answer(self.poll_host(check, plan, *needs).await)
            }
            UpgradeCall::Sql => to_answer(self.started_sql()?),
            UpgradeCall::ExtensionUpdates => to_answer(self.extension_updates().await.map_err(text)?),
            UpgradeCall::UpdateExtension { database, name } => {
                to_answer(maintenance::update_extension(pg, &database, &name).await.map_err(text)?)
            }
        }
    }

    pub async fn extension_updates(&self) -> postgres::Result<Vec<ExtensionUpdate>> {
        let survey = upgrade_check::survey(&self.context.local.pg).await?;
        Ok(consequences::extension_updates(&survey, &survey.default_versions))
    }

    /// A participant's job in the step `Prepare`.
    pub async fn prepare(&self, cutover: &Cutover, plan: &UpgradePlan) -> Result<(), String> {
        let (pg, site) = (&self.context.local.pg, self.context.local.site());
        if plan.runs_sql {
            let source = &cutover.plan.source.node;
            let sql: String = if *source == self.context.config.name {
                self.started_sql()?
            } else {
                let call = PeerCall::Cutover(CutoverCall::Upgrade(UpgradeCall::Sql));
                call_other_member(&self.context, source, &call, SLOW_CALL_LIMIT).await?
            };
            script::store(pg, &sql).map_err(text)?;
        }
        let new = site.programs.locate(plan.to, plan.pg_bin.as_deref()).await.map_err(text)?;
        let workspace = Workspace::new(&site.dir, site.run_as, cutover.id);
        prepare_upgrade(pg, &workspace, &new).await.map_err(text)?;
        statistics::remember(pg, &workspace).await.map_err(text)
    }

    /// The primary's job in the step `Finish`. The epoch has already requested the backup.
    pub async fn finish(
        &self,
        id: u64,
        plan: &UpgradePlan,
        progress: &(dyn Fn(String) + Sync),
    ) -> Result<(), String> {
        let mut problems = Vec::new();
        match script::result(&self.context.local.pg, id) {
            Some(Err(why)) => {
                problems.push(format!("TAN1136: the SQL failed, and clients were released: {why}"))
            }
            None if plan.runs_sql => {
                problems.push("the SQL ran on another primary, whose logical slots may be lost".into())
            }
            Some(Ok(())) | None => {}
        }
        let warning = problems.first().map(|why| format!("; {why}")).unwrap_or_default();
        progress(format!("collecting statistics{warning}"));
        let analyzed = statistics::collect(&self.context.local.pg, id).await.map_err(text);
        if self.context.store.state().settings.backup.is_enabled() {
            progress("waiting for a full backup".into());
        }
        let backed_up = backups::epoch::wait_for_backup(&self.backups).await;
        problems.extend([backed_up, analyzed].into_iter().filter_map(Result::err));
        if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
    }

    /// Starts the checks, unless the same checks or the upgrade itself are running, or there is nothing to do.
    fn begin_check(&self, request: UpgradeBody) -> Result<UpgradeCheck, CodedError> {
        let (state, to) = (self.context.store.state(), request.to);
        if let Some((id, plan)) = running_upgrade(&state).filter(|(_, plan)| plan.to == to) {
            return Ok(UpgradeCheck { from: plan.from, to, operation: Some(id), ..UpgradeCheck::default() });
        }
        if !state.is_led_by(&self.context.config.name) {
            return Err(plan::not_ready("its primary is changing"));
        }
        let from = self.context.local.site().programs.version.major();
        if from == to {
            return Ok(UpgradeCheck { from, to, ..UpgradeCheck::default() });
        }
        consequences::check_versions(from, to)?;
        // The participants of a running upgrade may still need the SQL of the latest check.
        if let Some(running) = state.cutover_operation() {
            return Err(plan::refused(&CommandRefusal::OperationRunning(running.kind)));
        }
        let mut latest = self.latest.lock();
        let same = latest
            .as_ref()
            .filter(|latest| latest.checks.request == request)
            .map(|latest| latest.checks.report());
        if let Some(running) = same.filter(|report| report.step.is_some()) {
            return Ok(running);
        }
        let checks = Arc::new(Checks::new(
            self.context.clone(),
            self.backups.clone(),
            clock::unix_ms(),
            from,
            request,
        ));
        let mut task = JoinSet::new();
        task.spawn(run_while_watched(checks.clone(), self.latest.clone()));
        Ok(latest.insert(Latest { checks, polled: Instant::now(), _task: task }).checks.report())
    }

    fn started_sql(&self) -> Result<String, String> {
        let sql = self.latest.lock().as_ref().and_then(|latest| latest.checks.request.sql.clone());
        sql.ok_or_else(|| "the primary's agent no longer has the SQL. Repeat the command".into())
    }

    fn find_check(&self, id: u64) -> Result<Arc<Checks>, CodedError> {
        let mut latest = self.latest.lock();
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

    /// Starts this host's part of `check` unless it is running, and waits briefly for its result.
    async fn poll_host(&self, check: u64, plan: UpgradePlan, needs: Needs) -> Option<HostFindings> {
        let mut running = self.host_check.lock().await;
        running.take_if(|(id, _)| *id != check);
        let (_, task) = running.get_or_insert_with(|| (check, JoinSet::new()));
        if task.is_empty() {
            let context = self.context.clone();
            let backups = self.backups.clone();
            task.spawn(async move { checks::check_this_host(&context, &backups, &plan, &needs).await });
        }
        Some(timeout(HOST_POLL_LIMIT, task.join_next()).await.ok()??.unwrap_or_else(HostFindings::failed))
    }
}

async fn run_while_watched(checks: Arc<Checks>, latest: Arc<Mutex<Option<Latest>>>) {
    let is_abandoned = || latest.lock().take_if(|latest| latest.polled.elapsed() > UNWATCHED_LIMIT).is_some();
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
