//! Reduces a page of a relation to what every copy must agree on.
//!
//! The parts that a server changes without writing WAL are cleared before the page is hashed. They are those that
//! `wal_consistency_checking` ignores.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::checksum;

const HEADER_BYTES: usize = 24;
/// `FirstNormalUnloggedLSN`. A page with a lower LSN was initialized, but is not in the WAL yet.
const LSN_MIN: u64 = 1_000;
/// A sorted GiST build leaves this LSN on the primary for good, so the page's age is unknown.
const GIST_BUILD_LSN: u64 = 1;

/// What a member has found at one block of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Page {
    /// The first file of the relation does not exist.
    NoFile,
    /// The block lies beyond the end of the file.
    Missing,
    /// All zeros, or not yet in the WAL.
    New,
    /// The checksum or the header is invalid, or the disk has returned an error. The value is a hash of the bytes.
    Invalid(u64),
    /// A valid page of a kind whose contents are not compared, with its LSN.
    Opaque(u64),
    /// A page of a table or a B-tree, with its LSN and the hash of its contents.
    Data(u64, u64),
}

impl Page {
    /// Examines `bytes`, and overwrites parts of them. `block` counts from the start of the relation.
    #[must_use]
    pub fn of(bytes: &mut [u8], block: u32, has_checksums: bool) -> Self {
        let [stored, lower, upper, special] = [8, 12, 14, 16].map(|at| u16_at(bytes, at));
        if upper == 0 && bytes.iter().all(|byte| *byte == 0) {
            return Self::New;
        }
        let [lower, upper, special] = [lower, upper, special].map(usize::from);
        clear(bytes, 8, 2);
        let is_ordered =
            HEADER_BYTES <= lower && lower <= upper && upper <= special && special <= bytes.len();
        if !is_ordered || has_checksums && checksum::of(bytes, block) != stored {
            return Self::Invalid(XxHash3_64::oneshot(bytes) ^ u64::from(stored));
        }
        let lsn = u64::from(u32_at(bytes, 0)) << 32 | u64::from(u32_at(bytes, 4));
        if lsn == GIST_BUILD_LSN {
            return Self::Opaque(u64::MAX);
        }
        if lsn < LSN_MIN {
            return Self::New;
        }
        if special == bytes.len() {
            mask_heap(bytes, lower);
        } else if !mask_btree(bytes, lower, special) {
            return Self::Opaque(lsn);
        }
        // The LSN, the flags, `pd_prune_xid` and the free space.
        for (at, count) in [(0, 12), (20, 4), (lower, upper - lower)] {
            clear(bytes, at, count);
        }
        Self::Data(lsn, XxHash3_64::oneshot(bytes))
    }

    /// The end of the last WAL record that has changed a valid page.
    #[must_use]
    pub fn lsn(self) -> Option<u64> {
        match self {
            Self::Opaque(lsn) | Self::Data(lsn, _) => Some(lsn),
            Self::NoFile | Self::Missing | Self::New | Self::Invalid(_) => None,
        }
    }
}

/// The bits of a line pointer that hold its state, in the little-endian layout of `ItemIdData`.
const ITEM_STATE: u32 = 3 << 15;
const ITEM_NORMAL: u32 = 1 << 15;

fn mask_heap(bytes: &mut [u8], lower: usize) {
    const FROZEN: u16 = 0x0300;
    /// `HEAP_XMAX_COMMITTED`, `HEAP_XMAX_INVALID` and `HEAP_COMBOCID`.
    const HINTS_OF_FROZEN: u16 = 0x0C20;
    const VISIBILITY: u16 = 0xFFF0;
    const SPECULATIVE: u16 = 0xFFFE;
    for (number, at) in (1..).zip((HEADER_BYTES..lower).step_by(4)) {
        let item = u32_at(bytes, at);
        let (start, length) = ((item & 0x7FFF) as usize, (item >> 17) as usize);
        let end = (start + length).next_multiple_of(8);
        let Some(tuple) = bytes.get_mut(start..end).filter(|_| item & ITEM_STATE == ITEM_NORMAL) else {
            continue;
        };
        let infomask = u16_at(tuple, 20);
        let hints = if infomask & FROZEN == FROZEN { HINTS_OF_FROZEN } else { VISIBILITY };
        put(tuple, 20, &(infomask & !hints).to_ne_bytes());
        // The command ID and the padding.
        clear(tuple, 8, 4);
        clear(tuple, length, end - start - length);
        // Where the primary has the token of a speculative insertion, replay lets the row point to itself.
        let next = u16_at(tuple, 16);
        if next == SPECULATIVE || next == number {
            clear(tuple, 12, 6);
        }
    }
}

/// Returns false unless this is a live page of a B-tree.
fn mask_btree(bytes: &mut [u8], lower: usize, special: usize) -> bool {
    const SPECIAL_BYTES: usize = 16;
    /// Hash and GiST indexes have a greater value in the place of the cycle ID.
    const CYCLE_ID_MAX: u16 = 0xFF7F;
    /// `BTP_DELETED`, `BTP_META` and `BTP_HALF_DEAD`.
    const NOT_LIVE: u16 = 0x001C;
    /// `BTP_SPLIT_END` and `BTP_HAS_GARBAGE`.
    const HINTS: u16 = 0x0060;
    let (flags, cycle_id) = (u16_at(bytes, special + 12), u16_at(bytes, special + 14));
    if special + SPECIAL_BYTES != bytes.len() || cycle_id > CYCLE_ID_MAX || flags & NOT_LIVE != 0 {
        return false;
    }
    put(bytes, special + 12, &(flags & !HINTS).to_ne_bytes());
    clear(bytes, special + 14, 2);
    for at in (HEADER_BYTES..lower).step_by(4) {
        let item = u32_at(bytes, at) & !ITEM_STATE;
        put(bytes, at, &item.to_ne_bytes());
    }
    true
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |word| u16::from_ne_bytes(*word))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes.get(at..).and_then(<[u8]>::first_chunk).map_or(0, |word| u32::from_ne_bytes(*word))
}

fn put(bytes: &mut [u8], at: usize, value: &[u8]) {
    if let Some(field) = bytes.get_mut(at..at + value.len()) {
        field.copy_from_slice(value);
    }
}

fn clear(bytes: &mut [u8], at: usize, count: usize) {
    if let Some(field) = bytes.get_mut(at..at + count) {
        field.fill(0);
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    const ROW: usize = 8160;

    /// A heap page with one row of 30 bytes.
    fn heap_page() -> Vec<u8> {
        let mut bytes = vec![0; 8192];
        put(&mut bytes, 4, &5_000_u32.to_ne_bytes());
        for (at, value) in [(12, 28_u16), (14, 8160), (16, 8192)] {
            put(&mut bytes, at, &value.to_ne_bytes());
        }
        put(&mut bytes, HEADER_BYTES, &(8160 | ITEM_NORMAL | 30 << 17).to_ne_bytes());
        bytes
    }

    #[test]
    fn hints_do_not_change_the_hash_and_contents_do() {
        let changed = |at: usize| {
            let mut bytes = heap_page();
            bytes[at] ^= 1;
            Page::of(&mut bytes, 0, false)
        };
        let original = Page::of(&mut heap_page(), 0, false);
        for hint in [10, 20, 100, ROW + 8, ROW + 21, ROW + 31] {
            assert_eq!(changed(hint), original, "{hint}");
        }
        for contents in [ROW, ROW + 4, ROW + 18, ROW + 29] {
            assert!(matches!(changed(contents), Page::Data(5_000, _)) && changed(contents) != original);
        }
    }

    #[test]
    fn checksum_covers_the_block_number() {
        let mut bytes = heap_page();
        let sum = checksum::of(&bytes, 7);
        put(&mut bytes, 8, &sum.to_ne_bytes());
        assert!(matches!(Page::of(&mut bytes.clone(), 7, true), Page::Data(..)));
        assert!(matches!(Page::of(&mut bytes, 8, true), Page::Invalid(_)));
        assert_eq!(Page::of(&mut [0; 8192], 8, true), Page::New);
    }

    proptest! {
        #[test]
        fn page_with_a_valid_header_has_an_lsn_whatever_else_it_holds(
            body in proptest::collection::vec(any::<u8>(), 8192 - HEADER_BYTES),
            lower in 24_u16..8160,
            special in prop_oneof![Just(8192_u16), Just(8176), 8160_u16..8192],
        ) {
            let mut bytes = heap_page();
            put(&mut bytes, HEADER_BYTES, &body);
            put(&mut bytes, 12, &lower.to_ne_bytes());
            put(&mut bytes, 16, &special.to_ne_bytes());
            prop_assert_eq!(Page::of(&mut bytes, 0, false).lsn(), Some(5_000));
        }
    }
}
