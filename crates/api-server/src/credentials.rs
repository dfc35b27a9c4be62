//! The API's certificates and its read-only token, which are reloaded without a restart.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use host_config::ApiAccess;
use peers::Identity;
use peers::certs::COMMON_NAME;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio_rustls::TlsAcceptor;

use agent::base::snapshot::SharedSnapshot;
use agent::security::secrets;

/// How often the API's certificate and read-only token files are reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The API's certificate and read-only token.
///
/// An unusable file does not stop the agent: the last valid contents stay in effect. If there are none, the
/// API presents the member's own certificate, and reads need the cluster's token.
pub struct ApiCredentials {
    identity: Identity,
    config: ApiAccess,
    loaded: RwLock<LoadedCredentials>,
}

#[derive(Clone, Default)]
struct LoadedCredentials {
    certificate: Option<Arc<CertifiedKey>>,
    read_token: Option<String>,
    problem: Option<String>,
}

impl ApiCredentials {
    pub fn load(identity: Identity, config: ApiAccess) -> Arc<Self> {
        let credentials = Self { identity, config, loaded: RwLock::default() };
        credentials.reload();
        Arc::new(credentials)
    }

    /// Reloads the configured files periodically.
    pub async fn follow(self: Arc<Self>, shared: Arc<SharedSnapshot>) {
        while self.config.cert.is_some() || self.config.read_token_file.is_some() {
            *shared.inbox.api_file_problem.lock() = self.problem();
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let credentials = self.clone();
            let _ = tokio::task::spawn_blocking(move || credentials.reload()).await;
        }
    }

    pub fn acceptor(self: &Arc<Self>) -> Result<TlsAcceptor, rustls::Error> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        Ok(TlsAcceptor::from(Arc::new(builder.with_no_client_auth().with_cert_resolver(self.clone()))))
    }

    pub fn read_token(&self) -> Option<String> {
        self.loaded().read_token
    }

    /// Why a configured file is not in use.
    pub fn problem(&self) -> Option<String> {
        self.loaded().problem
    }

    fn loaded(&self) -> LoadedCredentials {
        self.loaded.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn reload(&self) {
        let mut loaded = self.loaded();
        let before = loaded.problem.take();
        if let Some((cert, key)) = self.config.cert.as_ref().zip(self.config.key.as_ref()) {
            match peers::identity::certified_key(cert, key) {
                Ok(certificate) => loaded.certificate = Some(Arc::new(certificate)),
                Err(why) => loaded.problem = Some(format!("api.cert and api.key: {why}")),
            }
        }
        match self.config.read_token_file.as_deref().map(secrets::strong_token) {
            None => {}
            Some(Ok(token)) => loaded.read_token = Some(token),
            Some(Err(why)) => loaded.problem = Some(format!("api.read_token_file: {why}")),
        }
        if let Some(why) = loaded.problem.as_ref().filter(|_| loaded.problem != before) {
            tracing::error!(%why, "TAN0679: could not load the API's certificate or read-only token");
        }
        *self.loaded.write().unwrap_or_else(PoisonError::into_inner) = loaded;
    }
}

impl ResolvesServerCert for ApiCredentials {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let operators = self.loaded().certificate.filter(|_| hello.server_name() != Some(COMMON_NAME));
        Some(operators.unwrap_or_else(|| self.identity.certified_key()))
    }
}

impl std::fmt::Debug for ApiCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}
