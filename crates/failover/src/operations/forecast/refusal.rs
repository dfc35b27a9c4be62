//! Why a forecast refuses an operation, with its error code and advice.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use cluster::{CommandRefusal, NodeId, SyncRule};
use derive_more::{Display, From};

use crate::standby_cluster::forecast::StandbyError;
use crate::state::REACHABLE_MS;

/// Why it is not done.
#[derive(Clone, Debug, PartialEq, Eq, Display, From)]
pub enum ForecastError {
    /// `ClusterState::apply` would refuse it.
    #[from]
    Refused(CommandRefusal),
    /// A node that is declared dead and is not.
    #[display("{node} cannot be declared dead: its agent sent a heartbeat {heard_ms} ms ago")]
    Alive {
        /// Which.
        node: NodeId,
        /// When it was last heard.
        heard_ms: u64,
    },
    /// Somebody who is needed is not there.
    #[display("a failover now could lose acknowledged commits{}", held_by(_0))]
    WouldLose(Vec<AbsentMember>),
    /// Too few agents are heard to agree on anything.
    #[display("no quorum for a failover: only {heard} of {members} agents are reachable")]
    NoMajority {
        /// How many are, this one included.
        heard: usize,
        /// Of how many.
        members: usize,
    },
    /// A copy is to be made anew whose member commits can't do without.
    Needed(RequiredStandby),
    /// A standby cluster would lose by it.
    #[display("{}", _0.what)]
    Standby(StandbyError),
    /// A restart would end an operator's pause.
    #[display("WAL replay is paused on {_0}, and a restart would resume it")]
    ReplayPaused(NodeId),
    /// Commits would have to wait for a server that is to be restarted.
    #[display("too few synchronous standbys while {node} is stopped: {there} available, {needed} required")]
    Awaited {
        /// Whose.
        node: NodeId,
        /// How many others acknowledge.
        there: usize,
        /// How many must.
        needed: usize,
    },
}

impl ForecastError {
    /// The error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Refused(why) => why.code(),
            Self::Alive { .. } => "TAN0123",
            Self::WouldLose(_) => "TAN0617",
            Self::NoMajority { .. } => "TAN0124",
            Self::Standby(why) => why.code,
            Self::Needed(_) => "TAN0625",
            Self::ReplayPaused(_) => "TAN0131",
            Self::Awaited { .. } => "TAN0633",
        }
    }

    /// What to do about it, in one sentence.
    #[must_use]
    pub fn advice(&self) -> String {
        match self {
            Self::Standby(why) => alloc::format!("Nothing was changed. {}", why.advice),
            Self::Needed(needed) => needed.advice(),
            Self::ReplayPaused(node) => {
                alloc::format!("Run SELECT pg_wal_replay_resume() on {node}, or name only the other members")
            }
            Self::Awaited { .. } => {
                "Restore another standby first. For a restart, --yes proceeds and blocks writes until the \
                 standby is back"
                    .into()
            }
            Self::Refused(_) => "Nothing was changed. Run 'tanist status' to see the cluster state".into(),
            Self::Alive { node, .. } => alloc::format!(
                "Omit {node} from --accept-loss. To retire its host, first stop its agent and PostgreSQL, \
                 or run 'tanist member remove {node}'"
            ),
            Self::NoMajority { .. } => {
                "Start agents until a majority is reachable. A witness on a new host counts only after it \
                 has joined"
                    .into()
            }
            Self::WouldLose(absent) if absent.is_empty() => {
                "Retry when 'tanist status' shows that the remaining servers have started".into()
            }
            Self::WouldLose(absent) => {
                let names: Vec<&str> = absent.iter().map(|a| a.node.as_str()).collect();
                let (one, list) = (names.len() == 1, names.join(","));
                let (has, is) = if one { ("it has", "it is") } else { ("they have", "they are") };
                alloc::format!(
                    "Bring {} back online or, if {is} permanently lost, use --accept-loss {list} to discard \
                     the commits that only {has}",
                    names.join(" and ")
                )
            }
        }
    }
}

fn held_by(absent: &[AbsentMember]) -> String {
    if absent.is_empty() {
        return ", or could not be completed".into();
    }
    let all: Vec<String> = absent.iter().map(ToString::to_string).collect();
    alloc::format!(" that exist only on an unavailable member: {}", all.join(", "))
}

/// A node that is needed and can't be counted on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbsentMember {
    /// Which.
    pub node: NodeId,
    /// When it was last heard; `None`: never, by this agent.
    pub heard_ms: Option<u64>,
}

impl fmt::Display for AbsentMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.heard_ms {
            None => write!(f, "{} (no heartbeat received by this agent)", self.node),
            Some(ms) if ms >= REACHABLE_MS => {
                write!(f, "{} (last heartbeat {}.{} s ago)", self.node, ms / 1000, ms % 1000 / 100)
            }
            Some(_) => write!(f, "{} (reachable, but its WAL position cannot be trusted)", self.node),
        }
    }
}

/// Nobody could acknowledge in a member's place.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
#[display(
    "cannot re-clone {node} now: the synchronous standbys are {rule}, and no other standby can replace it"
)]
pub struct RequiredStandby {
    /// Who is to be made anew.
    pub node: NodeId,
    /// Whether it acknowledges now.
    pub acknowledges: bool,
    /// What commits wait for.
    pub rule: SyncRule,
    /// Another one streams and is not let in, as automatic changes are off.
    pub paused: bool,
    /// Who would have to come back.
    pub away: Vec<NodeId>,
}

impl RequiredStandby {
    fn advice(&self) -> String {
        if self.paused {
            return "Nothing was changed. Run 'tanist resume' first: no synchronous standby is added while \
                 failover is paused"
                .into();
        }
        let names: Vec<&str> = self.away.iter().map(NodeId::as_str).collect();
        let Some(first) = names.first() else {
            return "Nothing was changed. Retry when another standby is streaming".into();
        };
        let mut advice =
            alloc::format!("Nothing was changed. Retry when {} is streaming", names.join(" or "));
        // Where nobody acknowledges no change of the rule can be proven, so nobody gets out.
        if self.acknowledges {
            advice += &alloc::format!(
                ". If {first} is permanently lost, run 'tanist member remove {first}' and retry; commits \
                 then block until the re-clone finishes"
            );
        }
        advice
    }
}
