//! The cluster's CA and the certificates that it issues.
//!
//! A member's certificate has two names: `NODE.node.tanist` identifies the member, and the shared
//! `peer.tanist` lets a client connect before it knows which member is at an address. A proxy's certificate
//! has only `PROXY.proxy.tanist` and is valid only for client authentication, so a proxy cannot pose as an
//! agent.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cluster::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertificateSigningRequestParams,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData,
};
use x509_parser::extensions::ParsedExtension;

use crate::error::{PeersError, file_error, material_error};

/// The name that every node certificate has.
pub const COMMON_NAME: &str = "peer.tanist";
pub(crate) const NODE_SUFFIX: &str = ".node.tanist";
pub(crate) const PROXY_SUFFIX: &str = ".proxy.tanist";

const DAY: Duration = Duration::from_secs(86_400);
/// Applications keep copies of the CA, so it cannot be replaced without an operator. It therefore outlasts the cluster.
const CA_VALIDITY: Duration = DAY.saturating_mul(36_524);
/// Holders renew their certificates before this time has passed.
const CERTIFICATE_VALIDITY: Duration = DAY.saturating_mul(365);
/// Certificates are backdated, because another host's clock may be behind.
const BACKDATE: Duration = DAY;

/// Generates an ECDSA key on P-256. The library's default, P-384, would make every handshake slower.
pub(crate) fn generate_key() -> Result<KeyPair, PeersError> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(material_error)
}

/// A certificate authority: its certificate and key, both PEM.
#[derive(Clone)]
pub struct CertificateAuthority {
    certificate: String,
    key: String,
}

/// A certificate and its key, both PEM.
#[derive(Clone)]
pub struct IssuedCertificate {
    pub certificate: String,
    /// The key; keep it in a file of mode 0600.
    pub key: String,
}

fn set_validity(params: &mut CertificateParams, validity: Duration) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    // Certificate times have a resolution of one second.
    let at = |t: Duration| epoch + Duration::from_secs(t.as_secs());
    (params.not_before, params.not_after) = (at(now.saturating_sub(BACKDATE)), at(now + validity));
}

/// Generates a private key and a signing request, both in PEM. The key never leaves this host.
pub fn request(node: &NodeId) -> Result<(String, String), PeersError> {
    let key = generate_key()?;
    let mut params = CertificateParams::new(Vec::<String>::new()).map_err(material_error)?;
    params.distinguished_name.push(DnType::CommonName, node.to_string());
    let asked = params.serialize_request(&key).and_then(|r| r.pem()).map_err(material_error)?;
    Ok((key.serialize_pem(), asked))
}

impl CertificateAuthority {
    #[must_use]
    pub fn new(certificate: String, key: String) -> Self {
        Self { certificate, key }
    }

    pub fn create(cluster: &str) -> Result<Self, PeersError> {
        let key = generate_key()?;
        let mut params = CertificateParams::new(Vec::<String>::new()).map_err(material_error)?;
        // Each CA needs a unique name, because certificates identify their issuer by name.
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        params.distinguished_name.push(DnType::CommonName, format!("tanist {cluster} {since:x}"));
        set_validity(&mut params, CA_VALIDITY);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(material_error)?.pem();
        Ok(Self { certificate, key: key.serialize_pem() })
    }

    /// The CA certificate in PEM, which every member needs.
    #[must_use]
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// The CA's private key in PEM. Its holder can admit members.
    #[must_use]
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Issues a member's certificate that is also valid for the server names in `hosts`.
    pub fn issue(&self, node: &NodeId, hosts: &[String]) -> Result<IssuedCertificate, PeersError> {
        let key = generate_key()?;
        let certificate =
            self.sign(node, node_names(node, hosts), both_uses(), &key, CERTIFICATE_VALIDITY)?;
        Ok(IssuedCertificate { certificate, key: key.serialize_pem() })
    }

    /// Issues a member's certificate, in PEM, for a signing request. Only the key is taken from the request,
    /// never a name. Fails if the request or its signature is invalid.
    pub fn answer(&self, node: &NodeId, hosts: &[String], asked: &str) -> Result<String, PeersError> {
        let asked = CertificateSigningRequestParams::from_pem(asked).map_err(material_error)?;
        self.sign(node, node_names(node, hosts), both_uses(), &asked.public_key, CERTIFICATE_VALIDITY)
    }

    /// Issues a proxy's client certificate, which gives none of a member's rights. It outlasts the CA, because the
    /// proxy's files may be read-only. Renewal would be no safer, since a stolen key could renew too.
    pub fn issue_to_proxy(&self, proxy: &NodeId) -> Result<IssuedCertificate, PeersError> {
        let names = vec![format!("{proxy}{PROXY_SUFFIX}")];
        let key = generate_key()?;
        let certificate =
            self.sign(proxy, names, vec![ExtendedKeyUsagePurpose::ClientAuth], &key, CA_VALIDITY)?;
        Ok(IssuedCertificate { certificate, key: key.serialize_pem() })
    }

    /// Issues a certificate, in PEM, for the signing request of a proxy that renews it with the proxy secret.
    pub fn answer_proxy(&self, proxy: &NodeId, request: &str) -> Result<String, PeersError> {
        let request = CertificateSigningRequestParams::from_pem(request).map_err(material_error)?;
        // The suffix keeps a proxy from impersonating a role: the proxy chooses its own name, and a `cert`
        // rule in pg_hba.conf treats the common name as a role name.
        let name = format!("{proxy}{PROXY_SUFFIX}");
        self.sign(
            &name,
            vec![name.clone()],
            vec![ExtendedKeyUsagePurpose::ClientAuth],
            &request.public_key,
            CERTIFICATE_VALIDITY,
        )
    }

    /// Issues a client certificate for PostgreSQL. It names neither a member nor a proxy, so no agent accepts it.
    pub(crate) fn issue_to_client(&self, common_name: &str) -> Result<IssuedCertificate, PeersError> {
        let key = generate_key()?;
        let certificate = self.sign(
            &common_name,
            Vec::new(),
            vec![ExtendedKeyUsagePurpose::ClientAuth],
            &key,
            CERTIFICATE_VALIDITY,
        )?;
        Ok(IssuedCertificate { certificate, key: key.serialize_pem() })
    }

    /// A revocation list that revokes nothing, in PEM. A server that checks such lists needs one from every CA.
    pub fn empty_crl(&self) -> Result<String, PeersError> {
        let (_, pem) =
            x509_parser::pem::parse_x509_pem(self.certificate.as_bytes()).map_err(material_error)?;
        let own = pem.parse_x509().map_err(material_error)?;
        let key_id = own.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(KeyIdMethod::PreSpecified(id.0.to_vec())),
            _ => None,
        });
        let params = CertificateRevocationListParams {
            this_update: own.validity().not_before.to_datetime(),
            next_update: own.validity().not_after.to_datetime(),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: key_id.unwrap_or(KeyIdMethod::Sha256),
        };
        let key = KeyPair::from_pem(&self.key).map_err(material_error)?;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, key).map_err(material_error)?;
        params.signed_by(&issuer).and_then(|list| list.pem()).map_err(material_error)
    }

    fn sign(
        &self,
        who: &impl std::fmt::Display,
        names: Vec<String>,
        uses: Vec<ExtendedKeyUsagePurpose>,
        key: &impl PublicKeyData,
        validity: Duration,
    ) -> Result<String, PeersError> {
        let mut params = CertificateParams::new(names).map_err(material_error)?;
        params.distinguished_name.push(DnType::CommonName, who.to_string());
        params.extended_key_usages = uses;
        // RFC 5280 requires this, and Python checks it from version 3.13 on.
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, validity);
        let own = KeyPair::from_pem(&self.key).map_err(material_error)?;
        let issuer = Issuer::from_ca_cert_pem(&self.certificate, own).map_err(material_error)?;
        Ok(params.signed_by(key, &issuer).map_err(material_error)?.pem())
    }

    /// Writes `ca.crt` (readable) and `ca.key` (0600) into `dir`.
    pub fn save(&self, dir: &Path) -> Result<(), PeersError> {
        write(&dir.join("ca.crt"), &self.certificate, 0o644)?;
        write(&dir.join("ca.key"), &self.key, 0o600)
    }
}

fn node_names(node: &NodeId, hosts: &[String]) -> Vec<String> {
    let own = [format!("{node}{NODE_SUFFIX}"), COMMON_NAME.to_string()];
    own.into_iter().chain(hosts.iter().cloned()).collect()
}

fn both_uses() -> Vec<ExtendedKeyUsagePurpose> {
    vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
}

impl IssuedCertificate {
    /// Writes `node.crt` and `node.key` (0600) into `dir`.
    pub fn save(&self, dir: &Path) -> Result<(), PeersError> {
        self.save_as(dir, "node")
    }

    /// Writes `NAME.crt` and `NAME.key` (0600) into `dir`.
    pub fn save_as(&self, dir: &Path, name: &str) -> Result<(), PeersError> {
        write(&dir.join(format!("{name}.crt")), &self.certificate, 0o644)?;
        write(&dir.join(format!("{name}.key")), &self.key, 0o600)
    }
}

/// Writes a certificate and its key. The key file gets a copy of the certificate, so that a matching pair
/// survives a crash between the two writes.
pub fn save_pair(to: &Path, key_to: &Path, certificate: &str, key: &str) -> Result<(), PeersError> {
    write(key_to, &format!("{key}{certificate}"), 0o600)?;
    write(to, certificate, 0o644)
}

pub(crate) fn read(path: &Path) -> Result<String, PeersError> {
    text_file::read(path).map_err(|e| file_error(path, e))
}

/// Replaces a file atomically and durably.
pub(crate) fn write(path: &Path, text: &str, mode: u32) -> Result<(), PeersError> {
    let file = |e: std::io::Error| file_error(path, e);
    let mut beside = path.as_os_str().to_owned();
    beside.push(".new");
    let beside = Path::new(&beside);
    // A temporary file left by a crash may have a different mode.
    let _ = fs::remove_file(beside);
    let mut out = OpenOptions::new().write(true).create_new(true).mode(mode).open(beside).map_err(file)?;
    out.write_all(text.as_bytes()).and_then(|()| out.sync_all()).map_err(file)?;
    fs::rename(beside, path).map_err(file)?;
    let dir = path.parent().unwrap_or(Path::new("/"));
    fs::File::open(dir).and_then(|d| d.sync_all()).map_err(file)
}
