//! Creates the empty cluster that `pg_upgrade` fills, while the old one still serves.

use std::os::unix::fs::symlink;
use std::path::Path;

use os::{RunAs, durable};
use wal::control_file::ControlFile;

use super::install::OBSOLETE;
use super::private_server::{PrivateServer, PrivateSockets};
use super::workspace::{PREPARED, Workspace, unusable};
use crate::blocking::off_loop;
use crate::command::command;
use crate::config::{upstream, write_nobody};
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::{tablespace_links, version_directory};
use crate::programs::Programs;
use crate::rebuild::initdb::run_initdb;
use crate::rebuild::volumes::{entries, is_database_entry, name_of};
use crate::settings::shared_memory;
use crate::sql::text;

/// The columns are options of `initdb`. The locale provider is not needed: only `pg_upgrade` 16 and later can meet
/// another than `libc`, and these copy it.
const INITDB_OPTIONS: &str = "SELECT pg_get_userbyid(10) AS username, pg_encoding_to_char(encoding) AS encoding, \
    datcollate AS \"lc-collate\", datctype AS \"lc-ctype\" FROM pg_database WHERE datname = 'template1'";

/// Stages an empty cluster of the version `new`, and proves that it starts with this member's configuration.
/// Only the primary keeps it.
pub async fn prepare_upgrade(pg: &Instance, workspace: &Workspace, new: &Programs) -> Result<()> {
    let (pgdata, same) = (workspace.pgdata(), workspace.clone());
    let waldir = off_loop(move || same.create().and_then(|()| same.wal())).await?;
    let superuser = initdb_like(pg, new, &pgdata, waldir.as_deref()).await?;
    try_start(pg, new, &pgdata).await?;
    let same = workspace.clone();
    if upstream::is_promoted(&pg.site.dir, pg.differences()) {
        return off_loop(move || {
            same.flush_staged().and_then(|()| same.mark(PREPARED, superuser.as_bytes()))
        })
        .await;
    }
    off_loop(move || same.create()).await
}

/// Starts and stops the result of `initdb_like` with the member's own certificates and authentication rules.
pub async fn try_start(pg: &Instance, programs: &Programs, pgdata: &Path) -> Result<()> {
    check_locations(&pg.site.dir.pgdata(), programs.version.major())?;
    let (program, dir) = (programs.path("postgres"), pgdata.to_owned());
    let (owner, scope) = (pg.site.run_as, pg.config().memory_scope);
    let show = move |name: &str| {
        let output = command(&program, &[], owner, &dir).args(["-C", name, "-D"]).arg(&dir).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_string())
    };
    // The trial gets little memory, because the old server still holds its own.
    if let Some(why) = off_loop(move || Ok(shared_memory::objection(scope, show, |_| None))).await? {
        let why = format!("PostgreSQL {} cannot use this member's settings: {why}", programs.version.major());
        return Err(Error::Cutover { code: "TAN1102", why });
    }
    PrivateServer::start_with(pg, programs, pgdata, PrivateSockets::create(pg)?, &[]).await?.stop().await
}

/// Creates a cluster with the running server's checksums, WAL segment size, locale, bootstrap superuser and
/// configuration. Returns the name of that superuser.
pub async fn initdb_like(
    pg: &Instance,
    programs: &Programs,
    pgdata: &Path,
    waldir: Option<&Path>,
) -> Result<String> {
    let (live, owner, config) = (pg.site.dir.pgdata(), pg.site.run_as, pg.config());
    let rows = pg.sql().await?.rows("report its locale", INITDB_OPTIONS).await?;
    let row = rows.first().ok_or_else(|| unusable("the database template1 does not exist"))?;
    let option = |name| format!("--{name}={}", text(row, name).unwrap_or_default());
    let mut args = ["username", "encoding", "lc-collate", "lc-ctype"].map(option).to_vec();
    let control = ControlFile::read(&live)?;
    args.extend(["--auth=reject".into(), "--no-sync".into(), format!("--pgdata={}", pgdata.display())]);
    args.push(format!("--wal-segsize={}", control.segment_bytes >> 20));
    args.extend(waldir.map(|dir| format!("--waldir={}", dir.display())));
    if control.checksum_version != 0 {
        args.push("--data-checksums".into());
    } else if programs.differences.checksums_by_default {
        args.push("--no-data-checksums".into());
    }
    run_initdb(pg, programs, &config, args).await?;
    let (dir, features) = (pg.site.dir.with_pgdata(pgdata), programs.differences);
    off_loop(move || {
        owner.with_file_permissions(|| mirror_own_files(&live, &dir.pgdata(), owner))?;
        if features.standby_signal {
            upstream::write(&dir, None, features, owner)?;
        }
        write_nobody(&dir, owner)?;
        config.install(&dir, features, owner)
    })
    .await?;
    Ok(text(row, "username").unwrap_or_default().to_string())
}

/// Refuses tablespace locations that already have files of version `major`, which a rollback would remove.
pub(super) fn check_locations(pgdata: &Path, major: u32) -> Result<()> {
    let taken =
        tablespace_links(pgdata).into_iter().find_map(|(link, _)| version_directory(&link, Some(major)));
    taken.map_or(Ok(()), |path| {
        Err(unusable(format!("{} exists. Remove it if no server uses it", path.display())))
    })
}

/// Copies the operator's configuration files, and links whatever they may refer to by a relative path.
fn mirror_own_files(live: &Path, new: &Path, owner: RunAs) -> Result<()> {
    for entry in entries(live)? {
        let (name, to) = (name_of(&entry), new.join(name_of(&entry)));
        let is_generated =
            ["tanist.", "pgsql_tmp", "pg_upgrade"].iter().any(|prefix| name.starts_with(prefix));
        if ["postgresql.conf", "postgresql.auto.conf"].contains(&name) {
            durable::replace(&to, &durable::read_if_exists(&entry)?.unwrap_or_default(), owner)?;
        } else if !(is_generated || is_database_entry(name) || OBSOLETE.contains(&name) || to.exists()) {
            symlink(&entry, &to).map_err(Error::file("create", &to))?;
        }
    }
    Ok(())
}
