//! Requests and responses for certificates, trusted CAs and secret rotation.

use std::collections::BTreeMap;
use std::path::PathBuf;

pub use documents::expiry::FileExpiry;
use peers::{Contents, Expiry};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response of `GET /v1/certificates`: each member's certificate, or the error from querying that member.
pub type MemberCertificates = BTreeMap<String, Result<HostCertificate, String>>;

/// A member's certificate and trusted CAs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostCertificate {
    /// Expiry time in Unix milliseconds.
    pub until_ms: u64,
    /// Fingerprint of the issuing CA; empty if the member does not trust that CA.
    pub by: String,
    /// The CAs that the member trusts.
    #[serde(rename = "believed")]
    pub trusted_cas: Vec<TrustedCa>,
    /// Whether a rotation of passwords and token is unfinished, so the member still accepts the old ones.
    #[serde(default)]
    pub replaces_secrets: bool,
}

/// A trusted certificate authority (CA).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrustedCa {
    /// SHA-256 fingerprint of the CA certificate, in lowercase hexadecimal.
    pub print: String,
    /// Name of the CA.
    pub name: String,
    /// Expiry time in Unix milliseconds.
    pub until_ms: u64,
    /// Whether the member has the CA's private key.
    pub signs: bool,
}

/// Reads the expiry of the file of each setting that is set. Unusable files are skipped.
#[must_use]
pub fn read_expiries(files: &[(&str, Option<&PathBuf>, Contents)]) -> Vec<FileExpiry> {
    let read = |&(setting, path, contents): &(&str, Option<&PathBuf>, Contents)| {
        Some(file_expiry(setting, Expiry::of_file(path?, contents)?))
    };
    files.iter().filter_map(read).collect()
}

#[must_use]
pub fn file_expiry(setting: &str, Expiry { ends_ms, warn_from_ms }: Expiry) -> FileExpiry {
    FileExpiry { setting: setting.into(), ends_ms, warn_from_ms }
}

/// A request to rotate certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RotateCertificatesBody {
    /// Also replace the CA.
    pub authority: bool,
    /// Stop trusting the old CA, even if proxies still use certificates that it issued.
    pub finish: bool,
}

/// A request to replace the passwords of Tanist's roles and the cluster's token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RotateSecretsBody {
    /// Leave the superuser's password unchanged.
    pub keep_superuser: bool,
}

/// The error code of an unfinished secret rotation. Repeating the request resumes it.
pub const ROTATION_INCOMPLETE: &str = "TAN0666";

/// Credentials and connection settings for a standalone proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProxyCertificate {
    /// The proxy's certificate, in PEM format.
    pub certificate: String,
    /// The proxy's private key, in PEM format.
    pub key: String,
    /// The CA certificates to trust, in PEM format.
    pub authorities: String,
    /// Addresses of the agents that the proxy subscribes to.
    pub agents: Vec<String>,
    /// Whether the proxy connects to PostgreSQL with TLS.
    pub server_tls: bool,
    /// In an RDS cluster, the path of the RDS root certificates on the observers.
    #[serde(default)]
    pub rds_ca: Option<String>,
}
