//! Applies a declaration of roles and databases on the primary.
//!
//! The declaration is not stored. Each run compares it with the catalog, so the next one completes a run that was
//! interrupted.

mod catalog;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use api::databases::{DatabasesBody, DatabasesOutcome, INTERRUPTED, INVALID, REJECTED};
use cluster::{CodedError, NodeId};
use postgres::Error;
use postgres::sql::{SqlConnection, UNLOGGED};
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::catalog::Catalog;
use self::plan::{Plan, Step};
use crate::base::context::AgentContext;
use crate::rpc::{CallResult, PeerCall, SLOW_CALL_LIMIT, call_other_member, to_answer};

/// How long a run waits for the previous one.
const TURN_LIMIT: Duration = Duration::from_secs(20);
/// Before PostgreSQL 15, CREATE DATABASE waits for two checkpoints.
const STATEMENT_LIMIT: Duration = Duration::from_secs(600);
const REPLICATION_LIMIT: Duration = Duration::from_secs(15);
/// The SQLSTATEs and classes of errors that pass: a read-only server, a deadlock, too many connections, a template
/// in use, a lock timeout and a shutdown.
const TRANSIENT_STATES: [&str; 6] = ["25006", "40", "53300", "55006", "55P03", "57"];
/// The agent's usual settings would put an extension into `pg_catalog`, and keep its triggers from firing.
const EXTENSION_SETTINGS: &str = "SET search_path = public; SET session_replication_role = origin";

/// Held during a run, so that two runs do not create the same object.
static TURN: Mutex<()> = Mutex::const_new(());

/// Passes the declaration to `primary`, which may be this member.
pub async fn ask(
    context: &Arc<AgentContext>,
    primary: &NodeId,
    declared: DatabasesBody,
) -> Result<DatabasesOutcome, CodedError> {
    if *primary != context.config.name {
        let answer =
            call_other_member(context, primary, &PeerCall::Databases(declared), SLOW_CALL_LIMIT).await;
        return answer.map_err(|why| match CodedError::from(why) {
            why if [INVALID, REJECTED, INTERRUPTED].contains(&why.code().unwrap_or("")) => why,
            why => {
                interrupted(&format!("the primary's agent did not complete the request: {}", why.message()))
            }
        });
    }
    match timeout(SLOW_CALL_LIMIT, context.runtime.spawn(apply(context.clone(), declared))).await {
        Ok(Ok(result)) => result,
        Ok(Err(why)) => Err(interrupted(&why.to_string())),
        Err(_) => Err(interrupted("the declaration is still being applied")),
    }
}

/// The error for a run that may succeed if it is repeated.
#[must_use]
pub fn interrupted(fact: &str) -> CodedError {
    CodedError::new(INTERRUPTED, format!("{fact}. Check 'tanist status', and repeat the command"))
}

pub(super) async fn answer(context: Arc<AgentContext>, declared: DatabasesBody) -> CallResult {
    to_answer(apply(context, declared).await.map_err(|why| why.to_string())?)
}

async fn apply(context: Arc<AgentContext>, declared: DatabasesBody) -> Result<DatabasesOutcome, CodedError> {
    declared.check()?;
    let turn = timeout(TURN_LIMIT, TURN.lock()).await;
    let _turn = turn.map_err(|_| interrupted("another declaration is being applied"))?;
    // This also confirms what an interrupted run has changed, and that this server is still the primary.
    wait_until_replicated(&context).await?;
    let sql = connect(&context, postgres::sql::DATABASE, UNLOGGED).await?;
    let plan = read_plan(&context, &sql, &declared).await?;
    let (changes, dry_run) = (plan.changes(), declared.dry_run);
    let changed = !dry_run && !changes.is_empty();
    run_together(&sql, &plan.roles, dry_run).await?;
    if changed {
        change_databases(&context, &sql, &plan).await?;
        wait_until_replicated(&context).await?;
        // For example, a superuser's REVOKE silently ignores a privilege that another role has granted.
        if let Some(left) = read_plan(&context, &sql, &declared).await?.changes().first() {
            let message = format!("could not {left}: the statement had no effect. Make this change with SQL");
            return Err(CodedError::new(REJECTED, message));
        }
    }
    // The output of a Helm hook is deleted with its Job.
    for warning in plan.warnings.iter().filter(|_| !dry_run) {
        tracing::warn!("{warning}");
    }
    Ok(DatabasesOutcome { changed, dry_run, changes, warnings: plan.warnings, skipped: None })
}

async fn read_plan(
    context: &AgentContext,
    sql: &SqlConnection,
    declared: &DatabasesBody,
) -> Result<Plan, CodedError> {
    let catalog = Catalog::read(&context.local.pg, sql, declared).await;
    let catalog = catalog.map_err(|why| failed("read the roles and databases", &why))?;
    let declared = declared.clone();
    let planned = context.runtime.spawn_blocking(move || Plan::new(&declared, &catalog)).await;
    planned.map_err(|why| interrupted(&why.to_string()))?
}

/// Runs the steps in one transaction. A dry run rolls it back, and so predicts errors such as a circular membership.
async fn run_together(sql: &SqlConnection, steps: &[Step], dry_run: bool) -> Result<(), CodedError> {
    let control = async |statement| {
        let done = sql.rows_within("control the transaction", statement, STATEMENT_LIMIT).await;
        done.map(drop).map_err(|why| failed("apply the declaration", &why))
    };
    control("BEGIN").await?;
    for step in steps {
        run(sql, step).await?;
    }
    if dry_run {
        return control("ROLLBACK").await;
    }
    control("COMMIT").await?;
    steps.iter().for_each(log);
    Ok(())
}

async fn change_databases(
    context: &AgentContext,
    sql: &SqlConnection,
    plan: &Plan,
) -> Result<(), CodedError> {
    for step in &plan.new_databases {
        run(sql, step).await?;
        log(step);
    }
    // A former owner would otherwise be locked out between its loss of the database and its grant.
    run_together(sql, &plan.databases, false).await?;
    for (database, step) in &plan.extensions {
        run(&connect(context, database, EXTENSION_SETTINGS).await?, step).await?;
        log(step);
    }
    Ok(())
}

async fn connect(
    context: &AgentContext,
    database: &str,
    settings: &str,
) -> Result<SqlConnection, CodedError> {
    let pg = &context.local.pg;
    let refused = |why| failed(&format!("connect to database \"{database}\""), &why);
    let sql = SqlConnection::connect_to(&pg.site.dir, pg.config().port, database).await.map_err(refused)?;
    sql.rows("configure the session", settings).await.map_err(refused)?;
    Ok(sql)
}

async fn run(sql: &SqlConnection, step: &Step) -> Result<(), CodedError> {
    let done = sql.rows_within("run the statement", &step.statement, STATEMENT_LIMIT).await;
    done.map(drop).map_err(|why| failed(&step.description, &why))
}

fn log(step: &Step) {
    tracing::info!(change = step.description, "applied a declared change");
}

/// Waits for the standbys that a client's commit would wait for. The agent's own commits do not.
async fn wait_until_replicated(context: &AgentContext) -> Result<(), CodedError> {
    let (state, sync) = (context.store.state(), &context.local.sync);
    let is_primary =
        state.leadership.leader.as_ref().is_some_and(|leader| leader.node == context.config.name);
    if !is_primary || state.rules.is_empty() || !state.rules.iter().all(|active| sync.suffices(&active.rule))
    {
        return Err(interrupted("the cluster does not accept writes"));
    }
    for active in &state.rules {
        let confirmed = sync.barrier(&active.rule, REPLICATION_LIMIT).await;
        confirmed.map_err(|why| failed("confirm synchronous replication", &why))?;
    }
    Ok(())
}

fn failed(task: &str, why: &Error) -> CodedError {
    match why {
        Error::Sql { message, sqlstate, .. }
            if !TRANSIENT_STATES.iter().any(|state| sqlstate.starts_with(state)) =>
        {
            let remedy = "Correct the cause, and repeat the command";
            CodedError::new(REJECTED, format!("could not {task}: {message} ({sqlstate}). {remedy}"))
        }
        _ => interrupted(&format!("could not {task}: {}", CodedError::of(why).message())),
    }
}
