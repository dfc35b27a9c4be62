//! Creates a cluster from a backup: recovers it in a staging directory, then sets up the host as for an adoption.
//!
//! ```text
//!   check ─▶ Started ─▶ Recovered ─▶ Reset ─▶ Installing ─▶ the configuration is written
//!                       (a pause)
//! ```
//! The stage is recorded on disk. A restore that failed or was killed continues from there.

mod record;
mod reset;
pub(super) mod source;
pub(super) mod workspace;

use std::fs;
use std::path::{Path, PathBuf};

use backup::Report;
use cluster::command::Kind;
use host_config::{HostConfig, RestoreSection};
use postgres::layout::is_vacant;

use super::{CONFIG, HostError, HostLayout, SharedFiles, plan_cluster, restore_in_progress, write_files};
use agent::base::paths;
pub use record::{NewHost, Summary};
use record::{Record, Stage};
use source::Source;
use workspace::Workspace;

/// The options of `tanist restore`.
pub struct Request {
    pub source: RestoreSection,
    /// The directory of the new member, as an absolute path.
    pub data_dir: PathBuf,
    /// The binaries to use instead of those that match the newest backups.
    pub pg_bin: Option<PathBuf>,
    /// The new cluster's first member. It is needed only to complete the restore.
    pub host: Option<NewHost>,
    /// Whether to pause at the recovery target instead of completing the restore.
    pub pause: bool,
}

/// The stage that a restore has reached when the command returns.
pub enum Outcome {
    /// Nothing was written.
    Planned,
    /// The server is at the target.
    Paused {
        /// The directory of the paused server's Unix socket.
        sockets: PathBuf,
        /// False if the restore was already paused.
        changed: bool,
        /// Whether the new host's options are recorded, so that `resume` can complete the restore without
        /// them being given again.
        has_host: bool,
    },
    /// The host has this configuration file, and can be started.
    Restored(PathBuf),
}

/// Makes every check of [`start`], and changes nothing.
pub async fn dry_run(request: &Request, report: Report<'_>) -> Result<(Summary, Outcome), HostError> {
    if Record::exists(&request.data_dir) {
        return Err(restore_in_progress(&request.data_dir));
    }
    Ok((check(request, report).await?.summary(), Outcome::Planned))
}

/// Restores to the recovery target, then pauses or completes the restore, as requested. After an error, the
/// files are kept if the restore can be resumed.
pub async fn start(request: &Request, report: Report<'_>) -> Result<(Summary, Outcome), HostError> {
    source::parse(&request.source)?;
    if !request.pause && request.host.is_none() {
        return Err(no_host());
    }
    let found = Workspace::open(&request.data_dir)?;
    let changed = found.as_ref().is_none_or(|work| work.record.stage == Stage::Started);
    let mut work = match found {
        Some(work) if work.record.can_continue(&request.source, request.pause) => {
            work.resume(request.source.clone(), report).await?
        }
        Some(work) if work.record.stage != Stage::Started => {
            return Err(restore_in_progress(&request.data_dir));
        }
        other => {
            if let Some(work) = other {
                // Validate the new request first, so that a mistyped command does not discard the earlier
                // restore's files.
                Source::plan(&request.source, &request.data_dir, request.pg_bin.as_deref(), false, report)
                    .await?;
                work.discard().await?;
            }
            let source = check(request, report).await?;
            Workspace::recover(&request.data_dir, source, request.pause, request.host.clone(), report).await?
        }
    };
    work.remember(request.host.clone())?;
    if request.pause { pause(work, changed, report).await } else { complete(work, report).await }
}

/// Completes the restore in `data_dir`. Safe to call again after an error. If `host` is set, it replaces the
/// host options given earlier.
pub async fn resume(
    data_dir: &Path,
    host: Option<NewHost>,
    report: Report<'_>,
) -> Result<(Summary, Outcome), HostError> {
    let Some(mut work) = Workspace::open(data_dir)?
        .filter(|work| work.record.stage != Stage::Started || work.record.is_resumable)
    else {
        return Err(HostError::Restore(format!(
            "TAN1057: no restore is paused in '{}'. Check --data-dir, or repeat the command that began the restore",
            data_dir.display()
        )));
    };
    work.remember(host)?;
    let (section, must_pause) =
        (work.record.source.clone(), work.record.pause && work.record.stage == Stage::Started);
    let work = work.resume(section, report).await?;
    if must_pause { pause(work, true, report).await } else { complete(work, report).await }
}

/// Stops and deletes the restore in `data_dir`, and returns whether there was one. Fails if the restore is
/// running or has been installed.
pub async fn cancel(data_dir: &Path) -> Result<bool, HostError> {
    let Some(work) = Workspace::open(data_dir)? else { return Ok(false) };
    work.discard().await.map(|()| true)
}

/// Deletes the restore in `data_dir` if it ended before it reached its target.
pub async fn discard_unfinished(data_dir: &Path) -> Result<(), HostError> {
    let unfinished = Workspace::open(data_dir)?.filter(|work| work.record.stage == Stage::Started);
    let Some(work) = unfinished else { return Ok(()) };
    work.discard().await
}

async fn check(request: &Request, report: Report<'_>) -> Result<Source, HostError> {
    source::parse(&request.source)?;
    check_directory(&request.data_dir)?;
    if let Some(NewHost { layout, cluster, name }) = &request.host {
        layout.must_be_free()?;
        paths::server_dir(&plan_cluster(layout, cluster, (name, Kind::Data), None)?.0)?;
    }
    Source::examine(&request.source, &request.data_dir, request.pg_bin.as_deref(), report).await
}

/// Fails unless `data_dir` contains only prepared volumes and empty directories.
fn check_directory(data_dir: &Path) -> Result<(), HostError> {
    const ADVICE: &str = "Nothing was changed; use --data-dir with a new or empty directory";
    let shown = data_dir.display();
    let has_member = data_dir.join("secrets").exists() && data_dir.join("pgdata/PG_VERSION").exists();
    if has_member || data_dir.join("store").exists() {
        return Err(HostError::Restore(format!(
            "TAN0036: '{shown}' already holds a member. If an earlier restore created it, that restore is \
             complete. {ADVICE}"
        )));
    }
    let is_in_database = data_dir.ancestors().any(|dir| dir.join("PG_VERSION").exists());
    if is_in_database || !is_vacant(&data_dir.join("pgdata")) {
        return Err(HostError::Restore(format!(
            "TAN0036: '{shown}' is in use by a database, or cannot be read. {ADVICE}"
        )));
    }
    let is_harmless = |path: &PathBuf| {
        path.ends_with("pgdata") || path.ends_with("lost+found") || Record::is_unused_directory(path)
    };
    let mut entries = fs::read_dir(data_dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let Some(found) = entries.find(|path| !is_harmless(path)) else { return Ok(()) };
    Err(HostError::Restore(format!(
        "TAN1055: '{shown}' is not empty: it contains '{}'. {ADVICE}",
        found.display()
    )))
}

async fn pause(
    mut work: Workspace,
    changed: bool,
    report: Report<'_>,
) -> Result<(Summary, Outcome), HostError> {
    let (sockets, has_host) = (work.attach(report).await?, work.record.host.is_some());
    Ok((work.record.summary, Outcome::Paused { sockets, changed, has_host }))
}

async fn complete(mut work: Workspace, report: Report<'_>) -> Result<(Summary, Outcome), HostError> {
    let NewHost { layout, cluster, name } = work.record.host.clone().ok_or_else(no_host)?;
    let layout = HostLayout { pg_bin: Some(work.record.pg_bin.clone()), ..layout };
    let path = layout.dir.join(CONFIG);
    let is_set_up = work.record.stage == Stage::Installing
        && path.exists()
        && HostConfig::load(&path).is_ok_and(|found| found.data_dir == layout.data_dir);
    if !is_set_up {
        // Check the host again, because hours might have passed since the restore began. Do this before
        // resetting the roles, so that a paused restore stays usable if a check fails.
        layout.must_have_no_member()?;
        let (config, etcd) = plan_cluster(&layout, &cluster, (&name, Kind::Data), None)?;
        paths::server_dir(&config)?;
        work.finish(report).await?;
        let first = serde_json::to_vec(&work.settings()?).expect("settings have only plain values");
        let (files, certificate, key) = SharedFiles::generate(&config)?;
        let files = SharedFiles { etcd, secrets: work.secrets()?, ..files };
        work.install().await?;
        write_files(&config, &layout.dir, &files, (&certificate, &key), &first)?;
    }
    Ok((work.close()?, Outcome::Restored(path)))
}

fn no_host() -> HostError {
    HostError::Restore(
        "TAN1059: --name and --address are required to create a cluster. Nothing was changed; a restore with \
         --pause needs neither"
            .into(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_requires_an_unused_directory() {
        let dir = tempfile::tempdir().unwrap();
        let code = |path: &str| {
            check_directory(&dir.path().join(path)).err().map(|why| why.to_string()[..7].to_string())
        };
        fs::create_dir_all(dir.path().join("pgdata/lost+found")).unwrap();
        assert_eq!((code(""), code("new")), (None, None));
        fs::write(dir.path().join("notes"), "").unwrap();
        assert_eq!(code("").as_deref(), Some("TAN1055"));
        fs::write(dir.path().join("pgdata/PG_VERSION"), "15").unwrap();
        assert_eq!(code("").as_deref(), Some("TAN0036"));
        assert_eq!(code("pgdata/new").as_deref(), Some("TAN0036"));
        assert_eq!(code("new"), None);
        fs::create_dir(dir.path().join("secrets")).unwrap();
        assert!(check_directory(dir.path()).unwrap_err().to_string().contains("already holds a member"));
    }
}
