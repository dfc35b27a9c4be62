//! What every other layer uses: paths, clocks, the durable election state, and the shared snapshot.

pub mod build;
pub mod clock;
pub(crate) mod cluster_view;
pub mod context;
pub mod digest;
pub(crate) mod durable_state;
pub mod environment;
pub mod error;
pub(crate) mod failing_proxies;
pub(crate) mod heartbeat;
pub(crate) mod inbox;
mod job_progress;
pub mod level;
pub(crate) mod member_lock;
pub(crate) mod member_server;
pub mod paths;
pub(crate) mod periodic;
pub mod random;
pub mod requester;
pub(crate) mod restart;
pub mod sizing;
pub mod snapshot;
pub(crate) mod timer;
