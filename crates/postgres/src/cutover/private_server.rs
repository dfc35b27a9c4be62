//! Gives the temporary servers of a major upgrade their sockets and their memory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use nix::sys::signal::Signal;
use os::{RunAs, durable};
use tokio::process::Child;
use tokio::time::timeout;

use crate::command::temporary_server::{Isolation, Lifetime, TemporaryServer};
use crate::command::{background, command};
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::remove_tree;
use crate::programs::Programs;
use crate::quote::setting_line;

/// The timeout for a start or a shutdown.
const LIMIT: Duration = Duration::from_secs(120);
/// The member's server may still hold its own memory.
pub(super) const SMALL_MEMORY: &str = "--shared_buffers=128MB";

/// Waits for the end of its input, and then stops the server whose socket is in the directory `$0`. It looks more
/// than once, because a server may just be starting.
const WATCHER: &str = r#"read -r _
for _ in 1 2 3; do read -r pid <"$0/.s.PGSQL.1.lock" && kill -QUIT "$pid"; sleep 0.5; done
rm -rf "$0""#;

/// A socket directory that only the server's user can enter. A server that listens there ends when this value is
/// dropped or the agent dies, even if `pg_ctl` has detached it.
pub(super) struct PrivateSockets {
    pub dir: PathBuf,
    _watcher: Child,
}

impl PrivateSockets {
    pub fn create(pg: &Instance) -> Result<Self> {
        static NEXT: AtomicU8 = AtomicU8::new(0);
        // With a port of one digit, the socket's path is no longer than that of the member's own server can be.
        let name = format!("u{:02x}", NEXT.fetch_add(1, Ordering::Relaxed));
        let (dir, owner) = (pg.site.dir.sockets().join(name), pg.site.run_as);
        owner.with_file_permissions(|| -> Result<()> {
            remove_tree(&dir)?;
            durable::make_dir(&dir, 0o700, owner)?;
            fs::write(dir.join("hba"), "local all all trust\n").map_err(Error::file("write", &dir))
        })?;
        let mut watcher = command(Path::new("/bin/sh"), &[], owner, Path::new("/"));
        guard::sys::new_session(&mut watcher).args(["-c", WATCHER]).arg(&dir);
        watcher.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let _watcher =
            tokio::process::Command::from(watcher).spawn().map_err(Error::file("run", "/bin/sh"))?;
        Ok(Self { dir, _watcher })
    }

    /// The setting with which a server reads its configuration in binary upgrade mode, if it needs one.
    pub fn upgrade_config(&self, programs: &Programs, pgdata: &Path, owner: RunAs) -> Result<Option<String>> {
        if !programs.version.upgrade_rejects_slot_limit() {
            return Ok(None);
        }
        let file = self.dir.join("upgrade.conf");
        let own = setting_line("include", &pgdata.join("postgresql.conf").to_string_lossy());
        durable::replace(&file, (own + "max_slot_wal_keep_size = -1\n").as_bytes(), owner)?;
        Ok(Some(format!("config_file={}", file.display())))
    }

    /// The settings that admit every role without a password.
    pub fn trust(&self) -> [String; 2] {
        [format!("hba_file={}", self.dir.join("hba").display()), "ssl=off".into()]
    }
}

/// A server on a temporary data directory. It does not flush its files, and ends when this value is dropped.
pub struct PrivateServer {
    sockets: PrivateSockets,
    server: TemporaryServer,
    major: u32,
}

impl PrivateServer {
    pub const PORT: u16 = 1;

    /// Starts a server that admits every role. `options` are further arguments of `postgres`.
    pub async fn start(pg: &Instance, programs: &Programs, pgdata: &Path, options: &[&str]) -> Result<Self> {
        let sockets = PrivateSockets::create(pg)?;
        let mut args = sockets.trust().map(|setting| format!("--{setting}")).to_vec();
        args.extend(
            sockets.upgrade_config(programs, pgdata, pg.site.run_as)?.map(|setting| format!("--{setting}")),
        );
        args.extend(options.iter().map(ToString::to_string));
        Self::start_with(pg, programs, pgdata, sockets, &args).await
    }

    #[must_use]
    pub fn sockets(&self) -> &Path {
        &self.sockets.dir
    }

    /// Shuts the server down cleanly.
    pub async fn stop(mut self) -> Result<()> {
        let is_clean = timeout(LIMIT, self.server.shut_down(Signal::SIGINT)).await == Ok(true);
        if is_clean { Ok(()) } else { Err(self.failure()) }
    }

    pub(super) async fn start_with(
        pg: &Instance,
        programs: &Programs,
        pgdata: &Path,
        sockets: PrivateSockets,
        args: &[String],
    ) -> Result<Self> {
        let major = programs.version.major();
        let mut postgres = background(&programs.path("postgres"), 0, pg.site.run_as);
        postgres.current_dir(pgdata).args(args).args([SMALL_MEMORY, "--fsync=off"]);
        postgres.arg("-k").arg(&sockets.dir).arg(format!("--port={}", Self::PORT));
        let mut server = TemporaryServer::new(pgdata, sockets.dir.join("log"), pg.site.run_as);
        server.start(postgres, Isolation::Passive { major }, Lifetime::Owned)?;
        let is_ready = timeout(LIMIT, server.wait_until_ready()).await == Ok(true);
        let started = Self { sockets, server, major };
        if is_ready { Ok(started) } else { Err(started.failure()) }
    }

    fn failure(&self) -> Error {
        let why = format!(
            "PostgreSQL {} does not run with this member's configuration: {}. Correct the setting, or install \
             the missing library",
            self.major,
            self.server.start_failure()
        );
        Error::Cutover { code: "TAN1102", why }
    }
}
