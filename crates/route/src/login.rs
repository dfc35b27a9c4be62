//! Decides how a pool logs in to its servers, and which clients may use the resulting connections.
//!
//! A pool logs in with the secret of its latest client, or without one through the server's agent. The server therefore
//! checks neither invariant, and this module must:
//!
//! 1. A client reaches only the role that it authenticated as ([`ClientLogin::may_use`]).
//! 2. After backends of the pool were terminated, a client continues only if it could log in again
//!    ([`LostConnections`], [`ClientLogin::needs_recheck`]).
//!
//! `S` is a secret for server logins, and `P` a password that a directory server has accepted.

mod client;
mod lost;

use alloc::sync::Arc;
use core::time::Duration;

use cluster::Time;

pub use self::client::{ClientLogin, Identity, RoleProof};
pub use self::lost::LostConnections;

/// How long a pool uses the agent before it tries a direct login again.
const DIRECT_RETRY: Duration = Duration::from_secs(60);

/// How the proxy has checked the client that supplied a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verification {
    /// Not against the role's verifier in the cluster, so the pool always logs in with the secret.
    None,
    /// Against that verifier. If a server rejects the secret, the password has changed since.
    Verifier,
    /// Also against the cluster's rules, which may select another method for the proxy's own address.
    Rules,
    /// Also by a certificate that names the user. The server reports the lack of one as a wrong password.
    Certificate,
}

/// Why a server refused a direct login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    WrongPassword,
    /// The rule for the proxy's address has a method that the secret does not suit.
    OtherMethod,
    /// Any other error of SQLSTATE class 28.
    Unauthorized,
}

/// The way of a login to the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Route {
    Direct,
    /// Through the agent, because the password has changed.
    Outdated,
    /// Through the agent, because the pool has no secret that the server accepts from the proxy's address.
    Detour,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Path {
    Direct,
    Outdated,
    BlockedSince(Time),
}

/// Whether the pool has had a client that a server checked, and which therefore supplied no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Delegation {
    None,
    Agent,
    /// The agent does not trust this proxy, so logins wait for a directory server.
    Directory,
}

/// What to do with a new connection, given the role that it has reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleVerdict<S> {
    Accept(Arc<RoleProof<S>>),
    /// Look up the user's verifier, and pass whether this secret fits to [`PoolLogin::verified`].
    Verify(S),
    /// Close the connection, and log in again.
    Retry,
    /// The name belongs to another role than the one that the clients authenticated as.
    Replaced,
}

/// The login state of one pool.
#[derive(Clone, PartialEq, Eq, Hash, derive_more::Debug)]
#[debug("PoolLogin")]
pub struct PoolLogin<S, P> {
    secret: Option<S>,
    /// When `secret` last changed.
    secret_since: Time,
    verification: Verification,
    /// The last secret that was replaced or rejected. A client can still authenticate with it while a cached verifier
    /// is stale, so it never qualifies for a login through the agent.
    retired: Option<S>,
    path: Path,
    delegation: Delegation,
    password: Option<P>,
    role: Option<Arc<RoleProof<S>>>,
    /// Another OID that a direct login has reached, and when it was first seen.
    candidate: Option<(u32, Time)>,
}

impl<S, P> Default for PoolLogin<S, P> {
    fn default() -> Self {
        Self {
            secret: None,
            secret_since: Time::default(),
            verification: Verification::None,
            retired: None,
            path: Path::Direct,
            delegation: Delegation::None,
            password: None,
            role: None,
            candidate: None,
        }
    }
}

impl<S: Clone + Eq, P> PoolLogin<S, P> {
    pub fn secret(&self) -> Option<&S> {
        self.secret.as_ref()
    }

    pub fn password(&self) -> Option<&P> {
        self.password.as_ref()
    }

    /// Whether no client has supplied a way to log in.
    pub fn is_empty(&self) -> bool {
        self.secret.is_none() && self.delegation == Delegation::None
    }

    pub fn needs_directory(&self) -> bool {
        self.delegation == Delegation::Directory
    }

    /// Whether new connections are relayed by an agent.
    pub fn is_relayed(&self) -> bool {
        self.path != Path::Direct || self.is_only_delegated()
    }

    fn is_only_delegated(&self) -> bool {
        self.secret.is_none() && self.delegation != Delegation::None
    }

    /// Whether a client that no server has checked may join the pool. If no server login would test its secret either,
    /// that must be the role's current one.
    pub fn admits(&self, secret: Option<&S>, verification: Verification) -> bool {
        if self.delegation == Delegation::None && !matches!(self.path, Path::BlockedSince(_)) {
            return true;
        }
        verification != Verification::None && secret.is_some() && secret != self.retired.as_ref()
    }

    pub fn retired(&self) -> Option<&S> {
        self.retired.as_ref()
    }

    /// Records that the primary has this secret again. An MD5 hash has no salt, and returns with its password.
    pub fn reinstate(&mut self, secret: &S) {
        self.retired.take_if(|retired| retired == secret);
    }

    /// Records the secret of a client that has logged in. Returns whether it differs from the previous one.
    pub fn present(&mut self, secret: S, verification: Verification, now: Time) -> bool {
        let is_new = self.secret.as_ref() != Some(&secret);
        let supersedes = is_new || self.path == Path::Outdated;
        if supersedes && self.retired.as_ref() != Some(&secret) {
            self.retired.clone_from(&self.secret);
        }
        if is_new {
            (self.secret, self.secret_since) = (Some(secret), now);
        }
        if self.path == Path::Outdated {
            self.path = Path::Direct;
        }
        self.verification = verification;
        is_new
    }

    /// Records a client that a server has admitted as the role `oid`. Returns whether that replaces another role.
    pub fn delegate(&mut self, oid: Option<u32>, password: Option<P>, now: Time) -> bool {
        let known = self.role.as_ref().map(|role| role.oid);
        let is_replaced = known.is_some() && oid.is_some() && known != oid;
        if is_replaced {
            *self = Self { role: self.role.take(), secret_since: now, ..Self::default() };
        }
        if let Some(oid) = oid.filter(|_| known != oid) {
            self.set_role(oid, now);
        }
        if password.is_some() {
            self.password = password;
        }
        self.delegation = self.delegation.max(Delegation::Agent);
        is_replaced
    }

    /// Records that an agent has required the directory password.
    pub fn require_directory(&mut self) {
        self.delegation = Delegation::Directory;
    }

    /// The route on which a login begins. A rejected secret is not tried again: failures would fill the server's log,
    /// and some extensions lock the role.
    pub fn first_route(&self, now: Time) -> Route {
        match self.path {
            _ if self.is_only_delegated() => Route::Detour,
            Path::BlockedSince(since) if now.since(since) < DIRECT_RETRY => Route::Detour,
            Path::Outdated => Route::Outdated,
            Path::Direct | Path::BlockedSince(_) => Route::Direct,
        }
    }

    /// The route to try after a refusal on `route`. Call this on the state in which the login began.
    pub fn next_route(&self, route: Route, refusal: Refusal) -> Option<Route> {
        use Verification::{Certificate, Rules, Verifier};
        match (route, refusal, self.verification) {
            (Route::Detour, ..) => None,
            (Route::Direct, Refusal::WrongPassword, Verifier | Rules) if self.retired != self.secret => {
                Some(Route::Outdated)
            }
            (_, Refusal::OtherMethod, Rules | Certificate) | (_, Refusal::WrongPassword, Certificate) => {
                Some(Route::Detour)
            }
            _ if self.delegation != Delegation::None => Some(Route::Detour),
            _ => None,
        }
    }

    /// Records that a login which began at `begun` has succeeded on `route`.
    pub fn logged_in(&mut self, route: Route, begun: Time) {
        let has_same_secret = self.secret_since <= begun;
        match route {
            Route::Direct => {
                if has_same_secret && self.retired == self.secret {
                    self.retired = None;
                }
                if self.path != Path::Outdated {
                    self.path = Path::Direct;
                }
            }
            Route::Outdated if has_same_secret => self.path = Path::Outdated,
            Route::Detour if self.first_route(begun) != Route::Detour => {
                self.path = Path::BlockedSince(begun)
            }
            Route::Outdated | Route::Detour => {}
        }
    }

    /// Records that the agent did not relay a login. The next one is direct, which shows whether the server is down.
    pub fn not_relayed(&mut self) {
        self.path = Path::Direct;
    }

    /// Judges the role `oid`, which a login that began at `begun` has reached on `route`.
    pub fn reached(&mut self, oid: u32, route: Route, begun: Time, now: Time) -> RoleVerdict<S> {
        if let Some(known) = self.role.as_ref().filter(|known| known.oid == oid) {
            return RoleVerdict::Accept(known.clone());
        }
        let is_first = self.role.is_none();
        if self.is_overtaken(begun) {
            return RoleVerdict::Retry;
        }
        match (route, &self.secret) {
            (Route::Direct, _) if is_first => RoleVerdict::Accept(self.set_role(oid, now)),
            (Route::Direct, _) => self.confirm(oid, begun, now),
            (Route::Detour, Some(secret)) => RoleVerdict::Verify(secret.clone()),
            // A directory or a certificate has vouched for the name, whichever role has it.
            (Route::Detour, None) if is_first => RoleVerdict::Accept(self.set_role(oid, now)),
            (Route::Detour | Route::Outdated, _) => RoleVerdict::Replaced,
        }
    }

    /// Continues after [`RoleVerdict::Verify`]. A secret that fitted before and after the login belongs to its role.
    pub fn verified(&mut self, oid: u32, fits: bool, begun: Time, now: Time) -> RoleVerdict<S> {
        match self.reached(oid, Route::Detour, begun, now) {
            RoleVerdict::Verify(_) if fits => RoleVerdict::Accept(self.set_role(oid, now)),
            RoleVerdict::Verify(_) => RoleVerdict::Replaced,
            other => other,
        }
    }

    /// Whether the secret or the role has changed since `begun`.
    fn is_overtaken(&self, begun: Time) -> bool {
        self.secret_since > begun || self.role.as_ref().is_some_and(|role| role.since > begun)
    }

    /// PostgreSQL looks up the user name twice: for the password, and later for the session. A login with one role's
    /// password can thus reach another role that has just taken its name. A changed OID therefore counts only for a
    /// login that began after it was seen.
    fn confirm(&mut self, oid: u32, begun: Time, now: Time) -> RoleVerdict<S> {
        self.candidate.take_if(|(other, _)| *other != oid);
        let (_, seen) = *self.candidate.get_or_insert((oid, now));
        if self.verification != Verification::None && seen >= begun {
            return RoleVerdict::Retry;
        }
        RoleVerdict::Accept(self.set_role(oid, now))
    }

    fn set_role(&mut self, oid: u32, now: Time) -> Arc<RoleProof<S>> {
        let proof = RoleProof { oid, since: now, is_first: self.role.is_none(), secret: self.secret.clone() };
        self.candidate = None;
        self.role.insert(Arc::new(proof)).clone()
    }
}
