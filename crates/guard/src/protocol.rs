//! What agent and guard say to each other: one JSON document a line.
//!
//! ```text
//!   agent to guard                              guard to agent
//!   {"number":7,"ask":{"signal":{"signal":2}}}  {"numbered":{"number":7,"answer":"done"}}
//!   {"signal":{"signal":2}}                     {"answer":"done"}
//!                                               "deadline-fired"
//! ```
//! An answer has its request's number. A request without one is answered without
//! one, in its turn: guard and agent are of two builds after an upgrade, and the
//! guard outlives it. An agent that knows numbers greets (`hello`) with its first
//! request: a guard that does not know them says so, without a number, and is spoken
//! to without. What a guard does not know it refuses, and does nothing.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use os::Fault;
use os::RunAs;

/// Longest request.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// A request and its number, by which its answer is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberedRequest<A> {
    /// Counted by the agent, for each connection.
    pub number: u64,
    /// What is asked.
    pub ask: A,
}

/// From the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuardCommand {
    /// Nothing: to hear whether the answer has a number.
    Hello,
    /// "I am well": the server may run until this moment of CLOCK_BOOTTIME, in
    /// milliseconds; `None` leaves it without a deadline.
    Arm {
        /// The deadline.
        deadline_ms: Option<u64>,
        /// `timing.agent_silence_ms`. An older guard ignores it, and an older agent omits it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        silence_ms: Option<u64>,
    },
    /// The virtual addresses are this host's.
    Hold(VipLease),
    /// What is.
    Status,
    /// Start the postmaster.
    Start(StartRequest),
    /// Send it a signal.
    Signal {
        /// Its number.
        signal: i32,
    },
    /// Kill everything of the server, and answer when nothing is left.
    Kill,
    /// Kill everything of the server, and answer as soon as none of its processes can run again.
    Fence,
    /// Make a fault, where the host's configuration allows drills.
    Fault(FaultRequest),
    /// A drill runs, or is over: what it had done and wants watched ends with it.
    Drill {
        /// It runs.
        runs: bool,
    },
    /// The answer to `GuardEvent::Stopping`, repeated until the agent is stopped.
    WaitFor(ShutdownWait),
}

/// What a guard that was told to stop should wait for before it stops PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ShutdownWait {
    /// The switchover away from this host.
    Switchover,
    /// The transactions of the local proxy's clients.
    Clients,
    /// Nothing: the cluster has no primary, so those transactions cannot finish.
    Nothing,
}

/// For how long the virtual addresses are this host's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipLease {
    /// As long as this postmaster lives,
    pub postmaster: i32,
    /// and at most until this moment of CLOCK_BOOTTIME, in milliseconds.
    pub until_ms: u64,
    /// Nobody else can have them any more; else they are kept, and not taken.
    pub are_free: bool,
}

/// A fault as a drill asks for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRequest {
    /// Which.
    pub fault: Fault,
    /// How long it lasts, in milliseconds; of no meaning for some.
    pub ms: u64,
    /// It also ends when the drill falls silent.
    #[serde(default)]
    pub watched: bool,
    /// The port that stays open where the network is cut: the agent's API.
    #[serde(default)]
    pub spared: Option<u16>,
}

impl FaultRequest {
    /// One that ends by its time alone.
    #[must_use]
    pub fn plain(fault: Fault, ms: u64) -> Self {
        Self { fault, ms, watched: false, spared: None }
    }
}

/// How a postmaster is started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartRequest {
    /// Program and arguments.
    pub argv: Vec<String>,
    /// The whole environment.
    pub env: Vec<(String, String)>,
    /// Where its output goes.
    pub log: PathBuf,
    /// As whom.
    pub run_as: RunAs,
}

/// From the guard: an answer to each request, and news between them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuardEvent {
    /// To the request with that number.
    Numbered {
        /// Which.
        number: u64,
        /// The answer.
        answer: GuardResponse,
    },
    /// To the oldest request without a number that has none.
    Answer(GuardResponse),
    /// The postmaster is gone. Other processes of the server may still be exiting.
    PostmasterEnded {
        /// Which.
        pid: i32,
        /// How, in words.
        how: String,
    },
    /// The deadline has passed, and nothing is left of the server.
    DeadlineFired,
    /// The guard was told to stop, and asks what it should wait for (`GuardCommand::WaitFor`).
    Stopping,
}

/// To one request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuardResponse {
    /// It is done.
    Done,
    /// The postmaster's pid.
    Started(i32),
    /// What is.
    Status(GuardStatus),
    /// Why it was not done.
    Failed(String),
}

/// What is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardStatus {
    /// The postmaster, if one runs.
    pub postmaster: Option<i32>,
    /// The deadline in force.
    pub deadline_ms: Option<u64>,
    /// A deadline has fired since this was last asked.
    pub fired: bool,
}
