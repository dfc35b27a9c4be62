//! Verifies X.509 version 1 certificates, which OpenSSL accepts and rustls cannot parse.
//!
//! `openssl x509 -req` issued them by default before OpenSSL 3.2. Only the peer's own certificate, and a root, may be
//! of version 1. A chain with a restriction that is not evaluated here, such as a name constraint, is rejected.

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::der_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::x509::X509Version;

/// The most intermediate certificates that a peer may send.
pub const INTERMEDIATES_MAX: usize = 8;

pub type Algorithms<'a> = &'a [&'static dyn SignatureVerificationAlgorithm];

/// What a certificate is used for.
#[derive(Clone, Copy, Debug)]
pub enum CertificateUsage {
    Server,
    Client,
}

/// Parses a certificate of any version.
pub fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
    rest.is_empty().then_some(parsed)
}

/// Parses a certificate if it is of version 1.
pub fn parse_if_version1<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse(der).filter(|parsed| parsed.version() == X509Version::V1 && parsed.extensions().is_empty())
}

/// Checks that `leaf` was issued by one of `roots`, directly or through `intermediates`.
pub fn verify_chain(
    leaf: &X509Certificate<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &[CertificateDer<'_>],
    (usage, now): (CertificateUsage, UnixTime),
    algorithms: Algorithms<'_>,
) -> Result<(), CertificateError> {
    check_validity(leaf, now)?;
    let intermediates: Vec<_> = intermediates.iter().take(INTERMEDIATES_MAX).filter_map(parse).collect();
    let roots: Vec<_> = roots.iter().filter_map(parse).collect();
    let mut current = leaf;
    for depth in 0..=intermediates.len() {
        let issued = |issuer: &&X509Certificate<'_>| {
            issuer.subject().as_raw() == current.issuer().as_raw()
                && check_validity(issuer, now).is_ok()
                && issuer.extensions().iter().all(|extension| permits(extension, usage, depth))
                && is_signed_by(current, issuer, algorithms)
        };
        if roots
            .iter()
            .filter(|root| root.is_ca() || root.version() == X509Version::V1)
            .any(|root| issued(&root))
        {
            return Ok(());
        }
        current =
            intermediates.iter().filter(|c| c.is_ca()).find(issued).ok_or(CertificateError::UnknownIssuer)?;
    }
    Err(CertificateError::UnknownIssuer)
}

/// Checks that `now` is within a certificate's validity period.
pub fn check_validity(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (now, validity) = (i64::try_from(now.as_secs()).unwrap_or(i64::MAX), certificate.validity());
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// Whether the message's signature is valid for the signer's public key and the given algorithm.
pub fn has_signed(
    signer: &X509Certificate<'_>,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = signer.public_key();
    field(key.raw, 0) == Some(algorithm.public_key_alg_id().as_ref())
        && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
}

pub fn is_signed_by(
    subject: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
    algorithms: Algorithms<'_>,
) -> bool {
    let named = field(subject.as_raw(), 1);
    let (message, signature) = (subject.tbs_certificate.as_ref(), &subject.signature_value.data);
    let mut candidates = algorithms.iter().filter(|a| named == Some(a.signature_alg_id().as_ref()));
    candidates.any(|algorithm| has_signed(issuer, *algorithm, message, signature))
}

/// Whether an issuer's extension allows a chain with `depth` intermediate certificates below that issuer.
fn permits(extension: &X509Extension<'_>, usage: CertificateUsage, depth: usize) -> bool {
    match extension.parsed_extension() {
        ParsedExtension::BasicConstraints(basic) => {
            basic.path_len_constraint.is_none_or(|most| depth as u64 <= u64::from(most))
        }
        ParsedExtension::KeyUsage(key_usage) => key_usage.key_cert_sign(),
        ParsedExtension::ExtendedKeyUsage(extended) => match usage {
            CertificateUsage::Server => extended.server_auth,
            CertificateUsage::Client => extended.client_auth,
        },
        ParsedExtension::NameConstraints(_) | ParsedExtension::ParseError { .. } => false,
        _ => !extension.critical,
    }
}

/// The contents of the field at `index` of a DER sequence.
fn field(sequence: &[u8], index: usize) -> Option<&[u8]> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    for _ in 0..index {
        rest = Any::from_der(rest).ok()?.0;
    }
    Some(Any::from_der(rest).ok()?.1.data)
}
