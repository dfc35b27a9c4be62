//! Authenticates a client against its role in the cluster, with the answers that PostgreSQL would give.

use api::verifier::RoleLogin;
use wire::scram::Verifier;

use super::cluster_hba::truncated;
use super::password::Secret;
use super::secrets::{SecretSource, Secrets};
use super::verifiers::VerifierCache;
use super::{AuthRequest, Authenticator, LoginError, exchange};
use crate::config::types::AuthMethod;
use crate::net::buffered::BufferedSocket;
use crate::server::credential::ServerCredential;

pub(super) async fn look_up(
    auth: &Authenticator,
    verifiers: &VerifierCache,
    user: &str,
) -> Result<RoleLogin, LoginError> {
    if let Some(agent) = auth.pooler.primary_agent() {
        Box::pin(verifiers.refresh(user, agent)).await;
    }
    // Give up just before the login timeout, so that the client gets the specific error.
    let limit = auth.config.hold.timeout.min(auth.config.timeouts.client_login.mul_f32(0.95));
    verifiers.wait_for(user, limit).await.map_err(|why| {
        tracing::warn!(%why, "could not fetch the user's password verifier from any agent");
        LoginError::new("57P03", "could not look up the user in the cluster")
    })
}

/// `own_method` is the proxy's method for this client, and `rule_method` that of the cluster's rule, if one was applied.
pub(super) async fn by_password(
    auth: &Authenticator,
    socket: &mut BufferedSocket,
    request: AuthRequest<'_>,
    role: &RoleLogin,
    own_method: AuthMethod,
    rule_method: Option<AuthMethod>,
) -> Result<Option<ServerCredential>, LoginError> {
    let secrets = auth.secrets.borrow().clone();
    let mut method = own_method;
    let mut secret = None;
    if !has_md5(role) {
        secret = verifier(role);
    } else if rule_method.unwrap_or(own_method) == AuthMethod::Scram {
        tracing::info!(target: "proxy::auth", user = request.user, "TAN0859: the role has an MD5 password, but its rule requires SCRAM");
    } else {
        method = md5_method(auth, &secrets, role, own_method).map_err(|why| {
            LoginError::new(
                "28000",
                format!("TAN0859: user \"{}\" has an MD5 password, and {why}", request.user),
            )
        })?;
        secret = role.password.clone().map(Secret::Md5);
    }
    let credential = match exchange(&secrets, socket, request, secret.as_ref(), method).await {
        Err(LoginError::Rejected("28P01", why)) if rule_method == Some(AuthMethod::Trust) => {
            return Err(LoginError::new(
                "28P01",
                format!("{why}; a \"trust\" rule does not waive the password at a proxy"),
            ));
        }
        outcome => outcome?,
    };
    check_login_attribute(role, request.user)?;
    Ok(credential)
}

pub(super) fn verifier(role: &RoleLogin) -> Option<Secret> {
    Verifier::parse(role.password.as_ref()?).ok().map(Secret::Scram)
}

pub(super) fn has_md5(role: &RoleLogin) -> bool {
    role.is_md5_withheld || role.password.as_ref().is_some_and(|stored| stored.starts_with("md5"))
}

pub(super) fn check_login_attribute(role: &RoleLogin, user: &str) -> Result<(), LoginError> {
    if role.can_log_in {
        return Ok(());
    }
    Err(LoginError::new("28000", format!("role \"{user}\" is not permitted to log in")))
}

/// Applies a connection limit of 0, which is a way to lock a role out. Any other limit applies to the pool's connections.
/// Call this after `look_up`.
pub fn check_limits(auth: &Authenticator, user: &str, dbname: &str) -> Result<(), LoginError> {
    let SecretSource::Cluster(verifiers) = &auth.secrets.borrow().source else { return Ok(()) };
    let Some(role) = verifiers.last(user) else { return Ok(()) };
    let closed = if role.is_closed {
        format!("role \"{user}\"")
    } else if role.closed_databases.iter().any(|closed| closed == truncated(dbname)) {
        format!("database \"{dbname}\"")
    } else {
        return Ok(());
    };
    Err(LoginError::new("53300", format!("too many connections for {closed}")))
}

/// SCRAM gives way to the cluster's rule only where it is the proxy's default.
fn md5_method(
    auth: &Authenticator,
    secrets: &Secrets,
    role: &RoleLogin,
    own_method: AuthMethod,
) -> Result<AuthMethod, &'static str> {
    if role.is_md5_withheld {
        return Err("this proxy is not listed in trusted_proxies");
    }
    if own_method != AuthMethod::Scram {
        return Ok(own_method);
    }
    if secrets.common.hba.is_some() || auth.config.auth.method.is_some() {
        return Err("this proxy's own configuration requires SCRAM");
    }
    Ok(AuthMethod::Md5)
}
