//! Verifies that a server login has reached the role that the clients authenticated as, and not another that has
//! since taken its name.

use api::verifier::VerifierLookup;
use cluster::Time;
use route::login::RoleVerdict;
use wire::scram::Verifier;

use super::credential::now;
use super::login::LoginRequest;
use super::relayed::RETRY_IN_POOL;
use super::{ConnectError, ServerConnection};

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
        let fits =
            current_verifier(request, &server.address).await?.is_some_and(|current| secret.fits(&current));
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

/// The user's verifier on the server at `address`. A cached one could predate the login.
async fn current_verifier(
    request: &LoginRequest<'_>,
    address: &str,
) -> Result<Option<Verifier>, ConnectError> {
    let lookup = async {
        let (identity, agent) = request.dialer.identity.as_ref().zip(request.dialer.agent_of(address))?;
        let answer = peers::ask_verifier(identity, &agent, request.user.to_string().into()).await.ok()?;
        VerifierLookup::from_bytes(&answer)
    };
    match Box::pin(lookup).await {
        Some(VerifierLookup::Scram(text)) => Ok(Verifier::parse(&text).ok()),
        Some(VerifierLookup::NoVerifier) => Ok(None),
        Some(VerifierLookup::Unavailable) | None => {
            Err(ConnectError::transient(RETRY_IN_POOL, "the server's agent could not look up the user"))
        }
    }
}
