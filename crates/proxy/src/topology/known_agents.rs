//! The agents that a standalone proxy asks: those in its configuration, and the members that it last saw.
//!
//! The members are stored, so that the proxy still finds the cluster after all hosts have been replaced.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use os::sync::Mutex;
use os::{RunAs, durable};
use peers::{Identity, Principal};

/// Used if the directory of the certificate is read-only, as `/etc` is under the packaged units.
const STATE_DIRECTORY: &str = "/var/lib/tanist-proxy";
const STORE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub struct KnownAgents {
    configured: Vec<String>,
    members: Mutex<Vec<String>>,
    /// The places for `members`, in the order of preference. A member's proxy has none, because it has its own agent.
    files: Vec<PathBuf>,
    store_fails: AtomicBool,
    /// No configured address leads to a member.
    is_configuration_obsolete: AtomicBool,
}

impl KnownAgents {
    pub fn load(identity: &Identity, configured: &[String]) -> Self {
        match identity.bearer() {
            Principal::Node(_) => Self::from_files(configured, Vec::new()),
            Principal::Proxy(_) => {
                let certificate = identity.certificate_file();
                let beside = std::path::absolute(certificate).unwrap_or_default().with_extension("agents");
                let name = beside.to_string_lossy().replace('/', "_");
                Self::from_files(configured, vec![beside, Path::new(STATE_DIRECTORY).join(name)])
            }
        }
    }

    fn from_files(configured: &[String], files: Vec<PathBuf>) -> Self {
        let newest = files.iter().max_by_key(|file| file.metadata().and_then(|found| found.modified()).ok());
        let mut text = String::new();
        if let Some(file) = newest.filter(|file| file.exists()) {
            match text_file::read(file) {
                Ok(read) => text = read,
                Err(why) => {
                    tracing::warn!(?file, %why, "could not read the stored members; asking only cluster.agents")
                }
            }
        }
        let members = Mutex::new(text.split_whitespace().map(String::from).collect());
        Self { configured: configured.to_vec(), members, files, ..Self::default() }
    }

    /// All addresses, beginning with those of members.
    pub fn all(&self) -> Vec<String> {
        let members = self.members.lock();
        let mut all = self.configured.clone();
        all.extend(members.iter().filter(|address| !self.configured.contains(address)).cloned());
        all.sort_by_key(|address| !members.contains(address));
        all
    }

    pub(super) fn set_members(&self, members: Vec<String>, is_configuration_obsolete: bool) {
        if !self.files.is_empty() {
            *self.members.lock() = members;
            self.is_configuration_obsolete.store(is_configuration_obsolete, Ordering::Relaxed);
        }
    }

    /// Whether this proxy would find no member after a restart.
    pub fn are_outdated(&self) -> bool {
        self.store_fails.load(Ordering::Relaxed) && self.is_configuration_obsolete.load(Ordering::Relaxed)
    }

    /// Stores the members whenever one of them is neither configured nor stored.
    pub(super) async fn keep_stored(self: Arc<Self>) {
        let mut stored = self.members.lock().clone();
        while !self.files.is_empty() {
            tokio::time::sleep(STORE_INTERVAL).await;
            let members = self.members.lock().clone();
            if members.iter().all(|address| stored.contains(address) || self.configured.contains(address)) {
                continue;
            }
            let this = self.clone();
            let text = members.join("\n") + "\n";
            let has_stored = tokio::task::spawn_blocking(move || this.store(&text)).await.unwrap_or(false);
            self.store_fails.store(!has_stored, Ordering::Relaxed);
            if has_stored {
                stored = members;
            }
        }
    }

    fn store(&self, text: &str) -> bool {
        self.files.iter().any(|file| {
            file.parent().is_some_and(|directory| std::fs::create_dir_all(directory).is_ok())
                && durable::replace(file, text.as_bytes(), RunAs::current()).is_ok()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn wait_until_outdated(known: &KnownAgents, expected: bool) {
        while known.are_outdated() != expected {
            tokio::time::sleep(STORE_INTERVAL).await;
        }
    }

    #[tokio::test]
    async fn members_are_stored_in_the_first_writable_place_or_reported() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        std::fs::write(&state, "not a directory").unwrap();
        let files = vec!["/dev/null/proxy.agents".into(), state.join("proxy.agents")];
        let start = || Arc::new(KnownAgents::from_files(&["old:1".into()], files.clone()));
        let known = start();
        tokio::spawn(known.clone().keep_stored());
        tokio::task::yield_now().await;
        known.set_members(vec!["new:1".into()], true);
        wait_until_outdated(&known, true).await;
        std::fs::remove_file(&state).unwrap();
        wait_until_outdated(&known, false).await;
        assert_eq!(start().all(), ["new:1", "old:1"]);
    }
}
