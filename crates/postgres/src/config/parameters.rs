//! Lists the PostgreSQL settings that Tanist manages, and the defaults that a cluster may override.
//! docs/reference/postgresql-settings.md gives the reason for each.

use cluster::Promotion;
use cluster::policy::{LIMITS, senders_min, slots_min};
use wal::control_file::ControlFile;

use crate::config::host::HostCapabilities;
use crate::config::{Archiving, ServerConfig, StandbyMinimums};
use crate::error::{Error, Result};
use crate::layout::{NodeDir, TRIGGER_FILE};
use cluster::policy::STANDBY_FEEDBACK;
use cluster::postgres_version::VersionFeatures;

/// The setting in which the servers of a standby cluster show a `cluster::standby_cluster::StandbyNotice`, as JSON.
pub(crate) const NOTICE: &str = "tanist.follows";

/// Either end of a replication stream between members gives up on a silent peer after this long.
const STREAM_TIMEOUT: &str = "5s";

/// Startup options that set a short `wal_sender_timeout` for one member's replication connection. If the
/// member disappears, its walsender exits and releases the slot. `None` on PostgreSQL 11, which cannot set
/// this per session.
#[must_use]
pub fn walsender_options(features: &VersionFeatures) -> Option<String> {
    features.settings_of_12.then(|| format!("-c wal_sender_timeout={STREAM_TIMEOUT}"))
}

/// Settings that Tanist forces only on a standby, where they control the walreceiver. On a primary they
/// control logical replication workers, so the cluster's parameters or PostgreSQL's defaults apply.
pub const IN_RECOVERY: [(&str, &str); 3] = [
    ("wal_retrieve_retry_interval", "100ms"),
    ("wal_receiver_status_interval", "1s"),
    // The walreceiver pings the primary after half of this timeout. Failure detection relies on those pings.
    ("wal_receiver_timeout", STREAM_TIMEOUT),
];

/// Defaults that the cluster's parameters may override.
#[must_use]
pub fn defaults(
    config: &ServerConfig,
    features: &VersionFeatures,
    host: HostCapabilities,
) -> Vec<(String, String)> {
    let mut lines = vec![
        // With 4 MB segments, initdb chooses small limits that cause frequent checkpoints.
        ("max_wal_size", "1GB"),
        ("min_wal_size", "80MB"),
        ("timezone", "UTC"),
        ("log_timezone", "UTC"),
        ("log_line_prefix", "%m [%p] %q%a "),
        ("tcp_keepalives_idle", "10"),
        // Many probes, so that a lossy link does not end an idle session.
        ("tcp_keepalives_interval", "1"),
        ("tcp_keepalives_count", "9"),
        ("wal_level", "replica"),
        ("password_encryption", "scram-sha-256"),
    ];
    if features.settings_of_12 {
        lines.push(("ssl_min_protocol_version", "TLSv1.2"));
    } else {
        // PostgreSQL 11 cannot set this per connection; see `walsender_options`.
        lines.push(("wal_sender_timeout", STREAM_TIMEOUT));
    }
    if host.has_reliable_syncfs && features.init_sync_method {
        // Crash recovery first syncs the data directory. File by file, that takes minutes on a large
        // database.
        lines.push(("recovery_init_sync_method", "syncfs"));
    }
    if host.copy_on_write && features.settings_of_12 {
        // Zeroing and recycling segments gain nothing on a copy-on-write file system.
        lines.extend([("wal_init_zero", "off"), ("wal_recycle", "off")]);
    }
    if features.wal_limits {
        // Keep some WAL for members without a slot, and limit the WAL that a failed member's slot retains.
        lines.extend([("wal_keep_size", "128MB"), ("max_slot_wal_keep_size", "4GB")]);
    } else {
        lines.push(("wal_keep_segments", "32"));
    }
    if matches!(config.archiving, Archiving::Command(_)) {
        // Limits how far the repository lags behind a quiet primary.
        lines.push(("archive_timeout", "60s"));
    } else if discards_wal(config) {
        lines.push(("archive_mode", "off"));
    }
    let floor = limits(&config.floor, features)
        .map(|(name, default, floor)| (name.to_string(), floor.max(default).to_string()));
    lines.into_iter().map(|(n, v)| (n.to_string(), v.to_string())).chain(floor).collect()
}

/// The settings that Tanist manages. They override `defaults` and the cluster-wide parameters.
#[must_use]
pub fn owned(config: &ServerConfig, dir: &NodeDir, features: &VersionFeatures) -> Vec<(String, String)> {
    let fixed = ON_COMMAND_LINE.iter().chain(&ALWAYS_FORCED);
    let mut lines: Vec<_> = fixed.map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let mut set = |name: &str, value: String| lines.push((name.to_string(), value));
    set("cluster_name", config.node.clone());
    set("listen_addresses", config.listen.join(","));
    set("port", config.port.to_string());
    set("unix_socket_directories", dir.sockets().display().to_string());
    set("max_wal_senders", at_least(config, "max_wal_senders", senders_needed(config, dir)));
    set(
        "max_replication_slots",
        at_least(config, "max_replication_slots", slots_min(config.members.max(config.members_peak))),
    );
    for (name, floor) in raised(config, features) {
        set(name, floor.to_string());
    }
    if features.standby_signal {
        set("recovery_target_timeline", "latest".to_string());
        set("recovery_min_apply_delay", format!("{}s", config.delay_s));
        if features.trigger_file && config.promotion == Promotion::TriggerFile {
            set("promote_trigger_file", TRIGGER_FILE.to_string());
        }
    }
    if features.allow_alter_system {
        set("allow_alter_system", "off".to_string());
    }
    let syncs_on_demand =
        features.decodes_on_demand && config.may_copy_slots() && dir.slot_sync_mark().exists();
    if syncs_on_demand {
        set("sync_replication_slots", "on".to_string());
    }
    let syncs = syncs_on_demand || config.may_copy_slots() && config.has_copied_slots(features);
    if syncs || dir.shared_slots().next().is_some() {
        // Otherwise the primary would vacuum catalog rows that the standbys' logical slots still need.
        set(STANDBY_FEEDBACK, "on".to_string());
    } else if config.delay_s > 0
        && config.parameters.contains_key(STANDBY_FEEDBACK)
        && !config.own_parameters.contains_key(STANDBY_FEEDBACK)
    {
        // A query here would hold back VACUUM on the primary for the length of the delay.
        set(STANDBY_FEEDBACK, "off".to_string());
    }
    if let Archiving::Command(command) = &config.archiving {
        set("archive_mode", "on".to_string());
        set("archive_command", command.clone());
    } else if discards_wal(config) {
        set("archive_command", Archiving::DISCARD.to_string());
    }
    match &config.tls {
        None => set("ssl", "off".to_string()),
        Some(tls) => {
            set("ssl", "on".to_string());
            set("ssl_cert_file", tls.cert.display().to_string());
            set("ssl_key_file", tls.key.display().to_string());
            set("ssl_ca_file", tls.ca.display().to_string());
            if tls.client_ca.as_ref().is_some_and(|ca| ca.has_crl) {
                set("ssl_crl_file", tls.ca.display().to_string());
            }
        }
    }
    lines
}

fn discards_wal(config: &ServerConfig) -> bool {
    let is_set = |name: &str| config.parameters.get(name).is_some_and(|value| !value.trim().is_empty());
    config.archiving == Archiving::Stopped && !is_set("archive_command") && !is_set("archive_library")
}

/// Forced in `tanist.conf` on every version and host, in addition to `ON_COMMAND_LINE`.
const ALWAYS_FORCED: [(&str, &str); 2] = [
    // The agent parses the server log, which must therefore be in English.
    ("lc_messages", "C"),
    // Fencing uses process titles to confirm that no walreceiver is left.
    ("update_process_title", "on"),
];

/// Settings passed on the server's command line at every start, so that not even ALTER SYSTEM can override
/// them.
pub const ON_COMMAND_LINE: [(&str, &str); 5] = [
    // Otherwise a crashed primary would accept writes again within half a second.
    ("restart_after_crash", "off"),
    ("fsync", "on"),
    ("full_page_writes", "on"),
    ("wal_log_hints", "on"),
    ("hot_standby", "on"),
];

/// The minimum `max_wal_senders`. Tanist 0.1 set it to the number of replication slots, and a cluster that
/// already runs with that value keeps it.
fn senders_needed(config: &ServerConfig, dir: &NodeDir) -> usize {
    let recorded = ControlFile::read(&dir.pgdata()).map_or(0, |control| control.limits.max_wal_senders);
    let kept = slots_min(config.members.max(config.members_peak)).min(recorded as usize);
    senders_min(config.members).max(kept).max(config.floor.max_wal_senders as usize)
}

/// The cluster-wide value of a parameter, or the minimum `needed` if that is higher.
fn at_least(config: &ServerConfig, name: &str, needed: usize) -> String {
    let configured: usize = config.parameters.get(name).and_then(|v| v.trim().parse().ok()).unwrap_or(0);
    needed.max(configured).to_string()
}

/// The parameters, such as `max_connections`, that are configured too low for this standby, each with its
/// minimum. The minimum applies until the standby has replayed the primary's change.
fn raised(config: &ServerConfig, features: &VersionFeatures) -> Vec<(&'static str, u32)> {
    let floors = limits(&config.floor, features).map(|(name, _, floor)| (name, floor));
    let configured = |name: &str| config.parameters.get(name).and_then(|v| v.trim().parse::<u32>().ok());
    floors
        .into_iter()
        .filter(|(name, floor)| configured(name).is_some_and(|configured| configured < *floor))
        .collect()
}

/// The settings that must be at least as high on a standby as on its primary, as (name, Tanist's default,
/// value in `floor`).
fn limits(floor: &StandbyMinimums, features: &VersionFeatures) -> [(&'static str, u32, u32); 4] {
    [
        ("max_connections", 200, floor.max_connections),
        ("max_worker_processes", 8, floor.max_worker_processes),
        ("max_prepared_transactions", 0, floor.max_prepared_transactions),
        ("max_locks_per_transaction", features.locks_per_transaction, floor.max_locks_per_transaction),
    ]
}

/// Managed settings that are not always written. They are removed from `postgresql.auto.conf` and rejected as
/// cluster-wide parameters.
const RESERVED: [&str; 35] = [
    "allow_alter_system",
    "cluster_name",
    "config_file",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "ident_file",
    "include",
    "include_dir",
    "include_if_exists",
    "listen_addresses",
    "port",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_min_apply_delay",
    "recovery_target",
    "recovery_target_action",
    "recovery_target_inclusive",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
    "restore_command",
    "ssl",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_file",
    "ssl_key_file",
    "sync_replication_slots",
    "synchronized_standby_slots",
    "synchronous_standby_names",
    "unix_socket_directories",
    NOTICE,
];

/// Settings that must not travel with a base backup, wherever they are set. They are written to `MEMBER_CONF`.
/// A running member must remain safe if one of them returns to its default for a moment.
const MEMBER_ONLY: [&str; 16] = [
    // A server started from a base backup must not write to the cluster's archive.
    "archive_cleanup_command",
    "archive_command",
    "archive_library",
    "archive_mode",
    "recovery_end_command",
    // The member's name, addresses and files.
    "cluster_name",
    "listen_addresses",
    "port",
    "ssl",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_file",
    "ssl_key_file",
    "unix_socket_directories",
    // These settings make sense only while an agent manages the server.
    "allow_alter_system",
    "restart_after_crash",
];

/// Whether `name` is kept out of base backups.
#[must_use]
pub fn is_member_only(name: &str) -> bool {
    MEMBER_ONLY.iter().any(|listed| listed.eq_ignore_ascii_case(name))
}

/// Whether the parameter is managed by Tanist, so that users cannot set it.
#[must_use]
pub fn is_owned(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    RESERVED.contains(&name.as_str())
        || ON_COMMAND_LINE.iter().chain(&ALWAYS_FORCED).any(|(owned, _)| *owned == name)
}

/// Whether Tanist forces `name`, always or on a standby. Such a setting must not appear after `tanist.conf`,
/// where it would override Tanist's value.
#[must_use]
pub fn is_ever_forced(name: &str) -> bool {
    is_owned(name) || IN_RECOVERY.iter().any(|(forced, _)| forced.eq_ignore_ascii_case(name))
}

/// Rejects a cluster-wide parameter that Tanist manages, that would break a guarantee, or that does not fit
/// on one line. `ConfigManager::validate` checks whether PostgreSQL accepts it.
pub fn check(name: &str, value: &str) -> Result<()> {
    let bad = |why: &str| Err(Error::BadParameter { name: name.to_string(), why: why.to_string() });
    let letter_first = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    let name_ok = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '.');
    if !letter_first || !name_ok || name.len() > 63 {
        return bad("invalid parameter name");
    }
    if value.chars().any(char::is_control) {
        return bad("the value contains a control character");
    }
    if is_owned(name) {
        return bad("Tanist manages this parameter, because replication, failover or security depends on it");
    }
    if name.eq_ignore_ascii_case("wal_level")
        && !matches!(value.trim().to_ascii_lowercase().as_str(), "replica" | "logical")
    {
        return bad("replication requires 'replica' or 'logical'");
    }
    let counted = ["max_wal_senders", "max_replication_slots"].iter().any(|n| name.eq_ignore_ascii_case(n));
    if counted && value.trim().parse::<u32>().is_err() {
        // PostgreSQL would not report this error, because Tanist's own value overrides the invalid one.
        return bad("the value must be a non-negative integer");
    }
    let weakens =
        !matches!(value.trim().to_ascii_lowercase().as_str(), "on" | "true" | "yes" | "1" | "remote_apply");
    if name.eq_ignore_ascii_case("synchronous_commit") && weakens {
        return bad(
            "values weaker than 'on' can lose acknowledged commits in a failover; use the cluster's \
             durability setting instead",
        );
    }
    Ok(())
}

/// Like `check`, and also rejects a parameter on which the members must agree.
pub(crate) fn check_for_member(name: &str, value: &str) -> Result<()> {
    check(name, value)?;
    let reason = match name.to_ascii_lowercase().as_str() {
        limit if LIMITS.contains(&limit) => "a standby cannot have a lower value than the primary",
        forced if is_ever_forced(forced) => "Tanist manages it on standbys",
        "archive_command"
        | "archive_library"
        | "archive_mode"
        | "cron.database_name"
        | "cron.timezone"
        | "default_transaction_read_only"
        | "max_active_replication_origins"
        | "max_logical_replication_workers"
        | "max_replication_slots"
        | "password_encryption"
        | "shared_preload_libraries"
        | "synchronous_commit"
        | "track_commit_timestamp"
        | "wal_level" => "it must stay in effect after a failover",
        "client_encoding"
        | "datestyle"
        | "default_transaction_isolation"
        | "intervalstyle"
        | "search_path"
        | "standard_conforming_strings"
        | "timezone" => "a session on the proxy uses several members",
        _ => return Ok(()),
    };
    let why = format!("all members must have the same value, because {reason}; set it for the whole cluster");
    Err(Error::BadParameter { name: name.to_string(), why })
}
