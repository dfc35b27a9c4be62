//! The credentials with which the proxy logs in to servers.

use std::sync::Arc;
use std::time::Instant;

use api::hba::HbaRule;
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
}

/// The result of a login in which a server has checked a client.
pub struct ServerCheck {
    /// The OID of the role, unless the login ended after authentication.
    pub role: Option<String>,
    /// `None` for a `cert` rule.
    pub password: Option<Arc<RulePassword>>,
}

/// Which refusals of a direct login make a pool use the server's agent instead.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Detour {
    /// None, because the client has not passed both the cluster's rules and its verifier.
    #[default]
    Never,
    /// The rule for the proxy's address has another authentication method.
    OtherMethod,
    /// Also a failed password, which is how the server reports that the proxy's certificate does not name the
    /// user. The client's certificate did.
    OtherName,
}

/// The credential of a pool, which the last client to log in has supplied.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("PoolCredential")]
pub struct PoolCredential {
    pub value: Option<ServerCredential>,
    /// Whether the client authenticated as the pool's user against the cluster's SCRAM verifier. If so, a
    /// server's rejection of this credential means that the password has changed. Only in that case can the
    /// proxy log in through the server's agent instead.
    pub is_verified: bool,
    /// Whether a server has rejected the credential, and a login relayed by its agent has succeeded instead.
    pub is_outdated: bool,
    /// The last credential that was replaced or rejected. A client can still authenticate with it while the
    /// cached verifier is stale, so it never qualifies for a login through the agent.
    pub retired: Option<ServerCredential>,
    /// The OID of the role at the last confirmed login. A login relayed by an agent must not reach another role
    /// of the same name.
    pub role: Option<String>,
    /// Another OID that a direct login has reached, and when it was first seen.
    pub unconfirmed_role: Option<(String, Instant)>,
    /// When a client first presented this credential.
    pub since: Option<Instant>,
    /// Clients that logged in before this time authenticated as an earlier role that had the same name.
    pub role_since: Option<Instant>,
    /// Whether no login has confirmed `role` since the credential changed.
    pub is_role_stale: bool,
    pub detour: Detour,
    /// When a direct login last failed in a way that `detour` or `is_delegated` permits to avoid.
    pub blocked: Option<Instant>,
    /// Whether the pool has had a client that a server checked, and which therefore supplied no `value`.
    pub is_delegated: bool,
    /// The password of the last such client.
    pub password: Option<Arc<RulePassword>>,
    /// Whether an agent has required `password`, so that logins may wait for a directory server.
    pub needs_directory: bool,
}

impl PoolCredential {
    /// Records the credential of a client that has logged in.
    pub fn replace(&mut self, value: ServerCredential, is_verified: bool) {
        let previous = self.value.replace(value);
        self.is_role_stale |= previous != self.value;
        if self.retired != self.value && (self.is_outdated || previous != self.value) {
            self.retired = previous;
        }
        (self.is_verified, self.is_outdated) = (is_verified, false);
    }

    /// Records a client that a server has checked. Returns whether the name now belongs to another role.
    pub fn admit(&mut self, check: ServerCheck) -> bool {
        let is_replaced = self.role.is_some() && check.role.is_some() && self.role != check.role;
        if is_replaced {
            *self = Self { role_since: Some(Instant::now()), ..Self::default() };
        }
        self.role = check.role.or(self.role.take());
        self.password = check.password.or(self.password.take());
        self.is_delegated = true;
        is_replaced
    }

    /// Whether a client that no server has checked may join the pool. If no server login would test its
    /// credential either, that must be `verified` against the role's current password.
    pub fn admits(&self, verified: Option<&ServerCredential>) -> bool {
        let needs_no_password = self.is_delegated || self.blocked.is_some();
        !needs_no_password || verified.is_some() && verified != self.retired.as_ref()
    }

    /// Whether a relayed login may establish `role`, because no direct login will.
    pub fn awaits_role(&self) -> bool {
        self.blocked.is_some() && self.is_role_stale || self.is_delegated && self.role.is_none()
    }

    /// Whether new connections are relayed by an agent.
    pub fn is_relayed(&self) -> bool {
        self.is_outdated || self.blocked.is_some() || self.is_delegated && self.value.is_none()
    }

    /// Whether a direct login that began at `begun` proves that the credential belongs to the role `oid`.
    ///
    /// PostgreSQL looks up the user name twice: for the password, and later for the session. A login with one
    /// role's password can thus reach another role that has just taken its name. A changed OID therefore counts
    /// only for a login that began after it was seen.
    pub fn confirm_role(&mut self, oid: &str, begun: Instant) -> bool {
        if !self.is_verified || self.role.as_ref().is_none_or(|known| known == oid) {
            return true;
        }
        self.unconfirmed_role.take_if(|(other, _)| other != oid);
        self.unconfirmed_role.get_or_insert_with(|| (oid.to_string(), Instant::now())).1 < begun
    }

    /// Records the OID of the role that a confirmed login has reached.
    pub fn set_role(&mut self, oid: String) {
        if self.role.as_ref().is_some_and(|former| *former != oid) {
            self.role_since = self.since;
        }
        (self.role, self.is_role_stale) = (Some(oid), false);
    }

    /// Whether a login through the server's agent is allowed when the server rejects the credential.
    pub fn may_relay(&self) -> bool {
        self.is_verified && self.retired != self.value && self.detour != Detour::OtherName
    }
}

impl ServerCredential {
    #[must_use]
    pub fn fits(&self, verifier: &Verifier) -> bool {
        match self {
            Self::Password(password) => verifier.matches_password(&prepared(password)),
            Self::Keys(keys) => verifier.fits(keys),
            Self::Md5(_) => false,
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

#[cfg(test)]
mod tests {
    #[test]
    fn a_login_that_overlaps_the_replacement_of_its_role_does_not_confirm_the_new_role() {
        let mut pool = super::PoolCredential { is_verified: true, ..Default::default() };
        let before = super::Instant::now();
        assert!(pool.confirm_role("1", before));
        pool.set_role("1".into());
        assert_eq!(["2", "2", "1"].map(|oid| pool.confirm_role(oid, before)), [false, false, true]);
        assert!(pool.confirm_role("2", super::Instant::now() + std::time::Duration::from_millis(1)));
    }

    #[test]
    fn a_pool_without_passwords_admits_only_clients_with_the_current_verifier() {
        let [old, new] = ["a", "b"].map(|key| super::ServerCredential::Md5(key.to_string()));
        let mut pool = super::PoolCredential { retired: Some(old.clone()), ..Default::default() };
        assert!(pool.admits(None));
        pool.admit(super::ServerCheck { role: None, password: None });
        assert_eq!([None, Some(&old), Some(&new)].map(|shown| pool.admits(shown)), [false, false, true]);
    }

    #[test]
    fn a_login_with_a_former_password_is_not_relayed() {
        let mut pool = super::PoolCredential::default();
        for (key, is_outdated, relays) in [
            ("a", false, true),
            ("a", false, true),
            ("a", true, false),
            ("a", false, false),
            ("b", false, true),
            ("c", false, true),
            ("b", false, false),
        ] {
            pool.is_outdated = is_outdated;
            pool.replace(super::ServerCredential::Md5(key.to_string()), true);
            assert_eq!(pool.may_relay(), relays, "{key} {is_outdated}");
        }
    }
}
