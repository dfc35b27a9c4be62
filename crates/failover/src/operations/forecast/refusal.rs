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
    #[display("{node} is alive: its agent was heard {heard_ms} ms ago, so it can't be declared dead")]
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
    #[display("{heard} of {seats} agents are heard, too few to agree on a failover")]
    NoMajority {
        /// How many are, this one included.
        heard: usize,
        /// Of how many.
        seats: usize,
    },
    /// A copy is to be made anew whose member commits can't do without.
    Needed(RequiredStandby),
    /// A standby cluster would lose by it.
    #[display("{}", _0.what)]
    Standby(StandbyError),
    /// Commits would have to wait for a server that is to be restarted.
    #[display(
        "without the server of {node} {there} other standbys can acknowledge commits now, and {needed} must"
    )]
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
            Self::Awaited { .. } => "TAN0633",
        }
    }

    /// What to do about it, in one sentence.
    #[must_use]
    pub fn advice(&self) -> String {
        match self {
            Self::Standby(why) => alloc::format!("Nothing was changed. {}", why.advice),
            Self::Needed(needed) => needed.advice(),
            Self::Awaited { .. } => {
                "Bring another standby back first; a restart may let writes wait for that moment, with --yes".into()
            }
            Self::Refused(_) => "Nothing was changed; 'tanist status' shows how things are".into(),
            Self::Alive { node, .. } => alloc::format!(
                "Leave it out of --accept-loss; if its host must not be used any more, stop its agent and server first, or take it out with 'tanist member remove {node}'"
            ),
            Self::NoMajority { .. } => {
                "Bring agents back until more than half are there; a witness on a new host counts once it has joined".into()
            }
            Self::WouldLose(absent) if absent.is_empty() => {
                "Try again when 'tanist status' shows that the remaining servers have started".into()
            }
            Self::WouldLose(absent) => {
                let names: Vec<&str> = absent.iter().map(|a| a.node.as_str()).collect();
                let (one, list) = (names.len() == 1, names.join(","));
                let (it, has, is) =
                    if one { ("it", "it has", "it is") } else { ("them", "they have", "they are") };
                alloc::format!(
                    "Bring {} back, or name {it} with --accept-loss {list} if {is} gone for good, with what only {has}",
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
    alloc::format!(" that only a missing node has: {}", all.join(", "))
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
            None => write!(f, "{} (never heard by this agent)", self.node),
            Some(ms) if ms >= REACHABLE_MS => {
                write!(f, "{} (last heard {}.{} s ago)", self.node, ms / 1000, ms % 1000 / 100)
            }
            Some(_) => write!(f, "{} (heard, but its copy can't be believed now)", self.node),
        }
    }
}

/// Nobody could acknowledge in a member's place.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
#[display(
    "{node} can't be made anew now: commits wait for {rule}, and nobody else could acknowledge in its place"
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
            return "Nothing was changed; 'tanist resume' first: while paused nobody is let into the commit rule".into();
        }
        let names: Vec<&str> = self.away.iter().map(NodeId::as_str).collect();
        let Some(first) = names.first() else {
            return "Nothing was changed; ask again when another standby streams".into();
        };
        let mut advice = alloc::format!("Nothing was changed; ask again when {} streams", names.join(" or "));
        // Where nobody acknowledges no change of the rule can be proven, so nobody gets out.
        if self.acknowledges {
            advice += &alloc::format!(
                ", or after 'tanist member remove {first}' if it is gone for good; commits wait then until the copy is made"
            );
        }
        advice
    }
}
