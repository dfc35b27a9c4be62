//! What the cluster's servers know of their users, asked of the agents.
//!
//! Kept for a short while, so that a password that was changed or withdrawn
//! counts soon, and a storm of logins is one question.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::verifier::VerifierLookup;
use wire::scram::Verifier;

use super::password::Secret;
use crate::base::hedged::first_success;

/// How long an answer is believed.
pub const CACHE_TTL: Duration = Duration::from_secs(5);
/// Most logins that one thread holds: a client that gives up is not noticed, and may come again and again.
const HELD_MAX: usize = 256;
/// Between two questions while nobody can answer.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Users that are kept at a time.
const USERS_MAX: usize = 10_000;

#[derive(Clone)]
pub struct VerifierCache {
    identity: peers::Identity,
    agents: Vec<String>,
    kept: RefCell<BTreeMap<String, (Instant, Option<Secret>)>>,
    /// Of all who wait here one asks again: the agents have an election to see to. Each holds a
    /// reference, by which they are counted.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl VerifierCache {
    #[must_use]
    pub fn new(identity: peers::Identity, agents: Vec<String>) -> Self {
        Self { identity, agents, kept: RefCell::default(), turn: Arc::default() }
    }

    /// What is known of a user; `None` if there is none who may log in by SCRAM.
    ///
    /// # Errors
    /// When no agent answers.
    pub async fn get(&self, user: &str) -> Result<Option<Secret>, String> {
        if let Some((at, secret)) = self.kept.borrow().get(user)
            && at.elapsed() < CACHE_TTL
        {
            return Ok(secret.clone());
        }
        let requests = self
            .agents
            .iter()
            .map(|agent| fetch_verifier(self.identity.clone(), agent.clone(), user.to_string()))
            .collect();
        let answer = first_success(requests).await;
        let answer = answer.map_err(|why| why.unwrap_or_else(|| "no agent is configured".to_string()))?;
        let secret = answer.and_then(|text| Verifier::parse(&text).ok()).map(Secret::Scram);
        self.keep(user, secret.clone());
        Ok(secret)
    }

    /// The same, and while no server can be asked it waits for one, up to `limit` in all: a client that
    /// comes in an outage is held like those that are there, unless `HELD_MAX` are already. None of
    /// them has proven anything, and each keeps a socket.
    ///
    /// # Errors
    /// Why the first try failed.
    pub async fn wait_for(&self, user: &str, limit: Duration) -> Result<Option<Secret>, String> {
        let until = tokio::time::Instant::now() + limit;
        let why = match self.get(user).await {
            Ok(secret) => return Ok(secret),
            Err(why) => why,
        };
        if Arc::strong_count(&self.turn) > HELD_MAX {
            return Err(why);
        }
        let again = async {
            let _turn = self.turn.clone().lock_owned().await;
            loop {
                if let Ok(secret) = self.get(user).await {
                    return secret;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::time::timeout_at(until, again).await.map_err(|_| why)
    }

    fn keep(&self, user: &str, secret: Option<Secret>) {
        let mut kept = self.kept.borrow_mut();
        if kept.len() >= USERS_MAX {
            kept.clear();
        }
        kept.insert(user.to_string(), (Instant::now(), secret));
    }
}

/// The verifier of a user, as one agent knows it; `None` if there is none.
async fn fetch_verifier(
    identity: peers::Identity,
    agent: String,
    user: String,
) -> Result<Option<String>, String> {
    let answer = peers::ask_verifier(&identity, &agent, user.into()).await.map_err(|e| e.to_string())?;
    match VerifierLookup::from_bytes(&answer) {
        Some(VerifierLookup::Scram(text)) => Ok(Some(text)),
        Some(VerifierLookup::Nobody) => Ok(None),
        Some(VerifierLookup::NotNow) | None => {
            Err(format!("the agent at {agent} could not query a PostgreSQL server"))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn so_many_logins_are_held_and_no_more() {
        let (dir, name) = (tempfile::tempdir().unwrap(), cluster::NodeId::new("app").unwrap());
        let authority = peers::certs::CertificateAuthority::create("shop").unwrap();
        authority.issue_to_proxy(&name).unwrap().save_as(dir.path(), "proxy").unwrap();
        let [ca, cert, key] = ["ca.crt", "proxy.crt", "proxy.key"].map(|file| dir.path().join(file));
        std::fs::write(&ca, authority.certificate()).unwrap();
        let nobody = VerifierCache::new(peers::Identity::load(&ca, &cert, &key).unwrap(), Vec::new());
        let log_in = || {
            let mut login = Box::pin(nobody.wait_for("shop", Duration::from_secs(3600)));
            login.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending().then_some(login)
        };
        let mut held: Vec<_> = (0..2 * HELD_MAX).filter_map(|_| log_in()).collect();
        assert_eq!(held.len(), HELD_MAX);
        held.pop();
        assert!(log_in().is_some());
    }
}
