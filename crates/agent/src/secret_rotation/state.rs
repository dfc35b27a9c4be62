//! What a member knows of the cluster's secrets, and how that may change. Thinks only.
//!
//! ```text
//!   old ──offered──▶ old, and new ──using──▶ new, and old ──forgetting──▶ new
//! ```
//! Nobody goes a step before everybody has gone the one before it ([`super::steps`]). So whatever a
//! member uses, every other one knows.

use cluster::NodeId;
use postgres::secrets::Password;
use postgres::{Result as Done, Secrets};
use serde::{Deserialize, Serialize};

use crate::base::digest;

/// By which sets are told apart, and nothing can be learnt: a digest of its random passwords.
pub type SetDigest = String;

/// What all members have in common and nobody else may know. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretSet {
    /// Passwords of superuser, replication, rewind and monitor.
    passwords: [String; 4],
    pub token: String,
}

impl std::fmt::Debug for SecretSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "(secrets {:.8})", self.fingerprint())
    }
}

impl SecretSet {
    #[must_use]
    pub fn new(secrets: &Secrets, token: &str) -> Self {
        Self { passwords: secrets.reveal(), token: token.to_string() }
    }

    /// A fresh one; the superuser's password is that of `keep`, if any.
    ///
    /// # Errors
    /// Without randomness.
    pub fn generate(keep: Option<&Self>) -> Done<Self> {
        let mut new = Self::new(&Secrets::generate()?, Password::generate()?.reveal());
        if let Some(keep) = keep {
            new.passwords[0].clone_from(&keep.passwords[0]);
        }
        Ok(new)
    }

    /// The passwords.
    ///
    /// # Errors
    /// Where they are none.
    pub fn secrets(&self) -> Done<Secrets> {
        Secrets::revealed(&self.passwords)
    }

    /// Without what people may have changed on one host: the superuser's, and the token.
    #[must_use]
    pub fn fingerprint(&self) -> SetDigest {
        digest::sha256(self.passwords[1..].join("\n").as_bytes())
    }
}

/// The sets that a member knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownSecrets {
    /// The one that it uses.
    pub used: SecretSet,
    /// One more, that it takes as well.
    pub other: Option<AlternateSet>,
}

impl KnownSecrets {
    /// First the one in use.
    pub fn sets(&self) -> impl Iterator<Item = &SecretSet> {
        std::iter::once(&self.used).chain(self.other.as_ref().map(|o| &o.set))
    }

    /// Whether the superuser's password is replaced as well.
    #[must_use]
    pub fn replaces_superuser(&self) -> bool {
        self.other.as_ref().is_some_and(|o| o.set.passwords[0] != self.used.passwords[0])
    }
}

/// The set before or after the one in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlternateSet {
    pub set: SecretSet,
    /// It comes after.
    pub newer: bool,
}

/// What others may know of that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretsState {
    /// What is in use.
    pub uses: SetDigest,
    /// What is known besides, and whether it is newer.
    pub other: Option<(SetDigest, bool)>,
}

impl SecretsState {
    /// The newer set, if there is one.
    #[must_use]
    pub fn next(&self) -> Option<&SetDigest> {
        self.other.as_ref().filter(|(_, newer)| *newer).map(|(digest, _)| digest)
    }

    /// Whether an older one is good still.
    #[must_use]
    pub fn takes_older(&self) -> bool {
        self.older().is_some()
    }

    fn older(&self) -> Option<&SetDigest> {
        self.other.as_ref().filter(|(_, newer)| !newer).map(|(digest, _)| digest)
    }

    /// Whether it has `digest`, and has it for no old one.
    #[must_use]
    pub fn is_ready_for(&self, digest: &SetDigest) -> bool {
        self.uses == *digest || self.next() == Some(digest)
    }

    /// Whether secrets were replaced without it, seen from what the `leader` knows: while they are
    /// replaced with it, each of the two knows what the other uses.
    ///
    /// Say db3 is offered new ones, and dies. It is taken out, the others go on and forget the old
    /// ones, and it is let in again: it knows what the leader uses, but uses what nobody else takes.
    #[must_use]
    pub fn has_missed(&self, leader: &Self) -> bool {
        !self.knows(&leader.uses) || !leader.knows(&self.uses)
    }

    /// Whether old ones are good here that the `leader` has forgotten. Passes by itself for who takes part.
    #[must_use]
    pub fn takes_forgotten(&self, leader: &Self) -> bool {
        self.older().is_some_and(|old| !leader.knows(old))
    }

    fn knows(&self, digest: &SetDigest) -> bool {
        self.uses == *digest || self.other.as_ref().is_some_and(|(other, _)| other == digest)
    }
}

/// Whoever asked had an older snapshot, or there is another request beside it.
const CHANGED: &str = "the member's passwords changed concurrently";

impl KnownSecrets {
    /// What others may know.
    #[must_use]
    pub fn to_state(&self) -> SecretsState {
        let other = self.other.as_ref().map(|o| (o.set.fingerprint(), o.newer));
        SecretsState { uses: self.used.fingerprint(), other }
    }

    /// With `set` to come, if all still is as whoever offers it has seen it.
    ///
    /// # Errors
    /// In words; nothing changes then.
    pub fn offered(&self, set: SecretSet, seen: &SecretsState) -> Result<Self, String> {
        let state = self.to_state();
        if state.is_ready_for(&set.fingerprint()) {
            return Ok(self.clone());
        }
        // The old one has not been forgotten yet, and may be all that somebody has.
        if state != *seen || state.takes_older() {
            return Err(CHANGED.to_string());
        }
        Ok(Self { used: self.used.clone(), other: Some(AlternateSet { set, newer: true }) })
    }

    /// Using `digest`, and knowing what was in use.
    ///
    /// # Errors
    /// In words; nothing changes then.
    pub fn using(&self, digest: &SetDigest) -> Result<Self, String> {
        match &self.other {
            _ if self.used.fingerprint() == *digest => Ok(self.clone()),
            Some(AlternateSet { set, newer: true }) if set.fingerprint() == *digest => {
                let old = AlternateSet { set: self.used.clone(), newer: false };
                Ok(Self { used: set.clone(), other: Some(old) })
            }
            Some(_) | None => Err(CHANGED.to_string()),
        }
    }

    /// Knowing nothing older than `digest`, which it must use.
    ///
    /// # Errors
    /// In words; nothing changes then.
    pub fn forgetting(&self, digest: &SetDigest) -> Result<Self, String> {
        if self.used.fingerprint() != *digest {
            return Err(CHANGED.to_string());
        }
        Ok(Self { used: self.used.clone(), other: self.other.clone().filter(|o| o.newer) })
    }
}

/// What a member asked for that knows no good secrets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingFetch {
    /// Who was asked: nobody else may give them.
    pub of: NodeId,
    /// What it knew then: if that has changed, it was given something better.
    pub seen: SecretsState,
}

impl PendingFetch {
    /// All that `from` knows, in place of what was `known`: so whatever is under way goes on with us.
    ///
    /// # Errors
    /// In words; nothing changes then.
    pub fn given(
        &self,
        from: &NodeId,
        known: &KnownSecrets,
        theirs: KnownSecrets,
    ) -> Result<KnownSecrets, String> {
        if self.of == *from && self.seen == known.to_state() { Ok(theirs) } else { Err(CHANGED.to_string()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_asked_for_comes_too_late_where_something_better_has_come() {
        let [old, new] = std::array::from_fn(|_| SecretSet::generate(None).unwrap());
        let stale = KnownSecrets { used: SecretSet::generate(None).unwrap(), other: None };
        let leaders =
            KnownSecrets { used: new.clone(), other: Some(AlternateSet { set: old, newer: false }) };
        let [db1, db2] = ["db1", "db2"].map(|n| NodeId::new(n).unwrap());
        let wanted = PendingFetch { of: db1.clone(), seen: stale.to_state() };
        assert_eq!(wanted.given(&db1, &stale, leaders.clone()), Ok(leaders.clone()));
        assert!(wanted.given(&db2, &stale, leaders.clone()).is_err(), "another was asked");
        let since = stale.offered(new, &stale.to_state()).unwrap();
        assert!(wanted.given(&db1, &since, leaders).is_err(), "a set was offered since");
    }

    #[test]
    fn who_was_out_while_they_were_replaced_has_missed_it_and_who_takes_part_has_not() {
        let [old, new] = std::array::from_fn(|_| SecretSet::generate(None).unwrap());
        let before = KnownSecrets { used: old, other: None };
        let offered = before.offered(new.clone(), &before.to_state()).unwrap();
        let using = offered.using(&new.fingerprint()).unwrap();
        let after = using.forgetting(&new.fingerprint()).unwrap();
        let steps = [before, offered, using, after].map(|known| known.to_state());
        for (i, ours) in steps.iter().enumerate() {
            for (j, leaders) in steps.iter().enumerate() {
                assert_eq!(ours.has_missed(leaders), i.abs_diff(j) > 1, "{ours:?} {leaders:?}");
                assert_eq!(ours.takes_forgotten(leaders), (i, j) == (2, 3), "{ours:?} {leaders:?}");
            }
        }
    }

    #[test]
    fn nothing_of_them_is_shown() {
        let set = SecretSet::generate(None).unwrap();
        let shown = format!("{:?}", KnownSecrets { used: set.clone(), other: None });
        assert!(!shown.contains(&set.token) && set.passwords.iter().all(|p| !shown.contains(p)), "{shown}");
    }
}
