//! Reads certificates: PEM files, a client's name, and the hash that SCRAM binds to.

use std::fmt::Display;
use std::path::Path;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use sha2::{Digest as _, Sha256, Sha384, Sha512};

mod client_checks;
mod host;
pub mod verify;
mod version1;

/// The certificates in a PEM file, which must contain at least one.
pub fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let certs = CertificateDer::pem_slice_iter(&read_pem(path)?).collect::<Result<Vec<_>, _>>();
    let certs = certs.map_err(|e| in_file(path, &e))?;
    if certs.is_empty() { Err(in_file(path, &"the file contains no certificate")) } else { Ok(certs) }
}

/// A certificate chain and its private key. Unlike rustls's own loader, this accepts X.509 version 1.
///
/// # Errors
/// A file is unusable, or the key does not belong to the certificate.
pub fn read_with_key(cert: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, String> {
    let chain = read_chain(cert)?;
    let private = PrivateKeyDer::from_pem_slice(&read_pem(key)?).map_err(|e| in_file(key, &e))?;
    let private = provider.key_provider.load_private_key(private).map_err(|e| in_file(key, &e))?;
    let (_, parsed) = x509_parser::parse_x509_certificate(&chain[0]).map_err(|e| in_file(cert, &e))?;
    if private.public_key().is_some_and(|public| public.as_ref() != parsed.public_key().raw) {
        return Err(in_file(cert, &format!("the certificate does not match the key in '{}'", key.display())));
    }
    Ok(CertifiedKey::new(chain, private))
}

fn read_pem(path: &Path) -> Result<Vec<u8>, String> {
    text_file::read_pem(path).map_err(|e| in_file(path, &e))
}

/// Prefixes an error message with the file's path.
pub fn in_file(path: &Path, why: &dyn Display) -> String {
    format!("'{}': {why}", path.display())
}

/// The first common name, as in PostgreSQL; empty if there is none that is text. `None` if it contains a zero byte.
#[must_use]
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let first = parsed.subject().iter_common_name().next();
    let name = first.and_then(|name| name.as_str().ok()).unwrap_or_default();
    if name.contains('\0') { None } else { Some(name.to_string()) }
}

/// The `tls-server-end-point` channel binding data (RFC 5929): the certificate hashed with its signature's
/// hash function, or with SHA-256 in place of MD5 and SHA-1. `None` for other signatures, such as Ed25519 and
/// RSA-PSS.
#[must_use]
pub fn end_point(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    match parsed.signature_algorithm.algorithm.to_id_string().as_str() {
        // MD5 and SHA-1 with RSA, SHA-1 with ECDSA, SHA-256 with either.
        "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.10045.4.1"
        | "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.3.2" => Some(Sha256::digest(certificate).to_vec()),
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => Some(Sha384::digest(certificate).to_vec()),
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => Some(Sha512::digest(certificate).to_vec()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_name_and_channel_binding_hash_are_extracted() {
        let authority = peers::certs::CertificateAuthority::create("shop").expect("an authority");
        let issued =
            authority.issue_to_proxy(&cluster::NodeId::new("clerk").expect("a name")).expect("a certificate");
        let certificate = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).expect("valid input");
        assert_eq!(common_name(&certificate).as_deref(), Some("clerk"));
        // Signed with ECDSA and SHA-256.
        assert_eq!(end_point(&certificate), Some(Sha256::digest(&certificate).to_vec()));
        assert_eq!(common_name(&CertificateDer::from(vec![0x30, 0x82])), None);
        assert_eq!(end_point(&CertificateDer::from(vec![])), None);
    }
}
