//! This host's certificate, and whom it believes: taken from their files while the agent runs,
//! renewed before the certificate ends, and replaced when an operator asks. Connections that
//! stand are not touched, so nobody fails over.
//!
//! ```text
//!   a third of its life is left ─▶ new key, request ─▶ signed here, or by a member with the key ─▶ files
//!   the files differ ─▶ agents, PostgreSQL and the proxy take them
//! ```
//! Certificates of an authority whose key no member has are their operator's to renew.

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
use crate::rpc::{Fingerprint, PeerCall, call_agent};

/// Between two looks at the files.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// After a renewal that failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Longest that others are kept from rotating by one who began to; it gives up after half of that.
pub const ROTATION_LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct CertificateManager {
    pub config: HostConfig,
    pub identity: Identity,
    pub peers: Peers,
    pub local: Arc<LocalServer>,
    pub shared: Arc<SharedSnapshot>,
    /// One change of the files at a time.
    pub turn: Mutex<()>,
    /// Who gives everybody new certificates: two who replace the authority at once would each have
    /// the other's forgotten.
    pub rotation: MemberLock,
}

impl CertificateManager {
    /// Looks until the agent ends.
    pub async fn keep(self: Arc<Self>) {
        let (mut next, mut told, mut taken) = (Instant::now(), String::new(), None);
        loop {
            if Instant::now() >= next && self.is_due() {
                match self.renew(None).await {
                    Ok(()) => told.clear(),
                    Err(why) => {
                        next = Instant::now() + RETRY_INTERVAL;
                        if why != told {
                            tracing::warn!(%why, "TAN0776: could not renew this host's certificate");
                        }
                        told = why;
                    }
                }
            }
            // To load a key is to reckon with it, which is not done for one that is in force.
            let files = Some(server_tls::sources(&self.config));
            if files != taken && self.take().await {
                taken = files;
            }
            self.shared.periodic.rest(POLL_INTERVAL).await;
        }
    }

    /// Less than a third of its life is left, and somebody of this cluster signed it.
    fn is_due(&self) -> bool {
        let Ok((from, until)) = identity::validity_ms(&self.config.tls.cert) else { return false };
        clock::unix_ms().saturating_add(until.saturating_sub(from) / 3) > until && self.authority().is_ok()
    }

    /// The print of the authority that signed our certificate.
    fn authority(&self) -> Result<Fingerprint, String> {
        let own = identity::chain(&self.config.tls.cert).map_err(|e| e.to_string())?;
        let all = TrustStore::load(&self.config.tls.ca).map_err(|e| e.to_string())?;
        let unsigned = || "the certificate was not issued by a CA that this host trusts".to_string();
        own.first().and_then(|c| all.signer_of(c)).ok_or_else(unsigned)
    }

    /// What differs in the files is in force afterwards, everywhere on this host; whether they could be read.
    async fn take(&self) -> bool {
        match self.identity.refresh() {
            Ok(false) if self.config.postgres_tls.is_none() => return true,
            Ok(false) => {}
            Ok(true) => tracing::info!("reloaded certificates"),
            // A file that is being written is whole a moment later.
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
        }
        true
    }

    /// A new certificate for this host, by the authority `by` or that of the old one.
    ///
    /// # Errors
    /// Why it has none, in words; the old one stays.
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
        self.take().await;
        Ok(())
    }

    async fn ask_others(&self, call: PeerCall, mut why: String) -> Result<String, String> {
        let state = self.shared.state();
        let others = state.members.iter().filter(|(n, m)| **n != self.config.name && m.has_membership());
        for (node, member) in others.filter(|(_, m)| state.signs(m.kind)) {
            match call_agent(&self.peers, &member.addresses.peers, &call).await {
                Ok(certificate) => return Ok(certificate),
                Err(said) => why = format!("{node}: {said}"),
            }
        }
        Err(why)
    }

    /// A certificate for `node`, if we have the key of the authority `by`.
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

    /// Refuses a member that never has an authority's key: with a word of it about authorities
    /// it could make itself anybody.
    pub fn must_sign(&self, who: &NodeId) -> Result<(), String> {
        let state = &self.shared.snapshot().state;
        let signs = state.members.get(who).is_some_and(|m| state.signs(m.kind) && m.has_membership());
        if signs { Ok(()) } else { Err(format!("{who} is not permitted to change the trusted CAs")) }
    }

    /// Believes these authorities as well. Keys are kept only by members with a database.
    pub async fn trust(&self, certificates: &str, keys: &str) -> Result<(), String> {
        let keys = if self.shared.snapshot().state.signs(self.config.kind) { keys } else { "" };
        let more = TrustStore::parse(certificates, keys).map_err(|e| e.to_string())?;
        self.change(|all| all.with(more)).await
    }

    /// Believes the authority `print` alone, if our own certificate is of it.
    pub async fn forget_others(&self, print: &Fingerprint) -> Result<(), String> {
        if self.authority()? != *print {
            return Err("the member still uses a certificate from the old CA".to_string());
        }
        self.change(|all| all.only(print)).await
    }

    async fn change(&self, how: impl FnOnce(TrustStore) -> TrustStore) -> Result<(), String> {
        let turn = self.turn.lock().await;
        let ca: &Path = &self.config.tls.ca;
        let all = TrustStore::load(ca).map_err(|e| e.to_string())?;
        how(all).save(ca).map_err(|e| e.to_string())?;
        drop(turn);
        self.take().await;
        Ok(())
    }

    /// What this host shows and believes.
    pub fn host_certificate(&self) -> Result<HostCertificate, String> {
        let (_, until_ms) = identity::validity_ms(&self.config.tls.cert).map_err(|e| e.to_string())?;
        let all = TrustStore::load(&self.config.tls.ca).map_err(|e| e.to_string())?;
        let believed = all.all().map(|(print, known)| TrustedCa {
            print: print.clone(),
            name: known.name().to_string(),
            until_ms: known.until_ms,
            signs: all.signer(print).is_some(),
        });
        Ok(HostCertificate {
            until_ms,
            by: self.authority().unwrap_or_default(),
            believed: believed.collect(),
            replaces_secrets: false,
        })
    }
}

/// What a member without the key says.
pub(crate) fn no_key(me: &NodeId) -> String {
    format!("{me} cannot sign certificates because it does not have the CA key")
}
