//! Looks up passwords with a query on a server (PgBouncer's `auth_query`).
//!
//! The user name is sent as parameter `$1`, never as SQL text. The query runs on a pooled connection whose
//! settings are reset first, because a leftover `search_path` could select another table.
//!
//! Results are cached briefly to absorb bursts of logins, and dropped when a password fails. An ambiguous
//! result is an error: several rows, another user's name or too few columns. A NULL password matches nothing.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use os::sync::Mutex;
use route::login::Verification;
use tokio::time::timeout;
use wire::front;

use super::password::Secret;
use super::verifiers::CACHE_TTL;
use super::{AuthRequest, LoginError};
use crate::config::auth_query::AuthQuery;
use crate::config::is_console;
use crate::pool::PoolKey;
use crate::pool::context::PoolContext;
use crate::pool::pooled::PooledServer;
use crate::server::credential::{self, ServerCredential};

/// The timeout of a lookup, including the wait for a connection.
pub const LOOKUP_LIMIT: Duration = Duration::from_secs(5);
/// The maximum number of concurrent lookups. Further logins are refused at once.
pub const LOOKUPS_MAX: usize = 1_000;
/// The maximum number of cached results.
pub const CACHE_ENTRIES_MAX: usize = 10_000;
/// The name of the prepared statement, which does not collide with those of clients.
const STATEMENT: &[u8] = b"tanist_auth_query";

/// The database of the lookup, and the user name.
type CacheKey = (String, String);

/// The result of a lookup: `None` if the user does not exist, `Some(None)` if it has no password.
pub type LookupResult = Option<Option<Secret>>;

/// Recent `auth_query` results. All threads share them, so that invalidating a changed password takes effect
/// everywhere.
#[derive(Default)]
pub struct LookupCache {
    cached: Mutex<BTreeMap<CacheKey, (Instant, LookupResult)>>,
    open: AtomicUsize,
}

/// Counts a lookup as running until dropped.
struct LookupGuard<'a>(&'a AtomicUsize);

impl Drop for LookupGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl LookupCache {
    /// Looks up a user's password. `listed` holds the entries of `auth.file`, which supply the password of
    /// the role that runs the query. Fails with 57P03 if the query fails, and 53300 if too many lookups are
    /// running.
    pub async fn get(
        &self,
        ctx: &Rc<PoolContext>,
        listed: &BTreeMap<String, Secret>,
        request: AuthRequest<'_>,
    ) -> Result<LookupResult, LoginError> {
        let Some(plan) = ctx.config.lookup(request.database) else { return Ok(None) };
        if is_console(plan.database.as_bytes()) {
            tracing::warn!(database = plan.database, "cannot look up console users: set auth.query_database");
            return Ok(None);
        }
        let key = (plan.database.to_string(), request.user.to_string());
        if let Some((at, secret)) = self.cached.lock().get(&key)
            && at.elapsed() < CACHE_TTL
        {
            return Ok(secret.clone());
        }
        let before = self.open.fetch_add(1, Ordering::Relaxed);
        let _guard = LookupGuard(&self.open);
        if before >= LOOKUPS_MAX {
            return Err(LoginError::new("53300", "too many concurrent user lookups"));
        }
        let proof = listed.get(plan.user).and_then(Secret::server_credential);
        let answer = timeout(LOOKUP_LIMIT, run_auth_query(ctx, plan, proof, request)).await;
        let answer = answer.unwrap_or_else(|_| Err("the authentication query timed out".to_string()));
        let secret = answer.map_err(|why| {
            tracing::warn!(user = request.user, database = plan.database, %why, "could not look up user");
            LoginError::Rejected("57P03", format!("could not look up user \"{}\"", request.user))
        })?;
        self.keep(key, secret.clone());
        Ok(secret)
    }

    /// Drops the cached results for `user`.
    pub fn forget(&self, user: &str) {
        self.cached.lock().retain(|(_, cached), _| cached != user);
    }

    fn keep(&self, key: CacheKey, secret: LookupResult) {
        let mut cached = self.cached.lock();
        if cached.len() >= CACHE_ENTRIES_MAX {
            cached.clear();
        }
        cached.insert(key, (Instant::now(), secret));
    }
}

async fn run_auth_query(
    ctx: &Rc<PoolContext>,
    plan: AuthQuery<'_>,
    proof: Option<ServerCredential>,
    request: AuthRequest<'_>,
) -> Result<LookupResult, String> {
    if !ctx.config.has_database(plan.database) {
        return Err(format!("database \"{}\" does not exist in this proxy", plan.database));
    }
    if ctx.global.admin.is_disabled(plan.database) {
        return Err(format!("database \"{}\" was disabled by an administrator", plan.database));
    }
    let key =
        PoolKey { database: plan.database.to_string(), user: plan.user.to_string(), target: request.target };
    let pool = ctx.pool(&key);
    if let Some(proof) = proof {
        pool.share.credential.lock().present(proof.into(), Verification::None, credential::now());
    }
    let mut server = pool.get().await.map_err(|error| error.message)?;
    // On an error the connection is dropped and so closed, because part of the reply may still be unread.
    let rows = query_user_rows(&mut server, plan.query, request.user).await.map_err(|e| e.to_string())?;
    pool.give_back(server);
    let secret = secret_in(&rows, request.user)?;
    Ok((!rows.is_empty()).then_some(secret))
}

async fn query_user_rows(
    server: &mut PooledServer,
    query: &str,
    user: &str,
) -> io::Result<Vec<Vec<Option<String>>>> {
    server.set_up(&Arc::default()).await?;
    server.socket.write_all(&messages(query, user)).await?;
    server.rows().await
}

/// The messages that prepare, run and close the query in one round trip.
fn messages(query: &str, user: &str) -> Vec<u8> {
    let mut out = Vec::new();
    // No parameter types are given, so the server infers them.
    let parse = [query.as_bytes(), b"\0\0\0"].concat();
    front::parse(&mut out, STATEMENT, &parse);
    // One parameter, with text format for it and for all columns.
    let length = u32::try_from(user.len()).unwrap_or(0).to_be_bytes();
    let tail = [&[0, 0, 0, 1], length.as_slice(), user.as_bytes(), &[0, 0]].concat();
    front::bind_head(&mut out, b"", STATEMENT, u64::try_from(tail.len()).unwrap_or(0));
    out.extend(tail);
    // Execute the unnamed portal with a limit of two rows, which is enough to detect duplicates.
    wire::put::message(&mut out, front::EXECUTE, |out| out.extend([0, 0, 0, 0, 2]));
    front::of_statement(&mut out, front::CLOSE, STATEMENT);
    front::sync(&mut out);
    out
}

fn secret_in(rows: &[Vec<Option<String>>], user: &str) -> Result<Option<Secret>, String> {
    let row = match rows {
        [] => return Ok(None),
        [row] => row,
        _ => return Err("the authentication query returned more than one row".to_string()),
    };
    match row.as_slice() {
        [Some(name), ..] if name != user => {
            Err("the authentication query returned a different user".to_string())
        }
        [Some(_), None, ..] => Ok(None),
        [Some(_), Some(text), ..] => Secret::of(text),
        [None, ..] => Err("the authentication query returned a null user name".to_string()),
        [_] | [] => Err("the authentication query returned fewer than two columns".to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_must_be_one_row_for_the_requested_user() {
        let row = |fields: &[Option<&str>]| fields.iter().map(|f| f.map(str::to_string)).collect::<Vec<_>>();
        let good = row(&[Some("clerk"), Some("secret"), Some("more")]);
        assert!(secret_in(std::slice::from_ref(&good), "clerk").expect("valid input").is_some());
        for nobody in [vec![], vec![row(&[Some("clerk"), None])], vec![row(&[Some("clerk"), Some("")])]] {
            assert!(secret_in(&nobody, "clerk").expect("not an error").is_none(), "{nobody:?}");
        }
        for (rows, why) in [
            (vec![good.clone(), good.clone()], "more than one row"),
            (vec![row(&[Some("boss"), Some("secret")])], "different user"),
            (vec![row(&[None, Some("secret")])], "null user name"),
            (vec![row(&[Some("clerk")])], "two columns"),
            (vec![row(&[])], "two columns"),
        ] {
            let error = secret_in(&rows, "clerk").err().expect(why);
            assert!(error.contains(why), "{error}");
        }
    }
}
