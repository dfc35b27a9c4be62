//! Turns a member's server into an unmanaged PostgreSQL, with one restart and without copying data.
//!
//! The server is inspected, Tanist is stopped, and the data directory is moved and started. If the server's
//! role changed in between, the release is undone. The server keeps its role, slots and synchronous standbys,
//! so released and managed servers can stream from each other.
//!
//! The caller must check that the cluster allows this host to leave.

mod plain;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use guard::LOCK_FILE;
use host_config::HostConfig;
use os::durable;
use rustix::process::{Pid, Signal, kill_process};

use super::HostError;
use super::unit::{self, UNIT, systemctl};

pub use plain::UnmanagedServer;

/// How long the guard may take to exit. It drains the proxy and waits for the shutdown checkpoint.
const END_LIMIT: Duration = Duration::from_secs(900);

pub struct HostRelease {
    /// The PostgreSQL server to release; `None` on a witness.
    pub server: Option<UnmanagedServer>,
    config: PathBuf,
    lock: PathBuf,
    guard: Pid,
    /// Whether the guard is the main process of Tanist's systemd unit.
    under_systemd: bool,
}

impl HostRelease {
    /// Plans the release without changing anything. `config` is the file from which `host` was loaded.
    /// With `no_unit`, the server does not become a Debian cluster.
    pub async fn inspect(
        host: &HostConfig,
        config: &Path,
        to: Option<&Path>,
        no_unit: bool,
    ) -> Result<Self, HostError> {
        let lock = host.data_dir.join(LOCK_FILE);
        let pid = fs::read_to_string(&lock).unwrap_or_default();
        let guard = pid.trim().parse().ok().and_then(Pid::from_raw).filter(|_| is_held(&lock));
        let guard = guard.ok_or(HostError::NotReleasable("Tanist is not running; start it first".into()))?;
        if !guard::tree::has_open(guard.as_raw_pid(), &lock) {
            let why = "Tanist runs in another container or as another user; run this command there";
            return Err(HostError::NotReleasable(why.into()));
        }
        let main = || systemctl(&["show", "--value", "-p", "MainPID", UNIT]);
        let under_systemd = unit::is_booted() && main().is_ok_and(|main| main == pid.trim());
        let server = match &host.postgres {
            Some(server) => {
                Some(UnmanagedServer::inspect(host, server, to, under_systemd && !no_unit).await?)
            }
            None => None,
        };
        Ok(Self { server, config: config.to_owned(), lock, guard, under_systemd })
    }

    /// Stops Tanist. The configuration is renamed first, so that no supervisor can restart it. Call `undo`
    /// after an error.
    pub async fn stop(&self) -> Result<(), String> {
        if let Some(server) = &self.server {
            server.checkpoint().await;
        }
        rename(&self.config, &self.released_config_path())?;
        if self.under_systemd {
            systemctl(&["disable", "--now", UNIT])?;
        } else {
            kill_process(self.guard, Signal::TERM).map_err(|e| e.to_string())?;
        }
        let began = Instant::now();
        while is_held(&self.lock) {
            if began.elapsed() > END_LIMIT {
                return Err(format!("the guard did not exit within {END_LIMIT:?}"));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.server.as_ref().map_or(Ok(()), UnmanagedServer::check_unchanged)
    }

    /// Reverts `stop`, and returns the error to report. `why` is the reason that the release failed.
    #[must_use]
    pub fn undo(&self, why: &str) -> HostError {
        let _ = rename(&self.released_config_path(), &self.config);
        let runs = self.under_systemd && systemctl(&["enable", "--now", UNIT]).is_ok();
        let next = if runs { "Tanist was restarted on this host" } else { "Restart Tanist on this host" };
        HostError::NotReleasable(format!(
            "{why}. {next}; to enable failover again, run 'tanist resume' and clear no_failover on \
             the standbys with 'tanist member set'"
        ))
    }

    fn released_config_path(&self) -> PathBuf {
        self.config.with_extension("toml.released")
    }
}

fn is_held(lock: &Path) -> bool {
    File::open(lock).is_ok_and(|file| file.try_lock_shared().is_err())
}

/// Renames a path and flushes both parent directories.
fn rename(from: &Path, to: &Path) -> Result<(), String> {
    fs::rename(from, to)
        .map_err(|e| format!("could not move '{}' to '{}': {e}", from.display(), to.display()))?;
    [from, to].iter().filter_map(|p| p.parent()).try_for_each(durable::sync_dir).map_err(|e| e.to_string())
}
