//! The checks of a client's certificate that OpenSSL makes for PostgreSQL, and that rustls omits.

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;

use super::version1::{Algorithms, INTERMEDIATES_MAX, check_validity, is_signed_by, parse};

/// Refuses a certificate that was issued for another purpose, such as encrypting mail.
pub fn check_purpose(leaf: &X509Certificate<'_>) -> Result<(), CertificateError> {
    let is_for_logins = leaf.extensions().iter().all(|extension| match extension.parsed_extension() {
        ParsedExtension::KeyUsage(usage) => usage.digital_signature() || usage.key_agreement(),
        ParsedExtension::NSCertType(kind) => kind.ssl_client(),
        _ => true,
    });
    if is_for_logins { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
}

/// Refuses a certificate below one of the `trusted` CAs that has expired. rustls ignores the dates of those.
pub fn check_issuer_dates(
    leaf: &X509Certificate<'_>,
    sent: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
    now: UnixTime,
    algorithms: Algorithms<'_>,
) -> Result<(), CertificateError> {
    let (valid, expired): (Vec<_>, Vec<_>) =
        trusted.iter().filter_map(parse).partition(|ca| check_validity(ca, now).is_ok());
    if expired.is_empty() {
        return Ok(());
    }
    let sent: Vec<_> = sent.iter().take(INTERMEDIATES_MAX).filter_map(parse).collect();
    let mut current = leaf;
    let mut is_trusted = false;
    for _ in 0..INTERMEDIATES_MAX {
        let has_issued = |ca: &X509Certificate<'_>| {
            ca.subject() == current.issuer() && is_signed_by(current, ca, algorithms)
        };
        if let Some(issuer) = valid.iter().find(|ca| has_issued(ca)) {
            if issuer.subject() == issuer.issuer() {
                return Ok(());
            }
            is_trusted = true;
            current = issuer;
        } else if expired.iter().any(has_issued) {
            return Err(CertificateError::Expired);
        } else if is_trusted {
            return Ok(());
        } else {
            current = sent
                .iter()
                .find(|ca| ca.is_ca() && check_validity(ca, now).is_ok() && has_issued(ca))
                .ok_or(CertificateError::UnknownIssuer)?;
        }
    }
    Err(CertificateError::UnknownIssuer)
}
