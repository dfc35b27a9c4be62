//! The `[api]` and `[postgres_tls]` tables of a host's configuration: how clients reach the API and the server.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Access to one agent's API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ApiAccess {
    /// Refuse tokens that arrive from other hosts without TLS.
    pub require_tls: bool,
    /// A file with a read-only token. If set, everything but the health checks needs a token.
    pub read_token_file: Option<PathBuf>,
    /// The operator's certificate chain for HTTPS, PEM; by default the member's own certificate is used.
    pub cert: Option<PathBuf>,
    /// Its key, PEM.
    pub key: Option<PathBuf>,
}

impl ApiAccess {
    /// Whether nothing is set. The table is then not written, so that older versions can read the file.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn check(&self) -> Result<(), &'static str> {
        check_files(self.cert.as_ref(), self.key.as_ref(), self.read_token_file.as_ref())
    }
}

/// The operator's own certificate on PostgreSQL's port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PostgresTls {
    /// The CA that signs the certificates of all members' servers, PEM.
    pub ca: PathBuf,
    /// The certificate chain of this host's server, PEM; by default the member's own certificate is used.
    pub cert: Option<PathBuf>,
    /// Its key, PEM.
    pub key: Option<PathBuf>,
}

impl PostgresTls {
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        check_files(self.cert.as_ref(), self.key.as_ref(), Some(&self.ca))
    }
}

fn check_files(
    cert: Option<&PathBuf>,
    key: Option<&PathBuf>,
    other: Option<&PathBuf>,
) -> Result<(), &'static str> {
    if cert.is_some() != key.is_some() {
        return Err("cert and key must be set together");
    }
    let mut files = [cert, key, other].into_iter().flatten();
    if files.all(|file| file.is_absolute()) { Ok(()) } else { Err("file names must be absolute paths") }
}
