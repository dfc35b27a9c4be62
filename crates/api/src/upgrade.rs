//! Requests and responses for major upgrades of PostgreSQL.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The error code for a check that the primary does not know, or that is out of date.
pub const CHECK_EXPIRED: &str = "TAN1132";

/// A major upgrade, with the consequences that the operator accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct UpgradeBody {
    /// The new major version.
    pub to: u32,
    /// The directory of the new programs on every data member, if it is not in a usual location.
    pub pg_bin: Option<String>,
    /// Proceed even if the pause may outlast the timeouts of the proxies.
    pub accept_pause: bool,
    /// Proceed without unreachable members, which are re-cloned when they return.
    pub skip_unreachable: bool,
    /// Proceed although logical replication slots are lost, as they are from versions before 17.
    pub drop_slots: bool,
    /// Proceed although standby clusters must be created again.
    pub detach_standby_clusters: bool,
    /// A `psql` script that runs on the new primary, for up to 10 s, before clients are released.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql: Option<String>,
}

/// Request body of `POST /v1/upgrade`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartUpgradeBody {
    /// The ID of a check that has passed within the last hour.
    pub check: u64,
}

/// The checks and the rehearsal that precede a major upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UpgradeCheck {
    /// The ID with which to poll the check. A running check is abandoned if nobody polls it for a minute.
    pub id: u64,
    /// The current major version. If it equals `to`, there is nothing to do.
    pub from: u32,
    /// The new major version.
    pub to: u32,
    /// Description of the current step; null once the check has ended.
    pub step: Option<String>,
    /// What prevents the upgrade. Each message has an error code and a remedy.
    pub refusals: Vec<String>,
    /// Consequences that do not prevent the upgrade.
    pub warnings: Vec<String>,
    /// How long writes are expected to pause, in milliseconds; null until the rehearsal has ended.
    pub expected_pause_ms: Option<u64>,
    /// The length of pause at which the upgrade is rolled back, in milliseconds.
    pub pause_limit_ms: Option<u64>,
    /// How long all proxies hold their clients, in milliseconds.
    pub hold_ms: u64,
    /// The extensions that can be updated after the upgrade.
    pub extension_updates: Vec<ExtensionUpdate>,
    /// Label of the backup with which the cluster can return to the current version; null if there is no way back.
    pub way_back: Option<String>,
    /// The ID of the operation, once the upgrade has started.
    pub operation: Option<u64>,
}

/// An extension whose version in a database is not the default version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ExtensionUpdate {
    /// Name of the database.
    pub database: String,
    /// Name of the extension.
    pub name: String,
    /// The version in the database.
    pub installed: String,
    /// The default version.
    pub available: String,
}

impl std::fmt::Display for ExtensionUpdate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { database, name, installed, available } = self;
        write!(f, "{name} in database {database} from {installed} to {available}")
    }
}
