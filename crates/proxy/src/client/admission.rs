//! Adds an authenticated client to its pool, and keeps what it has proven.

use std::cell::RefCell;
use std::sync::Arc;

use cluster::Time;
use route::login::{ClientLogin, Identity, Verification};

use crate::auth::LoginError;
use crate::auth::recheck::Evidence;
use crate::pool::Pool;
use crate::pool::context::PoolContext;
use crate::server::credential::{ServerCheck, ServerCredential, SharedCredential, now};
use crate::topology::role_lookup;

pub(crate) struct Admission {
    pub login: RefCell<ClientLogin<SharedCredential>>,
    pub evidence: Evidence,
}

impl Admission {
    fn new(identity: Identity<SharedCredential>, evidence: Evidence, began: Time) -> Self {
        Self { login: ClientLogin::new(identity, began).into(), evidence }
    }

    /// Admits a client that a server has checked, in a login that began at `began`.
    pub fn by_server(pool: &Pool, check: ServerCheck, began: Time) -> Self {
        let mut login = pool.share.credential.lock();
        let password = check.password.map(|own| match login.password() {
            Some(known) if known.is_same(&own) => known.clone(),
            Some(_) | None => own,
        });
        if login.delegate(check.role, password.clone(), now()) {
            pool.share.access.retire();
        }
        Self::new(
            Identity::Checked(check.role),
            password.map_or(Evidence::Certificate, Evidence::Directory),
            began,
        )
    }

    /// Admits a client that the proxy has checked.
    pub fn by_proxy(
        pool: &Pool,
        credential: Option<ServerCredential>,
        verification: Verification,
        began: Time,
    ) -> Result<Self, LoginError> {
        let Some(shared) = present(pool, credential, verification)? else {
            return Ok(Self::new(Identity::Name, Evidence::Local, began));
        };
        let evidence = match verification {
            Verification::None => Evidence::Local,
            _ => Evidence::Password(shared.clone()),
        };
        Ok(Self::new(Identity::Secret(shared), evidence, began))
    }

    /// Admits a client of a database whose user and credential the configuration forces.
    pub fn forced(
        pool: &Pool,
        credential: Option<ServerCredential>,
        began: Time,
    ) -> Result<Self, LoginError> {
        present(pool, credential, Verification::None)?;
        Ok(Self::new(Identity::Name, Evidence::Local, began))
    }
}

/// Makes `credential` that of the pool, and returns the pool's copy.
fn present(
    pool: &Pool,
    credential: Option<ServerCredential>,
    verification: Verification,
) -> Result<Option<SharedCredential>, LoginError> {
    let (credential, mut login) = (credential.map(Arc::new), pool.share.credential.lock());
    if !login.admits(credential.as_ref(), verification) {
        let message =
            format!("user \"{}\" must log in with a password that the cluster has verified", pool.key.user);
        return Err(LoginError::new("28000", message));
    }
    let Some(credential) = credential else { return Ok(None) };
    if login.present(credential, verification, now()) {
        // The role may have been created again, and then its connections must not be reused.
        pool.share.access.expire();
    }
    Ok(login.secret().cloned())
}

/// Lets a client in with a secret that the pool has retired, if the primary confirms it. Other sources can be stale.
pub async fn reinstate_if_current(ctx: &PoolContext, pool: &Pool, credential: &ServerCredential) {
    let retired = pool.share.credential.lock().retired().cloned();
    let Some(retired) = retired.filter(|retired| **retired == *credential) else { return };
    let (Some(identity), Some(agent)) = (ctx.dialer.identity.clone(), ctx.primary_agent()) else { return };
    let role = Box::pin(role_lookup::once(identity, agent, pool.key.user.clone())).await;
    if role.is_ok_and(|role| credential.fits(&role)) {
        pool.share.credential.lock().reinstate(&retired);
    }
}
