//! The cluster's etcd, as a new member needs it: where it is, and what opens it.
//!
//! Each member has copies of password and certificates in its own folder, so that nothing is to be
//! installed before `tanist join`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use api::store_config::{Kind, Store};
use os::durable;
use postgres::RunAs;
use serde::{Deserialize, Serialize};

use super::HostError;
use crate::kept_in::access;

/// Longest that etcd may take to say what it holds.
const LOOK_LIMIT: Duration = Duration::from_secs(5);

/// All of it, files read.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Access {
    endpoints: Vec<String>,
    prefix: String,
    user: Option<String>,
    password: Option<String>,
    ca: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
}

impl Access {
    /// What `store` names; `None` where the agents keep the state.
    ///
    /// # Errors
    /// `Refused`: a file can't be read.
    pub fn read(store: Option<&Store>) -> Result<Option<Access>, HostError> {
        let Some(store) = store.filter(|s| s.kind == Kind::Etcd) else { return Ok(None) };
        let read = |file: &Option<PathBuf>| {
            let text = |path: &PathBuf| {
                let failed =
                    |e| HostError::Refused(format!("TAN0217: '{}' can't be read: {e}", path.display()));
                text_file::read(path).map_err(failed)
            };
            file.as_ref().map(text).transpose()
        };
        Ok(Some(Access {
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

    /// The configuration of a host that has its copies in `dir`.
    #[must_use]
    pub fn configured(&self, dir: &Path) -> Store {
        let [password_file, ca, cert, key] = self.files().map(|(name, there)| there.map(|_| dir.join(name)));
        let (endpoints, prefix, user) = (self.endpoints.clone(), self.prefix.clone(), self.user.clone());
        Store { kind: Kind::Etcd, endpoints, prefix, user, password_file, ca, cert, key }
    }

    /// Writes the copies, mode 0600.
    ///
    /// # Errors
    /// What the disk said.
    pub fn write(&self, dir: &Path) -> Result<(), HostError> {
        for (name, text) in self.files() {
            if let Some(text) = text {
                durable::replace(&dir.join(name), text.as_bytes(), RunAs::current())?;
            }
        }
        Ok(())
    }
}

/// Refuses an etcd that can't be used, or that holds a cluster of that name already.
///
/// # Errors
/// `Refused`.
pub(crate) fn must_have_room(store: Option<&Store>, cluster: &str) -> Result<(), HostError> {
    let Some(store) = store.filter(|s| s.kind == Kind::Etcd) else { return Ok(()) };
    store.check().map_err(|why| HostError::Refused(format!("TAN0002: this store can't be used: {why}")))?;
    let access = access(store);
    let look = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok::<_, std::io::Error>(runtime.block_on(store::etcd::look(&access, cluster, LOOK_LIMIT)))
    };
    // On a thread of its own: whoever calls may have a runtime, which must not be blocked by another.
    let looked = std::thread::scope(|scope| scope.spawn(look).join());
    let refused = |why: String| HostError::Refused(why);
    let found = looked.map_err(|_| refused("TAN0217: etcd can't be asked".into()))?;
    match found.map_err(|e| refused(format!("TAN0217: etcd can't be asked: {e}")))? {
        Ok(None) => Ok(()),
        Ok(Some(key)) => Err(refused(format!(
            "TAN0216: etcd holds a cluster named '{cluster}' already, in the key '{key}'. Join that one, or give this one another --cluster or --etcd-prefix"
        ))),
        Err(why) => Err(refused(why.to_string())),
    }
}
