//! Reads what a repository holds.

mod info;

use cluster::{Lineage, Timeline};
use failover::backup::{Backup, Catalog, Commit, Timestamp};
use postgres::Programs;
use postgres::blocking::off_loop;
use wal::history;
use wal::segment::Segment;

use crate::error::{Error, Result};
use crate::pgbackrest::Pgbackrest;
use crate::process::{self, REQUEST_LIMIT, TRANSFER_LIMIT};
pub use info::Tablespace;
pub(crate) use info::{Info, RUN_ANNOTATION};

/// Segments that are searched for the last commit of a window.
const SEARCHED_SEGMENTS_MAX: usize = 16;
/// Windows that are searched, newest first.
const SEARCHED_WINDOWS_MAX: usize = 8;

/// Prints the last commit or abort of an archived segment. `pg_waldump` needs a file with the segment's name,
/// and always ends with an error. The first step removes what killed runs have left.
const LAST_COMMIT: &str = r#"set -e; dir=$1 archive=$2 segment=$3 waldump=$4; shift 4
    find "${dir%/*}" -maxdepth 1 -name 'wal-*' -mmin +15 -exec rm -rf {} + || true
    mkdir "$dir"; trap 'rm -rf "$dir"' EXIT
    file=$("$@" repo-ls "$archive" --filter="^$segment-[0-9a-f]*\.gz\$")
    [ -n "$file" ] || exit 0
    "$@" repo-get "$archive/$file" | gzip -dc >"$dir/$segment"
    "$waldump" -r Transaction "$dir/$segment" 2>/dev/null | grep -E 'desc: (COMMIT|ABORT)' | tail -n 1 | cut -c -300"#;

impl Pgbackrest {
    /// The backups of [`Self::catalog`], without the cost of listing every WAL file.
    ///
    /// # Errors
    /// `Repository`, `Failed`.
    pub async fn backups(&self) -> Result<Vec<Backup>> {
        let info = self.info(&[]).await?;
        Ok(info.database(None).map(|database| info.backups(database)).unwrap_or_default())
    }

    /// The backups and WAL since the last major upgrade, without commits. Empty if the stanza does not exist.
    ///
    /// # Errors
    /// `Repository`, `Failed`.
    pub async fn catalog(&self) -> Result<Catalog> {
        self.catalog_of(None).await
    }

    /// As [`Self::catalog`], but of PostgreSQL version `major` if the stanza has it.
    ///
    /// # Errors
    /// `Repository`, `Failed`.
    pub async fn catalog_of(&self, major: Option<u32>) -> Result<Catalog> {
        let info = self.info(&[]).await?;
        let Some(database) = info.database(major) else { return Ok(Catalog::default()) };
        let (archive, segment_bytes) = (database.archive(&self.stanza), info.segment_bytes(database));
        let listing =
            self.request(&["repo-ls", &archive, "--recurse", "--sort=none"], TRANSFER_LIMIT).await?;
        let last = info.last_segment(database).unwrap_or_default();
        let (mut catalog, timelines) =
            off_loop(move || Ok(parse_listing(&listing, &last, segment_bytes))).await?;
        catalog.backups = info.backups(database);
        let oldest = catalog.backups.iter().map(|backup| backup.timeline).min();
        for timeline in
            timelines.into_iter().filter(|timeline| oldest.is_some_and(|oldest| *timeline >= oldest))
        {
            let path = format!("{archive}/{}", history::file_name(timeline));
            let text = self.request(&["repo-get", &path], REQUEST_LIMIT).await?;
            // A damaged file shows as a gap, like a missing one.
            catalog.histories.extend(history::parse(timeline, text.as_bytes()).ok());
        }
        Ok(catalog)
    }

    /// Adds the last commit of each window along `lineage`, which takes downloading its last segments.
    /// It finds none if `programs` are of another major version than the WAL.
    ///
    /// # Errors
    /// `Repository`, `Failed`.
    pub async fn find_commits(
        &self,
        catalog: &mut Catalog,
        lineage: &Lineage,
        programs: &Programs,
    ) -> Result<()> {
        let info = self.info(&[]).await?;
        let database = catalog.backups.last().and_then(|backup| info.database_of(&backup.label));
        let Some(database) = database.filter(|database| database.is_of(programs.version.major())) else {
            return Ok(());
        };
        for window in catalog.coverage(lineage).windows.iter().rev().take(SEARCHED_WINDOWS_MAX) {
            let segments: Vec<_> =
                catalog.segments_backward(lineage, window).take(SEARCHED_SEGMENTS_MAX).collect();
            for (timeline, number) in segments {
                let name = catalog.segment_name(timeline, number);
                let mut command = process::background("/bin/sh".as_ref(), 0, self.run_as);
                command.args(["-c", LAST_COMMIT, "sh"]).arg(self.dir.join(process::unique("wal-")));
                command.arg(format!("{}/{}", database.archive(&self.stanza), &name[..16])).arg(name);
                command.arg(programs.path("pg_waldump")).args(self.command_line());
                // A damaged segment must not prevent a restore to an earlier point.
                let Ok(line) = process::output(command, TRANSFER_LIMIT).await else { break };
                if let Some(commit) = parse_commit(&line, timeline) {
                    catalog.commits.push(commit);
                    break;
                }
            }
        }
        Ok(())
    }

    /// The major version of PostgreSQL since the last upgrade; `None` if the stanza is empty.
    ///
    /// # Errors
    /// `Repository`, `Failed`.
    pub async fn newest_major(&self) -> Result<Option<u32>> {
        Ok(self.info(&[]).await?.database(None).and_then(|database| database.version.parse().ok()))
    }

    /// The tablespaces of the backup `label`.
    ///
    /// # Errors
    /// `Repository`, `Failed`.
    pub async fn tablespaces(&self, label: &str) -> Result<Vec<Tablespace>> {
        Ok(self.info(&[&format!("--set={label}")]).await?.tablespaces())
    }

    pub(crate) async fn info(&self, options: &[&str]) -> Result<Info> {
        if self.stanza.is_empty() {
            return Err(Error::Stanza("no stanza was named".into()));
        }
        Info::parse(&self.request(&[&["info", "--output=json"], options].concat(), REQUEST_LIMIT * 3).await?)
    }
}

/// The segments up to `last`, and the timelines with a history file. Later segments arrived during the listing,
/// which may have missed some of them and would show a false gap.
fn parse_listing(listing: &str, last: &str, segment_bytes: u32) -> (Catalog, Vec<Timeline>) {
    let segment = |path: &str| {
        let (name, suffix) = path.split_once('/')?.1.split_once('-')?;
        let segment = Segment::from_file_name(name, segment_bytes)?;
        (name <= last && !suffix.contains(".tmp")).then_some((segment.timeline, segment.number))
    };
    let mut segments: Vec<_> = listing.lines().filter_map(segment).collect();
    segments.sort_unstable();
    let mut catalog = Catalog { segment_bytes: segment_bytes.into(), ..Catalog::default() };
    for (timeline, number) in segments {
        catalog.add_segment(timeline, number);
    }
    let timeline = |name: &str| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok().map(Timeline);
    (catalog, listing.lines().filter_map(timeline).collect())
}

fn parse_commit(line: &str, timeline: Timeline) -> Option<Commit> {
    let lsn = line.split_once("lsn: ")?.1.split_once(',')?.0.parse().ok()?;
    let mut words = line.split_once(" UTC")?.0.rsplit(' ');
    let (time, date) = (words.next()?, words.next()?);
    Some(Commit { timeline, lsn, at: Timestamp::parse(&format!("{date} {time}Z"))? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_segments_count() {
        let names = [
            "2-ab.gz",
            "1-ab.gz",
            "3.partial-ab.gz",
            "3.00000028.backup",
            "4-ab.gz.pgbackrest.tmp",
            "5-ab",
            "7-ab",
        ];
        let listing = names.map(|name| format!("0000000100000000/00000001000000000000000{name}\n")).concat();
        let (catalog, timelines) =
            parse_listing(&(listing + "0000000A.history"), "000000010000000000000005", 16 << 20);
        let ranges: Vec<_> = catalog.segments.iter().map(|range| (range.first, range.last)).collect();
        assert_eq!((ranges, timelines), (vec![(1, 2), (5, 5)], vec![Timeline(10)]));
    }

    #[test]
    fn commits_are_read_from_pg_waldump() {
        for kind in ["COMMIT", "COMMIT_PREPARED 726:"] {
            let line = format!(
                "lsn: 0/050000F8, prev 0/05000060, desc: {kind} 1970-01-01 00:00:01.000002 UTC; sync"
            );
            let commit = parse_commit(&line, Timeline(1)).unwrap();
            assert_eq!((commit.lsn.0, commit.at), (0x0500_00F8, Timestamp(1_000_002)));
        }
    }
}
