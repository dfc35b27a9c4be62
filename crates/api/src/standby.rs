//! A standby cluster in `/v1`: the link by which it follows, its verbs, and its part of the status.

use cluster::Settings;
use cluster::standby_cluster::Source;
use host_config::check_address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Refusals of a promotion that may pass: no member is ready, WAL is on its way.
pub const NOT_YET: [&str; 2] = ["TAN0695", "TAN0696"];
/// A promotion may lose something, and that was not accepted.
pub const LOSS_NOT_ACCEPTED: &str = "TAN0697";
/// Most addresses in a link: each is asked by a process of its own.
const ADDRESSES_MAX: usize = 64;

/// All that one cluster needs to follow another. Holds a password, so it has no `Debug`.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct StandbyLink {
    /// Where it leads.
    pub source: Source,
    /// Of the source's role.
    pub password: String,
    /// The major version of its PostgreSQL.
    pub major: u32,
    /// What a cluster that is made from this link begins with.
    pub settings: Settings,
}

impl StandbyLink {
    /// Whether its addresses and settings can be used.
    ///
    /// # Errors
    /// Why not, in words.
    pub fn check(&self) -> Result<(), String> {
        let mut all = self.source.proxies.iter().chain(&self.source.servers);
        if !(1..=ADDRESSES_MAX).contains(&all.clone().count()) {
            return Err(format!("it must have 1 to {ADDRESSES_MAX} addresses"));
        }
        all.try_for_each(|a| check_address(a).map_err(|why| format!("'{a}' can't be an address: {why}")))?;
        self.settings.check().map_err(|why| why.to_string())
    }
}

/// `POST /v1/site/link`; answered by a `StandbyLink`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LinkBody {
    /// Name of the cluster that is to follow.
    pub name: String,
    /// Where that one reaches our proxies; empty: on the members' hosts.
    pub proxies: Vec<String>,
    /// Replace the link that was made for it before.
    pub renew: bool,
}

/// `POST /v1/site/follow`.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FollowBody {
    /// Whom.
    pub link: StandbyLink,
    /// Give up what only this cluster has.
    pub rewind: bool,
    /// Also where the source can't be asked or is far behind, or a promotion is under way.
    pub force: bool,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// `POST /v1/site/promote`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PromoteBody {
    /// Also where it is not known that nothing is lost.
    pub accept_loss: bool,
    /// Also while the source takes writes, or has WAL that could still be had.
    pub force: bool,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// Whom a standby cluster follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceStatus {
    /// Name of that cluster.
    pub cluster: String,
    /// `writable`, `demoted`, `leaderless`, `unreachable` or `not asked yet`.
    pub state: String,
    /// Where it answered.
    pub address: Option<String>,
    /// An operator has asked for this cluster's promotion.
    pub promoting: bool,
}
