//! Reads pages slowly into the spare memory of a standby, without disturbing its clients or the writing of WAL.
//!
//! The shared buffers are not used. A page that is only read ahead goes to the kernel's inactive list, which is
//! evicted before any page that has been read repeatedly.

use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

use super::{BATCH_GROUPS_MAX, HotPages, PageGroup, announce};
use crate::blocking::off_loop;
use crate::config::capacity::spare_memory_bytes;
use crate::error::{Error, Result};
use crate::instance::Instance;

/// A smaller read counts as this size, because disks limit the number of requests too.
const READ_BYTES_MIN: usize = 64 << 10;
/// A write of WAL waits behind at most this many reads.
const READS_AT_ONCE: usize = 4;
/// Keeps a disk that hangs from occupying another thread with each request.
static DISK: Semaphore = Semaphore::const_new(1);

/// The next part of a list of pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prefetch {
    batch: Vec<PageGroup>,
    /// The size of this batch and of all earlier ones.
    total_bytes: u64,
    rate_mb: NonZeroU32,
}

impl Prefetch {
    /// Takes a batch that lasts at most a second, or four at the lowest rate. Returns `None` after the last page.
    pub async fn next(pages: &mut HotPages, rate_mb: NonZeroU32) -> Result<Option<Self>> {
        let batch = pages.next_batch((rate_mb.get() as usize / 4).clamp(1, BATCH_GROUPS_MAX)).await?;
        Ok((!batch.is_empty()).then(|| Self { batch, total_bytes: pages.returned_bytes(), rate_mb }))
    }

    /// Returns false, and reads nothing, if the list would take more than three quarters of the spare memory. The
    /// pages of earlier batches are inactive, and so still count as spare.
    pub async fn run(self, pg: &Instance) -> Result<bool> {
        if self.total_bytes > off_loop(|| Ok(spare_memory_bytes())).await? / 4 * 3 {
            return Ok(false);
        }
        for group in &self.batch {
            for ranges in group.byte_ranges().chunks(READS_AT_ONCE) {
                let next = Instant::now() + self.duration_of(ranges);
                let permit = DISK.try_acquire().map_err(|_| Error::Unreachable("its disk is busy".into()))?;
                let (group, ranges) = (group.clone(), ranges.to_vec());
                let (pgdata, owner) = (pg.site.dir.pgdata(), pg.site.run_as);
                off_loop(move || {
                    if let Some(file) = owner.with_file_permissions(|| group.open(&pgdata)) {
                        ranges.into_iter().for_each(|range| announce(&file, range));
                    }
                    drop(permit);
                    Ok(())
                })
                .await?;
                sleep_until(next).await;
            }
        }
        Ok(true)
    }

    fn duration_of(&self, ranges: &[(u64, usize)]) -> Duration {
        let bytes: usize = ranges.iter().map(|(_, bytes)| READ_BYTES_MIN.max(*bytes)).sum();
        Duration::from_nanos((bytes as u64 * 1_000_000_000) >> 20) / self.rate_mb.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limits_both_the_bytes_and_the_number_of_reads() {
        let request = Prefetch { batch: Vec::new(), total_bytes: 0, rate_mb: NonZeroU32::new(16).unwrap() };
        assert_eq!(request.duration_of(&[(0, 128 << 10); 128]), Duration::from_secs(1));
        assert_eq!(request.duration_of(&[(0, 8 << 10); 256]), Duration::from_secs(1));
    }
}
