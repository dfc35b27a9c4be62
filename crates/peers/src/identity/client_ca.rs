//! Reads the operator's CAs and revocation lists for database clients. They are never trusted between agents.
//!
//! The agent and the proxy both validate the files here, so that PostgreSQL and the proxy accept the same ones.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use itertools::Itertools as _;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, RootCertStore};
use x509_parser::extensions::ParsedExtension;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::time::ASN1Time;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::trust_store::sections;

/// The limit on the combinations of the generations of all CAs.
const VERIFIERS_MAX: usize = 64;

/// The lists of the CAs with one name, by the identifier of the key that signed them.
type Generations = BTreeMap<Option<Vec<u8>>, CertificateRevocationListDer<'static>>;

#[derive(Debug)]
pub struct ClientAuthorities {
    /// The certificates and the lists, without anything else that the files contain.
    pub pem: String,
    /// They trust only the self-signed roots, as PostgreSQL does, so that an intermediate CA can be revoked.
    ///
    /// rustls selects a list by its issuer's name, which a CA keeps when it gets a new key. Each verifier therefore has
    /// one list for each name. A list of another generation has the wrong signature, and admits nobody.
    verifiers: Vec<Arc<dyn ClientCertVerifier>>,
    /// The other certificates, which clients need not send.
    intermediates: Vec<CertificateDer<'static>>,
    /// Describes a list that has expired. All certificates of its CA are refused.
    pub expired: Option<String>,
}

impl ClientAuthorities {
    /// # Errors
    /// A file is unreadable or malformed, there is no root, or a CA does not have exactly one list.
    pub fn read(ca: &Path, crl: Option<&Path>) -> Result<Self, String> {
        let (mut pem, mut issuers, mut expired) =
            (String::new(), BTreeMap::<String, Generations>::new(), None);
        let certificates: Vec<CertificateDer<'static>> = read_blocks(ca, "CERTIFICATE", &mut pem)?;
        if let Some(crl) = crl {
            let lists = read_blocks::<CertificateRevocationListDer<'static>>(crl, "X509 CRL", &mut pem)?;
            for der in &lists {
                let (_, list) = parse_x509_crl(der).map_err(|why| in_file(crl, why))?;
                let issuer = list.issuer().to_string();
                let generations = issuers.entry(issuer.clone()).or_default();
                let is_repeated = generations.insert(signing_key(&list), der.clone()).is_some();
                let is_ambiguous = generations.len() > 1 && generations.contains_key(&None);
                if is_repeated || is_ambiguous {
                    return Err(in_file(
                        crl,
                        format!(
                            "there is more than one list from \"{issuer}\", and no authorityKeyIdentifier tells them apart"
                        ),
                    ));
                }
                if let Some(end) = list.next_update().filter(|end| *end < ASN1Time::now()) {
                    expired =
                        Some(in_file(crl, format!("the revocation list of \"{issuer}\" expired on {end}")));
                }
            }
        }
        let (mut roots, mut intermediates) = (RootCertStore::empty(), Vec::new());
        for der in &certificates {
            let (_, parsed) = parse_x509_certificate(der).map_err(|why| in_file(ca, why))?;
            if let Some(crl) = crl.filter(|_| !issuers.contains_key(&parsed.subject().to_string())) {
                return Err(in_file(
                    crl,
                    format!("there is no revocation list from \"{}\"", parsed.subject()),
                ));
            }
            if parsed.subject() == parsed.issuer() {
                roots.add(der.clone()).map_err(|why| in_file(ca, why))?;
            } else {
                intermediates.push(der.clone());
            }
        }
        if roots.is_empty() {
            return Err(in_file(ca, "the file contains no self-signed root certificate"));
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
        let (mut verifiers, file) = (Vec::new(), crl.unwrap_or(ca));
        for lists in
            issuers.values().map(|generations| generations.values().cloned()).multi_cartesian_product()
        {
            if verifiers.len() == VERIFIERS_MAX {
                return Err(in_file(
                    file,
                    "too many CAs have several generations; remove those that have expired",
                ));
            }
            let built = builder.clone().with_crls(lists).enforce_revocation_expiration().build();
            verifiers.push(built.map_err(|why| {
                in_file(file, format!("{why}; only complete lists of version 2 are supported"))
            })?);
        }
        Ok(Self { pem, verifiers, intermediates, expired })
    }

    /// Verifies a client's certificate. `sent` are the other certificates of the client.
    pub fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let chain = [sent, &self.intermediates].concat();
        let mut outcome = Err(CertificateError::UnknownIssuer.into());
        for verifier in &self.verifiers {
            outcome = verifier.verify_client_cert(leaf, &chain, now);
            if matches!(outcome, Ok(_) | Err(rustls::Error::InvalidCertificate(CertificateError::Revoked))) {
                break;
            }
        }
        outcome
    }
}

fn signing_key(list: &CertificateRevocationList<'_>) -> Option<Vec<u8>> {
    list.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
        _ => None,
    })
}

/// Decodes the PEM blocks with this `label`, of which there must be at least one, and appends them to `pem`.
fn read_blocks<T: PemObject>(path: &Path, label: &str, pem: &mut String) -> Result<Vec<T>, String> {
    let bytes = text_file::read_pem(path).map_err(|why| in_file(path, why))?;
    let text = String::from_utf8_lossy(&bytes);
    let blocks = sections(&text, label);
    // OpenSSL is stricter about white space, and PostgreSQL does not start with a file that it cannot read.
    let lines = blocks.iter().flat_map(|block| block.split(['\r', '\n'])).map(str::trim);
    let clean: String = lines.filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect();
    pem.push_str(&clean);
    let decoded = T::pem_slice_iter(clean.as_bytes()).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if decoded.is_empty() || decoded.len() != text.matches(&format!("-----BEGIN {label}-----")).count() {
        return Err(in_file(path, format!("expected complete PEM blocks of the type {label}")));
    }
    Ok(decoded)
}

fn in_file(path: &Path, why: impl Display) -> String {
    format!("'{}': {why}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certs::CertificateAuthority;

    #[test]
    fn every_ca_needs_exactly_one_complete_list() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] = ["own", "other"].map(|name| CertificateAuthority::create(name).unwrap());
        own.save(dir.path()).unwrap();
        let (list, crl) = (own.empty_crl().unwrap(), dir.path().join("ca.crl"));
        for (text, is_valid) in [
            (format!("{}{}", own.key(), list.replace('\n', "\r\n")), true),
            (String::new(), false),
            (list.repeat(2), false),
            (format!("{list}{}", &list[..100]), false),
            (other.empty_crl().unwrap(), false),
        ] {
            std::fs::write(&crl, &text).unwrap();
            let read = ClientAuthorities::read(&dir.path().join("ca.crt"), Some(&crl));
            assert_eq!(
                read.ok().map(|all| all.pem),
                is_valid.then(|| format!("{}{list}", own.certificate()))
            );
        }
    }
}
