//! When certificates and revocation lists expire, and from when that is reported.

use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::time::ASN1Time;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::trust_store::milliseconds;

const DAY_MS: u64 = 86_400_000;
const NOTICE_MS: u64 = 28 * DAY_MS;

/// What a PEM file holds.
#[derive(Clone, Copy, Debug)]
pub enum Contents {
    /// A certificate and its intermediate CAs, all of which must be valid.
    Chain,
    /// Trusted CAs. Only the last to expire counts, because a replaced one often stays in the file.
    Authorities,
    RevocationLists,
}

/// Both times are in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    pub ends_ms: u64,
    pub warn_from_ms: u64,
}

impl Expiry {
    /// `None` if the file is unusable, which the code that loads it reports.
    #[must_use]
    pub fn of_file(path: &Path, contents: Contents) -> Option<Self> {
        let pem = text_file::read_pem(path).ok()?;
        let certificates = CertificateDer::pem_slice_iter(&pem).map_while(Result::ok);
        let lists = CertificateRevocationListDer::pem_slice_iter(&pem).map_while(Result::ok);
        match contents {
            Contents::Chain => certificates.filter_map(|der| Self::of_certificate(&der)).min(),
            Contents::Authorities => certificates.filter_map(|der| Self::of_certificate(&der)).max(),
            Contents::RevocationLists => lists.filter_map(|der| Self::of_list(&der)).min(),
        }
    }

    pub(crate) fn of_certificate(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        Some(Self::new(parsed.validity().not_before, parsed.validity().not_after))
    }

    fn of_list(der: &CertificateRevocationListDer<'_>) -> Option<Self> {
        let (_, list) = parse_x509_crl(der).ok()?;
        Some(Self::new(list.last_update(), list.next_update()?))
    }

    fn new(from: ASN1Time, until: ASN1Time) -> Self {
        let ends_ms = milliseconds(until.timestamp());
        let lifetime_ms = ends_ms.saturating_sub(milliseconds(from.timestamp()));
        // A program that renews short-lived files usually does so when a third of their lifetime remains.
        let notice_ms = NOTICE_MS.min(lifetime_ms / 4);
        Self { ends_ms, warn_from_ms: ends_ms.saturating_sub(notice_ms) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_ends_with_its_first_certificate_and_a_set_of_cas_with_its_last() {
        let until = |month, day| {
            let mut params = rcgen::CertificateParams::default();
            params.not_before = rcgen::date_time_ymd(1970, 1, 1);
            params.not_after = rcgen::date_time_ymd(1970, month, day);
            params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        let days = |contents| {
            Expiry::of_file(file.path(), contents).map(|e| (e.warn_from_ms / DAY_MS, e.ends_ms / DAY_MS))
        };
        assert_eq!(days(Contents::Chain), None);
        std::fs::write(file.path(), until(5, 1) + &until(1, 5)).unwrap();
        assert_eq!(days(Contents::Chain), Some((3, 4)));
        assert_eq!(days(Contents::Authorities), Some((92, 120)));
        assert_eq!(days(Contents::RevocationLists), None);
    }
}
