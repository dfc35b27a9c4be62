//! The commands that change the cluster state. Any agent may propose any command at any time, and
//! `ClusterState::apply` accepts only those that are safe.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::backup::BackupChange;
use crate::epoch::CutoverChange;
use crate::fleet::{self, Fleet};
use crate::history::incident::{INCIDENT_LEVEL, Incident};
use crate::operation::{OPERATION_LEVEL, OperationChange, OperationKind};
use crate::plan::Task;
use crate::policy::Settings;
use crate::policy::token::{ApiToken, TOKEN_LEVEL};
use crate::protocol::election_state::RebuildMethod;
use crate::protocol::sync_rule::SyncRule;
use crate::standby_cluster::{PromotionOrder, Source};
use crate::state::{FETCH_LEVEL, FIRST_LEVEL};
use crate::types::{Lsn, MemberId, NodeId, StoreId, Term, Timeline};

pub use crate::member::{Addresses, Invitation, Kind, Member, MemberState, Registration, Tags};
pub use crate::protocol::ballot::{Ballot, Evidence};
pub use crate::protocol::election::Trigger;

/// A proposed change, with the member that proposes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Unix milliseconds on the proposer's clock. Elections never depend on this value.
    pub at_ms: u64,
    pub by: NodeId,
    pub change: Change,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Create the cluster, with the sender as the elected primary of term 1.
    Claim {
        cluster: String,
        settings: Box<Settings>,
        /// The members that may join, including the sender.
        members: BTreeMap<NodeId, Registration>,
        /// A random ID that distinguishes this cluster's store from any other.
        store: u64,
        /// The timeline of an existing database to adopt; `None` to run `initdb`.
        adopts: Option<Timeline>,
        /// The instances of an RDS cluster, in which the sender is an observer.
        #[serde(default)]
        rds: Option<Box<Fleet>>,
    },
    /// Change an RDS cluster. Refused unless the cluster state is still at `revision`.
    Rds {
        revision: u64,
        step: Box<fleet::step::FleetChange>,
    },
    /// End the current term and start the election for `term`.
    BeginTerm {
        term: Term,
        trigger: Trigger,
    },
    /// Announce that a member is about to install fetched WAL that ends at `to`. `None` withdraws the announcement.
    Fetched {
        term: Term,
        node: NodeId,
        to: Option<Lsn>,
    },
    /// Elect the primary of a term that is in phase `Revoking`.
    Elect(Ballot),
    /// `BeginTerm` and `Elect` combined for a switchover, where the old primary has already resigned.
    BeginAndElect(Ballot),
    /// Open the term for writes. The elected member has been promoted and has written a WAL record, and the
    /// required synchronous standbys have flushed that record.
    Opened {
        term: Term,
        sysid: u64,
        timeline: Timeline,
        /// The point at which `timeline` branches from its parent.
        switch_lsn: Lsn,
        /// The term's first transaction ID; 0 if unknown.
        next_xid: u64,
        /// The number of the `SyncRule` under which the term's first commit was acknowledged.
        #[serde(rename = "sub")]
        rule_number: u64,
    },
    /// Start changing the synchronous standbys. The new `SyncRule` becomes active alongside the current one.
    RuleBegin {
        term: Term,
        #[serde(rename = "from_sub")]
        from_rule_number: u64,
        rule: SyncRule,
        /// The members that agree that the standbys being removed have failed. The primary does not count.
        agreed_by: BTreeSet<NodeId>,
    },
    /// Finish changing the synchronous standbys. `keep` and `drop` are rule numbers.
    RuleEnd {
        term: Term,
        keep: u64,
        drop: u64,
        /// A WAL position that covers all earlier commits and has been acknowledged under the `SyncRule` that
        /// is kept.
        lsn: Lsn,
    },
    /// Create, demote to or promote a standby cluster.
    Standby(StandbyChange),
    /// Register a member, which may then join.
    AddMember {
        node: NodeId,
        registration: Registration,
    },
    /// Remove a member. While an active synchronous replication rule needs it, it is only marked as leaving.
    RemoveMember {
        node: NodeId,
    },
    /// Give a host with an empty store a new incarnation and Raft ID.
    Join {
        node: NodeId,
        /// Empty addresses leave the registered ones unchanged.
        addresses: Addresses,
        /// Identifies the join request, so that a retry is not applied twice.
        nonce: u64,
    },
    /// Assign a new `MemberId` to a member that was declared dead but still has its state store.
    Reincarnate {
        member: MemberId,
    },
    SetMemberState {
        member: MemberId,
        state: MemberState,
        /// The newest term whose primary the member has followed.
        attached: Term,
        /// How the data directory was just rebuilt. Only the history uses this, so it needs no compatibility
        /// level.
        #[serde(default)]
        rebuilt: Option<RebuildMethod>,
    },
    /// Request a re-clone of a member.
    Reinit {
        node: NodeId,
    },
    Switchover {
        /// `None` lets the primary choose the target.
        to: Option<NodeId>,
        /// The earliest start, in Unix milliseconds.
        at_ms: Option<u64>,
        /// Overrides `Settings::switchover_grace_ms`.
        #[cfg_attr(not(feature = "positional"), serde(default, skip_serializing_if = "Option::is_none"))]
        grace_ms: Option<u64>,
    },
    /// Record the target that the primary chose for a switchover.
    #[serde(rename = "Aim")]
    ChooseSwitchoverTarget {
        to: NodeId,
    },
    CancelSwitchover {
        why: String,
    },
    /// Suspend automatic failover.
    Pause,
    Resume,
    /// Replace all cluster settings.
    SetSettings {
        settings: Box<Settings>,
        /// If set, the change is refused unless `ClusterState::settings_since` still has this value.
        from: Option<u64>,
    },
    SetTags {
        node: NodeId,
        tags: Tags,
    },
    /// Begin or end the maintenance of a standby.
    Maintain {
        node: NodeId,
        on: bool,
    },
    CreateToken {
        name: String,
        token: ApiToken,
    },
    RevokeToken {
        name: String,
    },
    /// Remembers a router, so that it is missed when its `tanist steer` stops.
    AddRouter {
        name: String,
        kind: String,
    },
    /// Forgets all routers of one `tanist steer`.
    ForgetRouters {
        name: String,
    },
    /// Records that an operator has disconnected the clients that `filter` describes.
    ClientsDisconnected {
        filter: String,
        count: u64,
    },
    /// A change through the API. Its events in the history name the token and the address of the `requester`.
    Requested {
        requester: String,
        change: Box<Change>,
    },
    /// Start a rolling restart.
    Restart {
        /// The current postmaster PID of each server, so that a repeated request restarts nothing twice.
        servers: BTreeMap<NodeId, u32>,
        /// Restart the primary before the standbys, as needed to lower a limit such as `max_connections`.
        leader_first: bool,
        /// Restart a standby even if commits must wait until it is back.
        anyway: bool,
    },
    /// Restart a standby that has lost its logical slots, or runs with a higher limit than the primary. This restart
    /// yields to any operation that conflicts with it.
    RestartForSlots {
        node: NodeId,
        pid: u32,
    },
    /// A member has completed its part of a rolling restart.
    Restarted {
        member: MemberId,
    },
    /// Cancel the remaining restarts. `why` is `None` if an operator canceled them.
    CancelRestart {
        why: Option<String>,
    },
    /// Make every server reload its configuration.
    Reload,
    /// Schedule a task for `at_ms`, in Unix milliseconds.
    Plan {
        at_ms: u64,
        task: Task,
    },
    /// Remove a scheduled task. `outcome` says why it could not run, or is `None` if an operator canceled it.
    #[serde(rename = "Unplan")]
    UnscheduleTask {
        id: u64,
        outcome: Option<String>,
    },
    /// Remove a due task and apply its change atomically, so that the task never runs twice.
    #[serde(rename = "CarryOut")]
    RunScheduledTask {
        id: u64,
        change: Box<Change>,
    },
    /// Issue a one-time join token for a member.
    Invite {
        node: NodeId,
        ticket: Invitation,
    },
    /// Use up a join token.
    Redeem {
        node: NodeId,
        /// SHA-256 of the token's secret, in lowercase hexadecimal.
        sha256: String,
        /// The addresses of the host that presents the token, which become the member's addresses.
        #[serde(default)]
        addresses: Addresses,
    },
    /// Raise the cluster's compatibility level.
    Raise {
        level: u32,
    },
    /// Record that `force-new-store` independently created a rival store. Both stores stop until an operator
    /// chooses one.
    Contest {
        rival: StoreId,
    },
    /// Write the beginning or the end of an incident into the history.
    Record(Incident),
    /// Request, claim or complete a backup or a restore test.
    Backup(Box<BackupChange>),
    Operation(OperationKind, OperationChange),
    /// Start or advance a major upgrade or a restore in place.
    Cutover(CutoverChange),
}

impl From<BackupChange> for Change {
    fn from(change: BackupChange) -> Self {
        Self::Backup(Box::new(change))
    }
}

impl Change {
    /// The store ID, if this change creates a cluster.
    pub fn claimed_store(&mut self) -> Option<&mut u64> {
        if let Self::Standby(StandbyChange::Begin { claim, .. }) = self {
            return claim.claimed_store();
        }
        if let Self::Claim { store, .. } = self { Some(store) } else { None }
    }

    /// The compatibility level that this change requires. Once released, the level of a change must stay the
    /// same, because the Raft log stores it for versions that cannot decode the change itself.
    #[must_use]
    pub fn level(&self) -> u32 {
        // No wildcard arm, so that each new variant must be given a level. If it defaulted to an old level,
        // it would stop voters that run an older version.
        match self {
            Self::SetSettings { settings, .. } => settings.level().unwrap_or(FIRST_LEVEL),
            Self::RunScheduledTask { change, .. } => change.level(),
            Self::Backup(change) => change.level(),
            Self::Operation(..) => OPERATION_LEVEL,
            Self::Cutover(change) => change.level(),
            Self::RestartForSlots { .. } => crate::operation::SLOT_RESTART_LEVEL,
            Self::CreateToken { .. } | Self::RevokeToken { .. } | Self::ClientsDisconnected { .. } => {
                TOKEN_LEVEL
            }
            Self::Requested { change, .. } => change.level().max(TOKEN_LEVEL),
            Self::Record(_) => INCIDENT_LEVEL,
            Self::Fetched { .. } => FETCH_LEVEL,
            Self::Rds { step, .. } if step.has_newer_fields() => crate::fleet::MANUAL_PROMOTION_LEVEL,
            Self::AddRouter { .. } | Self::ForgetRouters { .. } => crate::policy::ROUTER_LEVEL,
            Self::Switchover { grace_ms: Some(_), .. } => crate::policy::SESSION_LEVEL,
            Self::Standby(
                StandbyChange::Yield { .. }
                | StandbyChange::Links(_)
                | StandbyChange::Follow { abandons_own: true, .. },
            ) => crate::standby_cluster::OTHER_SITE_LEVEL,
            Self::Standby(
                StandbyChange::Begin { .. }
                | StandbyChange::Follow { .. }
                | StandbyChange::Demoted(_)
                | StandbyChange::Promote { .. }
                | StandbyChange::TakeOver { .. },
            )
            | Self::Claim { .. }
            | Self::Rds { .. }
            | Self::BeginTerm { .. }
            | Self::Elect(_)
            | Self::BeginAndElect(_)
            | Self::Opened { .. }
            | Self::RuleBegin { .. }
            | Self::RuleEnd { .. }
            | Self::AddMember { .. }
            | Self::RemoveMember { .. }
            | Self::Join { .. }
            | Self::Reincarnate { .. }
            | Self::SetMemberState { .. }
            | Self::Reinit { .. }
            | Self::Switchover { .. }
            | Self::ChooseSwitchoverTarget { .. }
            | Self::CancelSwitchover { .. }
            | Self::Pause
            | Self::Resume
            | Self::SetTags { .. }
            | Self::Maintain { .. }
            | Self::Restart { .. }
            | Self::Restarted { .. }
            | Self::CancelRestart { .. }
            | Self::Reload
            | Self::Plan { .. }
            | Self::UnscheduleTask { .. }
            | Self::Invite { .. }
            | Self::Redeem { .. }
            | Self::Raise { .. }
            | Self::Contest { .. } => FIRST_LEVEL,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyChange {
    /// Create a standby cluster. `claim` must be a `Change::Claim`.
    Begin { claim: Box<Change>, source: Source },
    /// Demote this cluster to follow `source`, or change the link of a standby cluster.
    Follow {
        term: Term,
        source: Source,
        rewinds_below: Timeline,
        #[serde(default)]
        #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "core::ops::Not::not"))]
        abandons_own: bool,
    },
    /// The primary has shut down and resigned, which completes the demotion.
    Demoted(Evidence),
    /// An operator requests the promotion of this cluster.
    Promote { term: Term, order: PromotionOrder },
    /// Complete the promotion by electing a primary. `leader` is that member's election report.
    TakeOver { leader: Evidence, rule: SyncRule },
    /// The elected member declines its promotion, because the standby cluster `to` has taken over.
    Yield { term: Term, to: String },
    /// Replace the list of the links that have streamed from this cluster.
    Links(BTreeSet<String>),
}
