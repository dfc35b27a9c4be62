//! Reloads, renews and replaces this host's certificate and trusted CAs. Established connections are
//! unaffected, so no failover occurs.
//!
//! A certificate is renewed when a third of its lifetime remains. It is signed here or by a member with the
//! CA key. If no member has that key, the operator must renew it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::certificates::{HostCertificate, TrustedCa};
use cluster::NodeId;
use cluster::address::host_of;
use host_config::HostConfig;
use peers::{Identity, Peers, TrustStore, certs, identity};
use postgres::LocalServer;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::server_tls;
use crate::base::clock;
use crate::base::member_lock::MemberLock;
use crate::base::paths::server_dir;
use crate::base::snapshot::SharedSnapshot;
use crate::rpc::{Fingerprint, PeerCall, ask_for_renewal, call_agent};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after a failed renewal.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// How long a coordinator holds the rotation lock. The rotation itself times out after half of this.
pub const ROTATION_LIMIT: Duration = Duration::from_secs(60);

pub struct CertificateManager {
    pub config: HostConfig,
    pub identity: Identity,
    pub peers: Peers,
    pub local: Arc<LocalServer>,
    pub shared: Arc<SharedSnapshot>,
    /// Serializes changes to the certificate files.
    pub turn: Mutex<()>,
    /// Excludes concurrent rotations, each of which would remove the other's new CA.
    pub rotation: MemberLock,
}

impl CertificateManager {
    /// Renews and reloads the certificates until the agent exits.
    pub async fn keep(self: Arc<Self>) {
        let (mut next, mut logged, mut loaded) = (Instant::now(), String::new(), None);
        loop {
            if Instant::now() >= next && self.is_due() {
                match self.renew(None).await {
                    Ok(()) => logged.clear(),
                    Err(why) => {
                        next =
                            Instant::now() + if self.has_expired() { POLL_INTERVAL } else { RETRY_INTERVAL };
                        if why != logged {
                            tracing::warn!(%why, "TAN0776: could not renew this host's certificate");
                        }
                        logged = why;
                    }
                }
            }
            // Loading a key is expensive, so unchanged files are skipped.
            let files = Some(server_tls::sources(&self.config));
            if files != loaded && self.reload().await {
                loaded = files;
            }
            self.shared.periodic.rest(POLL_INTERVAL).await;
        }
    }

    /// Whether less than a third of the certificate's lifetime remains, and a trusted CA issued it.
    fn is_due(&self) -> bool {
        let Ok((from, until)) = identity::validity_ms(&self.config.tls.cert) else { return false };
        clock::unix_ms().saturating_add(until.saturating_sub(from) / 3) > until && self.authority().is_ok()
    }

    fn has_expired(&self) -> bool {
        identity::validity_ms(&self.config.tls.cert).is_ok_and(|(_, until)| until < clock::unix_ms())
    }

    /// The fingerprint of the CA that issued this host's certificate.
    fn authority(&self) -> Result<Fingerprint, String> {
        let own = identity::chain(&self.config.tls.cert).map_err(|e| e.to_string())?;
        let all = TrustStore::load(&self.config.tls.ca).map_err(|e| e.to_string())?;
        let unsigned = || "the certificate was not issued by a CA that this host trusts".to_string();
        own.first().and_then(|c| all.signer_of(c)).ok_or_else(unsigned)
    }

    /// Reloads changed certificates in the agent and in PostgreSQL. Returns whether the files could be read.
    async fn reload(&self) -> bool {
        match self.identity.refresh() {
            Ok(false) if self.config.postgres_tls.is_none() && self.config.client_tls.is_none() => {
                return true;
            }
            Ok(false) => {}
            Ok(true) => tracing::info!("reloaded certificates"),
            // A file may be only partly written, so the next poll tries again.
            Err(why) => {
                tracing::debug!(%why, "could not reload certificates");
                return false;
            }
        }
        if self.local.pg.config().tls.is_none() {
            return true;
        }
        let given = async {
            let dir = server_dir(&self.config)?;
            server_tls::install(&self.config, &dir, self.local.site().run_as)?;
            self.local.settings.keep_configured(true).await
        };
        if let Err(why) = given.await {
            tracing::warn!(%why, "PostgreSQL will use the new certificate after its next reload");
            // A revocation must not wait for an unrelated reload.
            return self.config.client_tls.is_none();
        }
        true
    }

    /// Obtains a new certificate. `by` identifies the issuing CA, and defaults to the current issuer. On
    /// failure, the old certificate stays in place.
    pub async fn renew(&self, by: Option<&Fingerprint>) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        let text = |e: peers::PeersError| e.to_string();
        let by = by.map_or_else(|| self.authority(), |by| Ok(by.clone()))?;
        let (key, request) = certs::request(&self.config.name).map_err(text)?;
        let own = self.config.addresses();
        let mut hosts: Vec<String> =
            [own.peers, own.postgres].iter().map(|a| host_of(a).to_string()).collect();
        hosts.retain(|h| !h.is_empty());
        hosts.dedup();
        let certificate = match self.sign(&self.config.name, &by, &hosts, &request) {
            Ok(certificate) => certificate,
            Err(why) => self.ask_others(PeerCall::Sign { by, hosts, request }, why).await?,
        };
        certs::save_pair(&self.config.tls.cert, &self.config.tls.key, &certificate, &key).map_err(text)?;
        self.reload().await;
        Ok(())
    }

    async fn ask_others(&self, call: PeerCall, mut why: String) -> Result<String, String> {
        let state = self.shared.state();
        let others = state.members.iter().filter(|(n, m)| **n != self.config.name && m.has_membership());
        for (node, member) in others.filter(|(_, m)| state.signs(m.kind)) {
            let address = &member.addresses.peers;
            let answer = if self.has_expired() {
                let nonce = state.members.get(&self.config.name).map_or(0, |own| own.nonce);
                ask_for_renewal(&self.peers, address, nonce, &call).await
            } else {
                call_agent(&self.peers, address, &call).await
            };
            match answer {
                Ok(certificate) => return Ok(certificate),
                Err(said) => why = format!("{node}: {said}"),
            }
        }
        Err(why)
    }

    /// Issues a certificate for `node`. `by` identifies the issuing CA, whose key must be on this host.
    pub fn sign(
        &self,
        node: &NodeId,
        by: &Fingerprint,
        hosts: &[String],
        request: &str,
    ) -> Result<String, String> {
        let all = TrustStore::load(&self.config.tls.ca).map_err(|e| e.to_string())?;
        let signer = all.signer(by).ok_or_else(|| no_key(&self.config.name))?;
        signer.answer(node, hosts, request).map_err(|e| e.to_string())
    }

    /// Fails unless the member is allowed to hold CA keys. Other members must not change the trusted CAs,
    /// because adding their own would let them impersonate anyone.
    pub fn must_sign(&self, who: &NodeId) -> Result<(), String> {
        let state = &self.shared.snapshot().state;
        let signs = state.members.get(who).is_some_and(|m| state.signs(m.kind) && m.has_membership());
        if signs { Ok(()) } else { Err(format!("{who} is not permitted to change the trusted CAs")) }
    }

    /// Adds trusted CAs. Only members that may sign certificates store the keys.
    pub async fn trust(&self, certificates: &str, keys: &str) -> Result<(), String> {
        let keys = if self.shared.snapshot().state.signs(self.config.kind) { keys } else { "" };
        let more = TrustStore::parse(certificates, keys).map_err(|e| e.to_string())?;
        self.change(|all| all.with(more)).await
    }

    /// Stops trusting every CA except the one with fingerprint `print`. Fails unless that CA issued this
    /// host's certificate.
    pub async fn forget_others(&self, print: &Fingerprint) -> Result<(), String> {
        if self.authority()? != *print {
            return Err("the member still uses a certificate from the old CA".to_string());
        }
        self.change(|all| all.only(print)).await
    }

    /// Stops trusting the CA of a rotation that is rolled back.
    pub async fn withdraw(&self, ca: &Fingerprint) -> Result<(), String> {
        if self.authority()? == *ca {
            return Err("the member already uses a certificate from the new CA".to_string());
        }
        self.change(|all| all.without(ca)).await
    }

    async fn change(&self, how: impl FnOnce(TrustStore) -> TrustStore) -> Result<(), String> {
        let turn = self.turn.lock().await;
        let ca: &Path = &self.config.tls.ca;
        let all = TrustStore::load(ca).map_err(|e| e.to_string())?;
        how(all).save(ca).map_err(|e| e.to_string())?;
        drop(turn);
        self.reload().await;
        Ok(())
    }

    pub fn host_certificate(&self) -> Result<HostCertificate, String> {
        let (_, until_ms) = identity::validity_ms(&self.config.tls.cert).map_err(|e| e.to_string())?;
        let all = TrustStore::load(&self.config.tls.ca).map_err(|e| e.to_string())?;
        let trusted_cas = all.all().map(|(print, known)| TrustedCa {
            print: print.clone(),
            name: known.name().to_string(),
            until_ms: known.until_ms,
            signs: all.signer(print).is_some(),
        });
        Ok(HostCertificate {
            until_ms,
            by: self.authority().unwrap_or_default(),
            trusted_cas: trusted_cas.collect(),
            replaces_secrets: false,
        })
    }
}

pub fn no_key(me: &NodeId) -> String {
    format!("{me} cannot sign certificates because it does not have the CA key")
}
