//! Builds TLS configurations from this host's certificate and its trusted CAs.

pub(crate) mod client_ca;
pub(crate) mod expiry;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cluster::NodeId;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};

use crate::certs::{self, CertificateAuthority, NODE_SUFFIX, PROXY_SUFFIX};
use crate::error::{PeersError, file_error, material_error};
use crate::resolver::{CertResolver, ChainResolver, IgnoringExpiry, TlsMaterial};
use crate::server_ca::{EitherCaVerifier, ServerCa};
use crate::trust_store::{self, milliseconds};

/// The protocol that a host without a certificate asks for (ALPN).
pub(crate) const JOIN_TOKEN: &[u8] = b"tanist-welcome/1";
/// The ALPN protocol of a host that has a shared secret instead of a join token.
pub(crate) const SHARED_SECRET: &[u8] = b"tanist-secret/1";
/// The ALPN protocol of a member whose certificate has expired. It may only ask for a new one.
pub(crate) const RENEWAL: &[u8] = b"tanist-renewal/1";

/// The holder of a certificate, which determines the messages that it may send.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Principal {
    /// A member, with all the rights of an agent.
    #[display("node '{_0}'")]
    Node(NodeId),
    /// A proxy, which may only subscribe and request password verifiers and relays.
    #[display("proxy '{_0}'")]
    Proxy(NodeId),
}

/// This host's certificate and trusted CAs. `refresh` updates all clones and the TLS configurations derived
/// from them, but does not affect established connections.
#[derive(Clone)]
pub struct Identity {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    /// For connections to PostgreSQL.
    database: Arc<ClientConfig>,
    server_ca: Option<Arc<ServerCa>>,
    /// For joining hosts, which have no certificate yet.
    pub(crate) join_server: Arc<ServerConfig>,
    /// For the protocol `RENEWAL`.
    pub(crate) renewal_server: Arc<ServerConfig>,
    files: Arc<IdentityFiles>,
    newest: CertResolver,
    bearer: Principal,
}

#[derive(Debug)]
struct IdentityFiles {
    ca: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

impl Identity {
    pub fn load(ca: &Path, certificate: &Path, key: &Path) -> Result<Self, PeersError> {
        let files = IdentityFiles { ca: ca.into(), certificate: certificate.into(), key: key.into() };
        let material = files.read()?;
        let bearer = required_principal(&material, certificate)?;
        let newest = CertResolver::new(material);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let server = || {
            ServerConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&[&rustls::version::TLS13])
                .map_err(material_error)
        };
        let mut mutual_tls = server()?
            .with_client_cert_verifier(Arc::new(newest.clone()))
            .with_cert_resolver(Arc::new(newest.clone()));
        // A resumed session would skip verification against the current CAs.
        mutual_tls.session_storage = Arc::new(NoServerSessionStorage {});
        let mut renewal_server = server()?
            .with_client_cert_verifier(Arc::new(IgnoringExpiry(newest.clone())))
            .with_cert_resolver(Arc::new(newest.clone()));
        renewal_server.session_storage = Arc::new(NoServerSessionStorage {});
        renewal_server.alpn_protocols = vec![RENEWAL.to_vec()];
        let mut join_server =
            server()?.with_no_client_auth().with_cert_resolver(Arc::new(ChainResolver(newest.clone())));
        join_server.alpn_protocols = vec![JOIN_TOKEN.to_vec(), SHARED_SECRET.to_vec()];
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(material_error)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(newest.clone()))
            .with_client_cert_resolver(Arc::new(newest.clone()));
        let (server, client, join_server) = (Arc::new(mutual_tls), Arc::new(client), Arc::new(join_server));
        Ok(Self {
            server,
            database: client.clone(),
            server_ca: None,
            client,
            join_server,
            renewal_server: Arc::new(renewal_server),
            files: Arc::new(files),
            newest,
            bearer,
        })
    }

    /// Also trusts PostgreSQL servers whose certificate the CA in `file` has signed. After an error,
    /// `refresh` tries the file again.
    pub fn trust_servers_of(&mut self, file: &Path) -> Result<(), PeersError> {
        let ca = Arc::new(ServerCa::new(file));
        let either = EitherCaVerifier(self.newest.clone(), ca.clone());
        Arc::make_mut(&mut self.database).dangerous().set_certificate_verifier(Arc::new(either));
        load(self.server_ca.insert(ca))
    }

    /// Reloads the files and returns whether they changed. If they are invalid or name another principal,
    /// this fails and the previous certificates stay in use.
    pub fn refresh(&self) -> Result<bool, PeersError> {
        // An unusable file leaves the last good CA in force.
        let _ = self.server_ca.as_deref().map(load);
        let material = self.files.read()?;
        let bearer = required_principal(&material, &self.files.certificate)?;
        if bearer != self.bearer {
            let why = format!("the certificate was issued to {bearer}, but this is {}", self.bearer);
            return Err(file_error(&self.files.certificate, why));
        }
        Ok(self.newest.replace(material))
    }

    /// For TLS to the cluster's PostgreSQL servers.
    #[must_use]
    pub fn connector(&self) -> tokio_rustls::TlsConnector {
        tokio_rustls::TlsConnector::from(self.database.clone())
    }

    /// A copy that presents a new certificate with this common name to PostgreSQL. Its key exists only in memory.
    pub fn as_database_client(
        &self,
        ca: &CertificateAuthority,
        common_name: &str,
    ) -> Result<Self, PeersError> {
        let issued = ca.issue_to_client(common_name)?;
        let certificate =
            CertificateDer::from_pem_slice(issued.certificate.as_bytes()).map_err(material_error)?;
        let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).map_err(material_error)?;
        let mut database = (*self.database).clone();
        let own = CertifiedKey::from_der(vec![certificate], key, database.crypto_provider())
            .map_err(material_error)?;
        database.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
        database.resumption = rustls::client::Resumption::disabled();
        Ok(Self { database: Arc::new(database), ..self.clone() })
    }

    /// The certificate and key in force, for other listeners of this host.
    #[must_use]
    pub fn certified_key(&self) -> Arc<CertifiedKey> {
        self.newest.certified_key()
    }

    #[must_use]
    pub fn certificate_file(&self) -> &Path {
        &self.files.certificate
    }

    #[must_use]
    pub fn bearer(&self) -> &Principal {
        &self.bearer
    }
}

impl IdentityFiles {
    fn read(&self) -> Result<TlsMaterial, PeersError> {
        let with = |own| TlsMaterial::new(chain(&self.ca)?, own, || read_key(&self.key));
        let read = chain(&self.certificate).and_then(with);
        // If `certs::save_pair` was interrupted, recover the certificate from the key file.
        match (read, chain(&self.key)) {
            (Err(why), Ok(beside)) => {
                let material = with(beside).map_err(|_| why)?;
                let pem = trust_store::sections(&certs::read(&self.key)?, "CERTIFICATE").concat();
                certs::write(&self.certificate, &pem, 0o644)?;
                Ok(material)
            }
            (read, _) => read,
        }
    }
}

fn required_principal(material: &TlsMaterial, path: &Path) -> Result<Principal, PeersError> {
    let why = "the certificate does not identify a Tanist member or proxy";
    principal_of(material.certificate()).ok_or_else(|| file_error(path, why))
}

/// The validity period of the first certificate in `path`, in Unix milliseconds.
pub fn validity_ms(path: &Path) -> Result<(u64, u64), PeersError> {
    validity_of(&chain(path)?[0])
}

fn validity_of(certificate: &CertificateDer<'_>) -> Result<(u64, u64), PeersError> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(material_error)?;
    let validity = parsed.validity();
    Ok((milliseconds(validity.not_before.timestamp()), milliseconds(validity.not_after.timestamp())))
}

/// The earliest expiry of the certificates in `path`, in Unix milliseconds.
pub fn ends_ms(path: &Path) -> Result<u64, PeersError> {
    let all: Vec<_> = chain(path)?.iter().map(validity_of).collect::<Result<_, _>>()?;
    Ok(all.into_iter().map(|(_, until)| until).min().unwrap_or(0))
}

/// Reads the certificates in a file. Fails if there are none.
pub fn chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, PeersError> {
    let pem = text_file::read_pem(path).map_err(|e| file_error(path, e))?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let all = all.map_err(|e| file_error(path, e))?;
    if all.is_empty() { Err(file_error(path, "the file contains no certificate")) } else { Ok(all) }
}

/// Reads a certificate chain and its key. Fails if they do not match.
pub fn certified_key(certificate: &Path, key: &Path) -> Result<CertifiedKey, PeersError> {
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    CertifiedKey::from_der(chain(certificate)?, read_key(key)?, &provider).map_err(material_error)
}

/// Validates the operator's CA file for PostgreSQL servers. If a certificate and key are given, also checks
/// that they match, and that the certificate is currently valid and signed by that CA.
pub fn check_server_ca(file: &Path, pair: Option<(&PathBuf, &PathBuf)>) -> Result<(), PeersError> {
    let ca = ServerCa::new(file);
    load(&ca)?;
    let Some((certificate, key)) = pair else { return Ok(()) };
    let own = certified_key(certificate, key)?.cert;
    ca.verify(&own[0], &own[1..], UnixTime::now()).map_err(material_error)
}

fn load(ca: &ServerCa) -> Result<(), PeersError> {
    ca.load(chain(&ca.file)?).map_err(material_error)
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, PeersError> {
    let pem = text_file::read_pem(path).map_err(|e| file_error(path, e))?;
    // The parser's error may quote a line of the key.
    PrivateKeyDer::from_pem_slice(&pem)
        .map_err(|_| file_error(path, "the file contains no unencrypted private key in PEM format"))
}

/// The principal that a certificate names. If it names both kinds, the less privileged proxy applies.
pub(crate) fn principal_of(certificate: &CertificateDer<'_>) -> Option<Principal> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok()??;
    let named = |suffix: &str| {
        names.value.general_names.iter().find_map(|name| match name {
            x509_parser::extensions::GeneralName::DNSName(dns) => NodeId::new(dns.strip_suffix(suffix)?).ok(),
            _ => None,
        })
    };
    named(PROXY_SUFFIX).map(Principal::Proxy).or_else(|| named(NODE_SUFFIX).map(Principal::Node))
}

/// The member that a certificate names; `None` for a proxy's certificate.
pub(crate) fn node_of(certificate: &CertificateDer<'_>) -> Option<NodeId> {
    match principal_of(certificate)? {
        Principal::Node(node) => Some(node),
        Principal::Proxy(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certs::CertificateAuthority;

    #[test]
    fn proxy_certificate_common_name_has_a_suffix_so_it_cannot_pose_as_a_database_role() {
        let name = NodeId::new("postgres").unwrap();
        let (_, request) = crate::certs::request(&name).unwrap();
        let text = CertificateAuthority::create("shop").unwrap().answer_proxy(&name, &request).unwrap();
        let (_, pem) = x509_parser::pem::parse_x509_pem(text.as_bytes()).unwrap();
        assert_eq!(pem.parse_x509().unwrap().subject().to_string(), "CN=postgres.proxy.tanist");
        assert_eq!(principal_of(&CertificateDer::from(pem.contents)), Some(Principal::Proxy(name)));
    }

    #[test]
    fn expiry_is_read_from_a_certificate() {
        let dir = tempfile::tempdir().unwrap();
        CertificateAuthority::create("x").unwrap().save(dir.path()).unwrap();
        let ends = ends_ms(&dir.path().join("ca.crt")).unwrap();
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
        assert!(u128::from(ends) > now, "{ends}");
        assert!(ends_ms(&dir.path().join("ca.key")).is_err());
    }
}
