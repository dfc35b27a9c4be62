//! What an agent knows, and the [`View`] of it that every decision reads.
//!
//! The controller updates these types from events. Nothing here decides anything.

mod cutover;
mod facts;
mod own_wal;
mod packet_loss;
mod progress;
mod repair;
mod replay_bounds;
pub mod retry;
mod snapshot;
mod source;
mod timers;
mod view;
mod wal_rate;

pub use facts::{ActionOutcome, LocalState, SyncProof};
pub use own_wal::OwnWal;
pub use snapshot::{ALIVE_MS, ClusterSnapshot, REACHABLE_MS};
pub use timers::{LATE_MAX, LeaseExpiry, SwitchoverProgress, Timers, UpstreamHealth};
pub use view::{PeerReport, View};
pub(crate) use wal_rate::{KEEP_UP_MS, bytes_in};
