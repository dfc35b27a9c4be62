//! Fetches the password verifiers of the cluster's roles from the agents.
//!
//! Each login asks the primary's agent, so that a new password applies at once. Simultaneous logins of a user share one
//! request. If that agent does not answer promptly, a recent answer is used, or else any agent is asked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::verifier::RoleLogin;
use os::sync::Mutex;
use peers::VerifierConnection;
use tokio::time::timeout;

use crate::base::hedged::first_success;
use crate::topology::known_agents::KnownAgents;
use crate::topology::role_lookup;

/// How long a fetched verifier is cached.
pub const CACHE_TTL: Duration = Duration::from_secs(5);
/// The maximum number of logins per thread that wait for an agent. The proxy does not notice when a waiting
/// client disconnects, so client retries would otherwise accumulate.
const HELD_MAX: usize = 256;
/// The delay between attempts while no agent can answer.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum number of cached users.
const USERS_MAX: usize = 10_000;

/// How long a login waits for the primary's agent. The request itself continues in the background for up to
/// `PRIMARY_LIMIT`.
const PRIMARY_WAIT: Duration = Duration::from_millis(500);
const PRIMARY_LIMIT: Duration = Duration::from_secs(2);

/// Each user's verifier, and when its request began.
type Answers = BTreeMap<String, (Instant, RoleLogin)>;

#[derive(Clone)]
pub struct VerifierCache {
    identity: peers::Identity,
    agents: Arc<KnownAgents>,
    cached: Arc<Mutex<Answers>>,
    /// The connection to the primary's agent. All threads share it, because an agent accepts few connections.
    primary: Arc<tokio::sync::Mutex<VerifierConnection>>,
    /// Only the holder of this lock retries, to spare the agents during an election. Its reference count
    /// gives the number of waiting logins.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl VerifierCache {
    #[must_use]
    pub fn new(identity: peers::Identity, agents: Arc<KnownAgents>) -> Self {
        Self { identity, agents, cached: Arc::default(), primary: Arc::default(), turn: Arc::default() }
    }

    /// A handle with its own limit on waiting logins.
    #[must_use]
    pub fn for_thread(&self) -> Self {
        Self { turn: Arc::default(), ..self.clone() }
    }

    /// Fetches a user's current verifier from the primary's `agent`, unless that takes too long.
    pub async fn refresh(&self, user: &str, agent: String) {
        let arrived = Instant::now();
        let refresh = async {
            let mut connection = self.primary.clone().lock_owned().await;
            if self.was_fetched_since(user, arrived) {
                return;
            }
            let (cache, user) = (self.for_thread(), user.to_string());
            // The request runs in its own task and survives the timeout, so that a slow connection stays
            // usable.
            let request = tokio::spawn(async move {
                let asked = Instant::now();
                let lookup = role_lookup::on(&mut connection, &cache.identity, &agent, &user);
                if let Ok(Ok(role)) = timeout(PRIMARY_LIMIT, lookup).await {
                    cache.keep(&user, asked, role);
                }
            });
            let _ = request.await;
        };
        let _ = timeout(PRIMARY_WAIT, refresh).await;
    }

    pub fn was_fetched_since(&self, user: &str, time: Instant) -> bool {
        self.cached.lock().get(user).is_some_and(|(asked, _)| *asked >= time)
    }

    /// The last answer about a user, however old.
    pub fn last(&self, user: &str) -> Option<RoleLogin> {
        self.cached.lock().get(user).map(|(_, role)| role.clone())
    }

    /// Fails if no agent answers.
    pub async fn get(&self, user: &str) -> Result<RoleLogin, String> {
        if let Some((at, role)) = self.cached.lock().get(user)
            && at.elapsed() < CACHE_TTL
        {
            return Ok(role.clone());
        }
        let requests = self
            .agents
            .all()
            .into_iter()
            .map(|agent| role_lookup::once(self.identity.clone(), agent, user.to_string()))
            .collect();
        let asked = Instant::now();
        let answer = first_success(requests).await;
        let role = answer.map_err(|why| why.unwrap_or_else(|| "no agent is configured".to_string()))?;
        self.keep(user, asked, role.clone());
        Ok(role)
    }

    /// Like `get`, but retries until the timeout `limit`, so that a login can wait out a failover. At most
    /// `HELD_MAX` logins wait, because each holds an unauthenticated socket. On failure, returns the first
    /// attempt's error.
    pub async fn wait_for(&self, user: &str, limit: Duration) -> Result<RoleLogin, String> {
        let until = tokio::time::Instant::now() + limit;
        let why = match self.get(user).await {
            Ok(role) => return Ok(role),
            Err(why) => why,
        };
        if Arc::strong_count(&self.turn) > HELD_MAX {
            return Err(why);
        }
        let again = async {
            let _turn = self.turn.clone().lock_owned().await;
            loop {
                if let Ok(role) = self.get(user).await {
                    return role;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::time::timeout_at(until, again).await.map_err(|_| why)
    }

    fn keep(&self, user: &str, asked: Instant, role: RoleLogin) {
        let mut cached = self.cached.lock();
        if cached.len() >= USERS_MAX {
            cached.clear();
        }
        if cached.get(user).is_none_or(|(other, _)| *other < asked) {
            cached.insert(user.to_string(), (asked, role));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn number_of_logins_waiting_for_a_password_verifier_is_limited() {
        let (dir, name) = (tempfile::tempdir().unwrap(), cluster::NodeId::new("app").unwrap());
        let authority = peers::certs::CertificateAuthority::create("shop").unwrap();
        authority.issue_to_proxy(&name).unwrap().save_as(dir.path(), "proxy").unwrap();
        let [ca, cert, key] = ["ca.crt", "proxy.crt", "proxy.key"].map(|file| dir.path().join(file));
        std::fs::write(&ca, authority.certificate()).unwrap();
        let nobody = VerifierCache::new(peers::Identity::load(&ca, &cert, &key).unwrap(), Arc::default());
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
