//! The document that `pgbackrest info` prints for a stanza.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster::{Lsn, Timeline};
use failover::backup::Backup;
use serde::Deserialize;
use wal::segment::Segment;

use crate::error::{Error, Result, concerns_connection};
use crate::process::summary;

/// The annotation that holds the ID of a backup's run.
pub(crate) const RUN_ANNOTATION: &str = "tanist-run";
/// The annotation that exempts a backup from expiry.
pub(crate) const HOLD_ANNOTATION: &str = "tanist-hold";
/// `info` succeeds even if it cannot read the repository, and reports this status.
const STATUS_ERROR: u32 = 99;
const KEY_ERRORS: [(&str, &str); 4] = [
    ("line 1: Salted__", "the repository is encrypted, but no key was given"),
    (
        "cipher header invalid",
        "a key was given, but the repository is not encrypted; it cannot be encrypted afterward",
    ),
    ("CryptoError", WRONG_KEY),
    ("outside of section at line", WRONG_KEY),
];
const WRONG_KEY: &str = "the key does not decrypt the repository, or its info files are damaged";
const SEGMENT_BYTES_DEFAULT: u32 = 16 << 20;

/// A tablespace in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Tablespace {
    pub oid: u32,
    pub name: String,
    /// The directory to restore it into. Defaults to its location on the source server.
    pub destination: PathBuf,
}

#[derive(Deserialize)]
pub(crate) struct Info {
    db: Vec<Database>,
    archive: Vec<Archive>,
    backup: Vec<Entry>,
    repo: Vec<Repo>,
}

/// One major version of the cluster in a stanza. Each major upgrade adds an entry.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Database {
    pub id: u32,
    pub system_id: u64,
    pub version: String,
}

#[derive(Deserialize)]
struct Archive {
    database: Reference,
    max: Option<String>,
}

#[derive(Deserialize)]
struct Entry {
    label: String,
    prior: Option<String>,
    error: Option<bool>,
    #[serde(rename = "database-ref")]
    databases: Option<serde::de::IgnoredAny>,
    database: Reference,
    archive: Span<Option<String>>,
    lsn: Option<Span<Option<String>>>,
    timestamp: Span<u64>,
    info: Sizes,
    annotation: Option<BTreeMap<String, String>>,
    tablespace: Option<Vec<Tablespace>>,
}

#[derive(Deserialize)]
struct Reference {
    id: u32,
}

#[derive(Deserialize)]
struct Span<T> {
    start: T,
    stop: T,
}

#[derive(Deserialize)]
struct Sizes {
    size: u64,
    repository: Stored,
}

#[derive(Deserialize)]
struct Stored {
    delta: u64,
}

#[derive(Deserialize)]
struct Repo {
    status: Status,
}

#[derive(Deserialize)]
struct Status {
    code: u32,
    message: String,
}

impl Info {
    pub fn parse(json: &str) -> Result<Self> {
        // Some versions print the undecipherable bytes, which are not valid JSON.
        if let Some((_, why)) =
            KEY_ERRORS.iter().find(|(sign, _)| json.contains(sign) && !concerns_connection(json))
        {
            return Err(Error::Key(why));
        }
        let [info]: [Self; 1] = serde_json::from_str(json)
            .map_err(|e| Error::Failed("info", format!("unexpected output: {e}")))?;
        match info.repo.iter().find(|repo| repo.status.code == STATUS_ERROR) {
            Some(repo) => Err(Error::Repository(summary(&repo.status.message))),
            None => Ok(info),
        }
    }

    /// The newest database of version `major`, or else the newest of all.
    pub fn database(&self, major: Option<u32>) -> Option<&Database> {
        self.db.iter().max_by_key(|database| (major.is_some_and(|major| database.is_of(major)), database.id))
    }

    pub fn database_of(&self, label: &str) -> Option<&Database> {
        let entry = self.backup.iter().find(|entry| entry.label == label)?;
        self.db.iter().find(|database| database.id == entry.database.id)
    }

    /// The labels of all full backups, in all databases.
    pub fn sets(&self) -> impl Iterator<Item = &str> {
        self.backup.iter().filter(|entry| entry.prior.is_none()).map(|entry| entry.label.as_str())
    }

    pub fn is_held(&self, set: &str) -> bool {
        self.backup.iter().any(|entry| entry.label.starts_with(set) && entry.is_held())
    }

    /// The tablespaces of the backup selected with `--set`; `None` if its manifest was not read.
    pub fn tablespaces(self) -> Option<Vec<Tablespace>> {
        Some(self.backup.into_iter().find(|entry| entry.databases.is_some())?.tablespace.unwrap_or_default())
    }

    pub fn last_segment(&self, database: &Database) -> Option<String> {
        self.archive.iter().find(|archive| archive.database.id == database.id)?.max.clone()
    }

    pub fn backups(&self, database: &Database) -> Vec<Backup> {
        self.entries(database).filter_map(Entry::backup).collect()
    }

    /// The backups of all databases but the newest, each with its major version.
    pub fn earlier_backups(&self) -> Vec<(u32, Backup)> {
        let newest = self.database(None).map(|database| database.id);
        let earlier = self.backup.iter().filter(|entry| Some(entry.database.id) != newest);
        earlier
            .filter_map(|entry| {
                Some((self.database_of(&entry.label)?.version.parse().ok()?, entry.backup()?))
            })
            .collect()
    }

    /// The WAL segment size. pgBackRest does not print it, so it is derived from each backup's start LSN and
    /// segment name.
    pub fn segment_bytes(&self, database: &Database) -> u32 {
        let fits = |bytes: &u32| {
            self.entries(database).filter_map(Entry::start).all(|(name, lsn)| {
                Segment::from_file_name(name, *bytes).is_some_and(|s| s.number == lsn.0 / u64::from(*bytes))
            })
        };
        let mut sizes = [SEGMENT_BYTES_DEFAULT].into_iter().chain((20..=30).map(|bits| 1 << bits));
        sizes.find(fits).unwrap_or(SEGMENT_BYTES_DEFAULT)
    }

    fn entries(&self, database: &Database) -> impl Iterator<Item = &Entry> {
        self.backup.iter().filter(move |entry| entry.database.id == database.id)
    }
}

impl Database {
    pub fn is_of(&self, major: u32) -> bool {
        self.version.parse() == Ok(major)
    }

    /// The path of its WAL in the repository.
    pub fn archive(&self, stanza: &str) -> String {
        format!("archive/{stanza}/{}-{}", self.version, self.id)
    }
}

impl Entry {
    fn is_held(&self) -> bool {
        self.annotation.as_ref().is_some_and(|all| all.contains_key(HOLD_ANNOTATION))
    }

    fn start(&self) -> Option<(&str, Lsn)> {
        Some((self.archive.start.as_deref()?, self.lsn.as_ref()?.start.as_ref()?.parse().ok()?))
    }

    /// `None` for a backup of a stopped server, which has no WAL position.
    fn backup(&self) -> Option<Backup> {
        let (segment, start_lsn) = self.start()?;
        Some(Backup {
            label: self.label.clone(),
            full: self.prior.is_none(),
            prior: self.prior.clone(),
            has_invalid_pages: self.error == Some(true),
            has_damaged_files: false,
            is_held: self.is_held(),
            timeline: Timeline(u32::from_str_radix(segment.get(..8)?, 16).ok()?),
            start_lsn,
            stop_lsn: self.lsn.as_ref()?.stop.as_ref()?.parse().ok()?,
            started_ms: self.timestamp.start.saturating_mul(1000),
            stopped_ms: self.timestamp.stop.saturating_mul(1000),
            database_bytes: self.info.size,
            repository_bytes: self.info.repository.delta,
            run: self.annotation.as_ref().and_then(|all| all.get(RUN_ANNOTATION)?.parse().ok()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_repository_is_an_error_rather_than_empty() {
        let json = r#"[{"archive":[],"backup":[],"db":[],"repo":[{"status":{"code":99,"message":"403"}}]}]"#;
        assert!(matches!(Info::parse(json), Err(Error::Repository(_))));
        assert!(Info::parse(&json.replace("99", "1")).unwrap().database(None).is_none());
    }
}
