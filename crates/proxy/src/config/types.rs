//! The value types of settings: keywords and passwords.

use route::PoolingMode;
use serde::Deserialize;

/// What becomes of a reader whose replica does not show in time what it must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LateReplicaPolicy {
    /// It is sent to the leader.
    Leader,
    /// Its statement fails (57014).
    Fail,
}

/// `PoolingMode`, as it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PoolMode {
    /// Until the client leaves.
    Session,
    /// Until its transaction ends.
    Transaction,
    /// Until its statement ends.
    Statement,
}

impl From<PoolMode> for PoolingMode {
    fn from(mode: PoolMode) -> Self {
        match mode {
            PoolMode::Session => Self::Session,
            PoolMode::Transaction => Self::Transaction,
            PoolMode::Statement => Self::Statement,
        }
    }
}

/// What may be read from a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReadConsistency {
    /// What it has. One that is cut off with this proxy, and was replaced, may show old data for some seconds.
    Relaxed,
    /// What was acknowledged before the statement came in, always; it waits while nobody can say so.
    Strict,
}

/// Where the secrets are that clients are asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AuthKind {
    /// With the cluster's servers.
    Cluster,
    File,
    /// With a server, which is asked by a query for those that are not in the file.
    Query,
    /// Nowhere: clients are not asked for a password.
    Trust,
}

/// How a client proves itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, strum::EnumString)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "lowercase")]
pub enum AuthMethod {
    /// Not at all.
    Trust,
    /// It can't.
    Reject,
    /// By SCRAM.
    #[serde(rename = "scram-sha-256")]
    #[strum(serialize = "scram-sha-256")]
    Scram,
    /// By MD5; by SCRAM, if its secret is a verifier for that.
    Md5,
    /// By its password in clear.
    Password,
    /// By the name in its certificate.
    Cert,
    /// By the user that its process runs as; unix sockets only.
    Peer,
}

impl AuthMethod {
    /// Whether it asks for something that only a secret can tell right from wrong.
    #[must_use]
    pub fn needs_secrets(self) -> bool {
        match self {
            Self::Scram | Self::Md5 | Self::Password => true,
            Self::Trust | Self::Reject | Self::Cert | Self::Peer => false,
        }
    }
}

/// A password; it is never shown.
#[derive(Clone, PartialEq, Eq, Deserialize, derive_more::Debug)]
#[debug("(a password)")]
#[serde(transparent)]
pub struct Password(pub(crate) String);

/// Whether clients must show a certificate. One that is shown must be good, whatever this says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientCertMode {
    /// They may.
    #[default]
    Optional,
    /// They must, so they must speak TLS as well.
    Required,
}

/// The values of libpq's `sslmode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, strum::Display, strum::EnumString)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case", ascii_case_insensitive)]
pub enum SslMode {
    /// No TLS.
    #[default]
    Disable,
    /// No TLS, unless the server rejects the login without it.
    Allow,
    /// TLS, unless the server does not offer it or rejects the login with it.
    Prefer,
    /// TLS; the certificate is not verified.
    Require,
    /// TLS; the certificate must be issued by a trusted root.
    VerifyCa,
    /// As `VerifyCa`, and the certificate must name the host.
    VerifyFull,
}

impl SslMode {
    /// Whether the server's certificate is verified.
    #[must_use]
    pub fn verifies(self) -> bool {
        matches!(self, Self::VerifyCa | Self::VerifyFull)
    }
}

/// The shutdown mode that SIGTERM selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SigtermMode {
    /// Disconnect each client between transactions, and all remaining clients after 30 s.
    Drain,
    /// Wait until every client has disconnected, as PgBouncer does.
    WaitForClients,
}
