//! The position that a server or a WAL witness reports in an election.

use cluster::{Lineage, Lsn};

/// Where our log ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalPosition {
    /// Our past.
    pub lineage: Lineage,
    /// Start of the last whole record, which says whose it is (C-1).
    pub last_start: Lsn,
    /// Its end.
    pub end: Lsn,
    /// How far it is replayed; where the server does not tell, the point at which recovery begins.
    pub replay: Lsn,
}
