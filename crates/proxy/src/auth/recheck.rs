//! Checks whether a connected client could log in again, from what it has presented.

use std::sync::Arc;
use std::time::Instant;

use super::cluster_hba::HbaVerdict;
use super::secrets::SecretSource;
use super::verifiers::{RETRY_INTERVAL, VerifierCache};
use super::{
    AuthRequest, Authenticator, LoginError, check_cluster_hba, check_own_rules, cluster_role, delegated,
    failed,
};
use crate::config::types::AuthMethod;
use crate::server::credential::{RulePassword, SharedCredential};

/// What a client has presented at its login.
#[derive(Clone)]
pub enum Evidence {
    /// The proxy's own configuration has admitted the client. The pool never logs in without a password for it.
    Local,
    /// A password that fitted the role's verifier.
    Password(SharedCredential),
    Directory(Arc<RulePassword>),
    Certificate,
}

/// Applies the cluster's rules and checks the password. `request` has the user name on the server. The caller checks
/// the client's certificate, and sets a deadline.
pub async fn check(
    auth: &Authenticator,
    request: AuthRequest<'_>,
    evidence: &Evidence,
) -> Result<(), LoginError> {
    let secrets = auth.secrets.borrow().clone();
    // The proxy's own rules apply to the client's name, which a forced user hides.
    if !matches!(evidence, Evidence::Local) {
        check_own_rules(&secrets, request).await?;
    }
    let dbname = auth.config.database(request.database).dbname(request.database);
    match (evidence, check_cluster_hba(auth, request.origin, dbname, request.user).await?) {
        (Evidence::Directory(password), HbaVerdict::Delegate(rule)) => {
            delegated::recheck(auth, request, rule, password).await
        }
        (Evidence::Certificate, HbaVerdict::Certificate) => Ok(()),
        (Evidence::Directory(_) | Evidence::Certificate, _) | (_, HbaVerdict::Delegate(_)) => {
            Err(LoginError::new("28000", "pg_hba.conf now requires another authentication method"))
        }
        (Evidence::Local, _) => Ok(()),
        (Evidence::Password(credential), verdict) => {
            let SecretSource::Cluster(verifiers) = &secrets.source else { return Err(failed(request.user)) };
            refresh_verifier(auth, verifiers, request.user).await;
            let role = cluster_role::look_up(auth, verifiers, request.user).await?;
            let is_too_weak = cluster_role::has_md5(&role) && verdict.method() == Some(AuthMethod::Scram);
            if is_too_weak || !credential.fits(&role) {
                return Err(failed(request.user));
            }
            cluster_role::check_login_attribute(&role, request.user)?;
            cluster_role::check_limits(auth, request.user, dbname)
        }
    }
}

/// While there is a primary, waits for its verifier. A cached one, or a standby's, could predate the termination.
async fn refresh_verifier(auth: &Authenticator, verifiers: &VerifierCache, user: &str) {
    let began = Instant::now();
    while let Some(agent) = auth.pooler.primary_agent() {
        verifiers.refresh(user, agent).await;
        if verifiers.was_fetched_since(user, began) {
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
