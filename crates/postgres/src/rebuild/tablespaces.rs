//! Chooses the tablespace directories of a new copy.
//!
//! Each tablespace is staged inside its final location, which is often a mount point, and replaces the old
//! files only when the whole copy is complete. Files that the local data directory does not link to are never
//! replaced.

use std::path::PathBuf;

use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::{STAGING, major_of, tablespace_links, version_directory};
use crate::rebuild::CloneParams;
use crate::rebuild::space::nearest_existing;
use crate::rebuild::volumes::require_writable;
use crate::replication::source::{SourceConnector, split_address};

/// The last column is PostgreSQL's subdirectory in each tablespace (`TABLESPACE_VERSION_DIRECTORY` in
/// relpath.h).
const LIST: &str = "SELECT coalesce(json_agg(json_build_array(oid::text, spcname, pg_tablespace_location(oid), \
    format('PG_%s_%s', current_setting('server_version_num')::int / 10000, (pg_control_system()).catalog_version_no))), '[]') \
    FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'";

pub struct Tablespace {
    pub oid: String,
    pub source_path: PathBuf,
    local_path: PathBuf,
    /// The existing local directory of this tablespace, which the clone replaces.
    pub old: Option<PathBuf>,
    /// `old` is of an earlier major version, so the clone has another name.
    pub is_outdated: bool,
}

impl Tablespace {
    pub fn fresh(&self) -> PathBuf {
        self.local_path.join(STAGING)
    }

    /// The directory for this tablespace's files from an incremental backup.
    pub fn increment(&self) -> PathBuf {
        self.local_path.join("tanist.increment")
    }

    /// `OID=DIRECTORY`, for a restore command.
    pub fn by_oid(&self) -> String {
        format!("{}={}", self.oid, self.fresh().display())
    }
}

/// Lists the primary's tablespaces. Each goes to its configured path, else its old local path, else the
/// primary's.
pub async fn locate(
    pg: &Instance,
    sources: &SourceConnector,
    params: CloneParams<'_>,
) -> Result<Vec<Tablespace>> {
    let rows: Vec<(String, String, PathBuf, String)> = match sources.query_remote(params.address, LIST).await
    {
        Ok(rows) => rows,
        // Continuing is safe: most databases have no tablespaces, and no clone method writes into a directory
        // that is in use.
        Err(why) if params.replica.tablespaces.is_empty() => {
            tracing::info!(%why, "could not list the primary's tablespaces");
            Vec::new()
        }
        Err(why) => return Err(why),
    };
    let same_host = os::is_loopback(&split_address(params.address)?.0);
    // An earlier release leaves `pgdata.old` behind if its agent dies between two renames.
    let had =
        [tablespace_links(&pg.site.dir.pgdata()), tablespace_links(&pg.site.dir.dir().join("pgdata.old"))]
            .concat();
    let mut all = Vec::new();
    for (oid, name, source_path, version) in rows {
        let before = had.iter().find(|(link, _)| link.ends_with(&oid)).map(|(_, to)| to.clone());
        let configured = params.replica.tablespaces.get(&name).map(PathBuf::from);
        let local_path = configured.or(before).unwrap_or_else(|| source_path.clone());
        let linked = had.iter().any(|(_, to)| *to == local_path) && !(same_host && local_path == source_path);
        if !linked && local_path.join(&version).exists() {
            return Err(Error::TablespaceTaken { name, path: local_path.join(version) });
        }
        require_writable(nearest_existing(&local_path), pg.site.run_as)?;
        let current = local_path.join(version);
        let outdated = version_directory(&local_path, major_of(&pg.site.dir.pgdata()))
            .filter(|own| linked && *own != current);
        let (is_outdated, old) = (outdated.is_some(), outdated.or(linked.then_some(current)));
        all.push(Tablespace { oid, source_path, local_path, old, is_outdated });
    }
    Ok(all)
}
