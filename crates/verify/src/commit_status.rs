//! Reduces a page of `pg_xact`, which has neither an LSN nor a checksum, to the transactions that it shows as committed.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::page::Page;

/// `SLRU_PAGES_PER_SEGMENT`.
pub const PAGES_PER_FILE: u32 = 32;
const COMMITTED: u8 = 1;
/// `FirstNormalTransactionId`.
const FIRST_XID: u32 = 3;

/// The transactions whose outcome is on a member's disk. IDs wrap around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finished {
    /// The oldest that a row may still refer to.
    pub from: u32,
    /// The oldest that was running at the last checkpoint or restartpoint.
    pub until: u32,
}

impl Finished {
    #[must_use]
    pub fn intersection(self, other: Self) -> Self {
        let from = if precedes(self.from, other.from) { other.from } else { self.from };
        let until = if precedes(self.until, other.until) { self.until } else { other.until };
        Self { from, until: if precedes(from, until) { until } else { from } }
    }

    fn contains(self, xid: u32) -> bool {
        xid >= FIRST_XID && xid.wrapping_sub(self.from) < self.until.wrapping_sub(self.from)
    }

    /// Hashes the page with this number, and overwrites it. The caller passes zeros for a page that is missing. A
    /// transaction that a crash has ended stays in progress, so only commits count.
    #[must_use]
    pub fn summarize(self, bytes: &mut [u8], number: u32) -> Page {
        let mut xid = number.wrapping_mul(u32::try_from(bytes.len() * 4).unwrap_or(0));
        for byte in bytes.iter_mut() {
            let mut commits = 0;
            for place in 0..4 {
                let is_committed = *byte >> (2 * place) & 3 == COMMITTED;
                commits |= u8::from(is_committed && self.contains(xid)) << place;
                xid = xid.wrapping_add(1);
            }
            *byte = commits;
        }
        Page::Data(0, XxHash3_64::oneshot(bytes))
    }
}

fn precedes(xid: u32, other: u32) -> bool {
    xid.wrapping_sub(other).cast_signed() < 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commits_of_finished_transactions_count() {
        let finished =
            Finished { from: u32::MAX - 9, until: 900 }.intersection(Finished { from: 4, until: 6 });
        let hash = |second_byte| finished.summarize(&mut [0x55, second_byte], 0);
        assert_eq!(
            hash(0b01_01_00_01),
            hash(0b00_10_10_01),
            "5 is not committed, and 6 and 7 may be running"
        );
        assert_ne!(hash(0b00_00_00_01), hash(0b00_00_00_10));
        assert_eq!(finished.intersection(Finished { from: 7, until: 9 }), Finished { from: 7, until: 7 });
    }
}
