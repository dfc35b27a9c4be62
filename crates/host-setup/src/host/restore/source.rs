//! Reads the repository and plans a restore, without writing to the repository or the member's directory.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use backup::{Pgbackrest, Report, Scope, Tablespace};
use cluster::Timeline;
use cluster::backup::{BackupSettings, Repository};
use failover::backup::{PlanError, RestorePlan, SearchScope, Target, Timestamp};
use host_config::RestoreSection;
use os::RunAs;
use postgres::{NodeDir, Programs};

use super::record::{Record, Summary};
use crate::host::HostError;
use agent::backups::restore_plan::parse_target;
use agent::base::clock;
use agent::base::random::random_number;

/// The subdirectory of the member's directory for tablespaces that were given no location.
pub(super) const TABLESPACES: &str = "tablespaces";
const PROCESSES_MAX: u32 = 8;

/// A restore that has passed every check.
pub(crate) struct Source {
    pub section: RestoreSection,
    pub stanza: String,
    /// The target as it was given. In `plan`, a restore point has become a position.
    pub target: Target,
    pub plan: RestorePlan,
    pub tablespaces: Vec<Tablespace>,
    pub pg_bin: PathBuf,
    pub programs: Programs,
}

impl Source {
    /// Plans a restore into empty directories.
    pub async fn examine(
        section: &RestoreSection,
        data_dir: &Path,
        pg_bin: Option<&Path>,
        report: Report<'_>,
    ) -> Result<Self, HostError> {
        Self::plan(section, data_dir, pg_bin, true, report).await
    }

    /// Plans the restore of `record` again, from the same backup, because some of its files have been copied.
    pub async fn resume(record: &Record, data_dir: &Path, report: Report<'_>) -> Result<Self, HostError> {
        let section = RestoreSection { backup: Some(record.summary.backup.clone()), ..record.source.clone() };
        Self::plan(&section, data_dir, Some(&record.pg_bin), false, report).await
    }

    /// Plans a restore. The destination directories are checked only if `is_new` is set.
    pub async fn plan(
        section: &RestoreSection,
        data_dir: &Path,
        pg_bin: Option<&Path>,
        is_new: bool,
        report: Report<'_>,
    ) -> Result<Self, HostError> {
        let (target, staging) = (parse(section)?.1, node_dir(data_dir)?.pgdata_new());
        let scratch = Scratch::create()?;
        let mut tool = pgbackrest(section, scratch.0.clone(), "", &staging)?;
        tool.choose_stanza(section.stanza.as_deref()).await?;
        tool.pin_info().await?;
        let newest = tool.newest_major().await?.ok_or(PlanError::NoBackup)?;
        let earlier = tool.earlier_major(&target, section.backup.as_deref()).await?;
        let needed = earlier.unwrap_or(newest);
        // Restoring an older major version needs an explicit target or backup, because the end of its WAL is
        // not the latest state.
        let allows_older =
            pg_bin.is_some() && earlier.is_none() && (target != Target::Latest || section.backup.is_some());
        let pg_bin = pg_bin.map(Path::to_path_buf).or_else(|| host_config::find_postgres_preferring(needed));
        let pg_bin = pg_bin.ok_or(HostError::NoPostgres)?;
        let programs = Programs::find(&pg_bin)?;
        let major = programs.version.major();
        if major != needed && !allows_older {
            return Err(HostError::Restore(format!(
                "TAN1058: the target needs a backup of PostgreSQL {needed}, but '{}' has PostgreSQL {major}. Nothing was \
                 changed; install version {needed}, or select it with --pg-bin or TANIST_POSTGRES_BIN_DIR",
                pg_bin.display()
            )));
        }
        let plan = Box::pin(locate(&tool, section, &target, &programs, report)).await?;
        let tablespaces = relocate(tool.tablespaces(&plan.backup.label).await?, section, data_dir)?;
        if is_new {
            tool.check_restore(&plan, &staging, &tablespaces, &programs).await?;
        }
        Ok(Self {
            section: section.clone(),
            stanza: tool.stanza,
            target,
            plan,
            tablespaces,
            pg_bin,
            programs,
        })
    }

    pub fn summary(&self) -> Summary {
        Summary {
            stanza: self.stanza.clone(),
            backup: self.plan.backup.label.clone(),
            backup_ended: Timestamp::from_ms(self.plan.backup.stopped_ms).to_string(),
            timeline: self.plan.timeline.0,
            target: self.target.to_string(),
            is_restore_point: matches!(self.target, Target::Name(_)),
            postgres_major: self.programs.version.major(),
            tablespaces: self
                .tablespaces
                .iter()
                .map(|space| (space.name.clone(), space.destination.clone()))
                .collect(),
            ..Summary::default()
        }
    }
}

/// Finds the one state that `target` means, and the backup from which it is reached.
async fn locate(
    tool: &Pgbackrest,
    section: &RestoreSection,
    target: &Target,
    programs: &Programs,
    report: Report<'_>,
) -> Result<RestorePlan, HostError> {
    let mut catalog = tool.catalog_of(Some(programs.version.major()), Scope::Settled).await?;
    let lineage = catalog.lineage(section.timeline.map(Timeline));
    let label = section.backup.as_deref();
    if let Target::Name(name) = target {
        return Ok(tool
            .plan_restore_point(&catalog, &lineage, name, SearchScope::of(label, section.timeline), report)
            .await?);
    }
    if let Target::Time(time) = target {
        if section.timeline.is_none() {
            tool.check_time(&catalog, &lineage, *time, programs).await?;
        }
        tool.find_commits(&mut catalog, &lineage, programs).await?;
    }
    let plan = catalog.plan(&lineage, target, label)?;
    if *target == Target::Latest
        && let Some(name) = tool.damaged_end(&catalog, &lineage, &plan).await?
    {
        return Err(PlanError::MissingWal(name).into());
    }
    // The latest restorable time is unknown if this host cannot unpack the WAL, but a target in the
    // future is certainly too late.
    let now = Timestamp::from_ms(clock::unix_ms());
    if plan.window.to.is_none() && matches!(target, Target::Time(time) if *time > now) {
        return Err(PlanError::TooLate(now.to_string()).into());
    }
    Ok(plan)
}

impl From<PlanError> for HostError {
    fn from(why: PlanError) -> Self {
        Self::Restore(format!("{}: {why}", why.code()))
    }
}

/// Parses and validates the repository and the recovery target, without accessing the repository.
pub(crate) fn parse(section: &RestoreSection) -> Result<(Repository, Target), HostError> {
    let repository = section.repository.parse::<Repository>();
    let repository = repository.map_err(|why| HostError::Restore(format!("{}: {why}", why.code())))?;
    section.check(&BackupSettings::default()).map_err(|why| invalid(&why))?;
    Ok((repository, parse_target(&section.to)?))
}

/// Writes a pgBackRest configuration for the restore into `dir`.
pub(super) fn pgbackrest(
    section: &RestoreSection,
    dir: PathBuf,
    stanza: &str,
    pgdata: &Path,
) -> Result<Pgbackrest, HostError> {
    // Use half the CPUs, in case a member is running on this host. With object storage, use `PROCESSES_MAX`,
    // because pgBackRest mostly waits for the network.
    let half =
        std::thread::available_parallelism().map_or(1, |all| u32::try_from(all.get() / 2).unwrap_or(1));
    let is_remote = matches!(parse(section)?.0, Repository::Bucket(_));
    let tool = Pgbackrest::new(dir, stanza, RunAs::for_server()?);
    tool.configure(&section.access(if is_remote { PROCESSES_MAX } else { half.min(PROCESSES_MAX) }), pgdata)?;
    Ok(tool)
}

/// The member's directories, with a placeholder socket path. A restore does not use those sockets, so their
/// path length limit must not apply.
pub(super) fn node_dir(data_dir: &Path) -> postgres::Result<NodeDir> {
    NodeDir::with_sockets(data_dir, "/")
}

/// Chooses each tablespace's destination. The default is never the original location, because the source
/// server may run on this host.
fn relocate(
    mut all: Vec<Tablespace>,
    section: &RestoreSection,
    data_dir: &Path,
) -> Result<Vec<Tablespace>, HostError> {
    let own = data_dir.join(TABLESPACES);
    for (name, dir) in &section.tablespaces {
        if !all.iter().any(|space| space.name == *name) {
            return Err(invalid(&format!("the backup has no tablespace '{name}'")));
        }
        if data_dir.starts_with(dir) || (dir.starts_with(data_dir) && dir.parent() != Some(own.as_path())) {
            return Err(invalid(&format!(
                "the directory of tablespace '{name}' overlaps '{}'",
                data_dir.display()
            )));
        }
    }
    for space in &mut all {
        let chosen = section.tablespaces.get(&space.name).cloned();
        space.destination = chosen.unwrap_or_else(|| own.join(space.oid.to_string())).components().collect();
    }
    Ok(all)
}

fn invalid(why: &str) -> HostError {
    HostError::Restore(format!("TAN1059: {why}. Nothing was changed"))
}

/// A private directory that is removed with this value.
struct Scratch(PathBuf);

impl Scratch {
    fn create() -> os::Result<Self> {
        // The server's user may be unable to enter the temporary directory of root.
        let parent = if RunAs::for_server()?.is_current() { std::env::temp_dir() } else { "/tmp".into() };
        let dir = parent.join(format!("tanist-restore-{:016x}", random_number()));
        fs::DirBuilder::new().mode(0o700).create(&dir).map_err(os::Error::file("create", &dir))?;
        Ok(Self(dir))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_tablespace_defaults_to_a_new_directory_instead_of_its_original_path() {
        let place = |mapping: Option<(&str, &str)>| {
            let tablespaces =
                mapping.into_iter().map(|(name, dir)| (name.to_string(), PathBuf::from(dir))).collect();
            let section = RestoreSection { tablespaces, ..RestoreSection::default() };
            let all = vec![Tablespace { oid: 7, name: "fast".into(), destination: "/live".into() }];
            relocate(all, &section, Path::new("/new"))
                .ok()
                .map(|all| all[0].destination.display().to_string())
        };
        assert_eq!(place(None).as_deref(), Some("/new/tablespaces/7"));
        assert_eq!(place(Some(("fast", "/ssd/"))).as_deref(), Some("/ssd"));
        for bad in [("slow", "/ssd"), ("fast", "/new"), ("fast", "/new/restore/fast")] {
            assert_eq!(place(Some(bad)), None, "{bad:?}");
        }
    }
}
