//! Shares a database's function catalog among its pools, and verifies a large one in the background.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use os::sync::Mutex;
use route::{CatalogCheck, CatalogState, CheckProgress, FunctionCache, SharedCatalog};

use super::context::PoolContext;
use super::login_check::is_rejection;
use super::pooled::PooledServer;
use super::{Pool, PoolKey};
use crate::base::stats::micros;
use crate::config::target::Target;
use crate::server::QueryError;

/// A definition has at most a million characters, and escaping turns one into up to 16 bytes.
const ROW_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug)]
struct LockedCatalog(Arc<Mutex<CatalogState>>);

impl SharedCatalog for LockedCatalog {
    fn with(&self, action: &mut dyn FnMut(&mut CatalogState)) {
        action(&mut self.0.lock());
    }
}

/// The cache of a new pool. Pools that may use a standby share another catalog, because it can lag.
pub(super) fn cache(ctx: &PoolContext, key: &PoolKey) -> FunctionCache {
    let state = ctx
        .global
        .catalogs
        .lock()
        .entry((key.database.clone(), key.target == Target::Primary))
        .or_default()
        .clone();
    state.lock().may_lag = key.target != Target::Primary;
    let mut cache = FunctionCache::new(Rc::new(LockedCatalog(state)));
    cache.set_time(now_ms(ctx));
    cache
}

fn now_ms(ctx: &PoolContext) -> u64 {
    micros(ctx.now.get() - ctx.global.started) / 1_000
}

impl Pool {
    pub(super) fn maintain_functions(self: &Rc<Self>, ctx: &Rc<PoolContext>) {
        let mut cache = self.functions.borrow_mut();
        cache.set_time(now_ms(ctx));
        // After a promotion, the few connections go to the held clients first.
        if !self.slow_start.is_active()
            && !ctx.routing.borrow().holds(self.route_request.get())
            && cache.begin_background_check()
        {
            tokio::task::spawn_local(self.clone().check_functions(ctx.clone()));
        }
    }

    async fn check_functions(self: Rc<Self>, ctx: Rc<PoolContext>) {
        let server = self.get().await;
        let began = Instant::now();
        if let Ok(mut server) = server {
            let address = server.address.clone();
            tokio::select! {
                outcome = self.run_check(&mut server) => match outcome {
                    Ok(()) => self.give_back(server),
                    Err(_) => server.note_loss(),
                },
                _ = self.until_ineligible(&ctx, &address) => {}
            }
        }
        self.functions.borrow_mut().end_background_check(micros(began.elapsed()) / 1_000);
    }

    async fn run_check(&self, server: &mut PooledServer) -> io::Result<()> {
        let mut check = CatalogCheck::default();
        loop {
            server.send_query(&check.query()).await?;
            if let Err(why) = server.each_row(ROW_BYTES_MAX, |row| check.add_row(row)).await {
                match QueryError::of(&why) {
                    Some(error) if is_rejection(&why) => check.fail_query(error.code.as_bytes()),
                    Some(_) | None => return Err(why),
                }
            }
            if check.end_query(&mut self.functions.borrow_mut()) != CheckProgress::NextQuery {
                return Ok(());
            }
        }
    }
}
