//! Finds out what became of a COMMIT whose answer was lost (C-17).
//!
//! Which term leads now, and with which numbers it began, says most; what is left
//! the leader knows by `txid_status`, in every version from 10 on.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use api::routes::{self, TransactionOrigin};
use route::session::CommitOutcome;
use tokio::time::{Instant, sleep};

use super::context::ClientContext;
use crate::base::control::{ClientControl, ClientSignal};
use crate::base::stats::count;
use crate::config::target::Target;
use crate::pool::Pool;
use crate::pool::pooled::PooledServer;

/// Between two looks, while the transaction is still under way.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Begins to ask; the answer is put where it is looked for, and `control` is told.
pub fn begin(
    ctx: &Rc<ClientContext>,
    pool: &Rc<Pool>,
    origin: TransactionOrigin,
    xid: u64,
    control: &Rc<ClientControl>,
) -> Rc<RefCell<Option<CommitOutcome>>> {
    let result = Rc::new(RefCell::new(None));
    let (ctx, pool, control, found) = (ctx.clone(), pool.clone(), control.clone(), result.clone());
    tokio::task::spawn_local(async move {
        let outcome = query_commit_outcome(&ctx, &pool, origin, xid).await;
        tracing::info!(
            term = origin.term,
            timeline = origin.timeline,
            xid,
            fate = ?outcome,
            "checked the outcome of an in-doubt commit"
        );
        let [committed, not_committed, unknown] = &ctx.counters.settled;
        count(match outcome {
            CommitOutcome::Committed => committed,
            CommitOutcome::NotCommitted => not_committed,
            CommitOutcome::Unknown => unknown,
        });
        *found.borrow_mut() = Some(outcome);
        control.give(ClientSignal::Wake);
    });
    result
}

async fn query_commit_outcome(
    ctx: &ClientContext,
    pool: &Rc<Pool>,
    origin: TransactionOrigin,
    xid: u64,
) -> CommitOutcome {
    // Only the leader knows; a reader may have written there while no replica would do.
    let pool = &pool.sibling(&ctx.pooler, Target::Primary);
    let end = Instant::now() + ctx.config.hold.timeout;
    let mut has_yielded = false;
    while Instant::now() < end {
        let Ok(mut server) = pool.get().await else { return CommitOutcome::Unknown };
        let openings = ctx.pooler.routing.borrow().openings.clone();
        // Nobody's while no term is open, or while this is not the server that leads it.
        let outcome = match routes::commit_resolution_of(&openings, origin, xid, server.backend.timeline) {
            None => Ok(None),
            Some(routes::CommitResolution::NotCommitted) => {
                pool.give_back_unused(server);
                return CommitOutcome::NotCommitted;
            }
            Some(routes::CommitResolution::Unknown) => Ok(Some(CommitOutcome::Unknown)),
            // The query costs a commit, so the clients that were held get the warm connections first.
            Some(routes::CommitResolution::AskXactStatus)
                if !has_yielded && pool.slow_start.is_active() && pool.has_waiters() =>
            {
                has_yielded = true;
                pool.give_back_unused(server);
                continue;
            }
            Some(routes::CommitResolution::AskXactStatus) => status(&mut server, xid).await,
        };
        match outcome {
            Ok(Some(outcome)) => {
                pool.give_back(server);
                return outcome;
            }
            // Still under way, or the server went as well.
            Ok(None) => pool.give_back(server),
            Err(why) => tracing::debug!(%why, "could not query the outcome of an in-doubt commit"),
        }
        sleep(LOOK_AGAIN).await;
    }
    CommitOutcome::Unknown
}

async fn status(server: &mut PooledServer, xid: u64) -> io::Result<Option<CommitOutcome>> {
    server.query(route::session::BARRIER).await?;
    let rows = server.query(&format!("SELECT pg_catalog.txid_status({xid})")).await?;
    let said = rows.into_iter().flatten().flatten().next();
    Ok(match said.as_deref() {
        Some("committed") => Some(CommitOutcome::Committed),
        Some("aborted") => Some(CommitOutcome::NotCommitted),
        Some(_) => None,
        // Too old for the server to know.
        None => Some(CommitOutcome::Unknown),
    })
}
