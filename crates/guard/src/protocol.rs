//! The messages between the agent and the guard: one JSON document per line.
//!
//! ```text
//!   agent to guard                              guard to agent
//!   {"number":7,"ask":{"signal":{"signal":2}}}  {"numbered":{"number":7,"answer":"done"}}
//!   {"signal":{"signal":2}}                     {"answer":"done"}
//!                                               "deadline-fired"
//! ```
//!
//! A response repeats its request's number. After an upgrade the two may be of different versions, so
//! unnumbered requests are supported too, and are answered in order. The agent first sends a numbered
//! `hello`, and omits the numbers if the response has none. The guard refuses unknown requests.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use os::Fault;
use os::RunAs;

pub(crate) const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// A request with a number, which its response repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NumberedRequest<A> {
    /// A sequence number that the agent assigns per connection.
    pub number: u64,
    pub ask: A,
}

/// A request from the agent to the guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuardCommand {
    /// Does nothing. The response shows whether the guard supports numbered requests.
    Hello,
    /// Allow the server to run until `deadline_ms` on `CLOCK_BOOTTIME`, or indefinitely for `None`.
    Arm {
        deadline_ms: Option<u64>,
        /// `timing.agent_silence_ms`. An older guard ignores it, and an older agent omits it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        silence_ms: Option<u64>,
    },
    /// Grant or renew this host's lease on the virtual IPs.
    Hold(VipLease),
    Status,
    Start(StartRequest),
    /// Send a signal to the postmaster.
    Signal {
        signal: i32,
    },
    /// Kill all server processes, and respond when they have exited.
    Kill,
    /// Kill all server processes, and respond as soon as none of them can run again.
    Fence,
    /// Inject a fault, if the host's configuration allows drills.
    Fault(FaultRequest),
    /// A drill's heartbeat. `runs: false` means that the drill is over, and ends the faults that depend on
    /// its heartbeats.
    Drill {
        runs: bool,
    },
    /// The answer to `GuardEvent::Stopping`, repeated until the agent is stopped.
    WaitFor(ShutdownWait),
}

/// What a guard that was told to stop should wait for before it stops PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ShutdownWait {
    /// Wait for the switchover away from this host.
    Switchover,
    /// Wait for the local proxy's clients to finish their transactions.
    Clients,
    /// Do not wait: the cluster has no primary, so client transactions cannot finish.
    Nothing,
}

/// Permission for this host to hold the virtual IPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipLease {
    /// The lease ends when this postmaster exits.
    pub postmaster: i32,
    /// The expiry, in milliseconds of `CLOCK_BOOTTIME`.
    pub until_ms: u64,
    /// Whether it is certain that no other host still holds the addresses. If false, an existing lease is
    /// renewed, but no new one begins.
    pub are_free: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRequest {
    pub fault: Fault,
    /// The duration in milliseconds. Instantaneous faults ignore it.
    pub ms: u64,
    /// Whether the fault also ends when the drill's heartbeats stop.
    #[serde(default)]
    pub watched: bool,
    /// The port of the agent's API, which stays open during a network partition.
    #[serde(default)]
    pub spared: Option<u16>,
}

impl FaultRequest {
    /// A fault that lasts for `ms`, regardless of the drill's heartbeats.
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
    /// The file that receives stdout and stderr.
    pub log: PathBuf,
    pub run_as: RunAs,
    /// The user's supplementary groups. The guard does not look them up, because a directory service can hang.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<u32>,
}

/// A message from the guard: a response, or an unsolicited event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuardEvent {
    /// The response to the request with this number.
    Numbered { number: u64, answer: GuardResponse },
    /// The response to the oldest unanswered request without a number.
    Answer(GuardResponse),
    /// The postmaster is gone. Other processes of the server may still be exiting.
    PostmasterEnded {
        pid: i32,
        /// A description of the exit, such as "killed by SIGKILL".
        how: String,
    },
    /// The deadline has passed, and all server processes have exited.
    DeadlineFired,
    /// The guard was told to stop, and asks what it should wait for (`GuardCommand::WaitFor`).
    Stopping,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GuardResponse {
    Done,
    /// The postmaster's pid.
    Started(i32),
    Status(GuardStatus),
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardStatus {
    /// The postmaster, if one runs.
    pub postmaster: Option<i32>,
    /// The deadline in force.
    pub deadline_ms: Option<u64>,
    /// Whether the deadline has killed the server since the previous status request.
    pub fired: bool,
}
