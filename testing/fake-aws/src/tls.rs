//! The fake's CA, which issues a certificate for each endpoint. Keys stay in memory.

use std::net::IpAddr;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use tokio_rustls::TlsAcceptor;

/// Certificates name this, besides their address.
pub const WILDCARD: &str = "*.rds.test";

pub struct RootCa(CertifiedIssuer<'static, KeyPair>);

impl RootCa {
    pub fn new() -> Result<Self, rcgen::Error> {
        let mut parameters = CertificateParams::default();
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.distinguished_name.push(DnType::CommonName, "Fake RDS root");
        CertifiedIssuer::self_signed(parameters, KeyPair::generate()?).map(Self)
    }

    pub fn pem(&self) -> String {
        self.0.pem()
    }

    pub fn acceptor(&self, address: IpAddr) -> Result<TlsAcceptor, Box<dyn std::error::Error>> {
        let key = KeyPair::generate()?;
        let mut parameters = CertificateParams::new([address.to_string(), WILDCARD.into()])?;
        parameters.distinguished_name.push(DnType::CommonName, address.to_string());
        let chain = vec![parameters.signed_by(&key, &self.0)?.der().clone()];
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
        Ok(Arc::new(config).into())
    }
}
