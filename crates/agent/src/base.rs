//! What every other layer uses: paths, clocks, the durable election state, and the shared snapshot.

pub(crate) mod build;
pub(crate) mod clock;
pub(crate) mod cluster_view;
pub(crate) mod context;
pub(crate) mod digest;
pub(crate) mod durable_state;
pub(crate) mod environment;
pub(crate) mod error;
pub(crate) mod failing_proxies;
pub(crate) mod heartbeat;
mod job_progress;
pub(crate) mod level;
pub(crate) mod member_lock;
pub(crate) mod member_server;
pub(crate) mod paths;
pub(crate) mod periodic;
pub(crate) mod random;
pub(crate) mod requester;
pub(crate) mod restart;
pub(crate) mod sizing;
pub(crate) mod snapshot;
pub(crate) mod timer;
