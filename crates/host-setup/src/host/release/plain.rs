//! Writes a released server's configuration and starts the server.
//!
//! No parameter that Tanist set refers to Tanist's directories afterward, so they can be removed.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use guard::tree;
use guard::unit::drop_in;
use host_config::{HostConfig, PostgresSection};
use os::durable;
use postgres::config::parameters::IN_RECOVERY;
use postgres::layout::{MAIN_CONF, MEMBER_CONF, SYNC_CONF, UPSTREAM_CONF};
use postgres::quote::{conninfo, literal, setting_line};
use postgres::sql::SqlConnection;
use postgres::{NodeDir, Programs, RunAs};
use serde::Deserialize;

use super::rename;
use crate::host::HostError;
use crate::host::adopt::{can_move, run};
use crate::host::unit::systemctl;
use agent::backups::server::is_managed_command;
use agent::base::paths;

/// The time limit for a checkpoint or a server start.
const DISK_LIMIT: Duration = Duration::from_secs(300);
/// How long the started server may take to accept connections and, as a standby, to stream.
const READY_LIMIT: Duration = Duration::from_secs(60);
/// The first version whose libpq has `channel_binding`, which replaces certificate verification after the
/// release.
const OLDEST_MAJOR: u32 = 13;
/// Reads `ServerFacts`. It omits values from ALTER SYSTEM, which stay in their own file. A standby's idle
/// slots are listed for removal, because only an agent advances them.
const FACTS_QUERY: &str = "SELECT json_build_object(
    'standby', pg_is_in_recovery(),
    'streams', EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming'),
    'unapplied', EXISTS (SELECT FROM pg_settings WHERE pending_restart),
    'idle_slots', ARRAY (SELECT slot_name FROM pg_replication_slots
        WHERE pg_is_in_recovery() AND NOT active AND slot_type = 'physical' AND slot_name ~ '^tanist_'),
    'earlier', (SELECT coalesce(json_object_agg(name, setting ORDER BY seqno), '{}') FROM (
        SELECT lower(name) AS name, setting, seqno, max(seqno) OVER (PARTITION BY lower(name)) AS last
        FROM pg_file_settings WHERE name IS NOT NULL) every WHERE seqno < last),
    'settings', (SELECT json_object_agg(lower(name), setting ORDER BY seqno) FROM pg_file_settings
        WHERE name IS NOT NULL AND sourcefile NOT LIKE '%/postgresql.auto.conf'))";
const READY_QUERY: &str =
    "SELECT NOT pg_is_in_recovery() OR EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming')";
/// Parameters that make sense only under an agent, and return to their defaults.
const AGENT_ONLY: [&str; 3] = ["allow_alter_system", "restart_after_crash", "unix_socket_directories"];
/// The files that determine the server's role. A primary also has `standby.signal`, whose contents change
/// when it is fenced.
const ROLE_FILES: [&str; 3] = ["standby.signal", SYNC_CONF, UPSTREAM_CONF];
const ACCESS: [(&str, &str); 2] = [("hba_file", "pg_hba.conf"), ("ident_file", "pg_ident.conf")];

#[derive(Deserialize)]
struct ServerFacts {
    standby: bool,
    streams: bool,
    unapplied: bool,
    idle_slots: Vec<String>,
    /// The second-to-last value of each setting that appears more than once in the configuration files.
    earlier: BTreeMap<String, String>,
    settings: BTreeMap<String, String>,
}

/// The planned layout of a released server.
pub struct UnmanagedServer {
    pub pgdata: PathBuf,
    /// The directory of the configuration files.
    pub conf: PathBuf,
    /// The Debian cluster name, such as `15-main`, if Debian's unit will run the server.
    instance: Option<String>,
    home: NodeDir,
    server: PostgresSection,
    owner: RunAs,
    facts: ServerFacts,
    role: [Option<Vec<u8>>; 3],
}

impl UnmanagedServer {
    pub(super) async fn inspect(
        host: &HostConfig,
        server: &PostgresSection,
        to: Option<&Path>,
        wants_unit: bool,
    ) -> Result<Self, HostError> {
        let no = HostError::NotReleasable;
        agent::base::environment::load(host)?;
        let home = paths::server_dir(host)?;
        let role = role(&home);
        let asked = async {
            SqlConnection::connect(&home, server.port)
                .await?
                .value("read the server's settings", FACTS_QUERY)
                .await
        };
        let answer = asked.await.map_err(|e| no(format!("could not query PostgreSQL ({e})")))?;
        let mut facts: ServerFacts = serde_json::from_str(&answer).map_err(|e| no(e.to_string()))?;
        let programs = Programs::for_member(&host.data_dir, &server.bin_dir)?;
        let server = PostgresSection { bin_dir: programs.bin_dir().to_owned(), ..server.clone() };
        let major = programs.differences.major;
        if major < OLDEST_MAJOR {
            return Err(no(format!(
                "the host runs PostgreSQL {major}, but 'tanist release' requires {OLDEST_MAJOR} or newer"
            )));
        }
        if facts.standby {
            facts
                .idle_slots
                .extend(home.shared_slots().filter_map(|s| Some(s.file_name()?.to_str()?.to_string())));
        }
        let before = fs::read_to_string(host.data_dir.join("before/pgdata"));
        // Debian's unit reads a dash in the cluster name as a slash.
        let usual = format!("/var/lib/postgresql/{major}/{}", host.cluster.replace('-', "_"));
        let pgdata = to.map_or_else(|| before.unwrap_or(usual).into(), Path::to_owned);
        let name = pgdata.file_name().unwrap_or_default().to_string_lossy();
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let debian = wants_unit && server.bin_dir == Path::new(&format!("/usr/lib/postgresql/{major}/bin"));
        let conf = if debian { format!("/etc/postgresql/{major}/{name}").into() } else { pgdata.clone() };
        let instance = debian.then(|| format!("{major}-{name}"));
        let owner = RunAs::for_server()?;
        let plain = Self { pgdata, conf, instance, home, server, owner, facts, role };
        plain.check(to.is_some()).map_err(no)?;
        plain.files()?;
        Ok(plain)
    }

    /// Detects problems that would otherwise appear only after the server has been stopped.
    fn check(&self, is_named: bool) -> Result<(), String> {
        if self.facts.standby && !self.facts.streams {
            return Err("the standby is not streaming; retry when it is".into());
        }
        if self.facts.unapplied {
            return Err("a setting is pending a restart; run 'tanist restart' first".into());
        }
        let other = |why: &str| {
            format!(
                "cannot move the data to '{}': {why}; choose another directory with --to",
                self.pgdata.display()
            )
        };
        if self.pgdata.symlink_metadata().is_ok() || self.pgdata.starts_with(self.home.dir()) {
            return Err(other("the path already exists or is inside Tanist's directory"));
        }
        let adopted = fs::read_to_string(self.conf.join("start.conf")).is_ok_and(|t| t.contains("Tanist"));
        if self.conf.exists() && !adopted {
            return Err(other(&format!("{} belongs to another server", self.conf.display())));
        }
        let above = self.pgdata.ancestors().find(|p| p.exists()).unwrap_or(&self.pgdata).to_string_lossy();
        let reached = run(Path::new("test"), &["-x", &format!("{above}/.")]);
        reached.map_err(|_| other(&format!("the PostgreSQL user cannot access {above}")))?;
        // Unless the operator specified the destination, require that the PostgreSQL user can write there.
        // That user can edit the saved path, and could otherwise make root create a directory anywhere.
        if !is_named && run(Path::new("test"), &["-w", &above]).is_err() {
            return Err(other(&format!(
                "{above} is not writable by the PostgreSQL user, so it must be specified explicitly"
            )));
        }
        can_move(&self.home.pgdata(), &self.pgdata).map_err(|why| other(&why))
    }

    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.facts.standby
    }

    /// Whether Tanist manages the server's WAL archiving. If so, archiving stops when the server is released
    /// from Tanist.
    #[must_use]
    pub fn stops_archiving(&self) -> bool {
        self.facts.settings.get("archive_command").is_some_and(|command| is_managed_command(command))
    }

    /// The file of variables that the server no longer gets once something else starts it.
    #[must_use]
    pub fn environment_file(&self) -> Option<&Path> {
        self.server.environment_file.as_deref()
    }

    /// The systemd unit that starts the server at boot, if there is one.
    #[must_use]
    pub fn unit(&self) -> Option<String> {
        self.instance.as_ref().map(|instance| format!("postgresql@{instance}"))
    }

    /// A checkpoint now shortens the shutdown checkpoint.
    pub(super) async fn checkpoint(&self) {
        if let Ok(sql) = SqlConnection::connect(&self.home, self.server.port).await {
            let _ = sql.rows_within("run a checkpoint", "CHECKPOINT", DISK_LIMIT).await;
        }
    }

    /// Checks that the server has stopped with its role unchanged. A primary that was demoted since the
    /// inspection must not accept writes again.
    pub(super) fn check_unchanged(&self) -> Result<(), String> {
        if tree::is_alive(&self.home.pgdata()) {
            return Err("PostgreSQL processes are still running".into());
        }
        (role(&self.home) == self.role)
            .then_some(())
            .ok_or("the server's role or synchronous standbys changed during the release".into())
    }

    /// The names and contents of the files for the configuration directory.
    fn files(&self) -> postgres::Result<Vec<(&'static str, String)>> {
        let read = |path: &Path| {
            self.owner
                .with_file_permissions(|| fs::read_to_string(path))
                .map_err(postgres::Error::file("read", path))
        };
        let at = |name: &str| self.conf.join(name).display().to_string();
        let (mut settings, mut files) = (self.facts.settings.clone(), Vec::new());
        settings.retain(|name, _| !AGENT_ONLY.contains(&name.as_str()));
        if self.stops_archiving() {
            // `archive_command` depends on Tanist's files, and without Tanist nothing would remove old WAL
            // from the archive.
            settings.retain(|name, _| !name.starts_with("archive_"));
        }
        for (name, _) in IN_RECOVERY.into_iter().filter(|_| self.facts.standby) {
            settings.remove(name);
            settings.extend(self.facts.earlier.get(name).map(|value| (name.to_string(), value.clone())));
        }
        let tls = [
            ("ssl_cert_file", "server.crt"),
            ("ssl_key_file", "server.key"),
            ("ssl_ca_file", "root.crt"),
            ("ssl_crl_file", "root.crl"),
        ];
        for (setting, name) in tls {
            if let Some(path) = settings.get_mut(setting) {
                files.push((name, read(Path::new(path))?));
                *path = at(name);
            }
        }
        if !self.facts.standby {
            settings.retain(|name, _| !name.starts_with("primary_"));
        }
        if let Some(upstream) = settings.get_mut("primary_conninfo") {
            let term = upstream.split('\'').find_map(postgres::layout::term_of_passfile).unwrap_or_default();
            let passfile = self.home.passfile(term);
            files.push(("replication.pass", read(&passfile)?));
            let named = |key, path: &Path| conninfo(&[(key, path.display().to_string())]);
            // The certificates will no longer be renewed, so authenticate the primary with SCRAM channel
            // binding instead.
            *upstream = upstream
                .replace(&named("passfile", &passfile), &conninfo(&[("passfile", at("replication.pass"))]))
                .replace("sslmode='verify-ca'", "sslmode='require'")
                .replace(
                    &named("sslrootcert", &self.home.secrets().join("server-ca.crt")),
                    "channel_binding='require'",
                );
        }
        for (_, name) in ACCESS {
            let text = postgres::config::hba::without_relay(&read(&self.home.conf(name))?);
            let text = self
                .owner
                .with_file_permissions(|| postgres::config::hba::with_secrets(&self.home.conf(name), &text));
            files.push((name, text.replacen(": edits are lost", "", 1)));
        }
        if let Some(instance) = &self.instance {
            settings.extend(ACCESS.map(|(setting, name)| (setting.to_string(), at(name))));
            settings.insert("data_directory".into(), self.pgdata.display().to_string());
            settings.insert("external_pid_file".into(), format!("/run/postgresql/{instance}.pid"));
            files.push(("start.conf", "auto\n".to_string()));
        }
        settings.insert("unix_socket_directories".into(), sockets().into());
        let lines: String = settings.iter().map(|(name, value)| setting_line(name, value)).collect();
        let text = format!("# Settings in effect at 'tanist release'. You may edit this file.\n{lines}");
        files.push(("postgresql.conf", text));
        Ok(files)
    }

    /// Moves the stopped server's data directory and starts the server. Waits until it accepts connections
    /// and, if it is a standby, streams WAL.
    pub async fn begin(&self) -> Result<(), HostError> {
        let begun = async {
            self.write_files().map_err(|e| e.to_string())?;
            self.start()?;
            self.wait_until_ready().await
        };
        begun.await.map_err(|why| {
            let pgdata = if self.pgdata.exists() { self.pgdata.clone() } else { self.home.pgdata() };
            HostError::ReleaseIncomplete { why, pgdata }
        })
    }

    /// Moves the data directory and writes the configuration. The server remains startable after each step.
    fn write_files(&self) -> Result<(), Box<dyn std::error::Error>> {
        let files = self.files()?;
        if let Some(above) = self.pgdata.parent().filter(|p| !p.exists()) {
            durable::make_dir(above, 0o755, self.owner)?;
        }
        rename(&self.home.pgdata(), &self.pgdata)?;
        if !self.conf.exists() {
            durable::make_dir(&self.conf, 0o755, self.owner)?;
        }
        for (name, text) in files {
            durable::replace(&self.conf.join(name), text.as_bytes(), self.owner)?;
        }
        // The order matters: TAN0844 tells the operator that a directory without `tanist.conf` is ready to
        // start.
        let mut stale = Vec::from_iter((!self.facts.standby).then_some("standby.signal"));
        stale.extend([MAIN_CONF, MEMBER_CONF, SYNC_CONF, UPSTREAM_CONF]);
        if self.instance.is_some() {
            // Debian's psql wrapper reads the port from this directory, as any user.
            for name in ["postgresql.conf", "start.conf"] {
                self.owner.with_file_permissions(|| {
                    fs::set_permissions(self.conf.join(name), fs::Permissions::from_mode(0o644))
                })?;
            }
            stale.extend(["postgresql.conf", "pg_hba.conf", "pg_ident.conf"]);
        }
        for file in
            stale.iter().map(|name| self.pgdata.join(name)).chain(self.server.unit.as_deref().map(drop_in))
        {
            durable::remove(&file)?;
        }
        Ok(())
    }

    fn start(&self) -> Result<(), String> {
        if let Some(unit) = self.unit() {
            return systemctl(&["enable", "--now", &unit]).map(drop);
        }
        let (pgdata, limit) = (self.pgdata.display().to_string(), DISK_LIMIT.as_secs().to_string());
        let args =
            ["start", "-s", "-w", "-t", &limit, "-D", &pgdata, "-l", &format!("{pgdata}/postgres.log")];
        run(&self.server.bin_dir.join("pg_ctl"), &args).map(drop)
    }

    async fn wait_until_ready(&self) -> Result<(), String> {
        let (psql, port) = (self.server.bin_dir.join("psql"), self.server.port.to_string());
        let sockets = sockets();
        let ask =
            |sql: &str| run(&psql, &["-XqAtw", "-U", "postgres", "-h", sockets, "-p", &port, "-c", sql]);
        let began = Instant::now();
        loop {
            match ask(READY_QUERY) {
                Ok(works) if works.trim() == "t" => break,
                _ if began.elapsed() < READY_LIMIT => tokio::time::sleep(Duration::from_millis(100)).await,
                Ok(_) => return Err(format!("the standby did not start streaming within {READY_LIMIT:?}")),
                Err(why) => return Err(why),
            }
        }
        let drop_slot =
            |name: &String| ask(&format!("SELECT pg_drop_replication_slot({})", literal(name))).map(drop);
        self.facts.idle_slots.iter().try_for_each(drop_slot)
    }
}

fn role(home: &NodeDir) -> [Option<Vec<u8>>; 3] {
    ROLE_FILES.map(|name| fs::read(home.conf(name)).ok())
}

/// The distribution's socket directory if the server can write to it, and otherwise PostgreSQL's default.
fn sockets() -> &'static str {
    const USUAL: &str = "/var/run/postgresql";
    if run(Path::new("test"), &["-w", USUAL]).is_ok() { USUAL } else { "/tmp" }
}
