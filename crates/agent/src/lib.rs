//! The daemon on each host: report, think, act, repeat.
//!
//! Thin: `failover` thinks, `store` agrees, `peers` carries, `postgres` does.
//! Here they are wired together and nothing is decided.
#![forbid(unsafe_code)]

pub mod address;
mod archive;
pub mod build;
pub mod calls;
mod certificates;
mod chores;
pub mod clock;
pub mod disk_watch;
pub mod executor;
pub mod founding;
pub mod gone;
pub mod hooks;
pub mod host;
pub mod http;
mod incidents;
pub mod keeper;
mod kept_in;
mod level;
mod listen;
pub mod metrics;
mod observer;
pub mod other_store;
pub mod overrides;
pub mod preflight;
mod proxy_troubles;
pub mod routing;
pub mod run;
pub mod seat;
mod secrets;
mod server_tls;
pub mod settings;
pub mod shared;
mod shutdown;
mod slot_copies;
pub mod source;
pub mod standby;
pub mod start;
mod timer;
pub mod token;
pub mod traces;
mod turn;
pub mod verifier;
pub mod vitals;
pub mod vows;
pub mod wal_house;
pub mod wal_over_peers;
pub mod wal_witness;
pub mod watchers;
pub mod welcome;
