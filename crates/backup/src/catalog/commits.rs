//! Reads the last WAL segments of a recovery window, which determine the latest point that can be restored.

use cluster::{Lineage, Timeline};
use failover::backup::{Catalog, Commit, Timestamp};
use postgres::Programs;

use crate::error::Result;
use crate::pgbackrest::Pgbackrest;

/// The maximum number of segments to search for the last commit of a recovery window.
const SEARCHED_SEGMENTS_MAX: usize = 16;
/// The maximum number of recovery windows to search, newest first.
const SEARCHED_WINDOWS_MAX: usize = 8;

/// Prints the last commit or abort. `pg_waldump` always ends with an error.
const LAST_COMMIT: &str = r#""$waldump" -r Transaction "$path" 2>/dev/null | grep -E 'desc: (COMMIT|ABORT)' | tail -n 1 | cut -c -300"#;

impl Pgbackrest {
    /// Adds the last commit of each recovery window along `lineage` to `catalog`, by downloading the window's
    /// last segments. Finds none if `programs` and the WAL have different major versions.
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
                // A damaged segment must not prevent a restore to an earlier point.
                let Ok(Some(segment)) = self.download(&database.archive(&self.stanza), &name).await else {
                    break;
                };
                let [waldump, path] =
                    [&programs.path("pg_waldump"), &segment.path].map(|path| path.display().to_string());
                let line = self.script(LAST_COMMIT, &[("waldump", &waldump), ("path", &path)]).await?;
                if let Some(commit) = parse_commit(&line, timeline) {
                    catalog.commits.push(commit);
                    break;
                }
            }
        }
        Ok(())
    }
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
