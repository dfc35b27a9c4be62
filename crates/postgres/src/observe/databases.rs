//! Logs in to each database in turn, to learn whether it can be entered, which libraries it needs, and whether its
//! collations have another version on this host.
//!
//! On the primary, even a brief session would make `DROP DATABASE ... WITH (FORCE)` fail for an owner who is not a
//! superuser. So the standbys read the catalogs, a few databases at a time, and the primary enters a database only
//! if there is a sign of a fault.

mod refusal;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use itertools::Itertools;
use serde::Deserialize;

use self::refusal::{NO_DATABASE, Refusal};
use crate::blocking::off_loop;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::observe::collations::{self, ChangedCollation, Mismatch};
use crate::observe::extensions::{Installation, Libraries, read_libraries};
use crate::sql::SqlConnection;

/// How many databases one check reads after a start of the server or the agent.
const SWEEP_READS_MAX: usize = 100;
/// How many new, changed or faulty databases a later check reads, and how many others.
const PROMPT_READS_MAX: usize = 20;
const REREADS_MAX: usize = 2;
/// A check opens no further session after this long.
const READ_LIMIT: Duration = Duration::from_secs(1);
/// The interval between reads of a database grows to this, because most extensions are created early.
const REREAD_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The shortest interval between reads of a database that has a fault, and of one whose login crashed the server.
const FAULT_INTERVAL: Duration = Duration::from_secs(3);
const CRASH_INTERVAL: Duration = Duration::from_secs(600);

/// `datconnlimit = -2` marks a half-dropped database. `samples` has one collation of each library, with its version
/// at `initdb`. That of Swedish covers both the algorithm and the data of ICU.
const SERVER: &str = "WITH listed AS (SELECT oid, datname, datcollate, {versions},
        oid = min(oid) OVER (PARTITION BY datcollate, datctype) AS is_first_of_locale
        FROM pg_database WHERE datallowconn AND datconnlimit <> -2),
    samples AS (SELECT collprovider, collversion, pg_collation_actual_version(oid) AS actual FROM pg_collation
        WHERE oid IN (SELECT min(oid) FROM pg_collation
            WHERE collversion IS NOT NULL AND (collprovider = 'c' OR collname = 'sv-x-icu') GROUP BY collprovider))
    SELECT json_build_object('is_standby', pg_is_in_recovery(),
    'installation', json_build_object('version', current_setting('server_version_num')::int,
        'pgdata', current_setting('data_directory'),
        'libdir', (SELECT setting FROM pg_config() WHERE name = 'PKGLIBDIR'),
        'library_path', current_setting('dynamic_library_path')),
    'has_new_libraries', EXISTS (SELECT FROM samples WHERE actual <> collversion),
    'libc_version', (SELECT actual FROM samples WHERE collprovider = 'c'
        AND EXISTS (SELECT FROM listed WHERE datcollate !~* '^(C|POSIX)$|^C[.]')),
    'databases', (SELECT json_object_agg(oid, json_build_object('name', datname,
        'is_first_of_locale', is_first_of_locale, 'default', CASE WHEN actual <> recorded
        THEN json_build_object('name', '', 'recorded', recorded, 'actual', actual) END)) FROM listed))";
const VERSIONS: &str = "datcollversion AS recorded,
    CASE WHEN datcollversion IS NOT NULL THEN pg_database_collation_actual_version(oid) END AS actual";
const NO_VERSIONS: &str = "NULL::text AS recorded, NULL::text AS actual";

/// Remembers what was found in each database. The findings stand while the server does not answer.
#[derive(Debug, Default)]
pub struct DatabaseCheck {
    server: Server,
    /// Of the agent's own session.
    refusal: Refusal,
    /// By OID.
    databases: BTreeMap<u32, Database>,
    hints: Hints,
    /// Some database has not been read since the server or the agent started.
    is_sweeping: bool,
    has_backlog: bool,
}

/// What the agent knows without a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hints {
    /// A new server may have other libraries or another copy of the data.
    pub postmaster_pid: u32,
    /// The OIDs of the databases in which another member has found a fault.
    pub suspects: BTreeSet<u32>,
}

#[derive(Debug)]
pub struct Database {
    listed: Listed,
    first_seen: Instant,
    next_read: Instant,
    /// The last read, if there was one, may be outdated.
    is_stale: bool,
    map_times: MapTimes,
    refusal: Refusal,
    libraries: Libraries,
    mismatch: Mismatch,
}

/// The result of `SERVER`.
#[derive(Debug, Default, Deserialize)]
struct Server {
    is_standby: bool,
    installation: Installation,
    /// The C library or ICU has another version than at `initdb`.
    has_new_libraries: bool,
    libc_version: Option<String>,
    databases: BTreeMap<u32, Listed>,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Listed {
    name: String,
    is_first_of_locale: bool,
    /// The default collation, if it has a mismatch.
    default: Option<ChangedCollation>,
}

/// When the shared `pg_filenode.map` and that of a database last changed. Every login reads both, and PostgreSQL
/// rarely writes them, so they show many kinds of damage and repair without a login.
type MapTimes = [Option<(i64, i64)>; 2];

impl DatabaseCheck {
    /// Reads the databases that are due. `primary_accepts_logins` tells a missing directory of the database
    /// `postgres` from a `DROP DATABASE`, which give the same error.
    pub async fn run(&mut self, pg: &Instance, hints: Hints, primary_accepts_logins: bool) -> Result<()> {
        self.take_hints(hints);
        let server = Server::query(pg).await;
        let is_dropped = matches!(&server, Err(Error::Sql { sqlstate, .. }) if sqlstate == NO_DATABASE)
            && !primary_accepts_logins;
        if !is_dropped {
            self.refusal.record(server.as_ref().err());
        }
        self.has_backlog = !is_dropped && matches!(self.refusal, Refusal::Suspected);
        let server = server?;
        let pgdata = pg.site.dir.pgdata();
        let oids: Vec<u32> = server.databases.keys().copied().collect();
        let map_times = off_loop(move || Ok(read_map_times(&pgdata, &oids))).await?;
        let began = Instant::now();
        self.take_list(server, &map_times, began);
        for oid in self.due(began) {
            if began.elapsed() >= READ_LIMIT {
                break;
            }
            let database = self.databases.get_mut(&oid).expect("only known databases are due");
            let found = read_database(pg, &database.listed.name).await;
            database.record(found, began);
        }
        self.note_backlog();
        Ok(())
    }

    /// Whether the next check should follow at once.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// The server's message, if it refuses even the agent's login because of damage.
    #[must_use]
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.message()
    }

    /// By OID.
    #[must_use]
    pub fn databases(&self) -> &BTreeMap<u32, Database> {
        &self.databases
    }

    /// The version of the C library, if some database sorts with it. Unknown before PostgreSQL 13.
    #[must_use]
    pub fn libc_version(&self) -> Option<&str> {
        self.server.libc_version.as_deref()
    }

    /// The libraries that this standby has found in its databases. Empty on a primary.
    #[must_use]
    pub fn libraries(&self) -> Libraries {
        if !self.server.is_standby {
            return Libraries::new();
        }
        self.databases.values().flat_map(|database| database.libraries.clone()).collect()
    }

    /// Returns the sorted names of the extensions that lack a library. `reported` has the libraries that other
    /// standbys have found in their databases.
    pub async fn missing_extensions(&self, mut reported: Libraries) -> Result<Vec<String>> {
        reported.extend(self.libraries());
        let installation = self.server.installation.clone();
        off_loop(move || Ok(installation.missing_extensions(reported))).await
    }

    fn take_hints(&mut self, hints: Hints) {
        let is_new_server = hints.postmaster_pid != self.hints.postmaster_pid;
        self.is_sweeping |= is_new_server;
        for (oid, database) in &mut self.databases {
            let has_news = is_new_server || hints.suspects.contains(oid) != self.hints.suspects.contains(oid);
            // A crash leads to a new server, and another login would lead to another crash.
            database.is_stale |= has_news && !matches!(database.refusal, Refusal::Crashed(_));
        }
        self.hints = hints;
    }

    fn take_list(&mut self, server: Server, map_times: &BTreeMap<u32, MapTimes>, now: Instant) {
        let was_promoted = self.server.is_standby && !server.is_standby;
        self.databases.retain(|oid, _| server.databases.contains_key(oid));
        for (oid, listed) in &server.databases {
            let database = self.databases.entry(*oid).or_insert_with(|| Database::new(now));
            let times = map_times.get(oid).copied().unwrap_or_default();
            // The list of indexes must include those that the old primary created last.
            database.is_stale |= was_promoted || times != database.map_times;
            database.map_times = times;
            database.listed.clone_from(listed);
        }
        self.server = server;
    }

    /// The databases to read now. Rereads come first, so that a stream of new databases cannot starve them.
    fn due(&self, now: Instant) -> Vec<u32> {
        let mut rereads = Vec::new();
        let mut prompt = Vec::new();
        for (oid, database) in self.databases.iter().sorted_by_key(|(_, database)| database.next_read) {
            let is_due = database.next_read <= now;
            if self.awaits_read(*oid, database) || (is_due && database.has_fault()) {
                prompt.push(*oid);
            } else if is_due && self.server.is_standby {
                rereads.push(*oid);
            }
        }
        if self.is_sweeping {
            prompt.sort_by_key(|oid| Reverse(self.databases[oid].risk()));
        }
        rereads.truncate(REREADS_MAX);
        prompt.truncate(if self.is_sweeping { SWEEP_READS_MAX } else { PROMPT_READS_MAX });
        [rereads, prompt].concat()
    }

    fn awaits_read(&self, oid: u32, database: &Database) -> bool {
        let may_enter = self.server.is_standby
            || database.has_fault()
            || database.listed.default.is_some()
            || self.hints.suspects.contains(&oid)
            || (self.is_sweeping && self.server.has_new_libraries);
        database.is_stale && may_enter
    }

    fn note_backlog(&mut self) {
        self.is_sweeping &= self.databases.iter().any(|(oid, database)| self.awaits_read(*oid, database));
        let is_unconfirmed = |database: &Database| matches!(database.refusal, Refusal::Suspected);
        self.has_backlog = self.is_sweeping || self.databases.values().any(is_unconfirmed);
    }
}

impl Database {
    #[must_use]
    pub fn name(&self) -> &str {
        &self.listed.name
    }

    /// The server's message, if logins fail because of damaged files or a missing locale.
    #[must_use]
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.message()
    }

    /// The state of the default collation comes from the list of databases, which is newer than the last read.
    #[must_use]
    pub fn mismatch(&self) -> Mismatch {
        let named = self.mismatch.collations.iter().filter(|collation| !collation.name.is_empty());
        let collations: Vec<ChangedCollation> = self.listed.default.iter().chain(named).cloned().collect();
        if collations == self.mismatch.collations {
            return self.mismatch.clone();
        }
        Mismatch { collations, ..Mismatch::default() }
    }

    fn new(now: Instant) -> Self {
        Self {
            listed: Listed::default(),
            first_seen: now,
            next_read: now,
            is_stale: true,
            map_times: MapTimes::default(),
            refusal: Refusal::None,
            libraries: Libraries::new(),
            mismatch: Mismatch::default(),
        }
    }

    /// Whether there is a finding that only another login can complete or clear. That excludes a mismatch of the
    /// default collation once its indexes are known.
    fn has_fault(&self) -> bool {
        !matches!(self.refusal, Refusal::None) || self.mismatch.collations != self.listed.default.as_slice()
    }

    /// Orders a sweep so that it finds most faults in its first round, however many databases there are. A
    /// confirmed fault comes last, so that many of them cannot keep the sweep from ending.
    fn risk(&self) -> impl Ord + use<> {
        let is_suspected = matches!(self.refusal, Refusal::Suspected);
        let [_, map_time] = self.map_times;
        (self.is_stale, is_suspected, self.listed.is_first_of_locale, map_time.is_none(), map_time)
    }

    /// A database that could not be read keeps its earlier findings.
    fn record(&mut self, found: Result<(Libraries, Mismatch)>, now: Instant) {
        self.refusal.record(found.as_ref().err());
        let has_failed = found.is_err();
        match found {
            Ok(found) => (self.libraries, self.mismatch) = found,
            Err(why) => tracing::debug!(%why, name = self.listed.name, "could not check a database"),
        }
        self.is_stale = matches!(self.refusal, Refusal::Suspected);
        let interval = if matches!(self.refusal, Refusal::Crashed(_)) {
            CRASH_INTERVAL
        } else if has_failed || self.has_fault() {
            FAULT_INTERVAL
        } else {
            ((now - self.first_seen) / 2).min(REREAD_INTERVAL_MAX)
        };
        self.next_read = now + interval;
    }
}

impl Server {
    async fn query(pg: &Instance) -> Result<Self> {
        let mut kept = pg.maintenance.lock().await;
        let sql = match kept.take().filter(|sql| !sql.is_closed()) {
            Some(sql) => sql,
            None => pg.sql().await?,
        };
        let records_versions = pg.differences().database_collation;
        let query = SERVER.replace("{versions}", if records_versions { VERSIONS } else { NO_VERSIONS });
        let mut server: Self = parse(&sql.value("list its databases", &query).await?)?;
        *kept = Some(sql);
        if records_versions {
            server.libc_version = None;
        }
        Ok(server)
    }
}

async fn read_database(pg: &Instance, name: &str) -> Result<(Libraries, Mismatch)> {
    let port = pg.config().port;
    let sql = SqlConnection::connect_to(&pg.site.dir, port, name).await?;
    let libraries = read_libraries(&sql).await?;
    let mismatch = sql.value("compare collation versions", &collations::query(pg.differences())).await?;
    Ok((libraries, parse(&mismatch)?))
}

fn parse<T: serde::de::DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(|why| Error::BadAnswer(why.to_string()))
}

/// A database in another tablespace has no time of its own, so only its regular reads reveal a change.
fn read_map_times(pgdata: &Path, oids: &[u32]) -> BTreeMap<u32, MapTimes> {
    let changed = |directory: &str| {
        let file = pgdata.join(directory).join("pg_filenode.map").metadata().ok()?;
        Some((file.ctime(), file.ctime_nsec()))
    };
    let shared = changed("global");
    oids.iter().map(|oid| (*oid, [shared, changed(&format!("base/{oid}"))])).collect()
}

#[cfg(test)]
mod tests;
