//! Finds the extensions whose libraries are not installed on this host.
//!
//! Only a session in a database can list its extensions. On the primary, even a brief one would make
//! `DROP DATABASE ... WITH (FORCE)` fail for an owner who is not a superuser. So the standbys read the catalogs,
//! a few databases at a time, and the primary uses their results.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use cluster::postgres_version::Version;
use itertools::Itertools;
use serde::Deserialize;

use crate::blocking::off_loop;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::sql::SqlConnection;

/// Libraries as `pg_proc.probin` names them, each with the name of its extension.
pub type Libraries = BTreeMap<String, String>;

/// How many databases one check reads for the first time, and how many it reads again.
const FIRST_READS_MAX: usize = 20;
const REREADS_MAX: usize = 2;
/// A check opens no further session after this long.
const READ_LIMIT: Duration = Duration::from_secs(1);
/// The interval between reads of a database grows to this, because most extensions are created early.
const REREAD_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// `datconnlimit = -2` marks a half-dropped database.
const SERVER: &str = "SELECT json_build_object('is_standby', pg_is_in_recovery(),
    'version', current_setting('server_version_num')::int,
    'pgdata', current_setting('data_directory'),
    'libdir', (SELECT setting FROM pg_config() WHERE name = 'PKGLIBDIR'),
    'library_path', current_setting('dynamic_library_path'),
    'databases', (SELECT json_object_agg(oid, datname) FROM pg_database
        WHERE datallowconn AND datconnlimit <> -2))";

/// Omits PL/pgSQL, which comes with the server, and paths that are too long for a heartbeat.
const LIBRARIES: &str = "SELECT DISTINCT p.probin, e.extname FROM pg_extension e
    JOIN pg_depend d ON d.refclassid = 'pg_extension'::regclass AND d.refobjid = e.oid AND d.deptype = 'e'
    JOIN pg_proc p ON d.classid = 'pg_proc'::regclass AND p.oid = d.objid
    WHERE octet_length(p.probin) < 256 AND e.extname <> 'plpgsql' ORDER BY 1, 2";

/// Remembers which libraries each database needs.
#[derive(Debug, Default)]
pub struct ExtensionCheck {
    /// By OID. Empty on a primary.
    databases: BTreeMap<u32, Database>,
}

#[derive(Debug)]
struct Database {
    first_read: Instant,
    next_read: Instant,
    libraries: Libraries,
}

/// The result of `SERVER`.
#[derive(Debug, Default, Deserialize)]
struct Server {
    is_standby: bool,
    version: u32,
    pgdata: PathBuf,
    libdir: String,
    library_path: String,
    databases: BTreeMap<u32, String>,
}

impl ExtensionCheck {
    /// Returns the sorted names of the extensions that lack a library. `reported` has the libraries that other
    /// standbys have found in their databases.
    pub async fn find_missing(&mut self, pg: &Instance, mut reported: Libraries) -> Result<Vec<String>> {
        let server = Server::query(pg).await?;
        self.databases.retain(|oid, _| server.is_standby && server.databases.contains_key(oid));
        let began = Instant::now();
        for (oid, name) in self.due(&server, began) {
            if began.elapsed() >= READ_LIMIT {
                break;
            }
            let found = read_libraries(pg, name).await;
            let found = found.inspect_err(|why| tracing::debug!(%why, name, "could not list extensions"));
            self.record(oid, found.ok(), began);
        }
        reported.extend(self.libraries());
        off_loop(move || {
            reported.retain(|library, _| !server.has_library(library));
            Ok(reported.into_values().sorted().dedup().collect())
        })
        .await
    }

    /// The libraries that this standby has found in its databases.
    #[must_use]
    pub fn libraries(&self) -> Libraries {
        self.databases.values().flat_map(|database| database.libraries.clone()).collect()
    }

    /// The databases to read now. Rereads come first, so that a stream of new databases cannot starve them.
    fn due<'a>(&self, server: &'a Server, now: Instant) -> Vec<(u32, &'a str)> {
        let next_read = |oid: &u32| self.databases.get(oid).map(|database| database.next_read);
        let all = server.databases.iter().filter(|_| server.is_standby);
        let new = all.clone().filter(|(oid, _)| next_read(oid).is_none()).take(FIRST_READS_MAX);
        let stale = all.filter(|(oid, _)| next_read(oid).is_some_and(|at| at <= now));
        let stale = stale.sorted_by_key(|(oid, _)| next_read(oid)).take(REREADS_MAX);
        stale.chain(new).map(|(oid, name)| (*oid, name.as_str())).collect()
    }

    /// A database that could not be read keeps its earlier libraries.
    fn record(&mut self, oid: u32, found: Option<Libraries>, now: Instant) {
        let new = Database { first_read: now, next_read: now, libraries: Libraries::new() };
        let database = self.databases.entry(oid).or_insert(new);
        database.next_read = now + ((now - database.first_read) / 2).min(REREAD_INTERVAL_MAX);
        if let Some(libraries) = found {
            database.libraries = libraries;
        }
    }
}

impl Server {
    async fn query(pg: &Instance) -> Result<Self> {
        let mut kept = pg.maintenance.lock().await;
        let sql = match kept.take().filter(|sql| !sql.is_closed()) {
            Some(sql) => sql,
            None => pg.sql().await?,
        };
        let json = sql.value("list its databases", SERVER).await?;
        *kept = Some(sql);
        serde_json::from_str(&json).map_err(|why| Error::BadAnswer(why.to_string()))
    }

    /// Searches as PostgreSQL does (dfmgr.c). Loading the library instead would run its code.
    fn has_library(&self, name: &str) -> bool {
        let plain = name
            .strip_prefix("$libdir/")
            .filter(|rest| Version(self.version).features().searches_libdir && !rest.contains('/'));
        let name = plain.unwrap_or(name);
        let exists = |path: &str| {
            ["", ".so"].into_iter().any(|suffix| {
                let found = self.pgdata.join(path.replace("$libdir", &self.libdir) + suffix).metadata();
                // The server may have access to a directory that the agent has not.
                found.map_or_else(|why| why.kind() == ErrorKind::PermissionDenied, |file| file.is_file())
            })
        };
        if name.contains('/') {
            return exists(name);
        }
        self.library_path.split(':').any(|directory| exists(&format!("{directory}/{name}")))
    }
}

async fn read_libraries(pg: &Instance, database: &str) -> Result<Libraries> {
    let port = pg.config().port;
    let sql = SqlConnection::connect_to(&pg.site.dir, port, database).await?;
    let rows = sql.rows("list the libraries of extensions", LIBRARIES).await?;
    Ok(rows.iter().filter_map(|row| Some((row.get(0)?.to_string(), row.get(1)?.to_string()))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_reads_its_databases_in_turn_and_a_primary_reads_none() {
        let databases = (0..100).map(|oid| (oid, oid.to_string())).collect();
        let mut server = Server { databases, ..Server::default() };
        let (mut check, mut now) = (ExtensionCheck::default(), Instant::now());
        assert!(check.due(&server, now).is_empty());
        server.is_standby = true;
        let mut rounds = Vec::new();
        for _ in 0..200 {
            now += Duration::from_secs(6);
            let due = check.due(&server, now);
            due.iter().for_each(|(oid, _)| check.record(*oid, None, now));
            rounds.push(due);
        }
        assert_eq!(rounds[..5].iter().flatten().unique().count(), 100);
        assert!(rounds[5..].iter().all(|due| due.len() <= REREADS_MAX));
        assert_eq!(rounds[150..].iter().flatten().unique().count(), 100);
    }

    #[test]
    fn the_library_path_applies_to_libdir_names_since_version_18() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("vector.so"), "").unwrap();
        let path = dir.path().display().to_string();
        let found = |version, libdir: &str, library_path: &str| {
            let (libdir, library_path) = (libdir.into(), library_path.into());
            let server = Server { version, libdir, library_path, ..Server::default() };
            ["$libdir/vector", "vector.so", "absent"].map(|name| server.has_library(name))
        };
        assert_eq!(found(170_000, &path, "$libdir"), [true, true, false]);
        assert_eq!(found(170_000, "/absent", &format!("$libdir:{path}")), [false, true, false]);
        assert_eq!(found(180_000, "/absent", &format!("$libdir:{path}")), [true, true, false]);
    }
}
