//! Enrolls a standalone proxy with the proxy secret, and keeps its certificate and settings up to date.
//!
//! It writes the same files that an agent writes for its local proxy, so the proxy reloads them in the same
//! way.

use std::time::Duration;

use api::settings::proxy as settings;
use cluster::Term;
use cluster::state::StoreId;
use host_config::{HostConfig, ProxyPorts};
use os::{RunAs, durable};
use peers::{Identity, Principal, TrustStore, certs, identity};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::wait_log::WaitLog;
use super::{HostError, check_writable, liveness};
use agent::base::clock;
use agent::membership::admit::shared_secret::{ProxyGrant, SeedRequest, SharedSecret};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// An agent that has reported within this time is still running.
const AGENT_SILENCE: Duration = Duration::from_secs(3);
const OLD_CLUSTER_RUNS: &str = "TAN0068: the seeds have created another cluster, but a member of the previous one \
    is still running and may have the data. To use the new cluster, stop that member or restart this proxy";

/// The highest term that the proxy has seen, and the time since an agent last reported to it.
type LastHeard = Option<(Term, Duration)>;

/// Why a proxy must discard all that it knows: its term, password verifiers, access rules and connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Discontinuity {
    #[error("TAN0636: the cluster was created again; restarting the proxy")]
    Replaced,
    #[error("TAN0636: the cluster was restored to an earlier term; restarting the proxy")]
    Restored,
}

/// A proxy's enrollment in its cluster.
pub struct Enrollment {
    config: HostConfig,
    log: WaitLog,
    /// The newest state store that has answered with a quorum.
    store: Option<StoreId>,
}

impl Enrollment {
    /// Returns when the proxy has the files that it needs to start, which may be left from an earlier run.
    pub async fn begin(config: &HostConfig) -> Result<Self, HostError> {
        check_writable(&config.data_dir)?;
        config
            .proxy_secret_file
            .as_deref()
            .map(SharedSecret::read)
            .transpose()
            .map_err(HostError::Declared)?;
        durable::make_dir(&config.data_dir.join("tls"), 0o700, RunAs::current())?;
        let mut probes = JoinSet::new();
        // If the port cannot be opened, the proxy reports that when it starts.
        if let Some(address) = config.proxy.as_ref().and_then(ProxyPorts::metrics_address)
            && let Ok(listener) = TcpListener::bind(address).await
        {
            probes.spawn(liveness::accept(listener));
        }
        let mut this = Self { config: config.clone(), log: WaitLog::default(), store: None };
        loop {
            this.refresh(None).await?;
            if settings::file(config).exists() {
                probes.shutdown().await;
                return Ok(this);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Refreshes the files until the proxy must restart.
    pub async fn keep(mut self, last_heard: fn() -> LastHeard) -> Discontinuity {
        loop {
            sleep(REFRESH_INTERVAL).await;
            match self.refresh(last_heard()).await {
                Ok(None) => {}
                Ok(Some(why)) => return why,
                Err(why) => tracing::warn!(%why, "could not update the proxy's certificate and settings"),
            }
        }
    }

    async fn refresh(&mut self, heard: LastHeard) -> Result<Option<Discontinuity>, HostError> {
        let (seen, silence) = heard.unwrap_or((Term(0), Duration::MAX));
        let (key, request) = certs::request(&self.config.name)?;
        let Some(grant) = self.request_grant(request).await else { return Ok(None) };
        let trusted = TrustStore::parse(&grant.authorities, "")?;
        let is_trusted = |ca| trusted.all().any(|(other, _)| *other == ca);
        let has_new_ca = TrustStore::load(&self.config.tls.ca)
            .is_ok_and(|known| !known.all().any(|(ca, _)| is_trusted(ca.clone())));
        let position = grant.position.filter(|_| grant.is_current);
        let found = position.and_then(|position| discontinuity((self.store, seen), position, has_new_ca));
        if found == Some(Discontinuity::Replaced) && silence < AGENT_SILENCE {
            self.log.warn(&self.config.seeds[0], OLD_CLUSTER_RUNS.into());
            return Ok(None);
        }
        save(&self.config, &grant, &key)?;
        self.store = self.store.max(position.map(|(store, _)| store));
        Ok(found)
    }

    async fn request_grant(&mut self, request: String) -> Option<ProxyGrant> {
        let config = &self.config;
        let request =
            SeedRequest::Proxy { cluster: config.cluster.clone(), name: config.name.clone(), request };
        let (mut failures, mut stale) = (Vec::new(), None);
        for seed in &config.seeds {
            match request.send::<ProxyGrant>(config, seed).await {
                Ok(grant) if grant.is_current => return Some(grant),
                Ok(grant) => stale = Some(grant),
                Err(why) => failures.push((seed, why)),
            }
        }
        for (seed, why) in failures {
            self.log.failure(seed, why);
        }
        // Stale settings suffice for a first start: a primary can serve clients without a store quorum.
        stale.filter(|_| !settings::file(config).exists())
    }
}

/// Compares what the proxy knew before a request with the answer of a quorum, which cannot be stale.
///
/// A new CA alone is a rotation, and a new store alone was forced. A store that a forced one has superseded proves
/// nothing, because its primary may be a former one.
fn discontinuity(
    (known, seen): (Option<StoreId>, Term),
    (store, term): (StoreId, Term),
    has_new_ca: bool,
) -> Option<Discontinuity> {
    if has_new_ca && known != Some(store) {
        return Some(Discontinuity::Replaced);
    }
    let is_newest = known.is_none_or(|known| known == store || known.generation < store.generation);
    (is_newest && term < seen).then_some(Discontinuity::Restored)
}

/// Saves the proxy's certificate and settings. The writes are ordered so that the next call repeats any that
/// a crash interrupted.
fn save(config: &HostConfig, grant: &ProxyGrant, key: &str) -> Result<(), HostError> {
    let (tls, trusted) = (&config.tls, TrustStore::parse(&grant.authorities, "")?);
    let is_fresh = |(from, until): (u64, u64)| clock::unix_ms() + until.saturating_sub(from) / 3 < until;
    let is_usable = identity::validity_ms(&tls.cert).is_ok_and(is_fresh)
        && TrustStore::load(&tls.ca).is_ok_and(|known| known == trusted)
        && Identity::load(&tls.ca, &tls.cert, &tls.key)
            .is_ok_and(|own| *own.bearer() == Principal::Proxy(config.name.clone()));
    if !is_usable {
        certs::save_pair(&tls.cert, &tls.key, &grant.certificate, key)?;
        trusted.save(&tls.ca)?;
        tracing::info!(name = %config.name, "received a proxy certificate");
    }
    let text = settings::to_text(&grant.settings);
    durable::replace_if_changed(&settings::file(config), text.as_bytes(), RunAs::current())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_restarts_only_for_a_replaced_or_restored_cluster() {
        let known = (Some(StoreId { generation: 2, id: 7 }), Term(5));
        for (generation, id, term, has_new_ca, expected) in [
            (2, 7, 5, false, None),
            (2, 7, 6, true, None),
            (3, 8, 6, false, None),
            (1, 6, 4, false, None),
            (2, 7, 4, false, Some(Discontinuity::Restored)),
            (3, 8, 4, false, Some(Discontinuity::Restored)),
            (1, 9, 5, true, Some(Discontinuity::Replaced)),
        ] {
            let answer = (StoreId { generation, id }, Term(term));
            assert_eq!(discontinuity(known, answer, has_new_ca), expected, "{answer:?}");
        }
    }
}
