//! Lists the archived segments. pgBackRest keeps each 4 GB of a timeline in one directory.

use std::time::Duration;

use failover::backup::{Catalog, Damage, SegmentRange};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use wal::segment::Segment;

use crate::error::Result;
use crate::pgbackrest::{ListedDirectories, Pgbackrest};
use crate::process::{REQUESTS_MAX, TRANSFER_LIMIT};

/// Uploads in progress are in the newest two directories, and within this many segments of the last one.
const NEWEST_DIRECTORIES: usize = 2;
const UPLOADS_MAX: u64 = 64;
const UPLOAD_WAIT: Duration = Duration::from_secs(2);

/// How the archive is listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Every segment that is not known to be damaged.
    All,
    /// Like `All`, but waits briefly for uploads in progress. For callers that cannot ask the primary about
    /// them.
    Settled,
    /// Every segment and backup, regardless of the last verification.
    Unmarked,
    /// Lists only the newest WAL directories and one other, selected by this number. The rest are assumed
    /// complete except for known damage, so gaps can be missed.
    Sample(usize),
}

pub(super) struct Listing<'a> {
    pub tool: &'a Pgbackrest,
    pub archive: &'a str,
    pub segment_bytes: u32,
    /// The newest segment when the listing began. Later ones are ignored, because the listing may miss some
    /// of them and show a false gap.
    pub last: String,
    pub damage: Damage,
}

impl Listing<'_> {
    /// Lists the archived segments. `entries` is the sorted listing of the archive's top directory.
    pub async fn segments(&self, entries: &str, scope: Scope) -> Result<Vec<SegmentRange>> {
        let directories: Vec<&str> = entries
            .lines()
            .filter(|name| name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .collect();
        let (older, newest) = directories.split_at(directories.len().saturating_sub(NEWEST_DIRECTORIES));
        let reads: Vec<_> = older
            .iter()
            .enumerate()
            .map(|(index, directory)| async move {
                match scope {
                    Scope::Sample(number) if number % older.len() != index => {
                        Ok(self.assume_complete(directory))
                    }
                    _ => self.read_once(directory).await,
                }
            })
            .collect();
        let reads = stream::iter(reads).buffered(REQUESTS_MAX).try_concat();
        let (older, mut tail) = tokio::try_join!(reads, self.read_all(newest))?;
        let is_incomplete = |pair: &[SegmentRange]| {
            pair[0].last + 1 < pair[1].first && tail[tail.len() - 1].last < pair[1].first + UPLOADS_MAX
        };
        if scope == Scope::Settled && tail.windows(2).any(is_incomplete) {
            tokio::time::sleep(UPLOAD_WAIT).await;
            tail = self.read_all(newest).await?;
        }
        Ok([older, tail].concat())
    }

    async fn read_all(&self, directories: &[&str]) -> Result<Vec<SegmentRange>> {
        let reads: Vec<_> = directories.iter().map(|directory| self.read(directory)).collect();
        stream::iter(reads).buffered(REQUESTS_MAX).try_concat().await
    }

    async fn read_once(&self, directory: &str) -> Result<Vec<SegmentRange>> {
        let Some(ListedDirectories(listed)) = &self.tool.listed else { return self.read(directory).await };
        let path = format!("{}/{directory}", self.archive);
        if let Some(ranges) = listed.lock().get(&path) {
            return Ok(ranges.clone());
        }
        let ranges = self.read(directory).await?;
        listed.lock().insert(path, ranges.clone());
        Ok(ranges)
    }

    async fn read(&self, directory: &str) -> Result<Vec<SegmentRange>> {
        let path = format!("{}/{directory}", self.archive);
        Ok(self.parse(&self.tool.request(&["repo-ls", &path], TRANSFER_LIMIT).await?))
    }

    fn assume_complete(&self, directory: &str) -> Vec<SegmentRange> {
        let highest = u32::MAX / self.segment_bytes;
        let name = |number: u32| format!("{directory}{number:08X}");
        if name(highest) <= self.last
            && self.damage.names.range(name(0)..=name(highest)).next().is_none()
            && let Some(Segment { timeline, number }) = Segment::from_file_name(&name(0), self.segment_bytes)
        {
            return vec![SegmentRange { timeline, first: number, last: number + u64::from(highest) }];
        }
        self.parse(&(0..=highest).map(|number| name(number) + "-\n").collect::<String>())
    }

    fn parse(&self, files: &str) -> Vec<SegmentRange> {
        let mut catalog = Catalog::default();
        for (name, suffix) in files.lines().filter_map(|file| file.split_once('-')) {
            if let Some(segment) = Segment::from_file_name(name, self.segment_bytes)
                && *name <= *self.last
                && !suffix.contains(".tmp")
                && !self.damage.names.contains_key(name)
            {
                catalog.add_segment(segment.timeline, segment.number);
            }
        }
        catalog.segments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_skips_incomplete_and_damaged_segments() {
        let name = |end: &str| format!("00000001000000000000000{end}");
        let files = [
            "1-ab.gz",
            "2-ab.gz",
            "3.partial-ab.gz",
            "3.00000028.backup",
            "4-ab.gz.pgbackrest.tmp",
            "5-ab",
            "6-ab",
            "7-ab",
        ];
        let tool = Pgbackrest::new("/absent".into(), "", os::RunAs::current());
        let damage = Damage::default().updated([name("6")], 1, 0);
        let listing = Listing { tool: &tool, archive: "", segment_bytes: 16 << 20, last: name("6"), damage };
        let ranges = listing.parse(&files.map(name).join("\n"));
        assert!(ranges.iter().map(|range| (range.first, range.last)).eq([(1, 2), (5, 5)]));

        let listing = Listing { last: "000000010000000900000000".into(), ..listing };
        let assumed =
            ["0000000100000000", "0000000100000001"].map(|name| listing.assume_complete(name)).concat();
        assert!(assumed.iter().map(|range| (range.first, range.last)).eq([(0, 5), (7, 255), (256, 511)]));
    }
}
