//! The link and the requests of a standby cluster in `/v1`.

use cluster::Settings;
use cluster::standby_cluster::Source;
use host_config::check_address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The codes of temporary refusals of a promotion: no member is ready, or WAL is still arriving.
pub const NOT_YET: [&str; 2] = ["TAN0695", "TAN0696"];
/// The code for a promotion that could lose data without the operator's consent.
pub const LOSS_NOT_ACCEPTED: &str = "TAN0697";
/// The maximum number of source addresses in a `StandbyLink`. Probing each one takes a process.
const ADDRESSES_MAX: usize = 64;

/// The information that a standby cluster needs to follow its source cluster. It contains a password.
// Because of the password, it does not derive `Debug`.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct StandbyLink {
    /// The source cluster.
    pub source: Source,
    /// Password of the replication role in the source cluster.
    pub password: String,
    /// PostgreSQL major version of the source cluster.
    pub major: u32,
    /// Initial settings of a cluster created from this link.
    pub settings: Settings,
}

impl StandbyLink {
    /// Validates the link's addresses and settings.
    pub fn check(&self) -> Result<(), String> {
        let mut all = self.source.proxies.iter().chain(&self.source.servers);
        if !(1..=ADDRESSES_MAX).contains(&all.clone().count()) {
            return Err(format!("a link must have 1 to {ADDRESSES_MAX} addresses"));
        }
        all.try_for_each(|a| check_address(a).map_err(|why| format!("invalid address '{a}': {why}")))?;
        self.settings.check().map_err(|why| why.to_string())
    }
}

/// Request body of `POST /v1/site/link`, which returns a `StandbyLink`.
#[derive(Clone, derive_more::Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LinkBody {
    /// Name of the standby cluster.
    pub name: String,
    /// Addresses at which the standby cluster reaches this cluster's proxies; the members' hosts if empty.
    pub proxies: Vec<String>,
    /// Replace the existing link for that standby cluster.
    pub renew: bool,
    /// Password of the existing link. If set, that link is verified and returned, and nothing is changed.
    #[debug(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub existing_password: Option<String>,
}

/// Request body of `POST /v1/site/follow`.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FollowBody {
    /// The link created by the source cluster.
    pub link: StandbyLink,
    /// Rewind this cluster, discarding commits that the source cluster does not have.
    pub rewind: bool,
    /// Proceed even if the source cluster is unreachable or far behind, or a promotion is in progress.
    pub force: bool,
    /// Report what would happen without changing anything.
    pub dry_run: bool,
}

/// Request body of `POST /v1/site/promote`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PromoteBody {
    /// Promote even if data loss cannot be ruled out.
    pub accept_loss: bool,
    /// Promote even if the source cluster accepts writes or has WAL that could still be fetched.
    pub force: bool,
    /// Report what would happen without changing anything.
    pub dry_run: bool,
}
