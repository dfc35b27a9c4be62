//! Observes the work that a completed upgrade or restore has left, so that `tanist status` lists it until it is done.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::ClusterState;
use cluster::epoch::Epoch;
use cluster::state::Phase;
use postgres::blocking::off_loop;
use postgres::cutover::Workspace;
use postgres::sql::{ANSWER_LIMIT, SqlConnection};
use postgres::upgrade_check::{script, statistics};
use tokio::time::sleep;

use super::names::list;
use super::service::CutoverService;
use crate::base::clock;
use crate::base::context::AgentContext;

const INTERVAL_MIN: Duration = Duration::from_secs(15);
/// With many files or databases, the interval is this multiple of the time that a round takes.
const REST_FACTOR: u32 = 50;
/// What is found in the databases after 30 days is no longer attributed to the operation.
const ATTRIBUTION_MS: u64 = 30 * 86_400_000;

pub(crate) async fn run(service: Arc<CutoverService>) {
    let AgentContext { config, store, local, .. } = &*service.context;
    let stage = |state: &ClusterState| (state.cutover_step(), state.leadership.term, state.leadership.phase);
    service.backups.wait_until_stored(|state| !state.epochs.is_empty()).await;
    let mut finished_epoch = None;
    loop {
        // Nothing competes with a pause or a failover.
        service
            .backups
            .wait_until_stored(|state| state.leadership.phase == Phase::Open && !state.is_cutting_over())
            .await;
        let began = Instant::now();
        let state = store.state();
        let bytes = replaced_bytes(&service.context).await;
        local.prober.update_leftovers(|all| all.replaced_bytes = bytes);
        match state.epoch() {
            Some(epoch)
                if state.is_led_by(&config.name) && is_recent(epoch) && finished_epoch != Some(epoch.id) =>
            {
                if let Ok(tasks) = tasks(&service, &state, epoch).await {
                    if tasks.is_empty() && state.cutover_operation().is_none() {
                        finished_epoch = Some(epoch.id);
                    }
                    local.prober.update_leftovers(|all| all.tasks = tasks);
                }
            }
            _ => local.prober.update_leftovers(|all| all.tasks.clear()),
        }
        tokio::select! {
            () = sleep(INTERVAL_MIN.max(began.elapsed() * REST_FACTOR)) => {}
            () = service.tidied.notified() => {}
            () = service.backups.wait_until_stored(|now| stage(now) != stage(&state)) => {}
        }
    }
}

fn is_recent(epoch: &Epoch) -> bool {
    clock::unix_ms().saturating_sub(epoch.at_ms) < ATTRIBUTION_MS
}

async fn replaced_bytes(context: &AgentContext) -> u64 {
    let local = context.local.clone();
    let measuring = off_loop(move || {
        let all = Workspace::all(&local.site().dir, local.site().run_as);
        Ok(all.iter().filter(|workspace| workspace.is_installed()).map(Workspace::unshared_bytes).sum())
    });
    measuring.await.unwrap_or(0)
}

async fn tasks(
    service: &CutoverService,
    state: &ClusterState,
    epoch: &Epoch,
) -> postgres::Result<Vec<String>> {
    let local = &service.context.local;
    let mut tasks = Vec::new();
    if let Some(Err(why)) = script::result(&local.pg, epoch.id) {
        tasks.push(format!(
            "The SQL of the upgrade failed: {why:.200}. Complete it before you remove the old files."
        ));
    }
    if state.cutover_operation().is_some() {
        return Ok(tasks);
    }
    if !epoch.plan.purpose.is_upgrade() {
        let sql = SqlConnection::connect(&local.site().dir, local.pg.config().port).await?;
        let query = "SELECT subname FROM pg_subscription WHERE NOT subenabled";
        if let Some(names) = list(sql.column_within("list its subscriptions", query, ANSWER_LIMIT).await?) {
            tasks.push(format!(
                "The subscriptions {names} are disabled. After a restore, they must be created again."
            ));
        }
        return Ok(tasks);
    }
    let has_failed = state.operations.get(&epoch.plan.purpose.kind()).is_some_and(|it| it.error.is_some());
    if has_failed && let Some(names) = list(statistics::missing(&local.pg, epoch.id).await?) {
        tasks.push(format!("Statistics are missing for {names}. Run ANALYZE."));
    }
    if let Some(updates) = list(service.upgrades.extension_updates().await?) {
        tasks.push(format!("Update {updates} with 'tanist upgrade --update-extensions'."));
    }
    Ok(tasks)
}
