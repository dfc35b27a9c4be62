//! The `[first_start]` section: how a new cluster's database is created, and its initial settings.
//!
//! The checks here read no file and run no program, because every host makes them at every start.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster::Settings;
use cluster::backup::BackupSettings;
use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use toml::{Table, Value};

/// The largest segment size for which the default `wal_keep_size` retains two segments.
const WAL_SEGMENT_MAX_MB: u32 = 64;
/// PostgreSQL truncates longer names.
pub const NAME_BYTES_MAX: usize = 63;

/// The initial database and settings of a cluster that this host creates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FirstStart {
    /// Default locale of the databases.
    /// Limits: must be installed on every data member.
    pub locale: String,
    /// Default encoding of the databases.
    /// Limits: a server encoding that matches `locale`, except `MULE_INTERNAL`.
    pub encoding: String,
    /// Size of a WAL segment, in megabytes. Larger segments lengthen a promotion.
    /// Limits: 1, 2, 4, 8, 16, 32 or 64.
    pub wal_segment_mb: u32,
    /// Initial value of the cluster setting `memory_mb`. If unset, the memory of the host or its cgroup.
    /// Limits: 0 for PostgreSQL's defaults.
    pub memory_mb: Option<u64>,
    /// Initial value of the cluster setting `wal_volume_mb`. If unset, the free space on the volume of `pg_wal`,
    /// but at least 8 GB or the whole volume.
    /// Limits: 0 for fixed defaults.
    pub wal_volume_mb: Option<u64>,
    /// Initial PostgreSQL parameters of the cluster.
    /// Limits: table of strings, numbers and Booleans.
    #[serde(deserialize_with = "parameters")]
    pub parameters: BTreeMap<String, String>,
    /// Initial `pg_hba.conf` rules of the cluster.
    /// Limits: list of lines.
    pub hba: Vec<String>,
    /// Initial value of the cluster setting `failure_detection_ms`.
    /// Limits: 500 to 60000.
    pub failure_detection_ms: Option<u64>,
    /// Initial value of the cluster setting `trusted_proxies`.
    /// Limits: list of proxy names, or `*`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_proxies: Vec<String>,
    /// Application database to create. Its owner is `user`, or `postgres` if that is unset.
    /// Limits: up to 63 bytes; case-sensitive.
    pub database: Option<String>,
    /// Application role to create. It can log in and is not a superuser.
    /// Limits: up to 63 bytes; case-sensitive; requires `password_file`.
    pub user: Option<String>,
    /// File that contains the password of `user` on one line. It is not read once the database exists.
    /// Limits: absolute path.
    pub password_file: Option<PathBuf>,
    /// SQL that `psql` runs once as `postgres` in `database`, before any client can connect.
    pub sql: Option<String>,
    /// Scripts that run after `sql`, in this order. A directory stands for its `*.sql` files, sorted by name.
    /// Limits: list of absolute paths; 64 MB for each file.
    pub sql_files: Vec<PathBuf>,
    /// Initial values of the `backup.*` cluster settings. With a repository, WAL is archived from the first start.
    #[serde(deserialize_with = "backup")]
    pub backup: BackupSettings,
}

impl Default for FirstStart {
    fn default() -> Self {
        Self {
            locale: "C.UTF-8".into(),
            encoding: "UTF8".into(),
            wal_segment_mb: 4,
            memory_mb: None,
            wal_volume_mb: None,
            parameters: BTreeMap::new(),
            hba: Vec::new(),
            failure_detection_ms: None,
            trusted_proxies: Vec::new(),
            database: None,
            user: None,
            password_file: None,
            sql: None,
            sql_files: Vec::new(),
            backup: BackupSettings::default(),
        }
    }
}

impl FirstStart {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The initial cluster settings. Fails if `failure_detection_ms` or a backup setting is invalid.
    pub fn settings(&self) -> Result<Settings, String> {
        let mut parameters = self.parameters.clone();
        if self.wal_segment_mb == WAL_SEGMENT_MAX_MB {
            // PostgreSQL does not start with less than two segments, and our default is 80 MB.
            parameters.entry("min_wal_size".into()).or_insert_with(|| "128MB".into());
        }
        let mut settings = Settings { parameters, hba: self.hba.clone(), ..Settings::default() };
        settings.memory_mb = self.memory_mb.unwrap_or(0);
        settings.wal_volume_mb = self.wal_volume_mb.unwrap_or(0);
        if let Some(ms) = self.failure_detection_ms {
            settings.set_failure_detection(ms, 0).map_err(|why| why.to_string())?;
        }
        if self.backup != settings.backup || !self.trusted_proxies.is_empty() {
            settings.trusted_proxies.clone_from(&self.trusted_proxies);
            settings.backup.clone_from(&self.backup);
            settings.check()?;
        }
        Ok(settings)
    }

    /// Validates the section. Each error message begins with the invalid key.
    pub(crate) fn check(&self) -> Result<(), String> {
        if !self.wal_segment_mb.is_power_of_two() || self.wal_segment_mb > WAL_SEGMENT_MAX_MB {
            return Err("wal_segment_mb must be 1, 2, 4, 8, 16, 32 or 64".into());
        }
        // PostgreSQL ignores case and punctuation in the name of an encoding.
        let encoding = self.encoding.to_ascii_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "");
        if encoding == "MULEINTERNAL" {
            return Err("encoding cannot be MULE_INTERNAL, because the agent connects in UTF8".into());
        }
        let (database, user) = (self.database.as_deref(), self.user.as_deref());
        let is_utf8 = matches!(encoding.as_str(), "UTF8" | "UNICODE");
        check_name("locale", &self.locale, is_utf8)?;
        check_name("encoding", &self.encoding, is_utf8)?;
        database.map_or(Ok(()), |name| check_name("database", name, is_utf8))?;
        user.map_or(Ok(()), |name| check_name("user", name, is_utf8))?;
        if let Some(name) = database.filter(|name| is_reserved_database(name)) {
            return Err(format!("database cannot be '{name}', which is reserved; choose another name"));
        }
        if let Some(name) = user.filter(|name| is_reserved_role(name)) {
            return Err(format!("user cannot be '{name}', which is reserved; choose another name"));
        }
        if self.sql_files.iter().any(|file| file.is_relative()) {
            return Err("sql_files must be absolute paths".into());
        }
        match (user, &self.password_file) {
            (Some(_), None) => Err("user requires password_file".into()),
            (None, Some(_)) => Err("password_file requires user".into()),
            (_, Some(file)) if file.is_relative() => Err("password_file must be an absolute path".into()),
            _ => self.settings().map(drop),
        }
    }
}

/// Whether the role belongs to PostgreSQL or Tanist.
#[must_use]
pub fn is_reserved_role(name: &str) -> bool {
    matches!(name, "postgres" | "public" | "none") || name.starts_with("pg_") || name.starts_with("tanist_")
}

/// Whether the database belongs to PostgreSQL, or has a name of the proxy's admin console.
#[must_use]
pub fn is_reserved_database(name: &str) -> bool {
    matches!(name, "postgres" | "template0" | "template1" | "tanist" | "pgbouncer")
}

fn check_name(key: &str, name: &str, is_utf8: bool) -> Result<(), String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(format!("{key} must have 1 to {NAME_BYTES_MAX} bytes and no control characters"));
    }
    // PostgreSQL does not convert the names in a connection request.
    if !is_utf8 && !name.is_ascii() {
        return Err(format!("{key} must be ASCII unless the encoding is UTF8"));
    }
    Ok(())
}

/// Reads the `backup` table and rejects unknown keys. `BackupSettings` itself must accept them, because it is
/// part of the cluster state.
fn backup<'de, D: Deserializer<'de>>(from: D) -> Result<BackupSettings, D::Error> {
    let table = Table::deserialize(from)?;
    let known = Table::try_from(BackupSettings::default()).map_err(D::Error::custom)?;
    if let Some(key) = table.keys().find(|key| !known.contains_key(key.as_str())) {
        return Err(D::Error::custom(format!("unknown field `{key}`")));
    }
    table.try_into::<BackupSettings>().map_err(|e| D::Error::custom(text_file::table_error(&e)))
}

/// Reads parameters in the form in which the cluster stores them: lowercase names and string values.
fn parameters<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let mut pending: Vec<(String, Value)> = Table::deserialize(from)?.into_iter().collect();
    let mut all = BTreeMap::new();
    while let Some((name, value)) = pending.pop() {
        let text = match value {
            Value::String(text) => text,
            Value::Boolean(true) => "on".to_string(),
            Value::Boolean(false) => "off".to_string(),
            Value::Integer(number) => number.to_string(),
            Value::Float(number) => number.to_string(),
            // TOML reads an unquoted `pg_stat_statements.max` as a nested table.
            Value::Table(table) => {
                pending.extend(table.into_iter().map(|(key, value)| (format!("{name}.{key}"), value)));
                continue;
            }
            Value::Array(_) | Value::Datetime(_) => {
                return Err(D::Error::custom(format!("'{name}' must be a string, a number or a Boolean")));
            }
        };
        if all.insert(name.to_ascii_lowercase(), text).is_some() {
            return Err(D::Error::custom(format!("'{name}' is set twice")));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> FirstStart {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn an_empty_section_changes_no_setting() {
        assert_eq!(parse("").check(), Ok(()));
        assert_eq!(parse("").settings(), Ok(Settings::default()));
    }

    #[test]
    fn parameters_are_normalized() {
        let section = parse("parameters = { A = '8MB', b.c = 5, d = 1.1, e = false }");
        let pairs: Vec<_> = section.parameters.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
        assert_eq!(pairs, [("a", "8MB"), ("b.c", "5"), ("d", "1.1"), ("e", "off")]);
        assert_eq!(parse(&toml::to_string(&section).unwrap()), section);
        for text in ["parameters = { a = 1, A = 2 }", "parameters = { a = [] }", "backup.repo = '/b'"] {
            assert!(toml::from_str::<FirstStart>(text).is_err(), "{text}");
        }
    }

    #[test]
    fn first_start_section_sets_failure_detection_and_derives_min_wal_size() {
        let settings = parse("wal_segment_mb = 64\nfailure_detection_ms = 3000").settings().unwrap();
        assert_eq!((settings.check(), settings.timing.suspicion_ms), (Ok(()), 3000));
        assert_eq!(settings.parameters["min_wal_size"], "128MB");
        let settings = parse("wal_segment_mb = 64\nparameters.min_wal_size = '1GB'").settings().unwrap();
        assert_eq!(settings.parameters["min_wal_size"], "1GB");
    }

    #[test]
    fn error_for_an_invalid_first_start_value_begins_with_its_key() {
        for text in [
            "wal_segment_mb = 0",
            "wal_segment_mb = 3",
            "wal_segment_mb = 128",
            "locale = ''",
            "sql_files = ['a.sql']",
            "backup.keep_full = 0",
            "encoding = 'mule_internal'",
            "failure_detection_ms = 499",
            "database = 'template1'",
            "database = \"a\\nb\"",
            "database = 'café'\nencoding = 'LATIN1'",
            format!("database = '{}'", "é".repeat(32)).as_str(),
            "user = 'app'",
            "user = 'tanist_agent'\npassword_file = '/p'",
            "password_file = '/p'",
            "password_file = 'p'\nuser = 'app'",
        ] {
            let why = parse(text).check().unwrap_err();
            assert_eq!(why.split(' ').next(), text.split(' ').next(), "{why}");
        }
        assert_eq!(parse("database = 'café'\nuser = 'My \"app\"'\npassword_file = '/p'").check(), Ok(()));
    }
}
