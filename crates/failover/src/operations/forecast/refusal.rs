//! Why a forecast refuses an operation, with its error code and advice.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use cluster::{CommandRefusal, Lsn, NodeId, SyncRule};
use derive_more::{Display, From};

use crate::standby_cluster::forecast::StandbyError;
use crate::state::REACHABLE_MS;

#[derive(Clone, Debug, PartialEq, Eq, Display, From)]
pub enum ForecastError {
    /// `ClusterState::apply` would refuse the command.
    #[from]
    Refused(CommandRefusal),
    #[display("{node} cannot be declared dead: its agent sent a heartbeat {heard_ms} ms ago")]
    Alive { node: NodeId, heard_ms: u64 },
    /// The election needs reports from these unavailable members.
    #[display("a failover now could lose acknowledged commits{}", held_by(_0))]
    WouldLose(Vec<AbsentMember>),
    /// No member that could take over can read all WAL that may hold acknowledged commits.
    #[display("a failover now could lose acknowledged commits: {_0}")]
    UnreadableWal(UnreadableWal),
    #[display("no quorum for a failover: only {heard} of {members} agents are reachable")]
    NoMajority { heard: usize, members: usize },
    /// The member to re-clone is a synchronous standby that no other can replace.
    Needed(RequiredStandby),
    /// The operation could lose data in a standby cluster.
    #[display("{}", _0.what)]
    Standby(StandbyError),
    /// A restart would resume WAL replay that an operator has paused.
    #[display("WAL replay is paused on {_0}, and a restart would resume it")]
    ReplayPaused(NodeId),
    #[display(
        "PostgreSQL on {_0} would fail to restart: a library in shared_preload_libraries is not installed"
    )]
    MissingLibrary(NodeId),
    /// The member that the operator named as the next primary would fail the applications.
    #[display("{node} cannot serve clients ({why})")]
    CannotServe { node: NodeId, why: String },
    /// Commits would block while `node` is stopped.
    #[display("too few synchronous standbys while {node} is stopped: {there} available, {needed} required")]
    Awaited { node: NodeId, there: usize, needed: usize },
}

impl ForecastError {
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Refused(why) => why.code(),
            Self::Alive { .. } => "TAN0123",
            Self::WouldLose(_) => "TAN0617",
            Self::UnreadableWal(_) => "TAN0688",
            Self::NoMajority { .. } => "TAN0124",
            Self::Standby(why) => why.code,
            Self::Needed(_) => "TAN0625",
            Self::ReplayPaused(_) => "TAN0131",
            Self::MissingLibrary(_) => "TAN0756",
            Self::CannotServe { .. } => "TAN0685",
            Self::Awaited { .. } => "TAN0633",
        }
    }

    /// The fix to suggest to the operator.
    #[must_use]
    pub fn advice(&self) -> String {
        match self {
            Self::Standby(why) => alloc::format!("Nothing was changed. {}", why.advice),
            Self::Needed(needed) => needed.advice(),
            Self::ReplayPaused(node) => {
                alloc::format!("Run SELECT pg_wal_replay_resume() on {node}, or name only the other members")
            }
            Self::MissingLibrary(node) => alloc::format!(
                "Install the library that 'tanist status' names on {node}, and retry when it is no longer listed"
            ),
            Self::CannotServe { node, .. } => alloc::format!(
                "Nothing was changed. Name another member or none, or repair {node} as 'tanist status' advises"
            ),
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
            Self::UnreadableWal(UnreadableWal::OnStandbys) => {
                "Nothing was changed. Keep the primary running: the standbys are repaired from it automatically".into()
            }
            Self::UnreadableWal(UnreadableWal::Everywhere { .. }) => {
                "Nothing was changed. Bring the unreachable members back online, or accept the loss with the command \
                 that 'tanist status' shows"
                    .into()
            }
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum UnreadableWal {
    /// The primary still runs. It sent the damaged WAL, and so may be unable to recover once it is stopped.
    #[display("the WAL of the standbys is damaged, and that of the primary may be too")]
    OnStandbys,
    #[display("no reachable member can read the WAL between {readable} and {needed}")]
    Everywhere { needed: Lsn, readable: Lsn },
}

/// A member that is unreachable or has no valid WAL position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbsentMember {
    pub node: NodeId,
    /// The age of the member's last report; `None` if this agent has received none.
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

/// A synchronous standby that cannot be re-cloned, because no other standby can replace it.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
#[display(
    "cannot re-clone {node} now: the synchronous standbys are {rule}, and no other standby can replace it"
)]
pub struct RequiredStandby {
    pub node: NodeId,
    /// Whether the standby is currently replying to the primary.
    pub acknowledges: bool,
    pub rule: SyncRule,
    /// The standbys that could replace this one if they returned.
    pub away: Vec<NodeId>,
}

impl RequiredStandby {
    fn advice(&self) -> String {
        let names: Vec<&str> = self.away.iter().map(NodeId::as_str).collect();
        let Some(first) = names.first() else {
            return "Nothing was changed. Retry when another standby is streaming".into();
        };
        let mut advice =
            alloc::format!("Nothing was changed. Retry when {} is streaming", names.join(" or "));
        // Suggest removal only while some standby acknowledges commits. Otherwise the required change of
        // synchronous standbys cannot complete.
        if self.acknowledges {
            advice += &alloc::format!(
                ". If {first} is permanently lost, run 'tanist member remove {first}' and retry; commits \
                 then block until the re-clone finishes"
            );
        }
        advice
    }
}
