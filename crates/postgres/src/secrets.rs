//! The passwords of Tanist's roles.
//!
//! They are the same on every member, because roles are replicated. Each is stored in a file of mode 0600
//! owned by the server's user, and never appears in arguments, logs or process titles.

pub mod application;
mod keyring;

pub use keyring::Keyring;

use std::fmt;
use std::path::Path;

use os::{RunAs, durable};
use wire::scram::{ITERATIONS_MAX, SALT_BYTES_DEFAULT, Verifier};

use crate::error::{Error, Result};

const PASSWORD_BYTES: usize = 20;
/// Iterations only slow down the guessing of a password, and 160 random bits cannot be guessed at any speed.
const RANDOM_PASSWORD_ITERATIONS: u32 = 1;

/// A password whose `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(String);

impl Password {
    /// Generates 160 random bits in hexadecimal, which needs no quoting in a passfile, conninfo string or
    /// URL.
    pub fn generate() -> Result<Self> {
        Ok(Self(hex::encode(random_bytes(PASSWORD_BYTES)?)))
    }

    /// Accepts 1 to 200 printable ASCII characters.
    pub fn new(text: &str) -> Result<Self> {
        let printable = text.bytes().all(|b| b.is_ascii_graphic());
        if text.is_empty() || text.len() > 200 || !printable {
            return Err(Error::BadAnswer(
                "a password must be 1 to 200 printable ASCII characters".to_string(),
            ));
        }
        Ok(Self(text.to_string()))
    }

    /// The plaintext. Use it only for a login or a file of mode 0600.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// One line of a libpq passfile that serves any host, port and database.
    #[must_use]
    pub fn passfile_line(&self, role: &str) -> String {
        let escaped = self.0.replace('\\', "\\\\").replace(':', "\\:");
        format!("*:*:*:{role}:{escaped}\n")
    }

    /// A SCRAM-SHA-256 verifier with a random salt, so that statements need not contain the password.
    #[must_use]
    pub fn verifier(&self) -> String {
        postgres_protocol::password::scram_sha_256(self.0.as_bytes())
    }

    /// Like `verifier`, but spares the client the key derivation, which is the longest part of a login with libpq. A
    /// password that does not have the form of a generated one gets the usual verifier.
    #[must_use]
    pub(crate) fn fast_verifier(&self) -> String {
        let is_generated = hex::decode(&self.0).is_ok_and(|bytes| bytes.len() == PASSWORD_BYTES);
        if is_generated
            && let Ok(salt) = random_bytes(SALT_BYTES_DEFAULT)
            && let Ok(verifier) = Verifier::from_password(self.0.as_bytes(), salt, RANDOM_PASSWORD_ITERATIONS)
        {
            return verifier.to_text();
        }
        self.verifier()
    }

    /// Whether a verifier from `pg_authid` matches this password. May compute thousands of hashes.
    #[must_use]
    pub fn made(&self, verifier: &str) -> bool {
        Verifier::parse(verifier).is_ok_and(|verifier| {
            verifier.iterations() <= ITERATIONS_MAX && verifier.matches_password(self.0.as_bytes())
        })
    }
}

fn random_bytes(count: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    getrandom::fill(&mut bytes)
        .map_err(|e| Error::file("read", "/dev/urandom")(std::io::Error::other(e.to_string())))?;
    Ok(bytes)
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(a password)")
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Secrets {
    pub superuser: Password,
    pub replication: Password,
    pub rewind: Password,
    pub monitor: Password,
}

/// Name of the file with the superuser's password, which `initdb` reads.
pub const SUPERUSER_FILE: &str = "superuser.pass";
const REPLICATION_FILE: &str = "replication.pass";
const REWIND_FILE: &str = "rewind.pass";
const MONITOR_FILE: &str = "monitor.pass";

impl Secrets {
    pub fn generate() -> Result<Self> {
        Ok(Self {
            superuser: Password::generate()?,
            replication: Password::generate()?,
            rewind: Password::generate()?,
            monitor: Password::generate()?,
        })
    }

    /// The plaintext passwords, in field order. Use this only to send them to another member or to write a
    /// file of mode 0600.
    #[must_use]
    pub fn reveal(&self) -> [String; 4] {
        [&self.superuser, &self.replication, &self.rewind, &self.monitor].map(|p| p.reveal().to_string())
    }

    /// The inverse of `reveal`.
    pub fn revealed([superuser, replication, rewind, monitor]: &[String; 4]) -> Result<Self> {
        Ok(Self {
            superuser: Password::new(superuser)?,
            replication: Password::new(replication)?,
            rewind: Password::new(rewind)?,
            monitor: Password::new(monitor)?,
        })
    }

    /// Returns `None` if the superuser's file is missing. Any other missing file is an error.
    pub fn load(dir: &Path) -> Result<Option<Self>> {
        if durable::read_if_exists(&dir.join(SUPERUSER_FILE))?.is_none() {
            return Ok(None);
        }
        Ok(Some(Self {
            superuser: load(dir, SUPERUSER_FILE)?,
            replication: load(dir, REPLICATION_FILE)?,
            rewind: load(dir, REWIND_FILE)?,
            monitor: load(dir, MONITOR_FILE)?,
        }))
    }

    /// Durably writes each password to a file of mode 0600 in `dir`.
    pub fn store(&self, dir: &Path, owner: RunAs) -> Result<()> {
        // The superuser's file comes last, because `load` takes it as proof that all files exist.
        let files = [
            (REPLICATION_FILE, &self.replication),
            (REWIND_FILE, &self.rewind),
            (MONITOR_FILE, &self.monitor),
            (SUPERUSER_FILE, &self.superuser),
        ];
        for (name, password) in files {
            durable::replace_if_changed(
                &dir.join(name),
                format!("{}\n", password.reveal()).as_bytes(),
                owner,
            )?;
        }
        Ok(())
    }
}

fn load(dir: &Path, name: &str) -> Result<Password> {
    let path = dir.join(name);
    let bytes = durable::read_if_exists(&path)?
        .ok_or_else(|| Error::file("read", &path)(std::io::ErrorKind::NotFound.into()))?;
    Password::new(String::from_utf8_lossy(&bytes).trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn secrets_round_trip_through_private_files_and_are_redacted() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Secrets::load(dir.path()).unwrap(), None);
        let secrets = Secrets::generate().unwrap();
        secrets.store(dir.path(), RunAs::current()).unwrap();
        assert_eq!(Secrets::load(dir.path()).unwrap().unwrap(), secrets);
        for entry in std::fs::read_dir(dir.path()).unwrap() {
            assert_eq!(entry.unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
        let shown = format!("{secrets:?}");
        assert!(!shown.contains(secrets.superuser.reveal()), "{shown}");
        assert_ne!(secrets.superuser, secrets.replication);
        assert!(secrets.superuser.reveal().len() * 4 >= 128);
    }

    #[test]
    fn verifier_matches_only_its_own_password() {
        let (one, other) = (Password::generate().unwrap(), Password::generate().unwrap());
        let verifier = one.verifier();
        assert!(one.made(&verifier) && !other.made(&verifier));
        for nonsense in ["", "md5abc", "SCRAM-SHA-256$0:AA==$AA==:AA==", "SCRAM-SHA-256$4096:!$:", &one.0] {
            assert!(!one.made(nonsense), "{nonsense}");
        }
        assert_eq!(Secrets::revealed(&["a", "b", "c", "d"].map(String::from)).unwrap().reveal()[3], "d");
    }

    #[test]
    fn only_a_generated_password_gets_a_verifier_with_few_iterations() {
        let iterations = |password: Password| {
            let verifier = password.fast_verifier();
            assert!(password.made(&verifier) && !Password::generate().unwrap().made(&verifier));
            Verifier::parse(&verifier).unwrap().iterations()
        };
        assert_eq!(iterations(Password::generate().unwrap()), 1);
        for chosen in ["hush", "c0ffee", &"hush".repeat(10)] {
            assert_eq!(iterations(Password::new(chosen).unwrap()), 4096, "{chosen}");
        }
    }

    #[test]
    fn a_passfile_line_escapes_what_separates_its_fields() {
        let line = Password::new(r"a:b\c").unwrap().passfile_line("r");
        assert_eq!(line, "*:*:*:r:a\\:b\\\\c\n");
        for bad in ["", "a b", "a\nb", "ä"] {
            assert!(Password::new(bad).is_err(), "{bad:?}");
        }
    }
}
