//! The faults that the HTTP API accepts and the guard injects. Their names are part of both protocols.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a drill may have done to the node that is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The agent stands still.
    FreezeAgent,
    /// The agent is killed, and stays away for the time given.
    KillAgent,
    /// The postmaster stands still.
    FreezePostmaster,
    /// The postmaster alone is killed.
    KillPostmaster,
    /// Guard, agent and server are killed at once.
    KillNode,
    /// Nothing comes or goes by the network, but for ssh and this API, and nobody is told.
    CutNetwork,
    /// The server's disk does few writes a second.
    SlowDisk,
}

impl Fault {
    /// All of them.
    pub const ALL: [Fault; 7] = [
        Fault::FreezeAgent,
        Fault::KillAgent,
        Fault::FreezePostmaster,
        Fault::KillPostmaster,
        Fault::KillNode,
        Fault::CutNetwork,
        Fault::SlowDisk,
    ];
}
