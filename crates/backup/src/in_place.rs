//! Restores a backup beside a running member, onto the timeline that its cluster has reserved.

use std::path::{Path, PathBuf};

use cluster::{Lineage, Timeline};
use failover::backup::{RestorePlan, Target};
use futures_util::future::try_join_all;
use os::{RunAs, durable};
use postgres::blocking::off_loop;
use postgres::command::watched::progress;
use postgres::{Programs, Secrets};
use wal::control_file::ControlFile;
use wal::{history, segment, timelines};

use crate::catalog::Tablespace;
use crate::error::{Error, Result};
use crate::pgbackrest::{Pgbackrest, Report};
use crate::recovery::{Purpose, Reached, Recovery};
use crate::restore::{
    directories, free_bytes, monitor_free_space, require_room_unless_compressed, reserve_bytes,
};

/// What to restore for a running cluster, and where. The destination directories are empty.
pub struct InPlace<'a> {
    pub plan: &'a RestorePlan,
    /// The timelines that recovery follows.
    pub history: &'a Lineage,
    /// The timeline on which recovery ends.
    pub timeline: Timeline,
    /// The member's data directory, which is only read.
    pub live: PathBuf,
    pub pgdata: PathBuf,
    pub tablespaces: Vec<Tablespace>,
    /// A directory for the temporary server.
    pub scratch: PathBuf,
    pub programs: &'a Programs,
    pub secrets: Secrets,
    pub resets_superuser: bool,
}

/// Checks that a database of `bytes` fits beside the data directory `live`, and leaves room for its server. Blocks.
pub fn require_room_beside(live: &Path, bytes: u64) -> Result<()> {
    let links = std::fs::read_dir(live.join("pg_tblspc")).into_iter().flatten().flatten();
    let links: Vec<PathBuf> = links.map(|link| link.path()).collect();
    let all: Vec<&Path> = [live].into_iter().chain(links.iter().map(PathBuf::as_path)).collect();
    require_room_unless_compressed(&all, bytes.saturating_add(reserve_bytes(bytes)))
}

impl Pgbackrest {
    /// Leaves a cleanly stopped database in `job.pgdata`. Fails rather than fill a volume of the running server.
    pub async fn restore_beside(&self, job: &InPlace<'_>, report: Report<'_>) -> Result<Reached> {
        let mut monitors = Vec::new();
        for dir in directories(&job.pgdata, &job.tablespaces) {
            let reserve = reserve_bytes(job.plan.backup.database_bytes).min(free_bytes(&[dir])? / 4);
            monitors.push(monitor_free_space(dir, reserve));
        }
        let mut server =
            Recovery::new(job.scratch.join("server"), job.pgdata.clone(), job.programs, self.run_as);
        let result = tokio::select! {
            result = Box::pin(self.recover(job, &mut server, report)) => result,
            Err(why) = try_join_all(monitors) => Err(why),
        };
        let discarded = server.discard().await;
        result.and_then(|reached| discarded.map(|()| reached))
    }

    async fn recover(&self, job: &InPlace<'_>, server: &mut Recovery, report: Report<'_>) -> Result<Reached> {
        let (plan, timeline, owner) = (job.plan, job.timeline, self.run_as);
        self.check_restore(plan, &job.pgdata, &job.tablespaces, job.programs).await?;
        self.restore(plan, &job.pgdata, &job.tablespaces, report).await?;
        let (live, pg_wal, lineage) =
            (job.live.join("pg_wal"), job.pgdata.join("pg_wal"), job.history.clone());
        off_loop(move || install_histories(&live, &pg_wal, &lineage, timeline, owner)).await?;
        server.prepare(self, plan, Purpose::InPlace).await?;
        let mut reached = server.reach_target(report).await?;
        // An abandoned history ends with a complete segment, so an earlier end means damage.
        if plan.target == Target::Latest && reached.lsn < plan.window.to_lsn {
            return Err(Error::TargetNotReached);
        }
        report(progress("reset", None, "resetting Tanist's roles"));
        reached.notices.extend(server.reset_catalogs(&job.secrets, job.resets_superuser).await?);
        server.stop().await?;
        let pgdata = job.pgdata.clone();
        off_loop(move || settle_wal(&pgdata, timeline, owner)).await?;
        Ok(reached)
    }
}

/// Writes a history file for every timeline before `reserved`, so that recovery takes that number. The member's own
/// files are preferred to placeholders, which could later replace the real ones in the archive.
fn install_histories(
    live: &Path,
    pg_wal: &Path,
    lineage: &Lineage,
    reserved: Timeline,
    owner: RunAs,
) -> postgres::Result<()> {
    for timeline in history::list(live)?.into_iter().filter(|timeline| *timeline < reserved) {
        if let Some(text) = owner.with_file_permissions(|| history::read(live, timeline))? {
            history::install(pg_wal, timeline, &text, owner)?;
        }
    }
    Ok(timelines::complete(pg_wal, lineage, reserved, owner)?)
}

/// Removes the WAL that is not in the history of the stopped database, and queues its new files for the archiver of
/// the next primary.
fn settle_wal(pgdata: &Path, reserved: Timeline, owner: RunAs) -> postgres::Result<()> {
    let (control, pg_wal) = (ControlFile::read(pgdata)?, pgdata.join("pg_wal"));
    if control.timeline != reserved {
        return Err(postgres::Error::WrongTimeline { found: control.timeline, expected: reserved });
    }
    let lineage = without_unreached(history::lineage(&pg_wal, reserved)?);
    timelines::complete(&pg_wal, &lineage, reserved, owner)?;
    let form = control.form()?;
    let end = wal::scan_end(pgdata, wal::ScanStart::Redo)?.end;
    let status = |name: &str, status: &str| pg_wal.join(format!("archive_status/{name}.{status}"));
    let mut unarchived = vec![history::file_name(reserved)];
    for file in segment::list(&pg_wal, form.segment_bytes)? {
        let (name, last) = (file.file_name(form.segment_bytes), form.segment_of(end.0));
        if file.number > last || segment::holders(&lineage, &form, file.number).first() != Some(&file) {
            durable::remove(&pg_wal.join(&name))?;
            durable::remove(&status(&name, "done"))?;
        } else if file.timeline == reserved && file.number < last {
            unarchived.push(name);
        }
    }
    Ok(unarchived.iter().try_for_each(|name| durable::replace(&status(name, "ready"), b"", owner))?)
}

/// PostgreSQL lists all ancestors of the target timeline, even if recovery stopped on an earlier one. `pg_rewind`
/// would then miss the point of divergence.
fn without_unreached(mut lineage: Lineage) -> Lineage {
    let fork = lineage.ancestors.last().map(|parent| parent.end);
    let reached = lineage.ancestors.iter().take_while(|branch| Some(branch.end) < fork).count();
    lineage.ancestors.truncate(reached + 1);
    lineage
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_that_does_not_fit_beside_the_live_one_is_refused() {
        assert!(matches!(require_room_beside(Path::new("/dev/shm"), 1 << 60), Err(Error::NoRoom(..))));
    }

    #[test]
    fn history_omits_the_timelines_that_recovery_did_not_reach() {
        let parse = |text: &str| history::parse(Timeline(8), text.as_bytes()).unwrap();
        let real = parse("1\t0/10\tx\n2\t0/20\tx\n");
        assert_eq!(without_unreached(parse("1\t0/10\tx\n2\t0/30\tx\n4\t0/20\tbefore LSN\n")), real);
        assert_eq!(without_unreached(real.clone()), real);
    }
}
