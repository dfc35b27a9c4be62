//! Calls to other agents: the requests, and the client that sends them. `dispatch` answers them.
//!
//! Requests and responses are JSON, so that agents of different builds understand each other. An
//! agent rejects a request that it does not know.

use std::time::Duration;

use api::proxies::ProxyStatus;
use bytes::Bytes;
use cluster::backup::{BackupSettings, Job};
use cluster::standby_cluster::Source;
use cluster::{NodeId, Settings};
use peers::Peers;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::secret_rotation::state::{KnownSecrets, SecretSet, SecretsState, SetDigest};

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PeerCall {
    /// What its server says of these settings: a `postgres::Validation`.
    Settings(Box<Settings>),
    /// Whether it agrees that `founder` founds the store anew: `true`, or why not.
    Follow { founder: NodeId },
    /// Whether it is there: `true`.
    Here,
    /// Whether its service is being stopped: `true` or `false`.
    Stopping,
    /// These proxies have told the caller that their clients are not served: `true`.
    TroubledProxies(Vec<ProxyStatus>),
    /// What it shows and believes: an `api::certificates::HostCertificate`.
    Certificate,
    /// A certificate for whoever asks, PEM, if it has the key.
    Sign {
        /// The print of the authority.
        by: Fingerprint,
        /// The hosts that it is good for.
        hosts: Vec<String>,
        /// The request, PEM.
        request: String,
    },
    /// Let whoever asks, and nobody else, give everybody new certificates: `true`.
    BeginRotation,
    /// It is through with that: `true`.
    EndRotation,
    /// Have a new certificate: `true`.
    Renew {
        /// Of this authority; without it that of the old one.
        by: Option<Fingerprint>,
    },
    /// Believe this authority as well: `true`.
    Believe {
        /// Its certificate, PEM.
        certificates: String,
        /// Its key, PEM.
        keys: String,
    },
    /// Believe one authority alone: `true`.
    ForgetOthers { but: Fingerprint },
    /// About its passwords and its token.
    Secrets(SecretsCall),
    /// About a cluster that ours follows, or that is to follow ours.
    Standby(StandbyCall),
    /// Of the leader: a list of `postgres::LogicalSlot`.
    LogicalSlots,
    /// Of the leader: the names of its logical slots with `failover`.
    FailoverSlots,
    /// The names of its logical slots that are to outlive a change of leaders, or of its copies of them.
    SlotNames,
    /// About the data that it stores.
    Storage(StorageCall),
    /// About backups.
    Backup(BackupCall),
}

/// A question about backups.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupCall {
    /// Why a proposed repository cannot be used, with the error code; or `null`.
    Check {
        settings: Box<BackupSettings>,
        /// Names the probe file.
        token: u64,
        step: CheckStep,
    },
    /// The contents of the repository: a `Result<api::backups::BackupList, String>`.
    List,
    /// The `Progress` of the attempt that runs there, or `null`.
    Progress(Job),
    /// A salted digest of the key in `file`: a `Result<String, String>`.
    KeyFingerprint { file: String, salt: u64 },
    /// On the primary, holds or releases a backup: a `Result<(), String>`.
    Hold { label: String, is_held: bool },
}

/// A step in checking a repository. The probe file shows whether a directory is shared.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CheckStep {
    Access,
    WriteProbe,
    ReadProbe,
    RemoveProbe,
}

/// What is asked of a member about its secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SecretsCall {
    /// What it knows: a `SecretsState`.
    Standing,
    /// Whose the superuser's password is: a `SuperuserStatus`.
    Superuser,
    /// Offer a set that it has to another member, if that one is as it was `seen`: `true`.
    Hand {
        print: SetDigest,
        to: NodeId,
        /// What that one knew.
        seen: SecretsState,
    },
    /// Know this set as well: `true`.
    Offer {
        set: SecretSet,
        /// What was known there.
        seen: SecretsState,
    },
    /// Use this one: `true`.
    Use(SetDigest),
    /// Whether its server leads, and our roles have this one there: `true`.
    Settle(SetDigest),
    /// Know nothing older than this one: `true`.
    Forget(SetDigest),
    /// The asker knows none that is good: it is sent all that is known here: `true`.
    Lack,
    /// All that the sender knows, for one that said so: `true`.
    Take(Box<KnownSecrets>),
}

/// What members ask each other about a source.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StandbyCall {
    /// The asker lacks the link's password, and is sent it: `true`.
    Lack,
    /// Keep this password of a link: `true`.
    Keep(String),
    /// Look at this source now, with this password: a `SourceProbe`.
    Look(Box<Source>, String),
    /// Asks the primary whether the role of a link has this password.
    HasPassword { role: String, password: String },
    /// Of the leader: whether it made the role of a link.
    Role {
        role: String,
        /// What PostgreSQL keeps of its password.
        verifier: String,
        /// Also where it is there.
        renew: bool,
    },
}

/// A question about stored data.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageCall {
    /// How far the WAL is known to be archived: a `postgres::ArchivePosition`, or `null`.
    Archived,
    /// Why a new copy of the database could not be stored, with the error code; or `null`.
    CheckCopy {
        /// The primary's `host:port`; empty if there is none to ask.
        primary: String,
        /// The old copy may be deleted first.
        may_discard: bool,
    },
    /// Of the primary: a `postgres::unlogged::UnloggedReport`.
    UnloggedTables,
}

/// Identifies a CA.
pub type Fingerprint = String;

/// The response to a call: a value, or an error message.
pub type CallResult = Result<Value, String>;

pub fn to_answer(value: impl Serialize) -> CallResult {
    serde_json::to_value(value).map_err(|e| e.to_string())
}

/// Asks the agent at `address`.
pub async fn call_agent<T: DeserializeOwned>(
    peers: &Peers,
    address: &str,
    call: &PeerCall,
) -> Result<T, String> {
    let body = serde_json::to_vec(call).map_err(|e| e.to_string())?;
    let (_, answer) = peers.call(address, Bytes::from(body)).await.map_err(|e| e.to_string())?;
    read_answer(&answer)
}

/// As [`call_agent`], for a call that may take up to `limit`.
pub async fn call_agent_within<T: DeserializeOwned>(
    peers: &Peers,
    address: &str,
    call: &PeerCall,
    limit: Duration,
) -> Result<T, String> {
    let body = serde_json::to_vec(call).map_err(|e| e.to_string())?;
    let (_, answer) =
        peers.call_within(address, Bytes::from(body), limit).await.map_err(|e| e.to_string())?;
    read_answer(&answer)
}

fn read_answer<T: DeserializeOwned>(answer: &[u8]) -> Result<T, String> {
    let answer: CallResult = serde_json::from_slice(answer).map_err(|e| e.to_string())?;
    serde_json::from_value(answer?).map_err(|e| e.to_string())
}
