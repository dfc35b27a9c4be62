//! Reports that come from another store than ours: one that was given up, one that was founded
//! anew after ours had lost its majority, or a rival that was founded beside ours.
//!
//! Whoever hears of a newer store gives way at once, never the other way round: it kills its
//! server, sets its store aside and asks for a seat in the new one. One that was heard at the
//! founding has its seat there, and goes on with its life and its promises; one that was
//! declared dead is let in as somebody new.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::HostConfig;
use cluster::command::{Change, Command};
use cluster::refounded::Store as Standing;
use cluster::report::Report;
use cluster::{ClusterState, StoreId};
use guard::client::Client as Guard;
use os::durable;
use serde::{Deserialize, Serialize};
use store::Store;

use crate::clock;
use crate::gone::set_aside;
use crate::seat;

/// Between two times that a server is killed for a rival, until the store has agreed that there is one.
const KILL_AGAIN: Duration = Duration::from_secs(1);
const FILE: &str = "kept";

/// What is left of the store that was given up: what its member may go on with, and whom to ask.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The store that was given up.
    pub store: StoreId,
    /// The member's life in it; 0: none.
    pub life: u32,
    /// Where the others' agents listened.
    pub others: Vec<String>,
}

impl Kept {
    /// What the store at `dir`, which is not there any more, left behind.
    #[must_use]
    pub fn of(dir: &Path) -> Kept {
        let text = std::fs::read(aside(dir).join(FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    fn from(config: &HostConfig, state: &ClusterState) -> Kept {
        let others = state.members.iter().filter(|(n, _)| **n != config.name);
        let others = others.map(|(_, m)| m.addresses.peers.clone()).filter(|a| !a.is_empty()).collect();
        let life = state.members.get(&config.name).map_or(0, |m| m.incarnation);
        Kept { store: state.store, life, others }
    }

    /// Sets a store aside whose promises can't be believed, for a new life among the same members.
    ///
    /// # Errors
    /// What the disk said.
    pub(crate) fn begin_anew(config: &HostConfig, state: &ClusterState) -> Result<(), String> {
        let (dir, kept) = (seat::store_dir(config), Kept { life: 0, ..Kept::from(config, state) });
        kept.write(&dir).map_err(|e| e.to_string())?;
        set_aside(&dir).map_err(|e| e.to_string())
    }

    fn write(&self, dir: &Path) -> std::io::Result<()> {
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
            tracing::error!(%why, "what a store that was given up has left can't be removed");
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

/// Looks at where reports come from.
#[derive(Clone)]
pub struct Doorkeeper {
    config: Arc<HostConfig>,
    store: Store,
    guard: Guard,
    leaves: Arc<AtomicBool>,
    killed_ms: Arc<AtomicU64>,
}

impl Doorkeeper {
    /// For the agent of this host.
    #[must_use]
    pub fn new(config: &HostConfig, store: Store, guard: Guard) -> Doorkeeper {
        let config = Arc::new(config.clone());
        Doorkeeper { config, store, guard, leaves: Arc::default(), killed_ms: Arc::default() }
    }

    /// Whether `report` is of our store, and so of any meaning here.
    #[must_use]
    pub fn admits(&self, report: &Report) -> bool {
        let state = self.store.state();
        match state.store.judge(report.store) {
            Standing::Same => {
                self.store.hear(report.revision_seen);
                return true;
            }
            Standing::Older => {}
            Standing::Newer if self.config.etcd().is_some() => self.look_again(report),
            Standing::Newer => self.give_way(report, &state),
            Standing::Rival => self.stop_for(report, &state),
        }
        false
    }

    /// An etcd brings the newer store by itself, if it is the same one: then our life goes on there. A member
    /// that is configured for another etcd would never hear of it, and must not serve.
    fn look_again(&self, report: &Report) {
        if self.leaves.swap(true, Ordering::Relaxed) {
            return;
        }
        let (from, theirs, door) = (report.member.node.clone(), report.store, self.clone());
        tokio::spawn(async move {
            let read = door.store.read().await;
            if !read.is_ok_and(|state| state.store.judge(theirs) != Standing::Newer) {
                tracing::error!(
                    %from, %theirs,
                    "TAN0219: the store was founded anew, and this host's etcd does not say so: its server is killed. Set the endpoints in [store] as on the other hosts"
                );
                if let Err(why) = door.guard.kill_tree().await {
                    tracing::error!(%why, "the server can't be killed");
                }
                tokio::time::sleep(KILL_AGAIN).await;
            }
            door.leaves.store(false, Ordering::Relaxed);
        });
    }

    fn give_way(&self, report: &Report, state: &ClusterState) {
        if self.leaves.swap(true, Ordering::Relaxed) {
            return;
        }
        let (theirs, ours) = (report.store, state.store);
        tracing::warn!(
            from = %report.member.node, %theirs, %ours,
            "TAN0212: the store was founded anew without this node; its server is killed, and it asks for a seat there"
        );
        let kept = Kept::from(&self.config, state);
        let (dir, guard) = (seat::store_dir(&self.config), self.guard.clone());
        tokio::spawn(async move {
            if let Err(why) = guard.kill_tree().await {
                tracing::error!(%why, "the server of a store that was given up can't be killed");
            }
            let written = kept.write(&dir).map_err(|e| e.to_string());
            match written.and_then(|()| set_aside(&dir).map_err(|e| e.to_string())) {
                Ok(()) => {}
                Err(why) => tracing::error!(%why, "a store that was given up can't be set aside"),
            }
            // Tried again from the start where it failed.
            std::process::exit(0);
        });
    }

    /// Until our group has agreed that there is a rival, and where it can't, the server is killed
    /// whenever the rival is heard.
    fn stop_for(&self, report: &Report, state: &ClusterState) {
        let now = clock::boot_ms(clock::now());
        let since = now.saturating_sub(self.killed_ms.load(Ordering::Relaxed));
        if state.contested.is_some() || u128::from(since) < KILL_AGAIN.as_millis() {
            return;
        }
        self.killed_ms.store(now, Ordering::Relaxed);
        let (rival, ours) = (report.store, state.store);
        tracing::error!(
            from = %report.member.node, %rival, %ours,
            "TAN0213: another store was founded anew beside ours; both stop until an operator decides"
        );
        let command = Command {
            at_ms: clock::unix_ms(),
            by: self.config.name.clone(),
            change: Change::Contest { rival },
        };
        let (store, guard) = (self.store.clone(), self.guard.clone());
        tokio::spawn(async move {
            if let Err(why) = guard.kill_tree().await {
                tracing::error!(%why, "the server can't be killed");
            }
            if let Err(why) = store.submit(command).await {
                tracing::warn!(%why, "the store has not agreed yet that there is a rival");
            }
        });
    }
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
        assert_eq!(Kept::of(&dir), Kept::default());
        let kept = Kept { store: StoreId { generation: 1, id: 5 }, life: 3, others: vec!["a:1".into()] };
        kept.write(&dir).unwrap();
        set_aside(&dir).unwrap();
        assert_eq!(Kept::of(&dir), kept);
        kept.restore_promises(&dir).unwrap();
        assert_eq!(std::fs::read(dir.join("vows")).unwrap(), b"promised");
        Kept::forget(&dir);
        assert_eq!(Kept::of(&dir), Kept::default());
    }
}
