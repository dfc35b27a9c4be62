//! One member in `/v1/status`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Declares an enum that is a word in JSON. A word of a later version is kept as `Unknown`.
macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
        #[serde(rename_all = "kebab-case")]
        #[strum(serialize_all = "kebab-case")]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
            #[serde(untagged)]
            #[strum(transparent)]
            Unknown(String),
        }

        impl Default for $name {
            fn default() -> Self {
                Self::Unknown(String::new())
            }
        }
    };
}

words! {
    Role {
        /// The primary.
        Leader,
        Standby,
        Witness,
        WalWitness,
    }
}

words! {
    /// What a member is doing.
    Activity { Running, Streaming, CatchingUp, Starting, Cloning, Rewinding, Waiting, Stopped, Quarantined, Unreachable, }
}

words! {
    /// A member's state of membership. The last three apply to RDS instances.
    Standing { Registered, Rebuild, CatchUp, Voter, Removed, Quarantined, WrittenOff, Wanted, Deposed, Orphan, }
}

impl Role {
    #[must_use]
    pub fn is_witness(&self) -> bool {
        matches!(self, Self::Witness | Self::WalWitness)
    }

    #[must_use]
    pub fn receives_wal(&self) -> bool {
        matches!(self, Self::Standby | Self::WalWitness)
    }
}

/// The status of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    /// Name of the member.
    pub name: String,
    /// `leader` (the primary), `standby`, `witness` or `wal-witness`.
    #[schemars(with = "String")]
    pub role: Role,
    /// `running`, `streaming`, `catching-up`, `starting`, `cloning`, `rewinding`, `waiting`, `stopped`,
    /// `quarantined` or `unreachable`.
    #[schemars(with = "String")]
    pub state: Activity,
    /// Current timeline; 0 if unknown.
    pub timeline: u32,
    /// End of the member's WAL; `0/0` if unknown.
    pub lsn: String,
    /// Bytes of the primary's WAL that the member has not received; null if unknown.
    pub lag_bytes: Option<u64>,
    /// Replay lag in milliseconds; null if unknown.
    pub replay_lag_ms: Option<u64>,
    /// Whether the member is a synchronous standby.
    pub sync: bool,
    /// Address of the agent's HTTP API.
    pub api: String,
    /// Address of PostgreSQL.
    pub postgres: String,
    /// Progress of a long operation, such as a base backup.
    pub progress: Option<String>,
    /// Membership state: `registered`, `rebuild` (being rewound or cloned), `catch-up`, `voter` (caught up),
    /// `quarantined` or `written-off` (declared lost). RDS instances may be `wanted` (not yet created),
    /// `deposed` (a former primary) or `orphan` (a read replica of a former primary).
    #[schemars(with = "String")]
    pub standing: Standing,
    /// The member's current error, if any.
    pub trouble: Option<String>,
    /// The member's tags.
    pub tags: BTreeMap<String, String>,
    /// Tanist version; empty if unknown.
    #[serde(default)]
    pub build: String,
    /// Whether the member is under maintenance, so that its absence is not reported as a problem.
    #[serde(default)]
    pub maintenance: bool,
    /// Remarks for display, such as maintenance, tags and settings pending a restart; may be empty.
    #[serde(default)]
    pub note: String,
    /// Whether the member votes in the embedded state store; null with etcd. A new member votes once it has
    /// received the cluster state.
    #[serde(default)]
    pub store_voter: Option<bool>,
    /// When all of the member's data was last verified, in Unix milliseconds; absent if never or unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified_ms: Option<u64>,
    /// The region and the identifier of a serving RDS instance, as in `us-east-1/shop`; absent for other members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rds_instance: Option<String>,
}

impl MemberStatus {
    /// Whether this is a delayed standby.
    #[must_use]
    pub fn is_delayed(&self) -> bool {
        self.tags.contains_key("delay_s")
    }

    pub(super) fn why_unhealthy(&self) -> Option<String> {
        if self.standing == Standing::Voter && matches!(self.state, Activity::Running | Activity::Streaming) {
            return None;
        }
        Some(format!("{} is {} ({})", self.name, self.state, self.standing))
    }

    /// Whether the member counts toward the quorum. Without `store_voter`, it does if it has joined and is not in
    /// a second site.
    #[must_use]
    pub fn votes(&self) -> bool {
        self.store_voter
            .unwrap_or_else(|| self.standing != Standing::Registered && !self.tags.contains_key("no_vote"))
    }

    /// Whether the member is a running primary for which its agent reports an error, such as a failed query.
    #[must_use]
    pub fn is_unobserved_primary(&self) -> bool {
        self.role == Role::Leader && self.state == Activity::Running && self.trouble.is_some()
    }
}

/// The numbers of reachable and total voters, if the reachable ones are not a majority.
#[must_use]
pub fn minority(members: &[MemberStatus]) -> Option<(usize, usize)> {
    let voters = || members.iter().filter(|m| m.votes());
    let (heard, all) = (voters().filter(|m| m.state != Activity::Unreachable).count(), voters().count());
    (all > 0 && heard <= all / 2).then_some((heard, all))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_and_unknown_words_survive_a_round_trip() {
        for (word, role) in [("wal-witness", Role::WalWitness), ("later", Role::Unknown("later".into()))] {
            assert_eq!(serde_json::from_value::<Role>(word.into()).unwrap(), role);
            assert_eq!(serde_json::to_value(&role).unwrap(), word);
            assert_eq!(role.to_string(), word);
        }
    }
}
