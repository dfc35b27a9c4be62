//! Reads pages slowly into the operating system's cache on a standby, without disturbing its clients.
//!
//! The shared buffers are not used. While the standby's clients read pages from outside them, only free memory is
//! filled. Otherwise, the pages may also replace cached files that the kernel considers inactive.

use std::num::NonZeroU32;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use guard::cgroup::memory::Spare;
use itertools::Itertools as _;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{BATCH_GROUPS_MAX, HotPages, PageGroup, read_ahead};
use crate::blocking::off_loop;
use crate::config::capacity::{MemoryScope, spare_memory_bytes};
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::sql::{read, text};

/// A smaller read counts as this size, because disks limit the number of requests too.
const READ_BYTES_MIN: usize = 64 << 10;
/// The size of a burst. Writes of WAL share the disk.
const READS_AT_ONCE: usize = 4;
/// This fraction of the memory is left free, because the kernel starts to evict pages before none is left.
const RESERVE_DIVISOR: u64 = 20;
const PAGES_READ: &str =
    "SELECT pg_postmaster_start_time() AS started, sum(blks_read) AS pages FROM pg_stat_database";
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Fewer pages than this between two samples are attributed to logins and monitoring.
const CLIENT_PAGES_MIN: u64 = 512;
/// How long after their last reads the standby's clients count as active.
const CLIENT_MEMORY: Duration = Duration::from_secs(15 * 60);

/// The next part of a list of pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefetchRequest {
    batch: Vec<PageGroup>,
    /// The size of this batch and of all earlier ones.
    cumulative_bytes: u64,
    rate_mb: NonZeroU32,
}

impl PrefetchRequest {
    /// Takes a batch of about a second, because each request costs a TLS handshake and a check of the memory. At the
    /// lowest rate, it can last five seconds. Returns `None` after the last page.
    pub async fn next(pages: &mut HotPages, rate_mb: NonZeroU32) -> Result<Option<Self>> {
        let budget = u64::from(rate_mb.get()).min(BATCH_GROUPS_MAX as u64) << 20;
        let batch = pages.next_batch_by_cost(budget, |group| read_cost(&group.byte_ranges())).await?;
        Ok((!batch.is_empty()).then(|| Self { batch, cumulative_bytes: pages.returned_bytes(), rate_mb }))
    }

    /// The pages of earlier batches are inactive, and so must fit too if inactive pages are replaced.
    fn fits(&self, kind: Spare, spare_bytes: u64, memory_bytes: u64) -> bool {
        let needed = match kind {
            Spare::Free => self.batch.iter().map(PageGroup::bytes).sum(),
            Spare::FreeOrInactive => self.cumulative_bytes,
        };
        needed <= spare_bytes.saturating_sub(memory_bytes / RESERVE_DIVISOR)
    }

    fn duration_of(&self, ranges: &[(u64, usize)]) -> Duration {
        Duration::from_nanos((read_cost(ranges) * 1_000_000_000) >> 20) / self.rate_mb.get()
    }

    /// Blocks until all reads have been started at the requested rate, or the sender of `canceled` is dropped.
    fn read(&self, pgdata: &Path, canceled: &Receiver<()>) {
        let reads = self.batch.chunk_by(PageGroup::is_in_same_file).flat_map(|groups| {
            let file = groups[0].open(pgdata).map(Rc::new);
            groups.iter().flat_map(PageGroup::byte_ranges).map(move |range| (file.clone(), range))
        });
        for burst in &reads.chunks(READS_AT_ONCE) {
            let mut next = Instant::now();
            for (file, range) in burst {
                if let Some(file) = file {
                    read_ahead(&file, range);
                }
                next += self.duration_of(&[range]);
            }
            if canceled.recv_timeout(next.duration_since(Instant::now())) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }
}

/// The bytes that these reads count as.
fn read_cost(ranges: &[(u64, usize)]) -> u64 {
    ranges.iter().map(|(_, bytes)| READ_BYTES_MIN.max(*bytes) as u64).sum()
}

/// Whether the standby's clients depend on the operating system's cache.
#[derive(Default)]
struct ClientReads {
    /// When the server started. Its count also includes the reads of earlier runs, for example as the primary.
    started: String,
    pages: u64,
    sampled: Option<Instant>,
    seen: Option<Instant>,
}

impl ClientReads {
    fn record(&mut self, started: &str, pages: u64, now: Instant) {
        if started == self.started && pages.abs_diff(self.pages) >= CLIENT_PAGES_MIN {
            self.seen = Some(now);
        }
        (self.started, self.pages, self.sampled) = (started.into(), pages, Some(now));
    }

    fn usable_memory(&self, now: Instant) -> Spare {
        if self.seen.is_some_and(|seen| now - seen < CLIENT_MEMORY) {
            Spare::Free
        } else {
            Spare::FreeOrInactive
        }
    }
}

pub struct Prefetcher {
    pg: Arc<Instance>,
    /// Stays locked during I/O, so that a disk that hangs does not take another thread with each request.
    reads: Arc<Mutex<ClientReads>>,
}

impl Prefetcher {
    pub(crate) fn new(pg: Arc<Instance>) -> Self {
        Self { pg, reads: Arc::default() }
    }

    /// Returns false, and reads nothing, if there is no room for the pages.
    pub async fn run(&self, request: PrefetchRequest) -> Result<bool> {
        let mut reads = self.lock()?;
        if reads.sampled.is_none_or(|sampled| sampled.elapsed() >= SAMPLE_INTERVAL) {
            let rows = self.pg.sql().await?.rows("count the pages read", PAGES_READ).await?;
            let sample = rows.first().and_then(|row| text(row, "started").zip(read(row, "pages")));
            let (started, pages) =
                sample.ok_or_else(|| Error::BadAnswer("invalid number of pages read".into()))?;
            reads.record(started, pages, Instant::now());
        }
        let kind = reads.usable_memory(Instant::now());
        let (pgdata, owner) = (self.pg.site.dir.pgdata(), self.pg.site.run_as);
        // Dropping this future ends the reads. A runtime that shuts down would otherwise wait for them.
        let (_cancel, canceled) = channel();
        off_loop(move || {
            let fits = request.fits(kind, spare_memory_bytes(kind), MemoryScope::Cgroup.memory_mb() << 20);
            if fits {
                owner.with_file_permissions(|| request.read(&pgdata, &canceled));
            }
            drop(reads);
            Ok(fits)
        })
        .await
    }

    fn lock(&self) -> Result<OwnedMutexGuard<ClientReads>> {
        self.reads
            .clone()
            .try_lock_owned()
            .map_err(|_| Error::Unreachable("an earlier read has not ended".into()))
    }
}

#[cfg(test)]
mod tests {
    use super::super::bitmap_of;
    use super::*;

    fn request(cumulative_mb: u64) -> PrefetchRequest {
        let batch =
            vec![PageGroup { database: 5, tablespace: 1, file: 1, start: 0, bitmap: bitmap_of(0..128) }];
        PrefetchRequest {
            batch,
            cumulative_bytes: cumulative_mb << 20,
            rate_mb: NonZeroU32::new(16).unwrap(),
        }
    }

    #[test]
    fn rate_limits_both_the_bytes_and_the_number_of_reads() {
        assert_eq!(request(1).duration_of(&[(0, 128 << 10); 128]), Duration::from_secs(1));
        assert_eq!(request(1).duration_of(&[(0, 8 << 10); 256]), Duration::from_secs(1));
    }

    #[test]
    fn reading_keeps_to_the_rate_and_ends_when_it_is_canceled() {
        let (pgdata, (cancel, canceled)) = (tempfile::tempdir().unwrap(), channel());
        let began = Instant::now();
        request(1).read(pgdata.path(), &canceled);
        assert!(began.elapsed() >= Duration::from_secs(1) / 16);

        drop(cancel);
        let batch = vec![request(1).batch.remove(0); 60];
        PrefetchRequest { batch, rate_mb: NonZeroU32::MIN, ..request(1) }.read(pgdata.path(), &canceled);
        assert!(began.elapsed() < Duration::from_secs(60), "the whole batch was read");
    }

    #[tokio::test]
    async fn request_lasts_a_second_however_scattered_the_pages_are() {
        let directory = tempfile::tempdir().unwrap();
        // Whole megabytes, every other page, and one page in each megabyte.
        for (step, expected) in [(1, [1, 16, 64]), (2, [1, 4, 16]), (128, [16, 256, 1024])] {
            let group = |file| PageGroup {
                database: 5,
                tablespace: 1,
                file,
                start: 0,
                bitmap: bitmap_of((0..128).step_by(step)),
            };
            let mut pages = HotPages::from_groups(directory.path(), (0..1300).map(group)).await.unwrap();
            let mut remaining = (0..).map(group);
            for (rate_mb, groups) in [1, 16, 1000].into_iter().zip(expected) {
                let request = PrefetchRequest::next(&mut pages, NonZeroU32::new(rate_mb).unwrap()).await;
                assert_eq!(request.unwrap().unwrap().batch, remaining.by_ref().take(groups).collect_vec());
            }
        }
    }

    #[test]
    fn pages_leave_a_reserve_and_do_not_replace_earlier_batches() {
        let fits = |kind, spare_mb: u64| request(100).fits(kind, spare_mb << 20, 1000 << 20);
        assert_eq!([50, 51].map(|mb| fits(Spare::Free, mb)), [false, true]);
        assert_eq!([149, 150].map(|mb| fits(Spare::FreeOrInactive, mb)), [false, true]);
    }

    #[test]
    fn only_free_memory_is_used_while_the_standby_has_readers() {
        let (mut reads, began) = (ClientReads::default(), Instant::now());
        let kinds = [(0, 4000), (1, 5000), (15, 5010), (16, 5020)].map(|(minutes, pages)| {
            let now = began + Duration::from_secs(60 * minutes);
            reads.record("noon", pages, now);
            reads.usable_memory(now)
        });
        assert_eq!(kinds, [Spare::FreeOrInactive, Spare::Free, Spare::Free, Spare::FreeOrInactive]);
    }
}
