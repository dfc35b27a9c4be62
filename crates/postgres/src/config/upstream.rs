//! Writes the settings that tell a standby where to stream from.
//!
//! The password is not in `primary_conninfo`, but in a file named after the term. Removing that file stops
//! every walreceiver of the term from logging in, even one that read an older configuration.
//!
//! The upstream is always derived from the promised term, never carried over from an earlier start.

use std::path::PathBuf;

use cluster::{MemberId, Term};
use os::{RunAs, durable};

use crate::config::parameters::walsender_options;
use crate::error::Result;
use crate::layout::{NodeDir, TRIGGER_FILE, UPSTREAM_CONF, term_of_passfile};
use crate::quote::{conninfo, setting_line};
use crate::roles::REPLICATION;
use cluster::postgres_version::VersionFeatures;

/// The shortest timeout that libpq supports.
const CONNECT_TIMEOUT_S: u32 = 2;
/// The connection to an unreachable primary is dropped after this long.
const TCP_USER_TIMEOUT_MS: u32 = 5_000;
/// Probes a peer after 2 s of silence, and disconnects after three probes. All libpq versions support these.
const KEEPALIVES: [(&str, u32); 3] =
    [("keepalives_idle", 2), ("keepalives_interval", 1), ("keepalives_count", 3)];

/// Whether replication connections are encrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Unencrypted; only for servers on the same host.
    Plain,
    /// The primary's certificate is verified against the cluster's CA.
    Tls { ca: PathBuf },
}

/// A primary to stream from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// The primary's term, which names the password file.
    pub term: Term,
    pub host: String,
    pub port: u16,
    /// This member's ID, from which `application_name` and the slot name are derived.
    pub me: MemberId,
    /// The role for streaming from another cluster. Such a stream uses no slot. Its `application_name` never
    /// matches a synchronous standby, because the source cluster could have a member with this member's name.
    pub link_role: Option<String>,
    pub transport: Transport,
    /// Turns on `sync_replication_slots` (PostgreSQL 17 and later, with `wal_level = logical`).
    pub syncs_slots: bool,
    /// The replay delay. Only PostgreSQL 11 uses this field; later versions read it from `tanist.conf`.
    pub delay_s: u32,
}

impl Upstream {
    /// The value of `primary_conninfo`. Holds no secret.
    #[must_use]
    pub fn conninfo(&self, dir: &NodeDir, features: &VersionFeatures) -> String {
        let (user, name) = match &self.link_role {
            Some(role) => (role.clone(), format!("standby cluster: {}", self.me.node)),
            None => (REPLICATION.to_string(), self.me.to_string()),
        };
        let mut pairs = vec![
            ("host", self.host.clone()),
            ("port", self.port.to_string()),
            ("user", user),
            ("passfile", dir.passfile(self.term).display().to_string()),
            ("application_name", name),
            ("connect_timeout", CONNECT_TIMEOUT_S.to_string()),
        ];
        pairs.extend(KEEPALIVES.map(|(name, value)| (name, value.to_string())));
        if features.settings_of_12 {
            // These options need libpq 12 or later. Negotiating GSS encryption would delay the connection.
            pairs.push(("tcp_user_timeout", TCP_USER_TIMEOUT_MS.to_string()));
            pairs.push(("gssencmode", "disable".to_string()));
        }
        pairs.extend(walsender_options(features).map(|options| ("options", options)));
        // Slot synchronization needs a database; streaming ignores it.
        pairs.extend(features.failover_slots.then(|| ("dbname", "postgres".to_string())));
        pairs.extend(self.transport.pairs());
        conninfo(&pairs)
    }

    fn slot(&self) -> Option<String> {
        self.link_role.is_none().then(|| self.me.slot_name())
    }
}

impl Transport {
    /// The conninfo keywords of this transport.
    #[must_use]
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        match self {
            Self::Plain => vec![("sslmode", "disable".to_string())],
            Self::Tls { ca } => {
                vec![("sslmode", "verify-ca".to_string()), ("sslrootcert", ca.display().to_string())]
            }
        }
    }
}

/// Writes the settings for `upstream`, or clears them for `None`. Returns whether they changed.
pub fn write(
    dir: &NodeDir,
    upstream: Option<&Upstream>,
    features: &VersionFeatures,
    owner: RunAs,
) -> Result<bool> {
    let text = text_for(dir, upstream, features);
    Ok(durable::replace_if_changed(&dir.conf(file_name(features)), text.as_bytes(), owner)?)
}

/// Whether the file on disk already has the settings for this upstream.
pub fn is_on_disk(dir: &NodeDir, upstream: Option<&Upstream>, features: &VersionFeatures) -> Result<bool> {
    Ok(durable::text_if_exists(&dir.conf(file_name(features)))? == text_for(dir, upstream, features))
}

/// Whether `recovery.conf` delays replay by `delay_s`. PostgreSQL 11 does not show that file's settings in
/// `pg_settings`.
pub fn has_delay(dir: &NodeDir, delay_s: u32) -> Result<bool> {
    Ok(durable::text_if_exists(&dir.conf(RECOVERY_CONF))?.contains(&delay_line(delay_s)))
}

/// The file that makes a server start as a standby, and that its promotion takes away.
#[must_use]
pub fn standby_file(features: &VersionFeatures) -> &'static str {
    if features.standby_signal { "standby.signal" } else { RECOVERY_CONF }
}

/// Makes the server start as a standby. Keeps an upstream that is already configured.
pub fn make_standby(dir: &NodeDir, features: &VersionFeatures, owner: RunAs) -> Result<()> {
    if features.standby_signal {
        durable::replace_if_changed(&dir.conf(standby_file(features)), b"", owner)?;
    }
    if !dir.conf(file_name(features)).exists() || is_promoted(dir, features) {
        write(dir, None, features, owner)?;
    }
    Ok(())
}

/// The first line of the standby file on a promoted server. PostgreSQL reads the file only at startup. This
/// is a stored format: released versions compare every byte of the line, so it cannot be reworded.
const PROMOTED: &str = include_str!("promoted.marker");

/// Restores the standby file that a promotion removed, so that `pg_ctl start` after a power failure cannot
/// make a former primary writable.
pub fn make_standby_again(dir: &NodeDir, features: &VersionFeatures, owner: RunAs) -> Result<()> {
    let file = dir.conf(standby_file(features));
    if file.exists() {
        return Ok(());
    }
    let settings = if features.standby_signal { String::new() } else { text_for(dir, None, features) };
    Ok(durable::replace(&file, format!("{PROMOTED}{settings}").as_bytes(), owner)?)
}

/// Whether the server has left recovery since the last `make_standby`.
#[must_use]
pub fn is_promoted(dir: &NodeDir, features: &VersionFeatures) -> bool {
    let text = durable::read_if_exists(&dir.conf(standby_file(features)));
    text.is_ok_and(|text| text.is_none_or(|text| text.starts_with(PROMOTED.as_bytes())))
}

/// The term of the configured upstream; `None` if there is no upstream.
pub fn term_on_disk(dir: &NodeDir, features: &VersionFeatures) -> Result<Option<Term>> {
    let text = durable::text_if_exists(&dir.conf(file_name(features)))?;
    Ok(text.split('\'').find_map(term_of_passfile))
}

/// The name of the file with the upstream settings. On PostgreSQL 11, it also puts the server in standby
/// mode.
fn file_name(features: &VersionFeatures) -> &'static str {
    if features.standby_signal { UPSTREAM_CONF } else { RECOVERY_CONF }
}

pub const RECOVERY_CONF: &str = "recovery.conf";

fn text_for(dir: &NodeDir, upstream: Option<&Upstream>, features: &VersionFeatures) -> String {
    if features.standby_signal {
        render(dir, upstream, features)
    } else {
        render_recovery_conf(dir, upstream, features)
    }
}

fn delay_line(delay_s: u32) -> String {
    setting_line("recovery_min_apply_delay", &format!("{delay_s}s"))
}

fn render(dir: &NodeDir, upstream: Option<&Upstream>, features: &VersionFeatures) -> String {
    let conninfo = upstream.map(|u| u.conninfo(dir, features)).unwrap_or_default();
    let mut text = setting_line("primary_conninfo", &conninfo);
    text.push_str(&setting_line("primary_slot_name", &upstream.and_then(Upstream::slot).unwrap_or_default()));
    // A promotion runs `restore_command` for the next segment and each history file, so a real one would
    // delay it.
    text.push_str(&setting_line("restore_command", ""));
    // `tanist.conf` then decides, so that a new slot never causes a write to this file, which fences the standby.
    let is_on_demand =
        features.decodes_on_demand && upstream.is_some_and(|u| !u.syncs_slots && u.link_role.is_none());
    if features.failover_slots && !is_on_demand {
        // Set together with the upstream, because without an upstream the server would log an error every
        // minute.
        let syncs = upstream.is_some_and(|u| u.syncs_slots);
        text.push_str(&setting_line("sync_replication_slots", if syncs { "on" } else { "off" }));
    }
    text
}

fn render_recovery_conf(dir: &NodeDir, upstream: Option<&Upstream>, features: &VersionFeatures) -> String {
    let mut text = setting_line("standby_mode", "on");
    text.push_str(&setting_line("recovery_target_timeline", "latest"));
    // Set for every promotion method, because adding it later would require a restart.
    text.push_str(&setting_line("trigger_file", TRIGGER_FILE));
    if let Some(upstream) = upstream {
        text.push_str(&delay_line(upstream.delay_s));
        text.push_str(&setting_line("primary_conninfo", &upstream.conninfo(dir, features)));
        text.extend(upstream.slot().map(|slot| setting_line("primary_slot_name", &slot)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::postgres_version::TABLE;

    fn upstream(term: u64, transport: Transport) -> Upstream {
        let (term, host, me) = (Term(term), "10.0.0.1".to_string(), "n-2_1".parse().unwrap());
        Upstream { term, host, port: 5432, me, link_role: None, transport, syncs_slots: true, delay_s: 60 }
    }

    #[test]
    fn upstream_term_is_read_back_from_disk() {
        let at = tempfile::tempdir().unwrap();
        let dir = NodeDir::new(at.path()).unwrap();
        std::fs::create_dir(dir.pgdata()).unwrap();
        let upstream = upstream(12, Transport::Plain);
        let owner = RunAs::current();
        for row in &TABLE {
            assert_eq!(term_on_disk(&dir, row).unwrap(), None);
            write(&dir, Some(&upstream), row, owner).unwrap();
            make_standby(&dir, row, owner).unwrap();
            assert!(is_on_disk(&dir, Some(&upstream), row).unwrap() && !is_on_disk(&dir, None, row).unwrap());
            assert_eq!(has_delay(&dir, 60).unwrap(), row.major == 11);
            assert_eq!(term_on_disk(&dir, row).unwrap(), Some(Term(12)), "{}", row.major);
            write(&dir, None, row, owner).unwrap();
            assert_eq!(term_on_disk(&dir, row).unwrap(), None);
        }
    }

    #[test]
    fn promoted_marker_distinguishes_a_primary_from_a_standby() {
        for row in &TABLE {
            let (at, owner) = (tempfile::tempdir().unwrap(), RunAs::current());
            let dir = NodeDir::new(at.path()).unwrap();
            std::fs::create_dir(dir.pgdata()).unwrap();
            let file = dir.conf(standby_file(row));
            assert!(is_promoted(&dir, row));
            make_standby_again(&dir, row, owner).unwrap();
            assert!(is_promoted(&dir, row));
            assert_eq!(std::fs::read_to_string(file).unwrap().contains("standby_mode"), row.major == 11);
            make_standby(&dir, row, owner).unwrap();
            make_standby_again(&dir, row, owner).unwrap();
            assert!(!is_promoted(&dir, row) && is_on_disk(&dir, None, row).unwrap(), "{}", row.major);
        }
    }

    #[test]
    fn conninfo_names_the_passfile_of_the_term_and_no_password() {
        let dir = NodeDir::new("/n2").unwrap();
        let upstream = upstream(7, Transport::Tls { ca: "/it's/ca.pem".into() });
        let text = upstream.conninfo(&dir, &TABLE[7]);
        assert!(text.contains("passfile='/n2/secrets/repl-t7.pass'") && !text.contains("password"));
        assert!(text.contains(r"sslrootcert='/it\'s/ca.pem'") && text.contains("application_name='n-2_1'"));
        for row in &TABLE {
            let modern = render(&dir, Some(&upstream), row);
            assert!(modern.contains("primary_slot_name = 'tanist_n_2_1'"));
            assert!(render(&dir, None, row).starts_with("primary_conninfo = ''\nprimary_slot_name = ''\n"));
            assert_eq!(modern.contains("gssencmode"), row.major >= 12);
            assert_eq!(modern.contains("options=''-c wal_sender_timeout=5s''"), row.major >= 12);
            assert_eq!(modern.contains("tcp_user_timeout"), row.major >= 12);
            assert_eq!(modern.contains("sync_replication_slots = 'on'"), row.major >= 17);
            assert_eq!(modern.contains("dbname="), row.major >= 17);
            assert!(!render(&dir, None, row).contains("sync_replication_slots = 'on'"));
        }
        let eleven = render_recovery_conf(&dir, Some(&upstream), &TABLE[0]);
        assert!(eleven.contains("primary_conninfo") && !eleven.contains("gssencmode"));
        assert!(!render_recovery_conf(&dir, None, &TABLE[0]).contains("primary_conninfo"));
    }
}
