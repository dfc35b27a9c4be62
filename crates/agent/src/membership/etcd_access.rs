//! The etcd endpoints and credentials that a new member receives.
//!
//! Each member stores its own copies, so that nothing has to be installed before `tanist join`.

use std::path::{Path, PathBuf};

use host_config::store::{StoreKind, StoreSection};
use os::durable;
use postgres::RunAs;
use serde::{Deserialize, Serialize};

/// The etcd endpoints and credentials. It holds the contents of the credential files, not their paths.
#[derive(Clone, Serialize, Deserialize)]
pub struct EtcdAccess {
    endpoints: Vec<String>,
    prefix: String,
    user: Option<String>,
    password: Option<String>,
    ca: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
}

impl EtcdAccess {
    /// Reads the files that `store` names. Returns `None` for the embedded store.
    pub fn read(store: Option<&StoreSection>) -> Result<Option<Self>, String> {
        let Some(store) = store.filter(|s| s.kind == StoreKind::Etcd) else { return Ok(None) };
        let read = |file: &Option<PathBuf>| {
            let text = |path: &PathBuf| {
                let failed = |e| format!("TAN0217: could not read file '{}': {e}", path.display());
                text_file::read(path).map_err(failed)
            };
            file.as_ref().map(text).transpose()
        };
        Ok(Some(Self {
            endpoints: store.endpoints.clone(),
            prefix: store.prefix.clone(),
            user: store.user.clone(),
            password: read(&store.password_file)?,
            ca: read(&store.ca)?,
            certificate: read(&store.cert)?,
            key: read(&store.key)?,
        }))
    }

    fn files(&self) -> [(&'static str, Option<&String>); 4] {
        [
            ("etcd.pass", self.password.as_ref()),
            ("etcd-ca.crt", self.ca.as_ref()),
            ("etcd.crt", self.certificate.as_ref()),
            ("etcd.key", self.key.as_ref()),
        ]
    }

    /// The store configuration for a host that keeps the etcd credential files in `dir`.
    #[must_use]
    pub fn configured(&self, dir: &Path) -> StoreSection {
        let [password_file, ca, cert, key] = self.files().map(|(name, there)| there.map(|_| dir.join(name)));
        let (endpoints, prefix, user) = (self.endpoints.clone(), self.prefix.clone(), self.user.clone());
        StoreSection { kind: StoreKind::Etcd, endpoints, prefix, user, password_file, ca, cert, key }
    }

    /// Writes the credential files with mode 0600.
    pub fn write(&self, dir: &Path) -> Result<(), os::Error> {
        for (name, text) in self.files() {
            if let Some(text) = text {
                durable::replace(&dir.join(name), text.as_bytes(), RunAs::current())?;
            }
        }
        Ok(())
    }
}
