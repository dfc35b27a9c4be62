//! Finds a running server and reads the facts that its adoption needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster::policy::CATCH_ALL_OFF;
use cluster::{Settings, redact};
use postgres::config::copied::CopiedSettings;
use postgres::config::{ServerConfig, StandbyMinimums, hba, parameters};
use postgres::layout::MAIN_CONF;
use postgres::quote::conninfo;
use postgres::unlogged::{self, UnloggedReport};
use postgres::{NodeDir, Programs, RunAs};
use serde::Deserialize;
use wal::control_file::ControlFile;

use super::certificates::TlsFiles;
use super::inherited::Inherited;
use super::{refusal, run};
use crate::host::HostError;

/// Data directories are one or two levels below these: Debian, RPM distributions, Arch, a build from source.
const HOMES: [&str; 4] = ["/var/lib/postgresql", "/var/lib/pgsql", "/var/lib/postgres", "/usr/local/pgsql"];
/// Queries a server's state and settings for adoption. Each parameter gets its last value in the
/// configuration files. A parameter that needs a restart gets its running value instead, because a pending
/// value is untested.
const FACTS_QUERY: &str = "SELECT json_build_object(
    'standby', pg_is_in_recovery(),
    'standbys', (SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'),
    'slots', (SELECT count(*) FROM pg_replication_slots WHERE NOT temporary),
    'subscribers', (SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary),
    'delay', coalesce(current_setting('recovery_min_apply_delay', true), '0'),
    'wal_level', current_setting('wal_level'),
    'archives', current_setting('archive_mode') <> 'off',
    'synchronous', current_setting('synchronous_standby_names') <> '',
    'tls', (SELECT json_build_object(
        'cert', current_setting('ssl_cert_file'),
        'key', current_setting('ssl_key_file'),
        'crl', nullif(current_setting('ssl_crl_file'), ''),
        'has_crl_dir', coalesce(current_setting('ssl_crl_dir', true), '') <> '',
        'client_ca', (SELECT nullif(current_setting('ssl_ca_file'), '') FROM pg_hba_file_rules
            WHERE auth_method = 'cert' OR options::text LIKE '%clientcert=%' LIMIT 1))
        WHERE current_setting('ssl')::bool),
    'listen', current_setting('listen_addresses'),
    'sockets', current_setting('unix_socket_directories'),
    'config_file', current_setting('config_file'),
    'hba_file', current_setting('hba_file'),
    'ident_file', current_setting('ident_file'),
    'broken_rule', (SELECT coalesce(to_jsonb(r) ->> 'file_name', current_setting('hba_file')) || ', line ' || line_number
        FROM pg_hba_file_rules r WHERE error IS NOT NULL ORDER BY error LIKE 'hostssl record cannot match%', line_number LIMIT 1),
    'lacks_only_tls', (SELECT coalesce(bool_and(error LIKE 'hostssl record cannot match%'), false) FROM pg_hba_file_rules),
    'settings', (SELECT coalesce(json_object_agg(name, value), '{}') FROM (
        SELECT DISTINCT ON (lower(name)) lower(name) AS name, value FROM (
            SELECT name, setting AS value, seqno FROM pg_file_settings WHERE applied
            UNION ALL SELECT name, current_setting(name), 1000000 FROM pg_settings WHERE context <> 'internal'
                AND (source = 'command line' OR source = 'configuration file' AND context = 'postmaster')) every
        ORDER BY lower(name), seqno DESC) last))";
/// Host-specific paths, which do not become cluster settings.
const HOST_PATHS: [&str; 2] = ["stats_temp_directory", "log_directory"];
/// Parameters that Tanist takes over without a notice, because clients see no difference.
const CHANGED_WITHOUT_NOTICE: [&str; 12] = [
    "cluster_name",
    "config_file",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "hot_standby",
    "ident_file",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "recovery_target_timeline",
    "wal_log_hints",
];

#[derive(Clone, Debug, Default, Deserialize)]
pub struct RunningServer {
    #[serde(skip)]
    pub pgdata: PathBuf,
    /// The directory of the server's binaries.
    #[serde(skip)]
    pub bin: PathBuf,
    #[serde(skip)]
    pub port: u16,
    /// The directory of the server's Unix socket.
    #[serde(skip)]
    pub socket: String,
    #[serde(skip)]
    pub(super) inherited: Inherited,
    pub standby: bool,
    /// The number of standbys that stream from the server.
    pub standbys: u32,
    slots: u32,
    subscribers: u32,
    pub(super) delay: String,
    pub(super) wal_level: String,
    pub(super) archives: bool,
    synchronous: bool,
    pub(super) tls: Option<TlsFiles>,
    pub(super) listen: String,
    sockets: String,
    pub(super) config_file: PathBuf,
    pub(super) hba_file: PathBuf,
    pub(super) ident_file: PathBuf,
    /// The file and line of the first rule that PostgreSQL refuses.
    broken_rule: Option<String>,
    /// The only error in `pg_hba.conf` is that `hostssl` lines cannot match while `ssl` is off.
    lacks_only_tls: bool,
    settings: BTreeMap<String, String>,
}

/// Finds the data directory of the running server in the usual locations. Fails if there is none or several.
pub fn find() -> Result<PathBuf, HostError> {
    let below = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|e| e.path());
    let homes = HOMES.map(Path::new);
    let all = homes.into_iter().flat_map(below).flat_map(|dir| below(&dir).chain([dir]));
    let mut seen = BTreeSet::new();
    // One of these locations may be a symbolic link to another.
    let running: Vec<PathBuf> = all
        .filter(|dir| dir.join("postmaster.pid").exists() && seen.insert(fs::canonicalize(dir).ok()))
        .collect();
    let home = homes.into_iter().find(|home| home.exists()).unwrap_or(homes[0]);
    match running.as_slice() {
        [one] => Ok(one.clone()),
        [] => Err(refusal(home, "no running server was found; specify the data directory with --pgdata")),
        _ => Err(refusal(home, "several servers are running; select a data directory with --pgdata")),
    }
}

impl RunningServer {
    /// Queries the server of this data directory over its Unix socket. With `server_ca`, which must have
    /// signed the server's certificate, the adopted server keeps that certificate.
    pub fn look(pgdata: &Path, server_ca: Option<&Path>) -> Result<Self, HostError> {
        // Resolve symbolic links, because the actual data directory may be on another file system.
        let pgdata = fs::canonicalize(pgdata).map_err(|e| refusal(pgdata, e.to_string()))?;
        let refusal = |why: &str| refusal(&pgdata, why);
        let owner = fs::metadata(&pgdata).map_err(|e| refusal(&e.to_string()))?.uid();
        if RunAs::for_server()?.uid != owner {
            return Err(refusal(
                "the data directory is not owned by the user that Tanist runs PostgreSQL as",
            ));
        }
        let file = fs::read_to_string(pgdata.join("postmaster.pid"));
        let file = file
            .map_err(|_| refusal("the server is not running; start it so that its settings can be read"))?;
        // The lines are the PID, data directory, start time, port and socket directory.
        let line = |n: usize| file.lines().nth(n).unwrap_or_default().trim().to_string();
        // A server in a container records a pid that belongs to another process here.
        let pid = line(0).parse().ok().filter(|pid| guard::tree::pids(&pgdata).contains(pid));
        let program = pid.and_then(|pid| fs::read_link(format!("/proc/{pid}/exe")).ok());
        let bin = program.and_then(|p| p.parent().map(Path::to_owned));
        let bin = bin.ok_or_else(|| refusal("the process named in postmaster.pid is not running"))?;
        let port = line(3).parse().map_err(|_| refusal("postmaster.pid does not contain a port"))?;
        let (pgdata, socket) = (pgdata.clone(), line(4));
        let place = Self { pgdata, bin, port, socket, ..Self::default() };
        let answer = place.query(FACTS_QUERY).map_err(|why| {
            refusal(&format!(
                "could not query it as superuser 'postgres' over its Unix socket ({why}); \
                 pg_hba.conf needs a rule such as 'local all postgres peer'"
            ))
        })?;
        let mut said: Self = serde_json::from_str(answer.trim()).map_err(|e| refusal(&e.to_string()))?;
        if let Some(tls) = &mut said.tls {
            tls.check_client_ca(&place.pgdata);
        }
        if let Some(ca) = server_ca {
            let tls = said.tls.as_mut().ok_or_else(|| refusal("ssl is off, so omit --server-ca"))?;
            tls.keep_certificate(&place.pgdata, ca).map_err(|why| refusal(&why))?;
        }
        if let Some(pid) = pid {
            said.inherited = Inherited::of(pid)
                .map_err(|why| refusal(&format!("could not read its environment ({why})")))?;
        }
        Ok(Self { pgdata: place.pgdata, bin: place.bin, port, socket: place.socket, ..said })
    }

    /// Describes the unlogged tables whose rows adoption would discard. Fails if there are any, unless
    /// `discard` is set.
    pub fn unlogged_tables(&self, discard: bool) -> Result<Option<String>, HostError> {
        if self.standby {
            return Ok(None);
        }
        let unlisted = |why: String| refusal(&self.pgdata, format!("could not list databases ({why})"));
        let names = self.query(unlogged::DATABASES).map_err(unlisted)?;
        let names: Vec<String> = serde_json::from_str(&names).map_err(|e| unlisted(e.to_string()))?;
        let mut found = UnloggedReport::default();
        for database in names {
            found.add(&database, self.query_in(&database, unlogged::TABLES).ok().as_deref());
        }
        match found.describe() {
            Some(tables) if !discard => Err(HostError::Unlogged(tables)),
            tables => Ok(tables),
        }
    }

    /// Whether the data directory is a copy of a member's, and still uses the generated `pg_hba.conf`.
    pub(super) fn is_copy(&self) -> bool {
        self.pgdata.join(MAIN_CONF).exists()
            && fs::canonicalize(&self.hba_file).is_ok_and(|file| file == self.pgdata.join("pg_hba.conf"))
    }

    pub(super) fn query(&self, sql: &str) -> Result<String, String> {
        self.query_in("postgres", sql)
    }

    fn query_in(&self, database: &str, sql: &str) -> Result<String, String> {
        // Pass a connection string, because psql would parse a database name that contains '=' as one.
        let (port, database) = (self.port.to_string(), conninfo(&[("dbname", database.to_string())]));
        let place = ["-XqAtw", "-U", "postgres", "-d", &database, "-p", &port, "-h", &self.socket];
        run(&self.bin.join("psql"), &[place.as_slice(), &["-c", sql]].concat())
    }

    /// Returns the cluster's initial settings, and an explanation of each setting that is not carried over.
    /// Fails if dropping a `pg_hba.conf` rule would weaken authentication.
    pub fn first_settings(&self) -> Result<(Settings, Vec<String>), HostError> {
        let (mut first, mut left) = (Settings::default(), Vec::new());
        let copied = if self.is_copy() { CopiedSettings::read(&self.pgdata)? } else { None };
        for (name, value) in &self.settings {
            if parameters::is_owned(name) || HOST_PATHS.contains(&name.as_str()) {
                continue;
            }
            if copied.is_some() && parameters::is_member_only(name) {
                left.push(format!("{name}: a copy must not write to the WAL archive of its source"));
                continue;
            }
            let Some(value) = copied.as_ref().map_or(Some(value), |copied| copied.carried(name, value))
            else {
                continue;
            };
            match parameters::check(name, value) {
                Ok(()) => drop(first.parameters.insert(name.clone(), value.clone())),
                Err(why) => left.push(format!("{name} = {value}: {why}")),
            }
        }
        if self.subscribers > 0 {
            // Keep PostgreSQL's unlimited default, so that a lagging subscriber does not lose its WAL.
            first.parameters.entry("max_slot_wal_keep_size".to_string()).or_insert("-1".to_string());
        }
        first.hba = self.rules(hba::AuthFileKind::Hba, &self.hba_file, &mut left)?;
        first.ident = self.rules(hba::AuthFileKind::Ident, &self.ident_file, &mut left)?;
        let mut rules = first.hba.iter().filter_map(|line| hba::ServerHbaRule::parse(line));
        let keeps_ca = self.tls.as_ref().is_some_and(|tls| tls.client_ca.is_some());
        if !keeps_ca && rules.any(|rule| rule.needs_certificate()) {
            left.push(format!("the CA for client certificates: {}", hba::CLIENT_CERTIFICATES));
        }
        Ok((first, left))
    }

    fn rules(
        &self,
        file: hba::AuthFileKind,
        path: &Path,
        left: &mut Vec<String>,
    ) -> Result<Vec<String>, HostError> {
        let refusal = |why: String| refusal(&self.pgdata, why);
        let name = path.display();
        // Tolerate `hostssl` errors in a copy of a member's data directory, which has no certificates until
        // it is adopted.
        let is_expected = self.lacks_only_tls && self.is_copy();
        if let Some(place) = self.broken_rule.as_ref().filter(|_| !is_expected) {
            return Err(refusal(format!("{place} is invalid: 'SELECT * FROM pg_hba_file_rules' shows why")));
        }
        let mut expanded = hba::read_expanded(path).map_err(refusal)?;
        if self.is_copy() {
            hba::remove_built_in(file, &mut expanded.lines, |(_, line)| line.as_str());
        }
        for other in expanded.files.iter().skip(1).collect::<BTreeSet<_>>() {
            let other = other.display();
            left.push(format!("the reference to {other}; its present content is copied into the rules"));
        }
        let mut taken = Vec::new();
        for (place, line) in expanded.lines {
            let Err(why) = file.fits(&line) else {
                taken.push(line);
                continue;
            };
            let said = format!(
                "{place} ({}): {why}",
                if redact::is_secret_rule(&line) { "not shown" } else { &line }
            );
            // Refuse the adoption: without this rule its clients would match a weaker one, and a `reject`
            // rule in its place would lock them out.
            if file == hba::AuthFileKind::Hba && hba::rejections(&line).is_none_or(|rules| !rules.is_empty())
            {
                return Err(refusal(format!("{said}. Rewrite the rule and reload PostgreSQL")));
            }
            left.push(said);
        }
        if taken.len() > hba::LINES_MAX {
            return Err(refusal(format!(
                "{name} has more than {} rules; combine or remove some",
                hba::LINES_MAX
            )));
        }
        Ok(taken)
    }

    /// Notices about the limits, such as `max_connections`, that this primary will raise as a member with the
    /// settings `first`. They are given even if no standby is connected, because one may be down or read the archive.
    pub fn raised_limits(&self, first: &Settings, data_dir: &Path) -> Result<Vec<String>, HostError> {
        let control = ControlFile::read(&self.pgdata).map_err(|e| refusal(&self.pgdata, e.to_string()))?;
        let mut config = ServerConfig { members: 1, ..ServerConfig::default() };
        config.set_parameters(first);
        let next = config.limits(&NodeDir::new(data_dir)?, Programs::find(&self.bin)?.differences);
        Ok(limit_notices(&control.limits, &next))
    }

    /// Notices for the operator about what the adoption changes.
    #[must_use]
    pub fn changes(&self, data_dir: &Path) -> Vec<String> {
        let owned = |n: &&String| parameters::is_owned(n) && !CHANGED_WITHOUT_NOTICE.contains(&n.as_str());
        let ours: Vec<&str> = self.settings.keys().filter(owned).map(String::as_str).collect();
        let mut all = vec![
            format!("The server keeps using the binaries in {}.", self.bin.display()),
            format!(
                "The Unix socket will be in {} instead of {}.",
                data_dir.join("run").display(),
                self.sockets
            ),
        ];
        all.extend(self.tls.iter().flat_map(TlsFiles::notices));
        all.extend(self.inherited.notices.clone());
        if let Some(dir) = self.settings.get("log_directory").filter(|dir| *dir != "log") {
            all.push(format!("The server will no longer log to {dir}: log_directory is not carried over."));
        }
        if !self.standby && self.synchronous {
            all.push("Commits will not wait for a standby until one has joined.".to_string());
        } else if !self.standby && self.standbys > 0 {
            all.push(
                "Replication becomes synchronous when a standby joins, unless you first run 'tanist \
                 settings set durability=async'."
                    .to_string(),
            );
        }
        if !self.standby
            && !fs::read_to_string(&self.hba_file)
                .is_ok_and(|text| text.lines().any(|line| line == CATCH_ALL_OFF))
        {
            all.push(
                "Clients that match no pg_hba.conf rule will be able to log in with a password; run \
                 'tanist settings hba catch-all off' to reject them."
                    .to_string(),
            );
        }
        if !ours.is_empty() {
            all.push(format!("Tanist manages these parameters: {}.", ours.join(", ")));
        }
        if self.archives {
            all.push(format!(
                "Configure your WAL archiving tool with the new data directory: {} (pgBackRest: pg1-path).",
                data_dir.join("pgdata").display()
            ));
        }
        if self.slots > 0 {
            all.push(format!(
                "Existing replication slots ({}) are kept. Drop each standby's old slot after it has \
                 joined.",
                self.slots
            ));
        }
        all
    }
}

fn limit_notices(now: &StandbyMinimums, next: &StandbyMinimums) -> Vec<String> {
    let (mut changes, mut settings) = (Vec::new(), Vec::new());
    for (name, old, new) in now.shortfalls(next) {
        changes.push(format!("{name} from {old} to {new}"));
        settings.push(format!("{name} = {new}"));
    }
    if changes.is_empty() {
        return Vec::new();
    }
    vec![
        format!("Adoption raises {}.", changes.join(", ")),
        format!(
            "Before you adopt, set at least {} on every existing standby and restart it, cascading standbys first. \
             A standby with a lower value stops replaying WAL, and cannot start until you raise the value or it joins.",
            settings.join(", ")
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(dir: &Path, rules: &str) -> RunningServer {
        let (hba_file, ident_file) = (dir.join("hba"), dir.join("ident"));
        fs::write(&hba_file, rules).unwrap();
        fs::write(&ident_file, "").unwrap();
        let settings =
            [("port", "5433"), ("work_mem", "8MB"), ("synchronous_commit", "off"), ("ssl_cert_file", "x")];
        let settings = settings.map(|(n, v)| (n.to_string(), v.to_string())).into();
        RunningServer { hba_file, ident_file, settings, slots: 1, subscribers: 1, ..RunningServer::default() }
    }

    #[test]
    fn adoption_keeps_all_but_managed_and_unsafe_settings() {
        let dir = tempfile::tempdir().unwrap();
        let rules = "# all\nlocal all postgres peer\n\nhost shop app 10.0.0.0/8 md5\nhost all all 0.0.0.0/0 trust\n\
                     host all,replication all 10.0.0.0/8 scram-sha-256\n";
        let running = running(dir.path(), rules);
        let (first, left) = running.first_settings().unwrap();
        let names: Vec<&str> = first.parameters.keys().map(String::as_str).collect();
        assert_eq!(names, ["max_slot_wal_keep_size", "work_mem"]);
        assert_eq!(first.hba.len(), 3, "{:?}", first.hba);
        assert_eq!(left.len(), 2, "{left:?}");
        assert!(
            running
                .changes(Path::new("/x"))
                .iter()
                .any(|c| c == "Tanist manages these parameters: ssl_cert_file.")
        );
    }

    #[test]
    fn plan_names_each_limit_that_rises_and_no_other() {
        let now = StandbyMinimums::of(|_| 10);
        assert!(limit_notices(&now, &StandbyMinimums { max_connections: 9, ..now }).is_empty());
        for raised in cluster::policy::LIMITS {
            let next = StandbyMinimums::of(|name| if name == raised { 24 } else { 10 });
            let notices = limit_notices(&now, &next);
            assert_eq!(notices[0], format!("Adoption raises {raised} from 10 to 24."));
            assert!(notices[1].contains(&format!("at least {raised} = 24 on")), "{notices:?}");
        }
    }

    #[test]
    fn adoption_fails_rather_than_drop_a_restrictive_hba_rule() {
        let dir = tempfile::tempdir().unwrap();
        for bad in ["host all @bad all reject", "host all all all \\\n md5"] {
            let why = running(dir.path(), bad).first_settings().unwrap_err().to_string();
            assert!(why.starts_with("TAN0051"), "{why}");
        }
    }

    #[test]
    fn adoption_inlines_files_referenced_by_hba_rules() {
        let dir = tempfile::tempdir().unwrap();
        let running = running(dir.path(), "");
        let rules = b"# caf\xe9\ninclude more\nhost a @ops all md5\nhostssl all b all cert # @dba\n";
        fs::write(&running.hba_file, rules).unwrap();
        fs::write(dir.path().join("more"), "host all eve all reject").unwrap();
        fs::write(dir.path().join("ops"), "ann\nbob").unwrap();
        let (first, left) = running.first_settings().unwrap();
        assert_eq!(
            first.hba,
            ["host all eve all reject", "host a ann,bob all md5", "hostssl all b all cert # @dba"]
        );
        let left = left.join("\n");
        assert!(left.contains("ops; its present content is copied"), "{left}");
        assert!(left.contains(hba::CLIENT_CERTIFICATES), "{left}");
        fs::write(dir.path().join("more"), "\nhostssl all all all trust clientcert=verify-full").unwrap();
        let why = running.first_settings().unwrap_err().to_string();
        assert!(why.starts_with("TAN0051") && why.contains("more, line 2"), "{why}");
    }
}
