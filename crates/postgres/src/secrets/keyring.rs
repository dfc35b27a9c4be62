//! The passwords that are in use, and those before or after them while all are being replaced.
//!
//! ```text
//!   a server of ours that leads:   its roles have the passwords in use
//!   a server of ours that follows: shows its leader those that the leader's roles have
//! ```
//! Both sets are known to every member before the first one uses the new one, so whoever leads
//! next, everybody has what it asks for.

use std::sync::Arc;

use os::sync::Mutex;

use crate::secrets::Secrets;

/// Shared by all that logs in somewhere; replaced whole.
#[derive(Clone, Debug)]
pub struct Keyring(Arc<Mutex<KeyringState>>);

#[derive(Debug)]
struct KeyringState {
    used: Secrets,
    other: Option<Secrets>,
    /// The leader's roles have the others still, or already.
    shows_other: bool,
}

impl Keyring {
    /// With these alone.
    #[must_use]
    pub fn new(used: Secrets) -> Self {
        Self(Arc::new(Mutex::new(KeyringState { used, other: None, shows_other: false })))
    }

    /// What our roles are to have where our server leads.
    #[must_use]
    pub fn used(&self) -> Secrets {
        self.0.lock().used.clone()
    }

    /// The same, and those before or after them.
    #[must_use]
    pub fn both(&self) -> (Secrets, Option<Secrets>) {
        let keyring = self.0.lock();
        (keyring.used.clone(), keyring.other.clone())
    }

    /// What a leader is shown.
    #[must_use]
    pub fn shown(&self) -> Secrets {
        let keyring = self.0.lock();
        keyring.other.as_ref().filter(|_| keyring.shows_other).unwrap_or(&keyring.used).clone()
    }

    /// Uses `used` from now on, also towards a leader.
    pub fn replace(&self, used: Secrets, other: Option<Secrets>) {
        *self.0.lock() = KeyringState { used, other, shows_other: false };
    }

    /// Whether the leader has those that are not in use here.
    pub fn show_other(&self, other: bool) {
        self.0.lock().shows_other = other;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_shown_what_it_has() {
        let [one, two] = std::array::from_fn(|_| Secrets::generate().unwrap());
        let keyring = Keyring::new(one.clone());
        keyring.show_other(true);
        assert_eq!(keyring.shown(), one, "there is no other");
        keyring.replace(two.clone(), Some(one.clone()));
        assert_eq!((keyring.used(), keyring.shown()), (two.clone(), two.clone()));
        keyring.show_other(true);
        assert_eq!((keyring.used(), keyring.shown()), (two, one));
    }
}
