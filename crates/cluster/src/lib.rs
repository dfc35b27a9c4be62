//! The types that describe a cluster, and the state machine that the store replicates.
//!
//! [`ClusterState`] is everything that the members have agreed on. An agent proposes a [`Command`],
//! and [`ClusterState::apply`] returns the next state, with a [`Reason`] in its history, or says why
//! not in a [`CommandRefusal`]. It never panics: every voter applies the same entry, so a panic would
//! stop all of them at once. What an agent only observes travels in its [`Report`], and what it may
//! do to its own server is an [`Action`].
//!
//! ```text
//!   Command ──▶ ClusterState::apply ──▶ ClusterState ─┬─▶ crate `failover` ──▶ Action, Command
//!                                             Report ─┘
//! ```
//!
//! The code calls the primary the `leader`. A *rule* ([`SyncRule`]) is a set of synchronous standbys with the
//! number that must acknowledge a commit. A term is *open* once its primary accepts writes.
//!
//! Each layer imports only those below it:
//!
//! | module | job |
//! |---|---|
//! | `apply` | validates and applies commands; builds the state of a forced new store |
//! | `query`, `rds` | read-only questions: election safety, health, repeated requests, Raft voters, what RDS observers agree on |
//! | `command`, `refused`, `report`, `action` | what agents exchange and carry out |
//! | `state` | the cluster state |
//! | `history` | events, their reasons, and incidents |
//! | `epoch` | major upgrades and restores in place |
//! | `standby_cluster`, `fleet`, `plan`, `operation` | the state of standby clusters, RDS instances, scheduled tasks and cluster-wide operations |
//! | `protocol` | synchronous standby rules, elections, timeline histories, each member's persistent state |
//! | `member`, `policy` | members and cluster-wide settings |
//! | `backup` | backup settings, the repository address, and runs |
//! | `types`, `mutant` | value types; deliberate bugs that test the simulator |
//!
//! This crate reads no clock, does no I/O, and does not decide what a node does next.
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

mod action;
mod apply;
pub mod backup;
pub mod command;
pub mod epoch;
mod fleet;
mod history;
mod member;
pub mod mutant;
pub mod operation;
pub mod plan;
pub mod policy;
mod protocol;
mod query;
pub mod rds;
mod refused;
pub mod report;
pub mod standby_cluster;
pub mod state;
mod types;

pub use action::Action;
pub use command::Command;
pub use history::incident;
pub use history::reason::{self, Reason};
pub use policy::{Durability, Promotion, Settings, Timing, redact};
pub use protocol::election_state::{self, ElectionState};
pub use protocol::lineage::{self, Lineage};
pub use protocol::sync_rule::{ActiveRule, SyncRule, UnsatisfiableRule};
pub use query::{goal, health, manual_promotion, operations, raft_voters, recruited, write_check};
pub use refused::CommandRefusal;
pub use report::Report;
pub use state::ClusterState;
pub use types::{
    BadLsn, CodedError, FixCommand, Lsn, MemberId, NodeId, Position, Problem, ProblemKey, Severity, StoreId,
    StoreRelation, Term, Time, Timeline, address, node, postgres_version,
};
