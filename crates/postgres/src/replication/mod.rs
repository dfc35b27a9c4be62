//! Replication slots, synchronous standbys, and connections to the servers that this one copies.

pub mod consumers;
pub mod failover_slots;
pub mod pacing;
pub mod remote_wal;
pub mod restartpoint;
pub mod slot_copies;
mod slot_files;
pub mod slots;
pub mod source;
pub mod sync_standbys;
pub mod warming;
