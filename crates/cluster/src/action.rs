//! The actions that an agent performs on its own PostgreSQL server.
//!
//! Each action is idempotent, and the executor limits its duration. The next decision starts from a new
//! observation, so no decision assumes that an action succeeded.

use alloc::string::String;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::epoch::CutoverTask;
use crate::history::reason::sync_standbys;
use crate::protocol::sync_rule::SyncRule;
use crate::standby_cluster::FollowAction;
use crate::types::{Lsn, MemberId, Term, Timeline};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display, strum::AsRefStr)]
pub enum Action {
    /// Create a data directory. Like any other, it becomes writable only by a promotion.
    #[display("creating the database")]
    Initdb,
    /// Start the server as a standby without an upstream, so that it cannot acknowledge WAL.
    #[serde(rename = "StartCut")]
    #[display("starting PostgreSQL without an upstream")]
    StartDisconnected,
    /// Kill all server processes, then durably resign as the primary of `term`, the last term this member
    /// won.
    #[display("fencing PostgreSQL in term {}", term.0)]
    Fence { term: Term },
    /// Durably promise to ignore primaries older than `term`, stop acknowledging WAL, then read the WAL
    /// position.
    #[display("stopping replication for the election in term {}", term.0)]
    Recruit { term: Term },
    /// Perform a fast shutdown for a switchover, then record on disk that this member has stepped down as the
    /// primary of `term`.
    #[display("shutting down the primary")]
    HandOver { term: Term },
    /// Run two checkpoints to shorten the shutdown of a switchover.
    #[display("running checkpoints before the shutdown")]
    Prepare { term: Term },
    /// Before an election, fetch missing WAL from the member `holder`. The local WAL ends at `from`, and that
    /// member's ends at `to`.
    #[display("fetching the WAL between {from} and {to} from {}", holder.node)]
    FastForward { term: Term, holder: MemberId, timeline: Timeline, from: Lsn, to: Lsn },
    /// Replay all WAL, set the synchronous standbys to `rule`, persist the intent to promote, and promote
    /// onto `timeline`.
    #[display("promoting PostgreSQL in term {}, onto timeline {}", term.0, timeline.0)]
    Promote {
        term: Term,
        timeline: Timeline,
        rule: SyncRule,
        #[serde(rename = "sub")]
        rule_number: u64,
    },
    /// Write a WAL record and wait until the synchronous standbys that `rule` requires have flushed it.
    #[display("confirming a commit with the synchronous standbys {}", sync_standbys(rule))]
    Barrier {
        term: Term,
        rule: SyncRule,
        #[serde(rename = "sub")]
        rule_number: u64,
    },
    /// Set the synchronous standbys to `to`, and verify that every walsender has applied the change.
    #[display("changing the synchronous standbys to {}", sync_standbys(to))]
    ChangeRule {
        term: Term,
        from: SyncRule,
        to: SyncRule,
        #[serde(rename = "sub")]
        rule_number: u64,
    },
    /// Stream WAL in `term`, starting the server if it is down.
    #[display("starting replication from {} in term {}", leader.node, term.0)]
    Follow {
        term: Term,
        /// The upstream: the primary, or another standby in cascading replication.
        leader: MemberId,
        /// Restart the server first.
        #[serde(rename = "afresh")]
        restart: bool,
    },
    /// Stop the server if `pid` is still its postmaster, then start it as a standby of `leader`.
    #[display("restarting PostgreSQL")]
    Restart { pid: u32, term: Term, leader: MemberId },
    /// Rewind the diverged data directory to the primary's history.
    #[display("rewinding to the history of {}", leader.node)]
    Rewind { term: Term, leader: MemberId },
    /// Resume WAL replay that an operator has paused.
    #[display("resuming WAL replay")]
    ResumeReplay,
    /// Check that a clone could begin, without touching the server or its data.
    #[display("checking that {} can be cloned", leader.node)]
    CheckClone { leader: MemberId },
    /// Replace the data directory with a base backup of the primary.
    #[display("cloning {}", leader.node)]
    Clone { term: Term, leader: MemberId },
    /// In a standby cluster, follow the source cluster.
    #[display("following the source cluster at {address} ({method:?})")]
    Track {
        term: Term,
        /// A proxy or server of the source cluster, as `host:port`.
        address: String,
        #[serde(rename = "deed")]
        method: FollowAction,
    },
    /// Complete the first checkpoint after a promotion, which `pg_rewind` needs.
    #[display("running the first checkpoint after the promotion")]
    Checkpoint { term: Term },
    /// Shut the server down cleanly and leave it stopped.
    #[display("stopping PostgreSQL")]
    Stop,
    /// A task of the major upgrade or restore in place with this ID.
    #[display("{task}")]
    Cutover { id: u64, task: CutoverTask },
}
