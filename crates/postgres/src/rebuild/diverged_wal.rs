//! Saves the WAL that a rewind, re-clone or promotion discards.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::standby_cluster::CommitCount;
use cluster::{Lineage, Lsn};
use os::{RunAs, durable};
use wal::control_file::ControlFile;
use wal::{WalPosition, commits, segment};

use crate::blocking::off_loop;
use crate::error::{Error, Result};
use crate::layout::remove_tree;
use crate::observe::discarded::NOTICE_FILE;
use crate::rebuild::Rebuilder;

/// The limit on the diverged WAL that is saved at a time.
const KEPT_BYTES_MAX: u64 = 256 << 20;
/// Diverged WAL is saved for this many timelines; the oldest is removed first.
const KEPT_TIMELINES_MAX: usize = 4;

/// An operator waits for the count.
const COUNT_LIMIT: Duration = Duration::from_secs(2);

/// What clients know of the commits in diverged WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DivergedCommits {
    /// They were still waiting for a standby.
    Unacknowledged,
    MayBeAcknowledged,
}

impl Rebuilder {
    /// Saves the local WAL that the history `kept` lacks, and leaves a notice if it has commits that may have been
    /// acknowledged. A failure is only logged, so that it cannot keep the member from rejoining.
    pub async fn save_diverged_wal(&self, mut own: WalPosition, kept: &Lineage, commits: DivergedCommits) {
        own.end = self.scanner.damage().map_or(own.end, |damage| damage.reached);
        let Some(fork) = own.lineage.fork_from(kept).filter(|fork| *fork < own.end) else { return };
        self.save_wal(own, fork, commits).await;
    }

    /// Counts the local commits from the record boundary `from` on.
    pub async fn count_commits(&self, from: Lsn) -> Result<CommitCount> {
        let (deadline, pgdata) = (Instant::now() + COUNT_LIMIT, self.pg.site.dir.pgdata());
        let (lineage, end) = (self.pg.lineage(), self.pg.data_position().await?);
        off_loop(move || Ok(commits::count(&pgdata, &lineage, (from, end), deadline)?)).await
    }

    /// Saves the WAL beyond any damage, which a promotion gives up.
    pub async fn save_unreadable_wal(&self, commits: DivergedCommits) {
        let Some((damage, mut own)) = self.scanner.damage().zip(self.scanner.last_scan()) else { return };
        own.end = damage.reached;
        self.save_wal(own, damage.at, commits).await;
    }

    async fn save_wal(&self, own: WalPosition, fork: Lsn, commits: DivergedCommits) {
        let (pgdata, lost) = (self.pg.site.dir.pgdata(), self.pg.site.dir.lost());
        let saved = off_loop(move || {
            let target = lost.join(format!("timeline-{}", own.lineage.timeline));
            fs::create_dir_all(&target).map_err(Error::file("create", &target))?;
            let is_reported = commits == DivergedCommits::MayBeAcknowledged
                && commits::may_exist(&pgdata, &own.lineage, fork, own.end);
            // The notice comes first, because the copy may fill the disk.
            if is_reported {
                write_notice(&target, fork, own.end, "part of their WAL")?;
            }
            if !copy_segments(&pgdata, &own, fork, &target)? {
                tracing::warn!("diverged WAL exceeds the size limit and is saved only in part");
            } else if is_reported {
                write_notice(&target, fork, own.end, "their WAL")?;
            }
            forget_oldest(&lost)
        });
        if let Err(why) = saved.await {
            tracing::warn!(%why, "could not save all diverged WAL");
        }
    }
}

fn write_notice(target: &Path, from: Lsn, to: Lsn, saved: &str) -> Result<()> {
    let fact = format!(
        "commits between {from} and {to}, which clients may have seen succeed, were discarded; {saved} is saved\n"
    );
    Ok(durable::replace(&target.join(NOTICE_FILE), fact.as_bytes(), RunAs::current())?)
}

/// Copies the segments from `fork` to the end of the WAL, and returns whether all were within the limit.
fn copy_segments(pgdata: &Path, own: &WalPosition, fork: Lsn, target: &Path) -> Result<bool> {
    let (pg_wal, form) = (pgdata.join("pg_wal"), ControlFile::read(pgdata)?.form()?);
    let (first, last) = (form.segment_of(fork.0), form.segment_of(own.end.0 - 1));
    let count = (KEPT_BYTES_MAX / u64::from(form.segment_bytes)).max(1);
    let (mut copies, mut is_complete) = (Vec::new(), true);
    for number in first..=last {
        let names = segment::holders(&own.lineage, &form, number)
            .into_iter()
            .map(|s| s.file_name(form.segment_bytes));
        let name = names.into_iter().find(|name| pg_wal.join(name).exists());
        let Some(name) = name.filter(|_| (copies.len() as u64) < count) else {
            is_complete = false;
            continue;
        };
        let (from, to) = (pg_wal.join(&name), target.join(&name));
        if let Err(why) = fs::copy(&from, &to) {
            let _ = fs::remove_file(&to);
            return Err(Error::file("copy", from)(why));
        }
        copies.push(to);
    }
    segment::sync(target, &copies)?;
    Ok(is_complete)
}

/// Removes the saved WAL of all but the newest `KEPT_TIMELINES_MAX` timelines. WAL with a notice goes last.
fn forget_oldest(lost: &Path) -> Result<()> {
    let Ok(entries) = fs::read_dir(lost) else { return Ok(()) };
    let timeline = |p: &Path| p.file_name()?.to_str()?.strip_prefix("timeline-")?.parse::<u32>().ok();
    let key = |path: PathBuf| Some((path.join(NOTICE_FILE).exists(), timeline(&path)?, path));
    let mut kept: Vec<(bool, u32, PathBuf)> =
        entries.flatten().filter_map(|entry| key(entry.path())).collect();
    kept.sort();
    let surplus = kept.len().saturating_sub(KEPT_TIMELINES_MAX);
    kept.iter().take(surplus).try_for_each(|(.., path)| remove_tree(path))
}
