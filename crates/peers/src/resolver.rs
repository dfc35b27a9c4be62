//! Lets certificates be replaced without rebuilding TLS configurations or reconnecting.
//!
//! Each handshake gets the current certificate and trusted CAs from a shared resolver.

use std::sync::{Arc, PoisonError, RwLock};

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore, SignatureScheme};

use crate::error::{PeersError, material_error};

/// A certificate, its key and the trusted CAs, which are replaced together.
#[derive(Debug)]
pub(crate) struct TlsMaterial {
    own: Arc<CertifiedKey>,
    with_authorities: Arc<CertifiedKey>,
    authorities: Vec<CertificateDer<'static>>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl TlsMaterial {
    pub fn new(
        authorities: Vec<CertificateDer<'static>>,
        own: Vec<CertificateDer<'static>>,
        key: impl Fn() -> Result<PrivateKeyDer<'static>, PeersError>,
    ) -> Result<Self, PeersError> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        for root in &authorities {
            roots.add(root.clone()).map_err(material_error)?;
        }
        let roots = Arc::new(roots);
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider.clone());
        let certified = |chain| CertifiedKey::from_der(chain, key()?, &provider).map_err(material_error);
        let long = own.iter().chain(&authorities).cloned().collect();
        Ok(Self {
            own: Arc::new(certified(own)?),
            with_authorities: Arc::new(certified(long)?),
            authorities,
            clients: clients.build().map_err(material_error)?,
            servers: servers.build().map_err(material_error)?,
        })
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        // The chain is not empty, because `CertifiedKey::from_der` rejects an empty one.
        &self.own.cert[0]
    }
}

/// Supplies the newest certificate material to each handshake.
#[derive(Clone, Debug)]
pub(crate) struct CertResolver(Arc<RwLock<Arc<TlsMaterial>>>);

impl CertResolver {
    pub fn new(material: TlsMaterial) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(material))))
    }

    fn now(&self) -> Arc<TlsMaterial> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn certified_key(&self) -> Arc<CertifiedKey> {
        self.now().own.clone()
    }

    /// Returns whether the certificate or the CAs changed.
    pub fn replace(&self, material: TlsMaterial) -> bool {
        let old = self.now();
        if old.own.cert == material.own.cert && old.authorities == material.authorities {
            return false;
        }
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(material);
        true
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.now().own.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.now().own.clone())
    }
}

/// Also presents the CA certificates, for a joining host that knows only a fingerprint.
#[derive(Debug)]
pub(crate) struct ChainResolver(pub CertResolver);

impl ResolvesServerCert for ChainResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.now().with_authorities.clone())
    }
}

impl ClientCertVerifier for CertResolver {
    /// No hints are needed, because each client has only one certificate.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.now().clients.verify_client_cert(end_entity, intermediates, now)
    }

    crate::signature_methods!(verify_tls12_signature, verify_tls13_signature);
}

/// Also accepts a client certificate that was valid until it expired.
#[derive(Debug)]
pub(crate) struct IgnoringExpiry(pub CertResolver);

impl ClientCertVerifier for IgnoringExpiry {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.0.verify_client_cert(end_entity, intermediates, now) {
            Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
                self.0.verify_client_cert(end_entity, intermediates, not_after)
            }
            other => other,
        }
    }

    crate::signature_methods!(verify_tls12_signature, verify_tls13_signature);
}

impl ServerCertVerifier for CertResolver {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.now().servers.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    crate::signature_methods!(verify_tls12_signature, verify_tls13_signature);
}
