//! The WAL archive and unlogged tables across a change of primary.
