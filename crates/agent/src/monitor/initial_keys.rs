//! Reports edits of the host keys that apply only when a cluster is created or a host joins it.
//!
//! The agent cannot apply such an edit, because hosts may disagree and `tanist settings` has the last word. Refusing
//! to start would cost the cluster a member. So it records a digest of each value, and reports a value that has
//! changed since then until the cluster has it too.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster::ClusterState;
use cluster::Problem;
use host_config::{FirstStart, HostConfig};
use os::{RunAs, durable};
use postgres::InitialSql;
use postgres::quote::literal;
use postgres::secrets::Password;
use postgres::sql::SqlConnection;
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::base::{digest, paths};

/// The record's name in the store directory, with which it is discarded when the host joins again.
const RECORD: &str = "initial-keys.json";
/// Enough to notice an edit, and too few to identify a password.
const DIGEST_DIGITS: usize = 6;
/// Limits the message, which is part of every heartbeat.
const NAMES_MAX: usize = 5;

pub(super) struct InitialKeys {
    /// The digests of the values that need no report; `None` until the cluster has a database.
    accepted: Option<BTreeMap<String, String>>,
    /// The digest of the scripts, if there are any and they can be read.
    scripts: Option<String>,
    reported: Vec<String>,
}

/// How to find out whether the cluster has a declared value.
enum Test {
    Known(bool),
    /// An SQL condition.
    Query(String),
    /// A role and its password.
    Password(String, Password),
}

/// A key's name, its declared value and its test.
type Key = (String, Value, Test);

impl InitialKeys {
    pub fn open(config: &HostConfig) -> Self {
        let section = &config.first_start;
        let record = std::fs::read(paths::store_dir(config).join(RECORD)).unwrap_or_default();
        let scripts = InitialSql { text: section.sql.clone(), files: section.sql_files.clone() }.read();
        let texts: Vec<_> = scripts.into_iter().flatten().map(|(_, text)| text).collect();

        Self {
            accepted: serde_json::from_slice(&record).ok(),
            scripts: (!texts.is_empty()).then(|| digest::sha256(texts.concat().as_bytes())),

            reported: Vec::new(),
        }
    }

    pub async fn check(&mut self, config: &HostConfig, state: &ClusterState) -> Option<Problem> {
        if state.sysid == 0 {
            return None;
        }
        let (mut accepted, mut ignored) = (self.accepted.clone().unwrap_or_default(), Vec::new());
        let keys = [
            member_keys(config, state),
            setting_keys(&config.first_start, state),
            self.database_keys(config),
        ];
        // A major upgrade must not change the digests.
        let salt = state.epochs.first().map_or(state.sysid, |epoch| epoch.previous.sysid);
        for (name, value, test) in keys.into_iter().flatten() {
            let mut digest = digest::sha256(format!("{salt} {value}").as_bytes());
            digest.truncate(DIGEST_DIGITS);
            let is_unchanged = self.accepted.is_none() || accepted.get(&name) == Some(&digest);
            match if is_unchanged { Some(true) } else { test.passes(config).await } {
                Some(true) => drop(accepted.insert(name, digest)),
                Some(false) => ignored.push(name),
                None => {}
            }
        }
        if self.accepted.as_ref() != Some(&accepted) {
            let (file, text) = (paths::store_dir(config).join(RECORD), json!(accepted).to_string());
            if let Err(why) = block_in_place(|| durable::replace(&file, text.as_bytes(), RunAs::current())) {
                tracing::warn!(%why, "could not record the initial values of the host configuration");
            }
            self.accepted = Some(accepted);
        }
        ignored.truncate(NAMES_MAX);
        let problem = (!ignored.is_empty()).then(|| {
            let what = format!(
                "on {}, a change of {} was not applied, because the member already exists",
                config.name,
                ignored.join(", ")
            );
            let advice = "make the same change with 'tanist settings', 'tanist member' or SQL, or revert it";
            Problem::new("TAN0635", what, advice).on(&config.name)
        });
        if let Some(Problem { code, what, advice, .. }) =
            problem.as_ref().filter(|_| ignored != self.reported)
        {
            tracing::warn!("{code}: {what}; {advice}");
        }
        self.reported = ignored;
        problem
    }

    fn database_keys(&self, config: &HostConfig) -> Vec<Key> {
        let (section, usual) = (&config.first_start, FirstStart::default());
        let (size, usual_size) = (section.wal_segment_mb, usual.wal_segment_mb);
        let queries = [
            (
                "locale",
                Some(section.locale.clone()).filter(|v| *v != usual.locale),
                "? IN (SELECT datcollate FROM pg_database)",
            ),
            (
                "encoding",
                Some(section.encoding.clone()).filter(|v| *v != usual.encoding),
                "pg_char_to_encoding(?) IN (SELECT encoding FROM pg_database)",
            ),
            (
                "wal_segment_mb",
                (size != usual_size).then(|| format!("{size}MB")),
                "? = current_setting('wal_segment_size')",
            ),
            ("database", section.database.clone(), "? IN (SELECT datname FROM pg_database)"),
            ("user", section.user.clone(), "? IN (SELECT rolname FROM pg_roles)"),
        ];
        let mut keys = Vec::new();
        for (name, value, condition) in queries {
            let Some(value) = value else { continue };
            keys.push((
                format!("first_start.{name}"),
                json!(value),
                Test::Query(condition.replace('?', &literal(&value))),
            ));
        }
        let read = |file: &PathBuf| block_in_place(|| file.is_file().then(|| text_file::read(file))?.ok());
        let text = section.password_file.as_ref().and_then(read);
        let password = text.and_then(|text| Password::new(text.trim_end_matches(['\r', '\n'])).ok());
        if let Some((user, password)) = section.user.clone().zip(password) {
            keys.push((
                "first_start.password_file".into(),
                json!(password.reveal()),
                Test::Password(user, password),
            ));
        }
        // These cannot be compared with the database, and other hosts may receive a correction after they join.
        if config.seed_position() == Some(0) || !config.is_declared() {
            let restore = config.restore.as_ref().map(|restore| json!([restore.repository, restore.to]));
            let values = [
                ("first_start.sql or sql_files", self.scripts.clone().map(Value::from)),
                ("restore", restore),
            ];
            keys.extend(
                values
                    .into_iter()
                    .filter_map(|(name, value)| Some((name.into(), value?, Test::Known(false)))),
            );
        }
        keys
    }
}

impl Test {
    /// `None` if the local server is needed and does not answer, or has an MD5 password.
    async fn passes(&self, config: &HostConfig) -> Option<bool> {
        match self {
            Self::Known(passes) => Some(*passes),
            Self::Query(condition) => Some(select(config, condition).await? == "t"),
            Self::Password(role, password) => {
                let verifier = format!(
                    "coalesce(max(rolpassword), '') FROM pg_authid WHERE rolname = {}",
                    literal(role)
                );
                let stored = select(config, &verifier).await.filter(|stored| !stored.starts_with("md5"))?;
                Some(password.made(&stored))
            }
        }
    }
}

async fn select(config: &HostConfig, what: &str) -> Option<String> {
    let sql = SqlConnection::connect(&paths::server_dir(config).ok()?, config.postgres.as_ref()?.port)
        .await
        .ok()?;
    sql.value("compare [first_start] with the database", &format!("SELECT {what}")).await.ok()
}

fn compared(name: String, declared: Value, actual: &Value) -> Key {
    let test = Test::Known(declared == *actual);
    (name, declared, test)
}

fn member_keys(config: &HostConfig, state: &ClusterState) -> Vec<Key> {
    let Some(member) = state.members.get(&config.name) else { return Vec::new() };
    let pairs = [
        ("cluster", json!(config.cluster), json!(state.cluster)),
        ("kind", json!(config.kind), json!(member.kind)),
        ("address or a port", json!(config.addresses()), json!(member.addresses)),
        ("durability", json!(config.durability), json!(state.settings.durability)),
        ("zone", json!(config.zone), json!(member.tags.zone)),
        ("priority", json!(config.priority), json!(member.tags.priority)),
    ];
    pairs.map(|(name, declared, actual)| compared(name.into(), declared, &actual)).into()
}

/// The initial cluster settings that are set.
fn setting_keys(section: &FirstStart, state: &ClusterState) -> Vec<Key> {
    let (declared, usual, mut actual) = (json!(section), json!(FirstStart::default()), json!(state.settings));
    actual["failure_detection_ms"] = state.settings.timing.suspicion_ms.into();
    actual["backup"] = json!(state.settings.backup);
    let mut paths = ["/hba", "/trusted_proxies", "/failure_detection_ms"].map(String::from).to_vec();
    for table in ["parameters", "backup"] {
        paths.extend(
            declared[table].as_object().into_iter().flatten().map(|(key, _)| format!("/{table}/{key}")),
        );
    }
    let key = |path: &String| {
        let value = declared.pointer(path).filter(|value| Some(*value) != usual.pointer(path))?;
        let name = format!("first_start{}", path.replace('/', "."));
        Some(compared(name, value.clone(), actual.pointer(path).unwrap_or(&Value::Null)))
    };
    paths.iter().filter_map(key).collect()
}
