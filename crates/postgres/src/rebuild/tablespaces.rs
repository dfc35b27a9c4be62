//! Tablespaces of a new copy. Each is made in a folder within its own location, which is mostly a
//! mount point, and moved up when the whole copy is there: the old one stays until then.
//!
//! Never replaces files to which our own data directory has no link.

use std::path::PathBuf;

use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::{STAGING, tablespace_links};
use crate::rebuild::CloneParams;
use crate::rebuild::space::nearest_existing;
use crate::rebuild::volumes::require_writable;
use crate::replication::source::{SourceConnector, split_address};

/// With the folder that PostgreSQL makes in each (TABLESPACE_VERSION_DIRECTORY of relpath.h).
const LIST: &str = "SELECT coalesce(json_agg(json_build_array(oid::text, spcname, pg_tablespace_location(oid), \
    format('PG_%s_%s', current_setting('server_version_num')::int / 10000, (pg_control_system()).catalog_version_no))), '[]') \
    FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'";

/// One of the leader's.
pub struct Tablespace {
    pub oid: String,
    /// Where it lies on the leader's host.
    pub theirs: PathBuf,
    ours: PathBuf,
    /// The directory of our old copy that it replaces.
    pub old: Option<PathBuf>,
}

impl Tablespace {
    /// Where its copy is made.
    pub fn fresh(&self) -> PathBuf {
        self.ours.join(STAGING)
    }

    /// Where its part of an incremental backup goes.
    pub fn increment(&self) -> PathBuf {
        self.ours.join("tanist.increment")
    }

    /// `OID=FOLDER`, for a program that makes the copy.
    pub fn by_oid(&self) -> String {
        format!("{}={}", self.oid, self.fresh().display())
    }
}

/// Each lies where the configuration says, else where we had it, else where the leader has it.
pub async fn locate(
    pg: &Instance,
    sources: &SourceConnector,
    params: CloneParams<'_>,
) -> Result<Vec<Tablespace>> {
    let rows: Vec<(String, String, PathBuf, String)> = match sources.query_remote(params.address, LIST).await
    {
        Ok(rows) => rows,
        // Most databases have none, and no method writes into a folder that is in use.
        Err(why) if params.replica.tablespaces.is_empty() => {
            tracing::info!(%why, "could not list the primary's tablespaces");
            Vec::new()
        }
        Err(why) => return Err(why),
    };
    let same_host = os::is_loopback(&split_address(params.address)?.0);
    // An earlier release leaves the second behind when its agent dies between two renames.
    let had =
        [tablespace_links(&pg.site.dir.pgdata()), tablespace_links(&pg.site.dir.dir().join("pgdata.old"))]
            .concat();
    let mut all = Vec::new();
    for (oid, name, theirs, version) in rows {
        let before = had.iter().find(|(link, _)| link.ends_with(&oid)).map(|(_, to)| to.clone());
        let configured = params.replica.tablespaces.get(&name).map(PathBuf::from);
        let ours = configured.or(before).unwrap_or_else(|| theirs.clone());
        let linked = had.iter().any(|(_, to)| *to == ours) && !(same_host && ours == theirs);
        if !linked && ours.join(&version).exists() {
            return Err(Error::TablespaceTaken { name, path: ours.join(version) });
        }
        require_writable(nearest_existing(&ours), pg.site.run_as)?;
        let old = linked.then(|| ours.join(version));
        all.push(Tablespace { oid, theirs, ours, old });
    }
    Ok(all)
}
