//! Runs a PostgreSQL server on this host: starts, promotes, re-clones, configures and probes it.
//!
//! This crate acts and reports; it does not decide. The agent calls a part of [`LocalServer`] for each
//! action that the failover logic chooses, and feeds each [`ProbeResult`] back to that logic. A [`ServerEnvironment`] says where
//! the server's files ([`NodeDir`]), [`Programs`], passwords ([`Keyring`]) and guard are.
//!
//! Each part owns its state and locks. A layer uses only those below it:
//!
//! | Layer | Job |
//! |---|---|
//! | `server` | Builds the parts and connects them into a [`LocalServer`] |
//! | `observe` | The probe with its write check, [`volumes`], [`stats`], [`diagnostics`] and the data files ([`copy`]) |
//! | [`cutover`] | Checking, staging and installing a major upgrade or a restore in place |
//! | `rebuild` | `initdb`, `pg_rewind`, re-cloning, catching up from the archive |
//! | `lifecycle` | Start, stop, following a primary, promotion |
//! | `replication` | Slots, synchronous standbys, connections to upstream servers, [`warming`] |
//! | `settings`, `archive` | Reloads, validation and roles; WAL archiving across failovers |
//! | `instance` | The handle on the server's files, processes and SQL; the end of its WAL |
//! | [`config`], [`sql`], [`command`], [`layout`], ... | Stateless building blocks |
//!
//! [`witness`] stands apart: it streams WAL to a member that has no server.
#![forbid(unsafe_code)]

mod archive;
pub mod blocking;
pub mod command;
pub mod config;
pub mod cutover;
mod error;
mod instance;
pub mod layout;
mod lifecycle;
mod observe;
pub mod programs;
pub mod quote;
mod rebuild;
mod replication;
pub mod roles;
pub mod secrets;
mod server;
mod settings;
pub mod sql;
pub mod witness;

pub use archive::{ArchivePosition, Archiver, PausedArchiver};
pub use config::host::HostCapabilities;
pub use config::replica::{CloneMethod, ReplicaMethods};
pub use cutover::upgrade_check;
pub use error::{Error, Result};
pub use instance::{FailureTracker, Instance, ServerEnvironment, WalScanner};
pub use layout::NodeDir;
pub use lifecycle::{Follower, Lifecycle, PromoteParams, Promoter};
pub use observe::probe::{Draining, ProbeResult, Prober};
pub use observe::{collations, copy, databases, diagnostics, extensions, stats, unlogged, volumes};
pub use os::RunAs;
pub use programs::Programs;
pub use programs::selected::SelectedPrograms;
pub use rebuild::{
    CloneParams, DivergedCommits, InitdbOptions, InitialSql, PrimaryDialer, Rebuilder, Volumes,
};
pub use replication::failover_slots::FailoverSlots;
pub use replication::pacing::Pacer;
pub use replication::slot_copies::{LogicalSlot, SlotCopies};
pub use replication::slots::SlotNeed;
pub use replication::source::{SourceConnector, SourceCredentials, split_address};
pub use replication::sync_standbys::SyncStandbys;
pub use replication::{consumers, restartpoint, warming};
pub use secrets::{Keyring, Secrets};
pub use server::LocalServer;
pub use settings::ConfigManager;
pub use settings::roles::{Roles, SuperuserStatus};
pub use settings::validate::{PendingParameter, Validation};
