//! Checks that the new version can run the cluster's databases on this host.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;

use cluster::CodedError;
use cluster::epoch::UpgradePlan;
use serde::{Deserialize, Serialize};

use super::client::Client;
use super::contents::Needs;
use super::scratch::Scratch;
use crate::blocking::off_loop;
use crate::cutover::{PrivateServer, check_checksums, initdb_like, try_start};
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::STAGING;
use crate::quote::literal;
use crate::rebuild::space::{self, ClonePart};
use crate::sql::DATABASE;

/// Distributions split these among several packages.
const PROGRAMS: [&str; 9] = [
    "pg_basebackup",
    "pg_controldata",
    "pg_ctl",
    "pg_dump",
    "pg_dumpall",
    "pg_resetwal",
    "pg_restore",
    "pg_upgrade",
    "psql",
];
/// The catalogs are stored in the new directory, in a dump, and in the copy for the standbys or the rehearsal.
const CATALOG_COPIES: u64 = 3;
/// Room for the WAL of `initdb`, and for the running server.
const WAL_BYTES_MIN: u64 = 64 << 20;

/// The version of a collation with rules of its own, such as Swedish, covers both the algorithm and the data of ICU.
const INSTALLATION: &str = "SELECT
    (SELECT setting FROM pg_config WHERE name = 'SHAREDIR') AS share_dir,
    (SELECT json_object_agg(name, default_version) FROM pg_available_extensions) AS default_versions,
    (SELECT max(pg_collation_actual_version(oid)) FROM pg_collation WHERE collname = 'sv-x-icu') AS icu,
    (SELECT max(pg_collation_actual_version(oid)) FROM pg_collation WHERE collprovider = 'c') AS libc,
    ARRAY(SELECT DISTINCT CASE WHEN line ~* '^local' AND name !~ '/' THEN '$libdir/plugins/' ELSE '' END || name
        FROM (SELECT name || '=' || setting FROM pg_file_settings WHERE applied
            UNION SELECT unnest(setconfig) FROM pg_db_role_setting) AS settings(line),
            lower(split_part(line, '=', 1)) AS parameter,
            unnest(string_to_array(substr(line, length(parameter) + 2), ',')) AS item,
            btrim(item, ' \"') AS name
        WHERE parameter IN ('session_preload_libraries', 'local_preload_libraries', 'archive_library') AND name <> ''
    ) AS libraries";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostFindings {
    pub refusals: Vec<CodedError>,
    /// The extensions that the new version offers.
    pub default_versions: BTreeMap<String, String>,
}

impl HostFindings {
    pub fn failed(why: impl std::fmt::Display) -> Self {
        Self { refusals: vec![CodedError::of(why)], ..Self::default() }
    }
}

/// The result of `INSTALLATION`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Installation {
    share_dir: PathBuf,
    default_versions: BTreeMap<String, String>,
    icu: Option<String>,
    /// Unknown before PostgreSQL 13.
    libc: Option<String>,
    /// The configured libraries that the trial start does not load.
    libraries: Vec<String>,
}

/// Starts the new version with this host's configuration and an empty database, and examines it. The error is a
/// refusal that prevents the remaining checks. The stopped database is returned for further trials.
pub async fn check_host(pg: &Instance, plan: &UpgradePlan, needs: &Needs) -> Result<(HostFindings, Scratch)> {
    let programs = pg.site.programs.locate(plan.to, plan.pg_bin.as_deref()).await?;
    if let Some(path) = PROGRAMS.map(|name| programs.path(name)).into_iter().find(|path| !path.is_file()) {
        let why = format!("{} does not exist. Install the package that contains it", path.display());
        return Err(Error::Cutover { code: "TAN1100", why });
    }
    check_checksums(&pg.site.dir.pgdata(), needs.checksums)?;
    let old: Installation = Client::of_member(pg).await?.row(DATABASE, INSTALLATION).await?;
    let scratch = Scratch::create(pg).await?;
    check_space(pg, needs).await?;
    let pgdata = scratch.workspace.pgdata();
    let superuser = initdb_like(pg, &programs, &pgdata, None).await?;
    try_start(pg, &programs, &pgdata).await?;
    let server = PrivateServer::start(pg, &programs, &pgdata, &[]).await?;
    let client = Client::of_private(pg, &server, &programs, &superuser);
    let new: Installation = client.row(DATABASE, INSTALLATION).await?;
    let missing = |what: String| {
        let remedy = format!("Install it for PostgreSQL {}, or stop using it", plan.to);
        CodedError::new("TAN1122", format!("{what}. {remedy}"))
    };
    let mut refusals = Vec::from_iter(other_sort_order(&old, &new, needs.icu));
    for name in needs.extensions.iter().filter(|name| !new.default_versions.contains_key(*name)) {
        refusals.push(missing(format!("extension {name} is not available")));
    }
    for library in needs.libraries.iter().chain(&old.libraries) {
        if let Err(why) = client.execute(DATABASE, &format!("LOAD {}", literal(library))).await {
            refusals.push(missing(format!(
                "could not load library {library}: {}",
                CodedError::of(why).message()
            )));
        }
    }
    for name in &needs.text_search_files {
        let path = new.share_dir.join("tsearch_data").join(name);
        if let Err(why) = pg.site.run_as.with_file_permissions(|| File::open(&path)) {
            refusals.push(missing(format!("could not read the text search file {}: {why}", path.display())));
        }
    }
    server.stop().await?;
    Ok((HostFindings { refusals, default_versions: new.default_versions }, scratch))
}

async fn check_space(pg: &Instance, needs: &Needs) -> Result<()> {
    let (pgdata, sizes) = (pg.site.dir.pgdata(), needs.bytes.clone());
    let checked = off_loop(move || {
        let part =
            |path: &str, bytes| ClonePart { staging: pgdata.join(path).join(STAGING), bytes, old: None };
        let total: u64 = sizes.values().sum();
        let mut parts = vec![part("", total * CATALOG_COPIES), part("pg_wal", total + WAL_BYTES_MIN)];
        parts.extend(sizes.iter().map(|(oid, bytes)| part(&format!("pg_tblspc/{oid}"), *bytes)));
        space::check(&parts, false)
    });
    match checked.await {
        Err(Error::NoRoom { path, needed_mb, free_mb }) => Err(Error::Cutover {
            code: "TAN1124",
            why: format!(
                "the upgrade needs {needed_mb} MB in {}, which has {free_mb} MB free. Free up space or enlarge the volume",
                path.display()
            ),
        }),
        other => other.map(drop),
    }
}

/// Indexes are kept as they are, so another sort order would corrupt them.
fn other_sort_order(old: &Installation, new: &Installation, needs_icu: bool) -> Option<CodedError> {
    let libraries =
        [("ICU", &old.icu, &new.icu, needs_icu), ("libc", &old.libc, &new.libc, new.libc.is_some())];
    libraries.into_iter().find_map(|(library, old, new, applies)| {
        let (old, new) = (old.as_deref()?, new.as_deref().unwrap_or("none"));
        let fact = format!("the version of the {library} collations would change from {old} to {new}");
        let why = format!("{fact}, which can corrupt indexes. Install programs that use the same {library}");
        (applies && old != new).then(|| CodedError::new("TAN1125", why))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_collation_version_is_refused_only_if_it_is_known_and_matters() {
        let with = |icu: Option<&str>, libc: Option<&str>| Installation {
            icu: icu.map(String::from),
            libc: libc.map(String::from),
            ..Installation::default()
        };
        let old = with(Some("153.120"), Some("2.36"));
        assert!(other_sort_order(&old, &old, true).is_none());
        assert!(other_sort_order(&with(None, None), &old, false).is_none());
        assert!(other_sort_order(&old, &with(Some("153.128"), Some("2.36")), false).is_none());
        assert!(other_sort_order(&old, &with(None, Some("2.36")), true).is_some());
        assert!(other_sort_order(&old, &with(Some("153.120"), Some("2.41")), false).is_some());
    }
}
