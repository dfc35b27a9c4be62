//! Verifies that a server login has reached the role that the clients authenticated as, and not another that has
//! since taken its name.

use api::verifier::RoleLogin;
use cluster::Time;
use route::login::RoleVerdict;

use super::credential::now;
use super::login::LoginRequest;
use super::relayed::RETRY_IN_POOL;
use super::{ConnectError, ServerConnection};
use crate::topology::role_lookup;

/// Returns the OID of the session's role.
pub const ROLE: &str = "SELECT usesysid FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid())";

/// Accepts and records the role `oid`, which a login that began at `begun` has reached.
pub async fn check(
    request: &LoginRequest<'_>,
    server: &mut ServerConnection,
    begun: Time,
    oid: Option<String>,
) -> Result<(), ConnectError> {
    let Some(oid) = oid.and_then(|oid| oid.parse().ok()) else {
        // The role cannot read the catalogs. Only in a direct login has the server checked a password.
        return if server.is_relayed() { Err(replaced(request.user)) } else { Ok(()) };
    };
    let mut verdict = request.credential.lock().reached(oid, server.route, begun, now());
    if let RoleVerdict::Verify(secret) = &verdict {
        let fits = secret.fits(&current_role(request, &server.address).await?);
        verdict = request.credential.lock().verified(oid, fits, begun, now());
    }
    match verdict {
        RoleVerdict::Accept(role) => {
            server.role = Some(role);
            Ok(())
        }
        RoleVerdict::Retry | RoleVerdict::Verify(_) => {
            Err(ConnectError::transient(RETRY_IN_POOL, "the role has changed during the login"))
        }
        RoleVerdict::Replaced => Err(replaced(request.user)),
    }
}

/// The error for a client whose user name may now belong to another role.
#[cold]
pub fn replaced(user: &str) -> ConnectError {
    let message = format!(
        "TAN0850: could not verify that user \"{user}\" is still the role that this client logged in as; reconnect"
    );
    ConnectError::fatal("28P01", message)
}

/// The user's role on the server at `address`. A cached one could predate the login.
async fn current_role(request: &LoginRequest<'_>, address: &str) -> Result<RoleLogin, ConnectError> {
    let unknown = || ConnectError::transient(RETRY_IN_POOL, "the server's agent could not look up the user");
    let identity = request.dialer.identity.clone().ok_or_else(unknown)?;
    let agent = request.dialer.agent_of(address).ok_or_else(unknown)?;
    Box::pin(role_lookup::once(identity, agent, request.user.to_string())).await.map_err(|_| unknown())
}
