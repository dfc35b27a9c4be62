//! Positions in the WAL.
//!
//! LSNs are not comparable across timelines: longer WAL on an older timeline can lack acknowledged commits. A
//! [`Position`] therefore compares terms first.

use alloc::string::{String, ToString};
use core::str::FromStr;

use derive_more::{Debug, Display};
use serde::{Deserialize, Serialize};

use crate::mutant::{Mutant, on};
use crate::types::term::Term;

/// A byte position in the WAL, as PostgreSQL prints it: `16/B374D848`.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug, Display,
)]
#[serde(try_from = "String", into = "String")]
#[display("{:X}/{:X}", _0 >> 32, _0 & 0xFFFF_FFFF)]
#[debug("{}", self)]
pub struct Lsn(pub u64);

impl Lsn {
    /// Before the first byte of any WAL.
    pub const ZERO: Self = Self(0);

    /// How many bytes `self` is ahead of `other`; 0 when it is not.
    #[must_use]
    pub fn bytes_past(self, other: Self) -> u64 {
        self.0.saturating_sub(other.0)
    }

    /// Whether this flush position is certainly the end of a record. PostgreSQL flushes and sends WAL up to the end
    /// of a record or of a page, and a page may end inside a record that is never completed.
    #[must_use]
    pub fn is_record_end(self) -> bool {
        const PAGE_BYTES_MIN: u64 = 1024;
        const PAGE_HEADER_BYTES_MAX: u64 = 40;
        self.0 % PAGE_BYTES_MIN > PAGE_HEADER_BYTES_MAX
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid WAL position '{0}': expected two hexadecimal numbers and a slash, as in 0/3000060")]
pub struct BadLsn(pub String);

impl FromStr for Lsn {
    type Err = BadLsn;
    fn from_str(s: &str) -> Result<Self, BadLsn> {
        let bad = || BadLsn(s.to_string());
        let (high, low) = s.split_once('/').ok_or_else(bad)?;
        let high = u32::from_str_radix(high, 16).map_err(|_| bad())?;
        let low = u32::from_str_radix(low, 16).map_err(|_| bad())?;
        Ok(Self(u64::from(high) << 32 | u64::from(low)))
    }
}

impl TryFrom<String> for Lsn {
    type Error = BadLsn;
    fn try_from(s: String) -> Result<Self, BadLsn> {
        s.parse()
    }
}

impl From<Lsn> for String {
    fn from(lsn: Lsn) -> Self {
        lsn.to_string()
    }
}

/// A PostgreSQL timeline id (TLI). 0 stands for none.
#[derive(
    Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug, Display,
)]
#[serde(transparent)]
#[debug("tli {_0}")]
pub struct Timeline(pub u32);

/// The end of a member's WAL, ordered by term and then by LSN.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, Debug, Display)]
#[display("{term}:{lsn}")]
#[debug("{}", self)]
pub struct Position {
    /// Term of the timeline that owns the last complete record.
    pub term: Term,
    /// End of the last complete record.
    pub lsn: Lsn,
}

impl Ord for Position {
    fn cmp(&self, other: &Self) -> core::cmp::Ordering {
        if on(Mutant::LsnBeforeTerm) {
            return (self.lsn, self.term).cmp(&(other.lsn, other.term));
        }
        (self.term, self.lsn).cmp(&(other.term, other.lsn))
    }
}

impl PartialOrd for Position {
    fn partial_cmp(&self, other: &Self) -> Option<core::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Position {
    #[must_use]
    pub fn new(term: Term, lsn: Lsn) -> Self {
        Self { term, lsn }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lsn_round_trips_through_text() {
        for text in ["0/0", "0/3000060", "16/B374D848", "FFFFFFFF/FFFFFFFF"] {
            assert_eq!(text.parse::<Lsn>().unwrap().to_string(), text);
        }
        for bad in ["", "0", "0/", "/0", "0/x", "0/100000000"] {
            assert!(bad.parse::<Lsn>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_later_term_beats_a_higher_lsn() {
        assert!(Position::new(Term(2), Lsn(10)) > Position::new(Term(1), Lsn(1000)));
    }
}
