//! Asks one agent for a role's password and login attributes.

use std::time::Duration;

use api::hba::HbaRequest;
use api::verifier::{RoleLogin, VerifierLookup};
use peers::{Identity, VerifierConnection};
use tokio::time::timeout;

const LIMIT: Duration = Duration::from_secs(5);

/// Asks on a new connection.
pub async fn once(identity: Identity, agent: String, user: String) -> Result<RoleLogin, String> {
    let answer = timeout(LIMIT, on(&mut VerifierConnection::default(), &identity, &agent, &user)).await;
    answer.map_err(|_| format!("the agent at {agent} did not answer"))?
}

/// The caller sets the deadline.
pub async fn on(
    connection: &mut VerifierConnection,
    identity: &Identity,
    agent: &str,
    user: &str,
) -> Result<RoleLogin, String> {
    let unavailable = || format!("the agent at {agent} could not query a PostgreSQL server");
    let request = HbaRequest::Role(user.into()).to_bytes();
    let answer = connection.ask(identity, agent, request.into()).await.map_err(|why| why.to_string())?;
    if VerifierLookup::from_bytes(&answer).is_none() {
        return HbaRequest::response(&answer).ok_or_else(unavailable);
    }
    // An agent of release 0.2.0 or earlier has taken the request for an unknown name.
    let answer =
        connection.ask(identity, agent, user.to_string().into()).await.map_err(|why| why.to_string())?;
    match VerifierLookup::from_bytes(&answer) {
        Some(VerifierLookup::Scram(verifier)) => {
            Ok(RoleLogin { password: Some(verifier), can_log_in: true, ..RoleLogin::default() })
        }
        Some(VerifierLookup::NoVerifier) => Ok(RoleLogin::default()),
        Some(VerifierLookup::Unavailable) | None => Err(unavailable()),
    }
}
