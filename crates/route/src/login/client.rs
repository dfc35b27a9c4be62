//! What one client has proven, and the connections that this entitles it to.

use cluster::Time;

/// The role of a server connection, and how the pool came to know it.
#[derive(PartialEq, Eq, Hash, derive_more::Debug)]
#[debug("role {oid}")]
pub struct RoleProof<S> {
    pub(super) oid: u32,
    /// A time at which this role had replaced all earlier ones of its name.
    pub(super) since: Time,
    /// The pool knows of no earlier role.
    pub(super) is_first: bool,
    /// A secret of this role.
    pub(super) secret: Option<S>,
}

/// What ties a client to a role.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Identity<S> {
    /// Only the name: the client is trusted, or the configuration forces the user.
    Name,
    Secret(S),
    /// A server has admitted the client, as the role with this OID unless that login ended early.
    Checked(Option<u32>),
}

/// The login of one client.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ClientLogin<S> {
    identity: Identity<S>,
    /// The OID of the role that the client has used.
    role: Option<u32>,
    began: Time,
    checked: Time,
}

impl<S: Eq> ClientLogin<S> {
    /// `began` precedes every lookup on which the authentication relied. The client decides how long it takes.
    pub fn new(identity: Identity<S>, began: Time) -> Self {
        let role = if let Identity::Checked(oid) = identity { oid } else { None };
        Self { identity, role, began, checked: began }
    }

    /// Whether the client may use a connection of this role. Ask `needs_recheck` first.
    pub fn may_use(&mut self, proof: &RoleProof<S>) -> bool {
        if self.role == Some(proof.oid) {
            return true;
        }
        let is_own = match &self.identity {
            Identity::Name => true,
            Identity::Secret(secret) if proof.secret.as_ref() == Some(secret) => true,
            Identity::Secret(_) | Identity::Checked(_) => {
                self.role.is_none() && (proof.is_first || self.began >= proof.since)
            }
        };
        if is_own {
            self.role = Some(proof.oid);
        }
        is_own
    }

    /// Whether the login must be checked again before the client uses a connection of this role. `terminated` is when
    /// the pool last found that it has lost a backend.
    pub fn needs_recheck(&self, terminated: Time, proof: Option<&RoleProof<S>>) -> bool {
        if self.checked < terminated {
            return true;
        }
        // A login that is older than the pool's first role may belong to a role that the pool has never seen.
        let (None, Identity::Secret(secret), Some(proof)) = (self.role, &self.identity, proof) else {
            return false;
        };
        proof.is_first && self.checked < proof.since && proof.secret.as_ref() != Some(secret)
    }

    /// Records that a check which began at `began` has passed.
    pub fn rechecked(&mut self, began: Time) {
        self.checked = began;
    }
}
