//! Decides which member is the primary, and what each agent does next.
//!
//! The agent feeds [`ControllerEvent`]s to a [`Controller`] and carries out the [`Effects`] that it returns.
//! The controller keeps the `ClusterState`, the peers' `Report`s and the agent's own [`LocalState`].
//! After each event it calls [`decide()`] with a [`View`] of them. The [`Decision`] holds at most one
//! action on the local server, one command for the store and one promise to persist. It stays the
//! same until the view changes, so nothing depends on an action having succeeded, and a restarted
//! agent needs no memory of what it did.
//!
//! ```text
//!   probe, peers, store ──events──▶ Controller ──View──▶ decide ──Decision──▶ Controller ──▶ Effects
//! ```
//!
//! Each layer imports only those below it:
//!
//! | module | job |
//! |---|---|
//! | `controller` | events in, effects out; this agent's report and heartbeat |
//! | `decide` | the ordered list of decisions; the first that applies wins |
//! | `operations` | restarts, scheduled tasks, incidents, and the [`forecast`] of an operator's command |
//! | [`cutover`] | major upgrades and restores in place |
//! | `standby_cluster` | following another cluster, demotion and promotion |
//! | `election` | failure detection, fencing, choosing a candidate, switchover |
//! | `replication` | synchronous standbys; following, rewinding and re-cloning |
//! | `lease`, `vip` | read leases; who may hold the virtual IP |
//! | `verdict`, `state` | the output and the input of a decision |
//! | [`operation`] | the coordinator and the next move of a recorded operation, such as a CA rotation |
//! | [`notification`] | what the operator is told, and by which member |
//! | [`founding`] | which of several empty hosts creates the cluster |
//!
//! [`rds`] stands apart: it makes the same decisions for instances that Amazon RDS runs.
//! So does [`backup`], which schedules backups and plans restores.
//!
//! This crate reads no clock and does no I/O. `ClusterState::apply` validates every command again.
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

pub mod backup;
mod controller;
pub mod cutover;
mod decide;
pub mod election;
pub mod founding;
pub mod lease;
pub mod notification;
pub mod operation;
mod operations;
pub mod rds;
mod replication;
pub mod standby_cluster;
mod state;
mod verdict;
pub mod vip;

pub use controller::{Controller, ControllerEvent, Effects, STALL_LIMIT, pace};
pub use decide::decide;
pub use election::damage::is_given_up;
pub use election::switchover::catch_up_limit_ms;
pub use election::{fencing, suspicion};
pub use operations::{forecast, incidents, outage, plans, restart, shutdown};
pub use replication::discard::may_discard_acknowledged;
pub use replication::{rejoin, replay, sync_standbys};
pub use state::retry::{self, ActionError};
pub use state::{ActionOutcome, LocalState, PeerReport, Timers, View};
pub use verdict::{Decision, WaitReason};
