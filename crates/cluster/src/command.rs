//! What may be asked of the store. Any agent may send any command at any time;
//! `ClusterState::apply` accepts only what is safe.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::backup::{BACKUP_LEVEL, BackupChange, EXTENDED_LEVEL};
use crate::fleet::{self, Fleet};
use crate::history::incident::{INCIDENT_LEVEL, Incident};
use crate::plan::Task;
use crate::policy::Settings;
use crate::protocol::election_state::RebuildMethod;
use crate::protocol::sync_rule::SyncRule;
use crate::standby_cluster::{PromotionOrder, Source};
use crate::state::FIRST_LEVEL;
use crate::types::{Lsn, MemberId, NodeId, StoreId, Term, Timeline};

pub use crate::member::{Addresses, Invitation, Kind, Member, MemberState, Registration, Tags};
pub use crate::protocol::ballot::{Ballot, Evidence};
pub use crate::protocol::election::Trigger;

/// A change, who asks for it, and when by that agent's wall clock (for history only).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Unix milliseconds.
    pub at_ms: u64,
    /// Who asks.
    pub by: NodeId,
    /// For what.
    pub change: Change,
}

/// Everything that may be asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Make this cluster (C-16). The claimer becomes term 1's elected leader.
    Claim {
        /// Name of the cluster.
        cluster: String,
        /// First settings.
        settings: Box<Settings>,
        /// Everybody who may join, the claimer among them.
        members: BTreeMap<NodeId, Registration>,
        /// Random: it tells this cluster's store from any other.
        store: u64,
        /// The timeline of a database that is there already; without one it is made.
        adopts: Option<Timeline>,
        /// The servers, if they are Amazon's: the claimer is an observer then.
        #[serde(default)]
        rds: Option<Box<Fleet>>,
    },
    /// A step of a cluster over RDS.
    Rds {
        /// Of the state that it was decided on; refused on any other.
        revision: u64,
        /// Which.
        step: Box<fleet::step::FleetChange>,
    },
    /// End the current term and recruit for the next.
    BeginTerm {
        /// The new term.
        term: Term,
        /// Why one may begin (C-13).
        trigger: Trigger,
    },
    /// Name the leader of a revoking term.
    Elect(Ballot),
    /// A switchover: `BeginTerm` and `Elect` in one, since the evidence is complete.
    BeginAndElect(Ballot),
    /// The elected leader's barrier is proven.
    Opened {
        /// Its term.
        term: Term,
        /// System identifier of its data directory.
        sysid: u64,
        /// The timeline that it opened.
        timeline: Timeline,
        /// Where the parent was left.
        switch_lsn: Lsn,
        /// First transaction id of the term; 0 if unknown.
        next_xid: u64,
        /// The number of the rule under which its barrier was proven.
        sub: u64,
    },
    /// M1: a second rule beside the leader's current one.
    RuleBegin {
        /// The leader's term.
        term: Term,
        /// Number of the rule it changes from.
        from_sub: u64,
        /// The rule it changes to.
        rule: SyncRule,
        /// Who agrees that those dropped are gone (C-13); the leader does not count.
        agreed_by: BTreeSet<NodeId>,
    },
    /// M3: only `keep` stays; its barriers are proven.
    RuleEnd {
        /// The leader's term.
        term: Term,
        /// Number of the rule that stays.
        keep: u64,
        /// Number of the rule that goes.
        drop: u64,
        /// Everything older is before this position and on an ack set of `keep`.
        lsn: Lsn,
    },
    /// Into or out of following another cluster.
    Standby(StandbyChange),
    /// Register a node that may join.
    AddMember {
        /// Its name.
        node: NodeId,
        /// Where it will be.
        registration: Registration,
    },
    /// Take a node out: it leaves the commit rule first, then for good.
    RemoveMember {
        /// Its name.
        node: NodeId,
    },
    /// A node with an empty store asks for a seat: new incarnation, new Raft id.
    Join {
        /// Its name.
        node: NodeId,
        /// Where it is now; empty keeps what is registered.
        addresses: Addresses,
        /// Number by which a repeated request is known.
        nonce: u64,
    },
    /// A written-off member comes back as a new incarnation, store and all.
    Reincarnate {
        /// The incarnation that was written off.
        member: MemberId,
    },
    /// A member's own standing changes.
    SetMemberState {
        /// Whose.
        member: MemberId,
        /// To what.
        state: MemberState,
        /// The newest term to whose leader it ever attached (O-8).
        attached: Term,
        /// How its data directory was just rebuilt. It only goes into the history, so it needs no level.
        #[serde(default)]
        rebuilt: Option<RebuildMethod>,
    },
    /// An operator wants a member's directory made anew.
    Reinit {
        /// Whose.
        node: NodeId,
    },
    /// An operator wants a planned change of leaders.
    Switchover {
        /// To whom; `None`: the best.
        to: Option<NodeId>,
        /// Not before, Unix milliseconds.
        at_ms: Option<u64>,
        /// Overrides `Settings::switchover_grace_ms`.
        #[cfg_attr(not(feature = "positional"), serde(default, skip_serializing_if = "Option::is_none"))]
        grace_ms: Option<u64>,
    },
    /// The leader chose whom a switchover goes to.
    Aim {
        /// Whom.
        to: NodeId,
    },
    /// Call a planned switchover off.
    CancelSwitchover {
        /// In words.
        why: String,
    },
    /// Automatic terms and rule changes off.
    Pause,
    /// And on again.
    Resume,
    /// Change cluster-wide settings.
    SetSettings {
        /// All of them.
        settings: Box<Settings>,
        /// The revision that they were edited from (`settings_since`); refused if others have
        /// come since. `None` replaces whatever there is.
        from: Option<u64>,
    },
    /// Change what a member may do.
    SetTags {
        /// Whose.
        node: NodeId,
        /// All of them.
        tags: Tags,
    },
    /// An operator works on a standby, or has done so.
    Maintain {
        /// Which.
        node: NodeId,
        /// Whether it begins.
        on: bool,
    },
    /// Restart servers, one after the other.
    Restart {
        /// Which, each with the pid of its postmaster of now: so a repeated request finds
        /// another one and restarts nothing.
        servers: BTreeMap<NodeId, u32>,
        /// The leader's first, then the standbys': where a limit falls that a standby must
        /// not have below its leader's.
        leader_first: bool,
        /// Also where too few are left to acknowledge commits, which then wait for it.
        anyway: bool,
    },
    /// A server that was to be restarted runs with another postmaster.
    Restarted {
        /// Whose.
        member: MemberId,
    },
    /// Those that have not been restarted yet are not to be.
    CancelRestart {
        /// In words, where it was no operator who thought better of it.
        why: Option<String>,
    },
    /// Every server reads its configuration again.
    Reload,
    /// Do something later.
    Plan {
        /// When, Unix milliseconds.
        at_ms: u64,
        /// What.
        task: Task,
    },
    /// Strike a plan off.
    Unplan {
        /// Its number.
        id: u64,
        /// Why it could not be done when its time came; `None`: an operator called it off.
        outcome: Option<String>,
    },
    /// A plan is due: strike it off and do it, both or neither, so that nobody does it twice.
    CarryOut {
        /// Its number.
        id: u64,
        /// What it comes to now.
        change: Box<Change>,
    },
    /// Give a member a one-time token.
    Invite {
        /// Whom.
        node: NodeId,
        /// What of it may be known.
        ticket: Invitation,
    },
    /// A one-time token is shown: it is good once.
    Redeem {
        /// In whose name.
        node: NodeId,
        /// SHA-256 of its secret, lower-case hexadecimal.
        sha256: String,
        /// Where the host that shows it is: there the member is from now on.
        #[serde(default)]
        addresses: Addresses,
    },
    /// Use what only builds of this level or newer understand.
    Raise {
        /// The level.
        level: u32,
    },
    /// Another store was founded apart from the same one: neither goes on by itself.
    Contest {
        /// The other.
        rival: StoreId,
    },
    /// Write the beginning or the end of an incident into the history.
    Record(Incident),
    /// Request, claim or complete a backup or a restore test.
    Backup(Box<BackupChange>),
}

impl From<BackupChange> for Change {
    fn from(change: BackupChange) -> Self {
        Self::Backup(Box::new(change))
    }
}

impl Change {
    /// The store's id, where this makes a cluster.
    pub fn claimed_store(&mut self) -> Option<&mut u64> {
        if let Self::Standby(StandbyChange::Begin { claim, .. }) = self {
            return claim.claimed_store();
        }
        if let Self::Claim { store, .. } = self { Some(store) } else { None }
    }

    /// The level below which it is refused (`state::LEVEL`). What was given one keeps it: it
    /// is written beside the change in the log, for builds that can't read the change itself.
    #[must_use]
    pub fn level(&self) -> u32 {
        // There is no wildcard, because a new change with an old level would stop older voters.
        match self {
            Self::SetSettings { settings, .. } => settings.level().unwrap_or(FIRST_LEVEL),
            Self::CarryOut { change, .. } => change.level(),
            Self::Backup(change) => match &**change {
                BackupChange::Finish { success, .. } if success.details.is_some() => EXTENDED_LEVEL,
                BackupChange::Request { .. }
                | BackupChange::Claim { .. }
                | BackupChange::Finish { .. }
                | BackupChange::Fail { .. }
                | BackupChange::Chain { .. } => BACKUP_LEVEL,
            },
            Self::Record(_) => INCIDENT_LEVEL,
            Self::Switchover { grace_ms: Some(_), .. } => crate::policy::SESSION_LEVEL,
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
            | Self::Aim { .. }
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
            | Self::Unplan { .. }
            | Self::Invite { .. }
            | Self::Redeem { .. }
            | Self::Raise { .. }
            | Self::Contest { .. } => FIRST_LEVEL,
        }
    }
}

/// The changes of a standby cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyChange {
    /// Make a cluster that follows from its first moment.
    Begin {
        /// A `Change::Claim`.
        claim: Box<Change>,
        /// Whom.
        source: Source,
    },
    /// Stop taking writes and follow; or go on following by another link.
    Follow {
        /// The term in which this was judged.
        term: Term,
        /// Whom.
        source: Source,
        /// See `Follows::rewinds_below`.
        rewinds_below: Timeline,
    },
    /// The leader's server is down for good.
    Demoted(Evidence),
    /// An operator wants it to take writes.
    Promote {
        /// The term in which this was judged.
        term: Term,
        /// On what terms.
        order: PromotionOrder,
    },
    /// The election that ends a promotion.
    TakeOver {
        /// The word of who is to lead.
        leader: Evidence,
        /// The rule to open under.
        rule: SyncRule,
    },
}
