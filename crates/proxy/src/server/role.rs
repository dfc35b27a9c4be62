//! Verifies that a server login has reached the role that the clients authenticated as, and not another that has
//! since taken its name.

use std::time::Instant;

use api::verifier::VerifierLookup;
use wire::scram::Verifier;

use super::login::LoginRequest;
use super::relayed::RETRY_IN_POOL;
use super::{ConnectError, ServerConnection};

/// Returns the OID of the session's role.
pub const ROLE: &str = "SELECT usesysid FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid())";

/// Accepts and records the role `oid`, which a login that began at `begun` has reached.
///
/// A relayed login has presented no password. It must reach the known role, or one whose verifier still matches the
/// credential after the login.
pub async fn check(
    request: &LoginRequest<'_>,
    server: &mut ServerConnection,
    begun: Instant,
    oid: Option<String>,
) -> Result<(), ConnectError> {
    let retry = || ConnectError::transient(RETRY_IN_POOL, "the role has changed during the login");
    let known = request.credential.lock().clone();
    if server.is_relayed && (oid.is_none() || oid != known.role) {
        if oid.is_none() || !known.awaits_role() {
            return Err(replaced(request.user));
        }
        if known.since.is_some_and(|since| since > begun) {
            return Err(retry());
        }
        // Without a value, a directory or a certificate has vouched for the name, whichever role has it.
        if let Some(value) = &known.value
            && !current_verifier(request, &server.address).await?.is_some_and(|current| value.fits(&current))
        {
            let is_superseded = request.credential.lock().value != known.value;
            return Err(if is_superseded { retry() } else { replaced(request.user) });
        }
    }
    let mut credential = request.credential.lock();
    if let Some(oid) = oid {
        let is_confirmed = if server.is_relayed {
            credential.role.as_ref() == Some(&oid)
                || credential.role == known.role && credential.value == known.value
        } else {
            credential.confirm_role(&oid, begun)
        };
        if !is_confirmed {
            return Err(retry());
        }
        credential.set_role(oid);
    }
    server.role_since = credential.role_since;
    Ok(())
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
