//! Calls to other agents: the requests, and the client that sends them. `dispatch` answers them.
//!
//! Requests and responses are JSON, so that agents of different builds understand each other. An agent
//! rejects a request that it does not know. A successful call returns `true` unless another result is
//! documented.

use std::time::Duration;

use api::databases::DatabasesBody;
use api::proxies::ProxyStatus;
use api::proxies::clients::{ClientFilter, ClientQuestion};
use api::upgrade::UpgradeBody;
use api::verification::VerifyBody;
use bytes::Bytes;
use cluster::backup::{BackupSettings, Job};
use cluster::epoch::UpgradePlan;
use cluster::report::Damage;
use cluster::standby_cluster::Source;
use cluster::{Lsn, NodeId, Settings};
use peers::Peers;
use postgres::upgrade_check::Needs;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use verify::commit_status::Finished;
use verify::files::{Directory, Extent, FileId};

use crate::base::context::AgentContext;
use crate::secret_rotation::state::{KnownSecrets, SecretSet, SecretsState, SetDigest};

/// The timeout for a call that runs programs or removes many files. The transport allows a minute.
pub const SLOW_CALL_LIMIT: Duration = Duration::from_secs(58);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PeerCall {
    /// Validates these settings on the receiver's server. Returns a `postgres::Validation`.
    Settings(Box<Settings>),
    /// Lets `founder`, and no other member, force a new store.
    Follow {
        founder: NodeId,
    },
    /// Checks that the receiver is running.
    Here,
    /// Returns whether the receiver's service is being stopped.
    Stopping,
    /// Forwards the statuses of proxies that cannot serve their clients.
    TroubledProxies(Vec<ProxyStatus>),
    /// Says why the caller's agent cannot start.
    CannotStart(String),
    /// Returns the receiver's `api::diagnostics::Diagnostics`.
    Diagnostics,
    /// Returns the receiver's certificate details and trusted CAs, as an
    /// `api::certificates::HostCertificate`.
    Certificate,
    /// Returns a PEM certificate for the caller, if the receiver has the CA key.
    Sign {
        /// The issuing CA.
        by: Fingerprint,
        /// The subject alternative names.
        hosts: Vec<String>,
        /// The certificate signing request, in PEM.
        request: String,
    },
    /// Acquires the receiver's certificate rotation lock.
    BeginRotation,
    /// Releases the receiver's certificate rotation lock.
    EndRotation,
    /// Makes the receiver renew its certificate.
    Renew {
        /// The issuing CA. The default is the issuer of the current certificate.
        by: Option<Fingerprint>,
    },
    /// Adds trusted CAs. The certificates and keys are in PEM.
    #[serde(rename = "believe")]
    Trust {
        certificates: String,
        keys: String,
    },
    /// Removes all trusted CAs except one.
    ForgetOthers {
        but: Fingerprint,
    },
    Secrets(SecretsCall),
    Standby(StandbyCall),
    /// Returns the primary's list of `postgres::LogicalSlot`.
    LogicalSlots,
    /// Returns the names of the primary's logical slots that have `failover` set.
    FailoverSlots,
    /// Returns the names of the logical slots that must survive a failover or, on a standby, of its copies.
    SlotNames,
    Storage(StorageCall),
    Backup(BackupCall),
    Cutover(CutoverCall),
    Clients(ClientsCall),
    Verify(VerifyCall),
    /// Applies the declaration on the primary. Returns an `api::databases::DatabasesOutcome`.
    Databases(DatabasesBody),
    /// Stop trusting this CA, which the member does not use. Returns `true`.
    WithdrawCa(Fingerprint),
    /// Wraps `call`. The receiver refuses it if the operation step that began at `step_revision` has ended.
    InStep {
        step_revision: u64,
        call: Box<PeerCall>,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupCall {
    /// Checks a proposed repository. Returns an error message with its code, or `null` if the check passed.
    Check {
        settings: Box<BackupSettings>,
        /// Identifies the probe file, which tests whether members share the repository's directory.
        token: u64,
        step: CheckStep,
    },
    /// The contents of the repository: a `Result<api::backups::BackupList, String>`.
    List,
    /// Returns the `Progress` of this job's running attempt on the called member, or `null`.
    Progress(Job),
    /// A salted digest of the key in `file`: a `Result<String, String>`.
    KeyFingerprint { file: String, salt: u64 },
    /// Makes the primary exempt a backup from expiry, or end the exemption. Returns a `Result<(), String>`.
    Hold { label: String, is_held: bool },
    /// Makes the primary plan a restore in place. Returns a `Result<RestoreProposal, String>`.
    PlanRestore(api::backups::RestoreBody),
    /// Checks that a restored database fits beside the current one. Returns `null`, or an error with its code.
    CheckRoom { bytes: u64 },
}

/// A call about a verification. Those that return nothing else return `null`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VerifyCall {
    /// Returns a list of `Directory`.
    Directories,
    /// Returns a `verify::files::Listing`.
    List {
        directory: Directory,
        from: FileId,
    },
    /// Returns a `Finished`, or `null`.
    Finished,
    /// Returns a `verify::compare::Reading`. A standby first waits until it has replayed `after`.
    Read {
        directory: Directory,
        extents: Vec<Extent>,
        finished: Finished,
        after: Option<Lsn>,
    },
    /// Asks the primary why these files are as `short` as listed. Returns a relation for which its WAL from `since` on
    /// has no reason, or `null`.
    Explain {
        directory: Directory,
        short: Vec<(FileId, Option<u32>)>,
        since: Lsn,
    },
    /// Tells the receiver that its copy is damaged.
    Record(Damage),
    /// Tells the receiver that the relation of this damaged file no longer exists.
    Forget(String),
    /// Tells the receiver that a majority has decided about this file, which ends any doubt about its copy.
    Decided(String),
    /// Returns the receiver's list of `Damage`.
    Damage,
    /// Tells the receiver how far the verification has come.
    Follow(Box<verify::run::Run>),
    Start(VerifyBody),
    /// Returns whether a verification was running.
    Cancel,
    /// Returns an `api::verification::Verification`, or `null`.
    Show,
}

/// A call for `tanist clients`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientsCall {
    /// Returns the matching sessions of the receiver's server, as a list of `ClientSession`.
    Sessions(ClientFilter),
    /// Returns the `Costliest` statements of the receiver's server.
    Costliest,
    /// Asks the receiver's proxies, except those that have `answered`. Returns a list of `ProxyOutcome`.
    Proxies { question: ClientQuestion, answered: Vec<ProxyId> },
    /// Terminates these backends, and waits until they have exited.
    Terminate(Vec<u32>),
}

/// Identifies a proxy process. Several can share one certificate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProxyId {
    pub name: String,
    pub listens: String,
    pub started_ms: Option<u64>,
}

/// A call about a major upgrade or a restore in place.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CutoverCall {
    /// Returns a description of the receiver's background work, or `null`.
    Progress,
    /// Removes the files that the cutover `up_to` and earlier ones replaced. Returns whether there were any.
    RemoveOld {
        up_to: u64,
    },
    /// Returns how far the source of the restore with this ID has verified its undo.
    UndoCheck(u64),
    Upgrade(UpgradeCall),
}

/// All of these except `CheckHost` go to the primary. The first three return an `api::upgrade::UpgradeCheck`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradeCall {
    Check(UpgradeBody),
    ShowCheck(u64),
    /// Starts the upgrade that has passed this check.
    Start(u64),
    /// As `Start`, with the requester for the history. It needs compatibility level 6.
    StartFor(u64, String),
    /// Returns the operator's SQL of the upgrade that the receiver has started.
    Sql,
    /// Returns the receiver's `postgres::upgrade_check::HostFindings`, or `null` if the call must be repeated.
    CheckHost {
        check: u64,
        plan: UpgradePlan,
        needs: Box<Needs>,
    },
    /// Returns a list of `api::upgrade::ExtensionUpdate`.
    ExtensionUpdates,
    /// Returns `null`.
    UpdateExtension {
        database: String,
        name: String,
    },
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

/// A call about the cluster's passwords and API token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SecretsCall {
    /// Returns the receiver's `SecretsState`.
    Standing,
    /// Returns a `SuperuserStatus`, which says whether Tanist manages the superuser's password.
    Superuser,
    /// Makes the receiver send one of its secret sets to member `to` in an `Offer`.
    Hand { print: SetDigest, to: NodeId, seen: SecretsState },
    /// Stores `set` as the next secret set. Fails if the receiver's state differs from `seen`, the state that
    /// the coordinator last read.
    Offer { set: SecretSet, seen: SecretsState },
    /// Activates this secret set.
    Use(SetDigest),
    /// Applies this secret set's passwords to the roles on the primary, and waits for the change to be
    /// replicated.
    Settle(SetDigest),
    /// Discards the secret set that preceded this one.
    Forget(SetDigest),
    /// Discards this secret set, which the receiver was offered but has not activated. Returns `true`.
    Withdraw(SetDigest),
    /// Makes the receiver send its secrets to the caller in a `Take` call.
    Lack,
    /// Delivers the secrets that the receiver requested with `Lack`.
    Take(Box<KnownSecrets>),
}

/// A call about the link between a standby cluster and its source.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StandbyCall {
    /// Asks the receiver to send the caller the password for connecting to the source cluster.
    Lack,
    /// Stores the password for replicating from the source cluster.
    Keep(String),
    /// Probes the source with this password. Returns a `SourceProbe`.
    Look(Box<Source>, String),
    /// Counts the receiver's commits from this position on. Returns a `CommitCount`.
    CountCommits(Lsn),
    /// When the last commit that the receiver has replayed was made, in Unix milliseconds, or `null`.
    LastCommit,
    /// Asks the primary whether `role`, with which a standby cluster connects, has this password.
    HasPassword { role: String, password: String },
    /// Creates, on the primary, the role with which a standby cluster connects. Returns whether it did.
    Role {
        role: String,
        /// The SCRAM verifier of the password.
        verifier: String,
        /// Replace the password if the role already exists.
        renew: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageCall {
    /// How far the WAL is known to be archived: a `postgres::ArchivePosition`, or `null`.
    Archived,
    /// Checks that the receiver can store a new copy of the database. Returns `null`, or an error message
    /// with its code.
    CheckCopy {
        /// The primary's `host:port`; empty if there is none to ask.
        primary: String,
        /// Whether the receiver is allowed to delete its old copy first.
        may_discard: bool,
    },
    /// Returns the primary's `postgres::unlogged::UnloggedReport`.
    UnloggedTables,
    /// Loads these pages into the receiver's caches. Returns the size of its shared buffers in bytes.
    LoadPages(Vec<postgres::warming::PageGroup>),
    /// Reads these pages slowly into the receiver's spare memory. Returns whether it had room for them.
    PrefetchPages(postgres::warming::PrefetchRequest),
    /// Completes a restartpoint at the checkpoint record in this position. Returns `null`.
    Restartpoint(Lsn),
}

/// Identifies a CA.
pub type Fingerprint = String;

/// The response to a call: a value, or an error message.
pub type CallResult = Result<Value, String>;

pub fn to_answer(value: impl Serialize) -> CallResult {
    serde_json::to_value(value).map_err(|e| e.to_string())
}

pub async fn call_agent<T: DeserializeOwned>(
    peers: &Peers,
    address: &str,
    call: &PeerCall,
) -> Result<T, String> {
    let body = serde_json::to_vec(call).map_err(|e| e.to_string())?;
    let (_, answer) = peers.call(address, Bytes::from(body)).await.map_err(|e| e.to_string())?;
    read_answer(&answer)
}

/// Sends a `Sign` call from a member whose certificate has expired, with the `nonce` of its join.
pub(crate) async fn ask_for_renewal(
    peers: &Peers,
    address: &str,
    nonce: u64,
    call: &PeerCall,
) -> Result<String, String> {
    let body = serde_json::to_vec(&(nonce, call)).map_err(|e| e.to_string())?;
    let (_, answer) = peers.ask_for_renewal(address, Bytes::from(body)).await.map_err(|e| e.to_string())?;
    read_answer(&answer)
}

/// Calls the agent of the member `node`, which is not this one.
pub(crate) async fn call_other_member<T: DeserializeOwned>(
    context: &AgentContext,
    node: &NodeId,
    call: &PeerCall,
    limit: Duration,
) -> Result<T, String> {
    let state = context.store.state();
    let member = state.members.get(node).ok_or("no longer a cluster member")?;
    call_agent_within(&context.peers, &member.addresses.peers, call, limit).await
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
