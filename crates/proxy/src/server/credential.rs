//! The credentials with which the proxy logs in to servers.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use api::hba::HbaRule;
use api::verifier::RoleLogin;
use cluster::Time;
use route::login::{PoolLogin, RoleProof};
use wire::scram::client::Credential;
use wire::scram::{Keys, Verifier};

/// A secret with which the proxy can log in to a server on behalf of a client.
#[derive(Clone, PartialEq, Eq)]
pub enum ServerCredential {
    Password(Vec<u8>),
    /// The keys recovered from a client's SCRAM proof.
    Keys(Keys),
    /// The stored MD5 hash.
    Md5(String),
}

/// A password that a server has accepted under an `ldap`, `pam` or `radius` rule.
pub struct RulePassword {
    pub rule: Box<HbaRule>,
    /// `None` once a server has rejected it.
    pub value: tokio::sync::Mutex<Option<Vec<u8>>>,
    /// Held while a connected client presents it again.
    pub recheck: tokio::sync::Mutex<()>,
}

/// The result of a login in which a server has checked a client.
pub struct ServerCheck {
    /// The OID of the role, unless the login ended after authentication.
    pub role: Option<u32>,
    /// `None` for a `cert` rule.
    pub password: Option<Arc<RulePassword>>,
}

/// All clients with the same credential share one copy.
pub type SharedCredential = Arc<ServerCredential>;
pub type PoolCredential = PoolLogin<SharedCredential, Arc<RulePassword>>;
pub type ConnectionRole = Arc<RoleProof<SharedCredential>>;

/// The clock of [`route::login`].
pub fn now() -> Time {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    Time(START.elapsed())
}

impl RulePassword {
    /// Whether both have the same rule and password. One that is being presented counts as different.
    pub fn is_same(&self, other: &Self) -> bool {
        let (Ok(own), Ok(others)) = (self.value.try_lock(), other.value.try_lock()) else { return false };
        self.rule == other.rule && *own == *others
    }
}

impl ServerCredential {
    #[must_use]
    pub fn fits(&self, role: &RoleLogin) -> bool {
        let Some(stored) = &role.password else { return false };
        match (self, Verifier::parse(stored)) {
            (Self::Password(password), Ok(verifier)) => verifier.matches_password(&prepared(password)),
            (Self::Keys(keys), Ok(verifier)) => verifier.fits(keys),
            (Self::Md5(hash), _) => hash == stored,
            (_, Err(_)) => false,
        }
    }

    #[must_use]
    pub fn for_scram(&self) -> Option<Credential> {
        match self {
            Self::Password(password) => Some(Credential::Password(prepared(password))),
            Self::Keys(keys) => Some(Credential::Keys(keys.clone())),
            Self::Md5(_) => None,
        }
    }

    #[must_use]
    pub fn for_md5(&self, user: &[u8], salt: [u8; wire::md5::SALT_BYTES]) -> Option<String> {
        match self {
            Self::Password(password) => Some(wire::md5::response(user, password, salt)),
            Self::Md5(stored) => wire::md5::response_from_stored(stored, salt),
            Self::Keys(_) => None,
        }
    }
}

/// Applies SASLprep. As in libpq, a password that it rejects is used unchanged.
pub fn prepared(password: &[u8]) -> Vec<u8> {
    let text = std::str::from_utf8(password).ok();
    let prepared = text.and_then(|text| stringprep::saslprep(text).ok());
    prepared.map_or_else(|| password.to_vec(), |p| p.into_owned().into_bytes())
}
