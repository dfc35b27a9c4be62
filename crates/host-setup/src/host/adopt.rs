//! Adopts a running PostgreSQL server: checks it, sets up the host, stops the server and moves its data
//! directory. No data is copied.
//!
//! The server's parameters and access rules become cluster settings. Its original configuration files are
//! saved in the directory `before`.

mod certificates;
mod inherited;
mod running;

use std::fs;
use std::net::{TcpListener, ToSocketAddrs};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster::command::Kind;
use cluster::{NodeId, Settings};
use host_config::HostConfig;
use os::durable;
use postgres::{NodeDir, Programs, RunAs};
use wal::control_file::ControlFile;

use self::certificates::TlsFiles;
use super::join::join_with_server;
use super::layout::listened_on;
use super::{HostError, HostLayout, create_cluster};
use agent::security::token::JoinToken;

pub use running::{RunningServer, find};

/// The time limit for a fast shutdown, which must write a checkpoint and send the remaining WAL to the
/// standbys.
const STOP_SECONDS: u32 = 300;
const MAJOR_MIN: u32 = 13;
/// Other HA managers, which could start or promote the server on their own.
const MANAGERS: [&str; 4] = ["patroni", "repmgrd", "pg_autoctl", "pacemakerd"];

fn refusal(pgdata: &Path, why: impl Into<String>) -> HostError {
    HostError::NotAdoptable { pgdata: pgdata.to_owned(), why: why.into() }
}

/// Runs a program as the server's user. Returns its output, or the end of its error output.
pub(super) fn run(program: &Path, args: &[&str]) -> Result<String, String> {
    let args: Vec<String> = args.iter().map(|a| (*a).to_string()).collect();
    let server = RunAs::for_server().map_err(|e| e.to_string())?;
    let mut command = postgres::command::command(program, &args, server, Path::new("/"));
    let output = command.output().map_err(|e| e.to_string())?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(os::last_lines(&output))
}

/// Finds another HA manager running on this host. One in a container counts only if it can reach `pgdata`.
fn manager(pgdata: &Path) -> Option<&'static str> {
    let pids = fs::read_dir("/proc").into_iter().flatten().flatten();
    let mut pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let base = |word: &str| word.rsplit('/').next().unwrap_or_default().to_string();
    let named = |line: String| {
        let mut words = line.split('\0');
        let first = base(words.next().unwrap_or_default());
        // For a Python script, the first argument is the interpreter.
        let mut script = || base(words.find(|word| !word.starts_with('-')).unwrap_or_default());
        let program = if first.starts_with("python") { script() } else { first };
        MANAGERS.iter().find(|name| **name == program).copied()
    };
    pids.find_map(|pid| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        named(String::from_utf8_lossy(&line).into_owned()).filter(|_| guard::tree::shares_path(pid, pgdata))
    })
}

/// Tests whether `pgdata` can be renamed to `to`, by moving an empty directory the same way.
pub(super) fn can_move(pgdata: &Path, to: &Path) -> Result<(), String> {
    let text = |e: std::io::Error| e.to_string();
    let parent = pgdata.parent().ok_or("the data directory has no parent directory")?;
    if fs::metadata(pgdata).map_err(text)?.dev() != fs::metadata(parent).map_err(text)?.dev() {
        return Err("the data directory is a mount point; mount the file system one level higher".to_string());
    }
    if to.starts_with(pgdata) {
        return Err("the destination is inside the data directory".to_string());
    }
    let to = to.ancestors().find(|p| p.is_dir()).ok_or("the destination directory does not exist")?;
    let (from, to) = (parent.join(".tanist-moves"), to.join(".tanist-moved"));
    fs::create_dir(&from).map_err(text)?;
    let moved = fs::rename(&from, &to).map_err(text);
    let _ = fs::remove_dir(if moved.is_ok() { &to } else { &from });
    moved
}

impl RunningServer {
    /// Detects problems that would otherwise appear only after the server has been stopped.
    pub fn check(&self, layout: &HostLayout) -> Result<(), HostError> {
        self.check_server(layout)?;
        self.other_manager().map_or(Ok(()), |why| Err(refusal(&self.pgdata, why)))
    }

    /// Like [`Self::check`], for a dry run. It returns the conflicts with other programs instead of failing,
    /// so that the operator can read the plan while they are still in service.
    pub fn preview(
        &self,
        layout: &HostLayout,
        cluster: &str,
        name: &NodeId,
    ) -> Result<Vec<String>, HostError> {
        self.check_server(layout)?;
        let addresses = listened_on(&self.layout(layout).config(cluster, name, Kind::Data)?);
        let own = format!(":{}", self.port);
        let taken = addresses.iter().filter(|address| !address.ends_with(&own)).filter_map(|address| {
            let why = TcpListener::bind(address).err()?;
            Some(format!("could not listen on {address}: {why}"))
        });
        Ok(self.other_manager().into_iter().chain(taken).collect())
    }

    fn other_manager(&self) -> Option<String> {
        let name = manager(&self.pgdata)?;
        Some(format!(
            "{name} is running on this host and could restart or replace the server; pause and stop it first"
        ))
    }

    fn check_server(&self, layout: &HostLayout) -> Result<(), HostError> {
        let refusal = |why: String| refusal(&self.pgdata, why);
        let major = Programs::find(&self.bin).map_err(|e| refusal(e.to_string()))?.differences.major;
        if major < MAJOR_MIN {
            return Err(refusal(format!(
                "the server runs PostgreSQL {major}, but a cluster requires {MAJOR_MIN} or newer"
            )));
        }
        if self.wal_level == "minimal" {
            return Err(refusal(
                "wal_level is minimal, which does not support standbys; set it to replica and restart \
                 the server"
                    .into(),
            ));
        }
        if self.standby && !matches!(self.delay.as_str(), "0" | "0ms") {
            return Err(refusal(
                "the server is a delayed standby and would replay all of its delayed WAL; join \
                 another standby first"
                    .into(),
            ));
        }
        // The server's user chooses these names, and must not obtain root's files through the agent.
        for file in self.tls.iter().flat_map(TlsFiles::kept) {
            let file = self.pgdata.join(file).display().to_string();
            if run(Path::new("test"), &["-r", &file]).is_err() {
                return Err(refusal(format!("the PostgreSQL user cannot read file '{file}'")));
            }
        }
        let destination = layout.data_dir.join("pgdata");
        if destination.symlink_metadata().is_ok() {
            return Err(refusal(format!(
                "the destination directory '{}' already exists",
                destination.display()
            )));
        }
        can_move(&self.pgdata, &layout.data_dir).map_err(|why| {
            let beside = self.pgdata.with_file_name("tanist");
            refusal(format!(
                "cannot move the data directory to '{}' ({why}), and adoption does not copy data; \
                 choose a directory on the same file system, such as --data-dir {}",
                layout.data_dir.display(),
                beside.display()
            ))
        })
    }

    fn layout(&self, layout: &HostLayout) -> HostLayout {
        let mut layout = layout.clone();
        (layout.pg_bin, layout.ports.postgres) = (Some(self.bin.clone()), self.port);
        layout
    }

    /// Whether the server keeps its wildcard address. With fewer addresses, some clients could not reach it.
    /// With IPv6 added, those that prefer it would no longer match their `pg_hba.conf` rules.
    fn keeps_listen_addresses(&self, layout: &HostLayout) -> bool {
        let has_ipv4 =
            || (layout.address.as_str(), 0).to_socket_addrs().is_ok_and(|mut all| all.any(|a| a.is_ipv4()));
        layout.listen.is_empty()
            && !os::is_loopback(&layout.address)
            && (self.listen == "*" || self.listen == "0.0.0.0" && has_ipv4())
    }

    /// Adds the server's addresses, environment and TLS files to the configuration file at `path`.
    fn keep_access(&self, layout: &HostLayout, path: &Path) -> Result<(), HostError> {
        let mut config = HostConfig::load(path)?;
        if let Some(server) = config.postgres.as_mut().filter(|_| self.keeps_listen_addresses(layout)) {
            server.listen = vec![self.listen.clone()];
        }
        if let Some(server) = &mut config.postgres {
            self.inherited.configure(&layout.dir, server)?;
        }
        if let Some(tls) = &self.tls {
            tls.configure(&self.pgdata, &layout.dir, &mut config)?;
        }
        Ok(durable::replace(path, host_config::file::text(&config).as_bytes(), RunAs::current())?)
    }

    /// Stops the server and moves its data directory into `layout`. `config` is the new member's
    /// configuration file.
    fn stop_and_move(&self, layout: &HostLayout, config: &Path) -> Result<(), HostError> {
        let data_dir = &layout.data_dir;
        let home = NodeDir::new(data_dir)?;
        let half = |why: String| HostError::AdoptionIncomplete {
            pgdata: self.pgdata.clone(),
            to: home.pgdata(),
            why,
        };
        let server = RunAs::for_server()?;
        self.keep_access(layout, config).map_err(|why| half(why.to_string()))?;
        self.save_originals(&data_dir.join("before"), server)?;
        // A checkpoint now shortens the shutdown checkpoint.
        let _ = self.query("CHECKPOINT");
        let (limit, pgdata) = (STOP_SECONDS.to_string(), self.pgdata.display().to_string());
        let stop = ["stop", "-s", "-w", "-m", "fast", "-t", &limit, "-D", &pgdata];
        let stopped = run(&self.bin.join("pg_ctl"), &stop).or_else(|_| {
            // A hung subscriber can block a fast shutdown forever. All acknowledged commits are in the WAL.
            let at_once = ["stop", "-s", "-w", "-m", "immediate", "-t", "60", "-D", &pgdata];
            run(&self.bin.join("pg_ctl"), &at_once)
        });
        stopped.map_err(|why| half(format!("could not stop the server: {why}")))?;
        fs::rename(&self.pgdata, home.pgdata())
            .map_err(|e| half(format!("could not move the data directory: {e}")))?;
        durable::sync_dir(data_dir)?;
        // These files' contents are now cluster settings. They may name old paths, and values from ALTER
        // SYSTEM would override the cluster's.
        let said =
            "# Moved to the cluster settings ('tanist settings show'). The original is in ../before.\n";
        for file in ["postgresql.conf", "postgresql.auto.conf"] {
            durable::replace(&home.conf(file), said.as_bytes(), server)?;
        }
        // Otherwise Debian's unit would fail to find the data directory at every boot.
        let start = self.config_file.with_file_name("start.conf");
        if start.exists()
            && let Err(why) = fs::write(&start, "# This cluster is managed by Tanist.\ndisabled\n")
        {
            eprintln!("could not write file '{}' ({why}); set its content to 'disabled'", start.display());
        }
        Ok(())
    }

    /// Saves the original configuration files and the data directory's path.
    fn save_originals(&self, before: &Path, server: RunAs) -> Result<(), HostError> {
        durable::make_dir(before, 0o700, server)?;
        let start = self.config_file.with_file_name("start.conf");
        let auto = self.pgdata.join("postgresql.auto.conf");
        for file in [&self.config_file, &self.hba_file, &self.ident_file, &auto, &start] {
            let (Some(name), Ok(text)) = (file.file_name(), fs::read(file)) else { continue };
            durable::replace(&before.join(name), &text, server)?;
        }
        let origin = self.pgdata.as_os_str().as_encoded_bytes();
        Ok(durable::replace(&before.join("pgdata"), origin, server)?)
    }
}

/// Creates a cluster from a running primary, and returns the path of the configuration file. `first` comes
/// from [`RunningServer::first_settings`].
pub fn adopt(
    running: &RunningServer,
    layout: &HostLayout,
    cluster: &str,
    name: &NodeId,
    first: &Settings,
) -> Result<PathBuf, HostError> {
    if running.standby {
        let why = if running.is_copy() {
            "the server is in recovery; if it is a base backup of a member, stop it, remove standby.signal, \
             empty tanist.sync.conf and start it again"
        } else {
            "the server is a standby; adopt its primary first, then join this host with --pgdata"
        };
        return Err(refusal(&running.pgdata, why));
    }
    running.check(layout)?;
    let first = serde_json::to_vec(first).unwrap_or_default();
    let path =
        create_cluster(&running.layout(layout), cluster, (name, Kind::Data), &first, Some(running.port))?;
    running.stop_and_move(layout, &path)?;
    Ok(path)
}

/// Joins a standby of an adopted primary to the cluster, with its existing data.
pub async fn join(
    running: &RunningServer,
    layout: &HostLayout,
    token: &JoinToken,
) -> Result<(HostConfig, PathBuf), HostError> {
    if !running.standby {
        return Err(refusal(
            &running.pgdata,
            "the server is a primary; only a standby of the cluster's database can join",
        ));
    }
    running.check(layout)?;
    let sysid =
        ControlFile::read(&running.pgdata).map_err(|e| refusal(&running.pgdata, e.to_string()))?.sysid;
    let server_ca = running.tls.as_ref().and_then(|tls| tls.server_ca.as_deref());
    let joined =
        join_with_server(&running.layout(layout), token, Some((running.port, sysid, server_ca))).await?;
    running.stop_and_move(layout, &joined.1)?;
    Ok(joined)
}
