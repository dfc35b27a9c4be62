//! Generates the server's configuration files.
//!
//! ```text
//! postgresql.conf          the distribution's and the operator's text, and as its LAST line:
//!   tanist.conf            defaults, cluster-wide parameters, then the settings that Tanist manages
//!     pgsql_tmp.tanist.conf  addresses, TLS, archiving and the member's own parameters; base backups omit it
//!       tanist.upstream.conf primary_conninfo and related settings (on PostgreSQL 11: recovery.conf)
//!     tanist.sync.conf     synchronous_standby_names and synchronized_standby_slots
//! postgresql.auto.conf     ALTER SYSTEM; read last, so managed settings are removed from it
//! ```
//!
//! The upstream and the synchronous standbys have separate files, so that concurrent changes never write the
//! same file. Both includes are mandatory: a reload then keeps the old values if a file is missing, whereas the
//! default of `synchronous_standby_names` would release every waiting commit.
//!
//! Only the file that base backups omit is optional, so that a copy starts, and
//! neither streams nor archives. If a member loses it, the rule stays in force,
//! the command line keeps TLS on, and the agent writes the file again.

pub mod capacity;
pub mod copied;
pub mod hba;
pub(crate) mod host;
pub(crate) mod include;
pub mod parameters;
pub(crate) mod replica;
pub(crate) mod upstream;

use std::collections::BTreeMap;
use std::path::PathBuf;

use capacity::MemoryScope;
use cluster::policy::Sizing;
use cluster::{MemberId, Promotion, Settings, SyncRule};
use host::HostCapabilities;
use os::{RunAs, durable};

use crate::error::{Error, Result};
use crate::layout::{MAIN_CONF, MEMBER_CONF, NodeDir, SYNC_CONF, UPSTREAM_CONF};
use crate::quote::setting_line;
use cluster::postgres_version::VersionFeatures;

pub use upstream::{Transport, Upstream};
pub use wal::StandbyMinimums;

/// A `synchronous_standby_names` value that matches no standby. It blocks all commits, and makes PostgreSQL
/// set `sync_standbys_defined` before the promotion.
pub const NOBODY: &str = "ANY 1 (\"tanist_nobody\")";

const HEADER: &str = "# Written by Tanist before every start and on every change: edits are lost.\n";
/// The section title that the `copied` module searches for to find the cluster's parameters in a backup.
/// Existing backups contain it, so do not change it.
const CLUSTER_SECTION: &str = "cluster-wide parameters";
/// The comments in which `copied` finds the cluster's `Sizing`.
const MEMORY_COMMENT: &str = "#memory_mb";
const WAL_VOLUME_COMMENT: &str = "#wal_volume_mb";

/// TLS files for connections from other hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerTlsFiles {
    pub cert: PathBuf,
    /// Must have mode 0600 and belong to the server's user.
    pub key: PathBuf,
    /// The CAs for client certificates: the cluster's and, with `client_ca`, the operator's.
    pub ca: PathBuf,
    pub client_ca: Option<hba::ClientCa>,
}

/// How the server archives completed WAL segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Archiving {
    /// Backups were never enabled, and archiving is left to the operator.
    #[default]
    Unmanaged,
    /// This `archive_command` sends WAL to the backup repository.
    Command(String),
    /// Backups were turned off. Archiving is off too, unless the cluster's parameters configure it.
    Stopped,
}

impl Archiving {
    /// The no-op `archive_command` used after backups are turned off. With an empty command, WAL would
    /// accumulate until the next restart.
    pub const DISCARD: &str = "true backup.repository is not set";
}

/// The server's configuration, combined from the host's configuration and the cluster's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerConfig {
    /// The value of `tanist.follows` in a standby cluster.
    pub notice: Option<String>,
    /// The node's name, as `cluster_name`.
    pub node: String,
    pub listen: Vec<String>,
    pub port: u16,
    /// Required if `listen` contains a non-loopback address.
    pub tls: Option<ServerTlsFiles>,
    /// `recovery_min_apply_delay` in seconds; 0 means no delay.
    pub delay_s: u32,
    pub promotion: Promotion,
    /// How many members the cluster has, to size walsenders and slots.
    pub members: usize,
    /// The most members that there have been. `max_replication_slots` never falls, because users may fill the room.
    pub members_peak: usize,
    /// Cluster-wide parameters. Settings that Tanist manages take precedence.
    pub parameters: BTreeMap<String, String>,
    /// This member's overrides of `parameters`.
    pub own_parameters: BTreeMap<String, String>,
    /// The resources for which the cluster is sized. This host may have less.
    pub sizing: Sizing,
    /// What this host had when the agent started or `sizing` last changed.
    pub capacity: Sizing,
    pub memory_scope: MemoryScope,
    /// WAL archiving for backups.
    pub archiving: Archiving,
    /// The cluster's lines of `pg_hba.conf`.
    pub hba: Vec<String>,
    /// The cluster's lines of `pg_ident.conf`.
    pub ident: Vec<String>,
    /// The primary's hot standby parameters, such as `max_connections`, as recorded in the control file. A
    /// standby cannot start with lower values.
    pub floor: StandbyMinimums,
}

impl ServerConfig {
    /// Takes the parameters that apply to this member from `settings`.
    pub fn set_parameters(&mut self, settings: &Settings) {
        let own = settings.member_parameters.iter().find(|(node, _)| node.as_str() == self.node);
        self.own_parameters = own.map(|(_, own)| own.clone()).unwrap_or_default();
        (self.parameters, self.sizing) = (settings.parameters.clone(), settings.sizing());
    }

    /// Measures `capacity` again. It is left unchanged if the volume does not respond.
    pub async fn measure_capacity(&mut self, dir: &NodeDir) {
        let (scope, pgdata) = (self.memory_scope, dir.pgdata());
        let measurement = tokio::task::spawn_blocking(move || scope.capacity(&pgdata));
        if let Ok(Ok(capacity)) = tokio::time::timeout(capacity::TIMEOUT, measurement).await {
            self.capacity = capacity;
        }
    }

    /// The parameters that follow from the cluster settings: the sized, the cluster-wide and the member's own.
    pub(crate) fn requested(&self, features: &VersionFeatures) -> BTreeMap<String, String> {
        self.sized(features)
            .into_iter()
            .chain(self.parameters.clone())
            .chain(self.own_parameters.clone())
            .collect()
    }

    fn sized(&self, features: &VersionFeatures) -> Vec<(String, String)> {
        let all = self.sizing.within(self.capacity).parameters();
        all.filter(|(name, _)| features.wal_limits || name != "max_slot_wal_keep_size").collect()
    }

    #[must_use]
    pub fn listens_beyond_loopback(&self) -> bool {
        self.listen.iter().any(|a| !os::is_loopback(a))
    }

    /// A delayed standby copies no logical slots. They need `hot_standby_feedback`, which would hold back VACUUM on
    /// the primary for the length of the delay.
    #[must_use]
    pub fn may_copy_slots(&self) -> bool {
        self.delay_s == 0
    }

    /// Whether this configuration makes PostgreSQL itself synchronize logical slots to the standbys.
    #[must_use]
    pub fn has_copied_slots(&self, features: &VersionFeatures) -> bool {
        features.failover_slots && self.is_logical()
    }

    #[must_use]
    pub fn is_logical(&self) -> bool {
        cluster::policy::is_logical(&self.parameters)
    }

    /// Rejects the first parameter or rule that is malformed or would break a guarantee.
    pub fn check(&self) -> Result<()> {
        if self.tls.is_none() && self.listens_beyond_loopback() {
            return Err(Error::BadParameter {
                name: "listen_addresses".to_string(),
                why: "listening on a non-loopback address requires TLS certificates".to_string(),
            });
        }
        self.parameters.iter().try_for_each(|(name, value)| parameters::check(name, value))?;
        self.own_parameters.iter().try_for_each(|(name, value)| parameters::check_for_member(name, value))?;
        hba::AuthFileKind::Hba.check(&self.hba)?;
        hba::AuthFileKind::Ident.check(&self.ident)
    }

    /// The text of `tanist.conf` for a standby, or for a server that has been promoted.
    #[must_use]
    pub fn render(
        &self,
        dir: &NodeDir,
        features: &VersionFeatures,
        host: HostCapabilities,
        standby: bool,
    ) -> String {
        let mut text = String::from(HEADER);
        if self.sizing != Sizing::default() {
            text.push_str(&setting_line(MEMORY_COMMENT, &self.sizing.memory_mb.to_string()));
            text.push_str(&setting_line(WAL_VOLUME_COMMENT, &self.sizing.wal_volume_mb.to_string()));
        }
        for (title, lines) in self.sections(dir, features, host) {
            text.push_str(&format!("\n# {title}\n"));
            let portable = lines.iter().filter(|(name, _)| !parameters::is_member_only(name));
            text.extend(portable.map(|(name, value)| setting_line(name, value)));
        }
        if standby {
            text.push_str("\n# while this server is a standby\n");
            text.extend(parameters::IN_RECOVERY.map(|(name, value)| setting_line(name, value)));
        }
        text.push_str("\n# addresses, TLS, archiving and the upstream server, which base backups omit\n");
        if features.standby_signal {
            // Clear earlier values, so that the server has no source of WAL if `MEMBER_CONF` is missing.
            text.extend(["primary_conninfo", "restore_command"].map(|name| setting_line(name, "")));
        }
        // A copy of a PostgreSQL 11 standby includes `recovery.conf`, so it could acknowledge commits under
        // the original's name. Requiring `MEMBER_CONF`, which base backups omit, keeps such a copy from
        // starting.
        let include = if standby && !features.standby_signal { "include" } else { "include_if_exists" };
        text.push_str(&format!("{include} '{MEMBER_CONF}'\n"));
        // Included last, so that any override of `synchronous_standby_names` is in a file that the agent can
        // rewrite.
        text.push_str(&format!("include '{SYNC_CONF}'\n"));
        text
    }

    /// The text of `MEMBER_CONF`.
    fn render_member(&self, dir: &NodeDir, features: &VersionFeatures) -> String {
        let all = self.in_force(dir, features);
        let own = all
            .iter()
            .filter(|(name, _)| parameters::is_member_only(name) || self.own_parameters.contains_key(*name));
        let mut text = format!("{HEADER}# Do not remove this file. Its name keeps it out of base backups.\n");
        text.extend(own.map(|(name, value)| setting_line(name, value)));
        if features.standby_signal {
            text.push_str(&format!("include '{UPSTREAM_CONF}'\n"));
        }
        if features.failover_slots && !self.may_copy_slots() {
            // This overrides `UPSTREAM_CONF`, which a change of the delay does not rewrite.
            text.push_str(&setting_line("sync_replication_slots", "off"));
        }
        text
    }

    /// Writes `MEMBER_CONF`. Returns whether it changed.
    pub(crate) fn install_member(
        &self,
        dir: &NodeDir,
        features: &VersionFeatures,
        owner: RunAs,
    ) -> Result<bool> {
        let text = self.render_member(dir, features);
        Ok(durable::replace_if_changed(&dir.conf(MEMBER_CONF), text.as_bytes(), owner)?)
    }

    /// The postmaster's command-line options for settings that configuration files must not override. Passing
    /// `ssl` this way makes PostgreSQL keep its loaded certificates if a reload finds none.
    #[must_use]
    pub fn command_line(&self) -> Vec<String> {
        let all = parameters::ON_COMMAND_LINE.into_iter().chain(self.tls.is_some().then_some(("ssl", "on")));
        all.flat_map(|(name, value)| ["-c".to_string(), format!("{name}={value}")]).collect()
    }

    /// The role-independent settings of `tanist.conf` and `MEMBER_CONF`, grouped by origin. If a name appears
    /// twice, the later value wins. `own_parameters` are not included.
    #[must_use]
    pub fn sections(
        &self,
        dir: &NodeDir,
        features: &VersionFeatures,
        host: HostCapabilities,
    ) -> [Section; 3] {
        let mut owned = parameters::owned(self, dir, features);
        owned.extend(self.notice.clone().map(|notice| (parameters::NOTICE.to_string(), notice)));
        let (mut defaults, sized) = (parameters::defaults(self, features, host), self.sized(features));
        defaults.retain(|(name, _)| sized.iter().all(|(other, _)| other != name));
        defaults.extend(sized);
        let clusters = self.parameters.clone().into_iter().collect();
        [("defaults", defaults), (CLUSTER_SECTION, clusters), ("settings managed by Tanist", owned)]
    }

    /// The effective value of each setting that Tanist writes, keyed by lowercase name.
    #[must_use]
    pub fn in_force(&self, dir: &NodeDir, features: &VersionFeatures) -> BTreeMap<String, String> {
        let [(_, defaults), (_, clusters), (_, owned)] =
            self.sections(dir, features, HostCapabilities::default());
        let all = defaults.into_iter().chain(clusters).chain(self.own_parameters.clone()).chain(owned);
        all.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect()
    }

    /// The effective values of the hot standby parameters, such as `max_connections`.
    #[must_use]
    pub fn limits(&self, dir: &NodeDir, features: &VersionFeatures) -> StandbyMinimums {
        let all = self.in_force(dir, features);
        // A value that is not a number lowers nothing; PostgreSQL validates it later.
        StandbyMinimums::of(|name| all.get(name).and_then(|v| v.trim().parse().ok()).unwrap_or(u32::MAX))
    }

    /// The texts of `pg_hba.conf` and `pg_ident.conf`.
    #[must_use]
    pub fn access(&self, features: &VersionFeatures, owner: RunAs) -> [(hba::AuthFileKind, String); 2] {
        let users = hba::local_users(owner);
        let rules = hba::rules(self.listens_beyond_loopback(), users.is_empty(), &self.hba);
        let rules = if self.tls.is_some() { rules } else { hba::without_relay(&rules) };
        let rules = if features.settings_of_12 { rules } else { hba::for_version_11(&rules) };
        let client_ca = self.tls.as_ref().and_then(|tls| tls.client_ca.as_ref());
        [(hba::AuthFileKind::Hba, rules), (hba::AuthFileKind::Ident, hba::map(&users, &self.ident))]
            .map(|(file, text)| (file, client_ca.map(|ca| ca.adapt(&text)).unwrap_or(text)))
    }

    /// Writes all configuration files except those for synchronous standbys and the upstream. Returns whether
    /// any changed, in which case a running server needs a reload or restart.
    pub fn install(&self, dir: &NodeDir, features: &VersionFeatures, owner: RunAs) -> Result<bool> {
        self.check()?;
        let standby = !upstream::is_promoted(dir, features);
        let text = self.render(dir, features, HostCapabilities::of(&dir.pgdata()), standby);
        // Write this file first, because an earlier release kept these settings in `tanist.conf`.
        let mut changed = self.install_member(dir, features, owner)?;
        changed |= durable::replace_if_changed(&dir.conf(MAIN_CONF), text.as_bytes(), owner)?;
        changed |= self.install_access(dir, features, owner)?;
        // Last, so that postgresql.conf never includes a file that is not there yet.
        changed |= include::include_ours_last(dir, owner)?;
        changed |= include::strip_overrides(dir, owner)?;
        Ok(changed)
    }

    /// Writes `pg_hba.conf` and `pg_ident.conf`. Returns whether either changed.
    pub fn install_access(&self, dir: &NodeDir, features: &VersionFeatures, owner: RunAs) -> Result<bool> {
        let mut changed = false;
        for (file, text) in self.access(features, owner) {
            let path = dir.conf(file.name());
            changed |= match file {
                hba::AuthFileKind::Hba => hba::install(&path, &text, &self.hba, owner)?,
                hba::AuthFileKind::Ident => durable::replace_if_changed(&path, text.as_bytes(), owner)?,
            };
        }
        Ok(changed)
    }
}

/// A section of a configuration file: its title, and its settings as name-value pairs.
pub type Section = (&'static str, Vec<(String, String)>);

/// Durably sets `synchronous_standby_names` to `NOBODY`, which blocks all commits. Returns whether the file
/// changed.
pub fn write_nobody(dir: &NodeDir, owner: RunAs) -> Result<bool> {
    let text = setting_line("synchronous_standby_names", NOBODY);
    Ok(durable::replace_if_changed(&dir.conf(SYNC_CONF), text.as_bytes(), owner)?)
}

/// Durably writes the synchronous standbys to `tanist.sync.conf`. Logical slots wait for the same standbys,
/// so that a subscriber never receives a change that a failover could lose. They wait for all of them,
/// because `synchronized_standby_slots` has no `ANY k`; a failed standby is soon removed from the rule.
pub fn write_rule(dir: &NodeDir, rule: &SyncRule, features: &VersionFeatures, owner: RunAs) -> Result<bool> {
    let mut text = setting_line("synchronous_standby_names", &rule.to_setting());
    if features.failover_slots {
        let slots: Vec<String> = rule.standbys().iter().map(MemberId::slot_name).collect();
        text.push_str(&setting_line("synchronized_standby_slots", &slots.join(",")));
    }
    Ok(durable::replace_if_changed(&dir.conf(SYNC_CONF), text.as_bytes(), owner)?)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use cluster::postgres_version::TABLE;

    pub(crate) fn config() -> ServerConfig {
        let (node, listen) = ("n1".to_string(), vec!["127.0.0.1".to_string()]);
        ServerConfig { node, listen, port: 5501, members: 3, ..ServerConfig::default() }
    }

    #[test]
    fn archive_settings_match_the_archiving_mode_and_are_not_backed_up() {
        let (dir, features) = (NodeDir::new("/n1").unwrap(), &TABLE[0]);
        let values = |config: &ServerConfig| {
            let all = config.in_force(&dir, features);
            ["archive_mode", "archive_command", "archive_timeout"]
                .map(|name| all.get(name).cloned().unwrap_or_default())
        };
        let mut config = config();
        assert_eq!(values(&config), ["", "", ""]);
        config.archiving = Archiving::Command("push %p".into());
        assert_eq!(values(&config), ["on", "push %p", "60s"]);
        assert!(!config.render(&dir, features, HostCapabilities::default(), false).contains("push %p"));
        config.parameters.insert("archive_command".into(), String::new());
        config.archiving = Archiving::Stopped;
        assert_eq!(values(&config), ["off", Archiving::DISCARD, ""]);
        config.parameters.insert("archive_command".into(), "own %p".into());
        assert_eq!(values(&config), ["", "own %p", ""]);
    }

    #[test]
    fn placeholder_standby_name_is_not_empty_and_matches_no_member() {
        let (_, list) = NOBODY.split_once('(').unwrap();
        let name = list.trim_end_matches(')').trim().trim_matches('"');
        assert!(!name.is_empty());
        assert!(name.parse::<cluster::MemberId>().is_err(), "{name} could be a member");
    }

    #[test]
    fn managed_settings_override_cluster_parameters_and_values_are_quoted() {
        let mut config = config();
        config.parameters.insert("application_name".to_string(), r"it's \ here".to_string());
        let dir = NodeDir::new("/n1").unwrap();
        for row in &TABLE {
            let text = config.render(
                &dir,
                row,
                HostCapabilities { copy_on_write: false, has_reliable_syncfs: true },
                true,
            );
            let user = text.find(r"application_name = 'it''s \\ here'").unwrap();
            assert!(user < text.find("fsync = 'on'").unwrap());
            assert!(text.ends_with("include 'tanist.sync.conf'\n"));
            assert_eq!(text.contains("wal_keep_size"), row.major >= 13, "{}", row.major);
            assert_eq!(text.contains("wal_keep_segments"), row.major < 13, "{}", row.major);
            let syncfs = "recovery_init_sync_method = 'syncfs'";
            assert_eq!(text.contains(syncfs), row.major >= 14, "{}", row.major);
            assert!(
                !config
                    .render(&dir, row, HostCapabilities::default(), true)
                    .contains("recovery_init_sync_method")
            );
            let mut asked = config.clone();
            asked.parameters.insert("recovery_init_sync_method".to_string(), "fsync".to_string());
            let text = asked.render(
                &dir,
                row,
                HostCapabilities { copy_on_write: false, has_reliable_syncfs: true },
                true,
            );
            let users = text.find("recovery_init_sync_method = 'fsync'").unwrap();
            assert!(text.find(syncfs).is_none_or(|ours| ours < users), "the user's wins");
        }
    }

    #[test]
    fn config_copied_by_base_backups_omits_host_specific_settings() {
        let (mut config, dir) = (config(), NodeDir::new("/n1").unwrap());
        assert!(!config.command_line().join(" ").contains("ssl"));
        config.tls = Some(ServerTlsFiles {
            cert: "/n1/a".into(),
            key: "/n1/b".into(),
            ca: "/n1/c".into(),
            client_ca: None,
        });
        config.parameters.insert("Archive_Command".into(), "push %p".into());
        assert!(config.command_line().join(" ").ends_with("-c ssl=on"));
        for row in &TABLE {
            let copied = config.render(&dir, row, HostCapabilities::default(), true);
            let member = config.render_member(&dir, row);
            for word in ["n1", "127.0.0.1", "5501", "ssl = 'on'", "push %p"] {
                assert!(member.contains(word) && !copied.contains(word), "{word}");
            }
            assert!(!copied.contains(UPSTREAM_CONF));
            assert_eq!(copied.contains("include_if_exists"), row.major >= 12);
            assert!(
                config.render(&dir, row, HostCapabilities::default(), false).contains("include_if_exists")
            );
            assert_eq!(member.contains("include 'tanist.upstream.conf'"), row.major >= 12);
        }
    }

    #[test]
    fn configured_timeouts_are_honored_except_walreceiver_timeouts_on_standbys() {
        let dir = NodeDir::new("/n1").unwrap();
        let last = |config: &ServerConfig, row, standby, name: &str| {
            let text = config.render(&dir, row, HostCapabilities::default(), standby);
            text.lines()
                .rev()
                .find_map(|l| Some(l.strip_prefix(name)?.trim_matches([' ', '=', '\'']).to_string()))
        };
        let timeouts = [
            ("tcp_user_timeout", None),
            ("max_standby_streaming_delay", None),
            ("max_standby_archive_delay", None),
            ("wal_sender_timeout", None),
            ("wal_receiver_timeout", Some("5s")),
            ("wal_receiver_status_interval", Some("1s")),
            ("wal_retrieve_retry_interval", Some("100ms")),
        ];
        for row in &TABLE {
            for (name, on_standby) in timeouts {
                let mut config = config();
                let default = (row.major == 11 && name == "wal_sender_timeout").then_some("5s");
                assert_eq!(last(&config, row, false, name).as_deref(), default, "{name}");
                assert_eq!(last(&config, row, true, name).as_deref(), on_standby.or(default), "{name}");
                config.parameters.insert(name.to_string(), "7min".to_string());
                assert!(config.check().is_ok(), "{name}");
                assert_eq!(last(&config, row, false, name).as_deref(), Some("7min"), "{name}");
                assert_eq!(last(&config, row, true, name).as_deref(), on_standby.or(Some("7min")), "{name}");
            }
        }
    }

    #[test]
    fn unsafe_and_managed_parameters_are_rejected() {
        let refused = [
            ("fsync", "off"),
            ("FSYNC", "off"),
            ("synchronous_standby_names", ""),
            ("synchronous_commit", "off"),
            ("synchronous_commit", "remote_write"),
            ("recovery_target_time", "yesterday"),
            ("include", "x"),
            ("port", "1"),
            ("wal_level", "minimal"),
            ("a b", "1"),
            ("work_mem", "1\nfsync = off"),
        ];
        for (name, value) in refused {
            let mut config = config();
            config.parameters.insert(name.to_string(), value.to_string());
            assert!(matches!(config.check(), Err(Error::BadParameter { .. })), "{name} = {value}");
        }
        let mut config = config();
        config.parameters.insert("synchronous_commit".to_string(), "remote_apply".to_string());
        config.parameters.insert("pg_stat_statements.max".to_string(), "100".to_string());
        assert!(config.check().is_ok());
    }

    #[test]
    fn listening_beyond_loopback_needs_certificates() {
        let mut config = config();
        config.listen.push("::1".to_string());
        config.listen.push("localhost".to_string());
        assert!(config.check().is_ok());
        config.listen.push("10.0.0.1".to_string());
        assert!(config.listens_beyond_loopback() && config.check().is_err());
    }
}
