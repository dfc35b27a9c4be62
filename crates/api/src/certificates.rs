//! Certificates of the members, and whom they believe: answers and bodies.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/certificates`: each member's, or why it is not known.
pub type MemberCertificates = BTreeMap<String, Result<HostCertificate, String>>;

/// One member's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostCertificate {
    /// Good until then, Unix milliseconds.
    pub until_ms: u64,
    /// The print of the authority that signed it; empty: none that the host believes.
    pub by: String,
    /// Whom the host believes.
    pub believed: Vec<TrustedCa>,
    /// Its passwords and its token are being replaced, and the old ones are good there still.
    #[serde(default)]
    pub replaces_secrets: bool,
}

/// An authority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TrustedCa {
    /// SHA-256 of its certificate, lower-case hexadecimal.
    pub print: String,
    /// Its name.
    pub name: String,
    /// Good until then, Unix milliseconds.
    pub until_ms: u64,
    /// Its key is on this host.
    pub signs: bool,
}

/// `POST /v1/certificates/rotate`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RotateCertificatesBody {
    /// Also a new authority.
    pub authority: bool,
    /// Believe the old authority no longer, although proxies may have certificates of it.
    pub finish: bool,
}

/// `POST /v1/secrets/rotate`: new passwords for Tanist's own roles, and a new token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RotateSecretsBody {
    /// Not for the superuser.
    pub keep_superuser: bool,
}

/// The code of a refusal that says: secrets are half way to being replaced, and the same request
/// goes on from there.
pub const ROTATION_INCOMPLETE: &str = "TAN0666";

/// `POST /v1/certificates/proxy/{name}`: what a proxy on a host of its own needs, PEM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProxyCertificate {
    /// Its certificate.
    pub certificate: String,
    /// Its key.
    pub key: String,
    /// Whom it believes.
    pub authorities: String,
    /// The agents that it follows.
    pub agents: Vec<String>,
    /// Whether servers are asked for by TLS.
    pub server_tls: bool,
    /// Over RDS: the file in which observers have its root certificates.
    #[serde(default)]
    pub rds_ca: Option<String>,
}
