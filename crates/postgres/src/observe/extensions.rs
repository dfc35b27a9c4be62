//! Finds the extensions whose libraries are not installed on this host.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

use cluster::postgres_version::Version;
use itertools::Itertools;
use serde::Deserialize;

use crate::error::Result;
use crate::sql::SqlConnection;

/// Libraries as `pg_proc.probin` names them, each with the name of its extension.
pub type Libraries = BTreeMap<String, String>;

/// Omits PL/pgSQL, which comes with the server, and paths that are too long for a heartbeat.
const LIBRARIES: &str = "SELECT DISTINCT p.probin, e.extname FROM pg_extension e
    JOIN pg_depend d ON d.refclassid = 'pg_extension'::regclass AND d.refobjid = e.oid AND d.deptype = 'e'
    JOIN pg_proc p ON d.classid = 'pg_proc'::regclass AND p.oid = d.objid
    WHERE octet_length(p.probin) < 256 AND e.extname <> 'plpgsql' ORDER BY 1, 2";

/// Where the server looks for libraries.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Installation {
    version: u32,
    pgdata: PathBuf,
    libdir: String,
    library_path: String,
}

impl Installation {
    /// The sorted names of the extensions that lack a library.
    pub(super) fn missing_extensions(&self, mut needed: Libraries) -> Vec<String> {
        needed.retain(|library, _| !self.has_library(library));
        needed.into_values().sorted().dedup().collect()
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

/// The libraries that the session's database needs.
pub(super) async fn read_libraries(sql: &SqlConnection) -> Result<Libraries> {
    let rows = sql.rows("list the libraries of extensions", LIBRARIES).await?;
    Ok(rows.iter().filter_map(|row| Some((row.get(0)?.to_string(), row.get(1)?.to_string()))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_library_path_applies_to_libdir_names_since_version_18() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("vector.so"), "").unwrap();
        let path = dir.path().display().to_string();
        let found = |version, libdir: &str, library_path: &str| {
            let (libdir, library_path) = (libdir.into(), library_path.into());
            let server = Installation { version, libdir, library_path, ..Installation::default() };
            ["$libdir/vector", "vector.so", "absent"].map(|name| server.has_library(name))
        };
        assert_eq!(found(170_000, &path, "$libdir"), [true, true, false]);
        assert_eq!(found(170_000, "/absent", &format!("$libdir:{path}")), [false, true, false]);
        assert_eq!(found(180_000, "/absent", &format!("$libdir:{path}")), [true, true, false]);
    }
}
