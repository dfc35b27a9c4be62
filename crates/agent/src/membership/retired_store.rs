//! A store directory that this member has given up, and what the member keeps of it.

use std::path::{Path, PathBuf};

use cluster::{ClusterState, StoreId};
use host_config::HostConfig;
use os::durable;
use serde::{Deserialize, Serialize};

use crate::base::paths;

const FILE: &str = "kept";

/// What is left of the store that was given up: what its member may go on with, and whom to ask.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetiredStore {
    /// The store that was given up.
    pub store: StoreId,
    /// The member's life in it; 0: none.
    pub life: u32,
    /// Where the others' agents listened.
    pub others: Vec<String>,
}

impl RetiredStore {
    /// What the store at `dir`, which is not there any more, left behind.
    #[must_use]
    pub fn of(dir: &Path) -> Self {
        let text = std::fs::read(aside(dir).join(FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    pub fn from(config: &HostConfig, state: &ClusterState) -> Self {
        let others = state.members.iter().filter(|(n, _)| **n != config.name);
        let others = others.map(|(_, m)| m.addresses.peers.clone()).filter(|a| !a.is_empty()).collect();
        let life = state.members.get(&config.name).map_or(0, |m| m.incarnation);
        Self { store: state.store, life, others }
    }

    /// Sets a store aside whose promises can't be believed, for a new life among the same members.
    ///
    /// # Errors
    /// What the disk said.
    pub(crate) fn retire_for_rejoin(config: &HostConfig, state: &ClusterState) -> Result<(), String> {
        Self { life: 0, ..Self::from(config, state) }.retire(&paths::store_dir(config))
    }

    /// Writes this into the store in `dir`, and sets that store aside.
    pub fn retire(&self, dir: &Path) -> Result<(), String> {
        self.write(dir).map_err(|e| e.to_string())?;
        retire(dir).map_err(|e| e.to_string())
    }

    pub fn write(&self, dir: &Path) -> std::io::Result<()> {
        let path = dir.join(FILE);
        std::fs::write(&path, serde_json::to_vec(self)?)?;
        std::fs::File::open(&path)?.sync_all()
    }

    /// The promises go with the life: back to where the new store will be.
    ///
    /// # Errors
    /// What the disk said.
    pub fn restore_promises(&self, dir: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(dir)?;
        copy(&aside(dir).join("vows"), &dir.join("vows"))
    }

    /// A life goes on once: its promises are in the new store now, and may change there.
    pub fn forget(dir: &Path) {
        if let Err(why) = durable::remove(&aside(dir).join(FILE)) {
            tracing::error!(%why, "could not remove the remaining files of the old state store");
        }
    }
}

fn aside(dir: &Path) -> PathBuf {
    dir.with_extension("gone")
}

/// A copy that is on disk when this returns.
pub(crate) fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::copy(from, to)?;
    std::fs::File::open(to)?.sync_all()?;
    to.parent().map_or(Ok(()), |dir| std::fs::File::open(dir)?.sync_all())
}

/// Keeps the last one only: it is of no use but to whoever looks for what happened.
pub(crate) fn retire(dir: &Path) -> Result<(), postgres::Error> {
    let aside = aside(dir);
    if aside.exists() {
        std::fs::remove_dir_all(&aside).map_err(postgres::Error::file("remove", &aside))?;
    }
    std::fs::rename(dir, &aside).map_err(postgres::Error::file("rename", dir))?;
    if let Err(why) = durable::sync_dir(dir.parent().unwrap_or(dir)) {
        // After a crash it may be there again, and is set aside again.
        tracing::warn!(%why, "the old state store was moved aside but may reappear after a crash");
    }
    Ok(())
}

/// Whether a store was set aside here: such a node was in a cluster, and founds none.
#[must_use]
pub fn was_retired(dir: &Path) -> bool {
    aside(dir).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_life_goes_on_once() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("store");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("vows"), "promised").unwrap();
        assert_eq!(RetiredStore::of(&dir), RetiredStore::default());
        let retired =
            RetiredStore { store: StoreId { generation: 1, id: 5 }, life: 3, others: vec!["a:1".into()] };
        retired.write(&dir).unwrap();
        retire(&dir).unwrap();
        assert_eq!(RetiredStore::of(&dir), retired);
        retired.restore_promises(&dir).unwrap();
        assert_eq!(std::fs::read(dir.join("vows")).unwrap(), b"promised");
        RetiredStore::forget(&dir);
        assert_eq!(RetiredStore::of(&dir), RetiredStore::default());
    }
}
