//! The replicated cluster state.
//!
//! It contains no heartbeats, leases or other observations, so it does not change while the cluster is
//! stable.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backup::Backups;
use crate::epoch::{Cutover, Epoch};
use crate::fleet::Fleet;
use crate::history::incident::Incident;
use crate::history::reason::Reason;
use crate::member::{Kind, Member, MemberState};
use crate::mutant::{Mutant, on};
use crate::operation::Operations;
use crate::plan::ScheduledTask;
use crate::policy::token::ApiToken;
use crate::policy::{Durability, Settings};
use crate::protocol::lineage::Lineage;
use crate::protocol::sync_rule::ActiveRule;
use crate::standby_cluster::{Follows, FormerSource, Promoted, SourceServer, StandbyPhase};
use crate::types::{Lsn, MemberId, NodeId, Term, Timeline};

pub use crate::history::HistoryEvent;
pub use crate::protocol::election::{Election, Opening, Phase};
pub use crate::types::StoreId;

pub const HISTORY_MAX: usize = 1000;

/// The number of elections that are kept. A member whose WAL is older than all of them cannot be promoted.
pub const ELECTIONS_MAX: usize = 256;

/// The compatibility level from which old elections and removed members are forgotten.
pub const TRIM_LEVEL: u32 = 6;

/// The number of previous settings that are kept for a rollback.
pub const OLD_SETTINGS_MAX: usize = 16;

/// The highest compatibility level that this build supports.
///
/// A change that older builds would reject or apply differently requires a higher level, and is refused until
/// the cluster reaches that level. The primary raises the cluster's level once every member supports the new
/// one.
pub const LEVEL: u32 = 7;
/// The compatibility level from which a manually promoted server can be elected, damaged WAL can be given up,
/// and a failover can cancel a removal.
pub const SALVAGE_LEVEL: u32 = 7;
/// The compatibility level from which a candidate announces fetched WAL before it installs it.
pub const FETCH_LEVEL: u32 = 7;
/// The compatibility level of the first release, at which every cluster is created.
pub const FIRST_LEVEL: u32 = 1;

/// Everything that the members have agreed on. The default value means that no cluster exists yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    /// The cluster's name; empty until it is created.
    pub cluster: String,
    /// System identifier of the database; 0 until term 1 opened.
    pub sysid: u64,
    /// Counts accepted commands.
    pub revision: u64,
    #[serde(rename = "ctl")]
    pub leadership: Leadership,
    /// The synchronous replication rules under which commits might have been acknowledged. Empty only in
    /// standby clusters and RDS clusters.
    pub rules: Vec<ActiveRule>,
    /// The recent elections, oldest first. They validate timeline histories.
    pub elections: Vec<Election>,
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "Trimmed::is_empty"))]
    pub trimmed: Trimmed,
    /// The cluster that this one follows, or is about to.
    pub follows: Option<Box<Follows>>,
    /// The outcome of this cluster's last promotion from a standby cluster.
    pub promoted: Option<Box<Promoted>>,
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "Option::is_none"))]
    pub former_source: Option<Box<FormerSource>>,
    /// The roles with which standby clusters have streamed from this cluster since it last followed another.
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "BTreeSet::is_empty"))]
    pub links: BTreeSet<String>,
    /// The timeline for the next election. IDs are never reused.
    pub tli_next: u32,
    /// The number of the most recently added synchronous replication rule.
    #[serde(rename = "sub_next")]
    pub last_rule_number: u64,
    /// The Raft ID for the next member that joins. IDs are never reused.
    pub raft_id_next: u64,
    /// All members, including the most recently removed ones.
    pub members: BTreeMap<NodeId, Member>,
    pub settings: Settings,
    /// The revision at which `settings` took effect.
    pub settings_since: u64,
    /// Previous settings, oldest first.
    pub old_settings: VecDeque<OldSettings>,
    pub plans: Vec<ScheduledTask>,
    /// The ID of the most recently scheduled task.
    pub plan_next: u64,
    /// The number of configuration reloads requested so far.
    pub reloads: u64,
    /// The rolling restart begins with the primary.
    pub restart_leader_first: bool,
    /// The rolling restart proceeds even if commits must wait for a standby.
    pub restart_anyway: bool,
    /// No operator requested the last restart. See `Change::RestartForSlots`.
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "core::ops::Not::not"))]
    pub restart_yields: bool,
    pub store: StoreId,
    /// A conflicting store of the same generation. An operator must choose between the two.
    pub contested: Option<StoreId>,
    /// The compatibility level, which every member supports.
    pub level: u32,
    /// The instances of an RDS cluster, which does not use `rules` or `elections`.
    pub rds: Option<Box<Fleet>>,
    /// Backups and restore tests.
    pub backups: Box<Backups>,
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "BTreeMap::is_empty"))]
    pub operations: Operations,
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "Option::is_none"))]
    pub cutover: Option<Box<Cutover>>,
    /// Every major upgrade and restore in place that took effect, oldest first.
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "Vec::is_empty"))]
    pub epochs: Vec<Epoch>,
    /// The named API tokens.
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "BTreeMap::is_empty"))]
    pub tokens: BTreeMap<String, ApiToken>,
    /// For each `tanist steer` that has reported, the kinds of routers that it updates.
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "BTreeMap::is_empty"))]
    pub routers: BTreeMap<String, BTreeSet<String>>,
    /// The last events, oldest first.
    pub history: VecDeque<HistoryEvent>,
}

/// What the state remembers of the elections, members and restores that it no longer lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trimmed {
    /// The number of forgotten elections.
    pub elections: usize,
    /// The highest incarnation of a forgotten member. A new name starts above it, so that no `MemberId` is reused.
    pub incarnation: u32,
    /// The value of [`ClusterState::members_peak`]; 0 until a member is added at `TRIM_LEVEL`.
    pub members_peak: usize,
    /// When the newest forgotten restore in place took effect, in Unix milliseconds.
    pub restore_ms: u64,
}

impl Trimmed {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A previous version of the cluster settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OldSettings {
    /// The revision at which these settings took effect.
    pub since: u64,
    /// When they were replaced, in Unix milliseconds.
    pub until_ms: u64,
    /// The member whose agent submitted the replacement.
    pub by: NodeId,
    /// The previous settings.
    pub settings: Settings,
}

/// The current term, its primary, and the progress of a failover or switchover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leadership {
    pub term: Term,
    pub phase: Phase,
    /// The elected primary. In phase `Revoking`, this is still the previous primary.
    pub leader: Option<MemberId>,
    /// The member whose `BeginTerm` was accepted. It is the first to propose `Elect`.
    pub coordinator: Option<NodeId>,
    /// The candidate an operator named for this term.
    pub preferred: Option<NodeId>,
    /// An operator requested this term, so `paused` does not restrict its election.
    pub asked: bool,
    /// A planned switchover.
    pub target: Option<Switchover>,
    /// Automatic failover is suspended.
    pub paused: bool,
    /// The members that an operator has declared dead since the last open term.
    pub written_off: BTreeSet<MemberId>,
    /// Since the last open term, an operator has named a candidate and accepted the loss of its unreadable WAL.
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "core::ops::Not::not"))]
    pub gives_up_damaged_wal: bool,
    /// The members that may install fetched WAL in this election, and where that WAL ends.
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "BTreeMap::is_empty"))]
    pub fetched: BTreeMap<NodeId, Lsn>,
    /// When the phase began, in Unix milliseconds on the proposer's clock. For display only.
    pub since_ms: u64,
}

/// A switchover that an operator asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    /// `None` lets the primary choose the target.
    pub to: Option<NodeId>,
    /// The earliest start in Unix milliseconds; `None` means now.
    pub at_ms: Option<u64>,
    /// The time of the request, in Unix milliseconds.
    pub asked_ms: u64,
    /// Overrides `Settings::switchover_grace_ms`.
    #[cfg_attr(not(feature = "positional"), serde(default, skip_serializing_if = "Option::is_none"))]
    pub grace_ms: Option<u64>,
}

impl Switchover {
    /// The two keys of the shared advisory lock with which a proxy marks a session that it is moving. The agents of the
    /// old and the new primary wait briefly for its release.
    pub const MOVE_LOCK: (i32, i32) = (0x5441_4e49, 1);
    /// The recorded cause of a cancellation that is no failure.
    pub const CANCELED_BY_OPERATOR: &str = "requested by an operator";
    /// The first key of the advisory lock that the agent holds while its restarted server waits for moving sessions.
    /// The second key is the old server's next transaction ID.
    pub const AWAIT_LOCK_CLASS: i32 = 0x5441_4e4a;
}

impl ClusterState {
    #[must_use]
    pub fn exists(&self) -> bool {
        self.leadership.term > Term(0)
    }

    /// Whether members of this kind hold the CA's key. Witnesses do not, because they might run in less
    /// trusted places. The exception is an RDS cluster, which has only witnesses.
    #[must_use]
    pub fn signs(&self, kind: Kind) -> bool {
        kind == Kind::Data || self.rds.is_some()
    }

    /// The member record for `id`; `None` if the member is unknown or has since rejoined under a new ID.
    #[must_use]
    pub fn member(&self, id: &MemberId) -> Option<&Member> {
        self.members.get(&id.node).filter(|m| m.incarnation == id.incarnation)
    }

    /// Every member with the id of its current incarnation, in the order of their names.
    pub fn member_ids(&self) -> impl Iterator<Item = (MemberId, &Member)> {
        self.members.iter().map(|(node, m)| (MemberId::new(node.clone(), m.incarnation), m))
    }

    /// The number of members that have not been removed.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.members.values().filter(|member| member.state != MemberState::Removed).count()
    }

    /// The most members that the cluster has had at a time. Below `TRIM_LEVEL`, removed members count too.
    #[must_use]
    pub fn members_peak(&self) -> usize {
        if self.trimmed.members_peak == 0 { self.members.len() } else { self.trimmed.members_peak }
    }

    /// The current incarnation of `node`.
    #[must_use]
    pub fn member_id(&self, node: &NodeId) -> Option<MemberId> {
        self.members.get(node).map(|m| MemberId::new(node.clone(), m.incarnation))
    }

    /// Whether `node` is the primary, or in phase `Revoking` the previous primary.
    #[must_use]
    pub fn is_led_by(&self, node: &NodeId) -> bool {
        self.leadership.leader.as_ref().is_some_and(|l| l.node == *node)
    }

    /// Whether a primary is being replaced. A standby cluster has none to begin with.
    #[must_use]
    pub fn is_electing(&self) -> bool {
        self.leadership.phase != Phase::Open && self.standby().is_none()
    }

    /// The election of the current term, once there is one.
    #[must_use]
    pub fn election(&self) -> Option<&Election> {
        self.elections.last().filter(|e| e.term == self.leadership.term)
    }

    /// The newest synchronous replication rule of the current term, which the primary has applied or is
    /// applying.
    #[must_use]
    pub fn newest_rule(&self) -> Option<&ActiveRule> {
        self.rules.iter().rfind(|r| r.term == self.leadership.term)
    }

    /// The synchronous replication rules of the current term, oldest first: one, or two during a change.
    pub fn current_term_rules(&self) -> impl Iterator<Item = &ActiveRule> {
        self.rules.iter().filter(|r| r.term == self.leadership.term)
    }

    /// Whether `member` is a synchronous standby in any active `SyncRule`.
    #[must_use]
    pub fn is_in_rules(&self, member: &MemberId) -> bool {
        self.rules.iter().any(|r| r.rule.names(member))
    }

    /// The incarnations whose reports an election may need: the standbys and primaries of all active
    /// synchronous replication rules.
    pub fn needed(&self) -> impl Iterator<Item = &MemberId> {
        self.rules.iter().flat_map(|r| r.rule.standbys().iter().chain([&r.leader]))
    }

    /// Whether an election may need a report from `member`.
    #[must_use]
    pub fn is_needed(&self, member: &MemberId) -> bool {
        self.needed().any(|m| m == member)
    }

    /// Whether `member` must be removed from the active `SyncRule`s before it is rebuilt, because it might
    /// hold the only other copy of a commit. `attached` is the newest term whose primary it has followed.
    ///
    /// Two kinds of member are exempt, because they could never be removed:
    /// - The only standby of a writable `quorum` primary. No commit is acknowledged during the rebuild.
    /// - A standby that a newly elected primary is waiting for, even if older terms' rules name it.
    ///
    /// In the second case, the standby's WAL position counts in elections again only after the term has
    /// opened and dropped those older rules.
    #[must_use]
    pub fn must_leave_rules_to_rebuild(&self, member: &MemberId, attached: Term) -> bool {
        if on(Mutant::BoundRebuilds) {
            return false;
        }
        let only = |r: &ActiveRule| {
            let alone = self.rules.len() == 1 && r.rule.standbys().iter().eq([member]);
            let open = self.leadership.phase == Phase::Open && r.term == self.leadership.term;
            alone && open && self.settings.durability == Durability::Quorum
        };
        let awaited = self.leadership.phase == Phase::Elected
            && self.newest_rule().is_some_and(|r| r.rule.names(member) && attached < r.term);
        let binding = |r: &&ActiveRule| r.term == self.leadership.term || !awaited;
        self.rules
            .iter()
            .filter(binding)
            .any(|r| r.leader == *member || (r.rule.names(member) && attached >= r.term && !only(r)))
    }

    /// The member whose turn it is in the rolling restart.
    #[must_use]
    pub fn next_restart(&self) -> Option<&NodeId> {
        self.restarts().into_iter().next()
    }

    /// The pending restarts in order: standbys by name, with the primary last or first.
    #[must_use]
    pub fn restarts(&self) -> Vec<&NodeId> {
        let asked = self.members.iter().filter(|(_, m)| m.restart.is_some() && m.has_membership());
        let mut all: Vec<&NodeId> = asked.map(|(n, _)| n).collect();
        all.sort_by_key(|n| (self.is_led_by(n) != self.restart_leader_first, *n));
        all
    }

    /// The number of standbys other than `node` that can acknowledge commits.
    #[must_use]
    pub fn left_without(&self, node: &NodeId) -> usize {
        let leader = self.leadership.leader.as_ref().map(|l| &l.node);
        let counts = |n: &NodeId| leader.is_none_or(|l| self.zone_allows(l, n));
        let left =
            |(n, m): &(&NodeId, &Member)| m.is_wal_voter() && *n != node && Some(*n) != leader && counts(n);
        self.members.iter().filter(left).count()
    }

    /// Whether the zone settings allow `node` to be a synchronous standby of `leader`. With `across_zones`,
    /// it must be in a different zone, unless no eligible standby is outside the primary's zone.
    #[must_use]
    pub fn zone_allows(&self, leader: &NodeId, node: &NodeId) -> bool {
        !self.settings.across_zones || self.is_across(leader, node) || !self.has_other_zone(leader)
    }

    /// Whether a member outside the zone of `leader` can be a synchronous standby, now or after catching up.
    pub(crate) fn has_other_zone(&self, leader: &NodeId) -> bool {
        let stays = |m: &Member| m.state.may_acknowledge() && !m.leaving;
        let acknowledges = |m: &Member| m.kind.keeps_wal() && m.acknowledges() && stays(m);
        self.members.iter().any(|(n, m)| acknowledges(m) && self.is_across(leader, n))
    }

    /// Whether both members have a zone and the zones differ.
    fn is_across(&self, one: &NodeId, other: &NodeId) -> bool {
        let zone = |n: &NodeId| self.members.get(n).map(|m| m.tags.zone.as_str()).filter(|z| !z.is_empty());
        zone(one).zip(zone(other)).is_some_and(|(a, b)| a != b)
    }

    /// Whether `node` is the only data member that has joined and is neither leaving nor dead. In a failover
    /// that declares members dead, delayed standbys are ignored too, because they might not stream until
    /// their replay delay has passed.
    #[must_use]
    pub fn is_alone(&self, node: &NodeId) -> bool {
        let stays = |m: &Member| match m.state {
            MemberState::Registered | MemberState::Removed | MemberState::WrittenOff => false,
            MemberState::Voter
            | MemberState::Clone
            | MemberState::Catchup
            | MemberState::Quarantined { .. } => {
                !m.leaving && (m.tags.delay_s == 0 || self.leadership.written_off.is_empty())
            }
        };
        !self.members.iter().any(|(n, m)| m.kind == Kind::Data && n != node && stays(m))
    }

    /// Whether every active `SyncRule` has no standbys and was added in a quorum durability mode.
    #[must_use]
    pub fn never_waited_for_standbys(&self) -> bool {
        self.rules.iter().all(|r| r.rule.is_leader_only() && r.mode != Durability::Async)
    }

    /// The newest term in which `member` was elected, even if its promotion never completed.
    #[must_use]
    pub fn last_elected(&self, member: &MemberId) -> Option<Term> {
        self.elections.iter().rev().find(|e| e.leader == *member).map(|e| e.term)
    }

    /// The state of a standby cluster; `None` in an ordinary cluster or during its demotion.
    #[must_use]
    pub fn standby(&self) -> Option<&Follows> {
        self.follows.as_deref().filter(|f| f.stage != StandbyPhase::Demoting)
    }

    /// Whether the primary must shut down without a successor, to make this a standby cluster.
    #[must_use]
    pub fn is_demoting(&self) -> bool {
        self.follows.as_ref().is_some_and(|f| f.stage == StandbyPhase::Demoting)
    }

    /// Whether this standby cluster wrote `timeline` itself, and an operator has agreed to discard it.
    #[must_use]
    pub fn has_abandoned(&self, timeline: Timeline) -> bool {
        self.standby().is_some_and(|follows| follows.abandons_own)
            && self.own_elections().iter().any(|election| election.tli == timeline)
    }

    /// Whether WAL that ends at `end` must be rewound to follow `source`. A source on an earlier timeline may be a
    /// deposed primary, so that needs an operator's consent.
    #[must_use]
    pub fn must_rewind_to(&self, source: &SourceServer, lineage: &Lineage, end: Lsn) -> bool {
        source.has_left(lineage, end)
            || (self.has_abandoned(lineage.timeline) && !source.lineage.contains(lineage.timeline))
    }

    /// The elections that validate timeline histories: those of the current epoch, and since the cluster's last
    /// promotion from a standby cluster. Earlier history is not checked.
    #[must_use]
    pub fn own_elections(&self) -> &[Election] {
        let promoted = self.promoted.as_ref().map(|promoted| promoted.term);
        let since = promoted.max(self.epochs.last().map(|epoch| epoch.term)).unwrap_or(Term(0));
        self.elections.get(self.elections.partition_point(|e| e.term < since)..).unwrap_or_default()
    }

    /// The incidents in the history, newest first.
    pub fn incidents(&self) -> impl Iterator<Item = &Incident> {
        let reasons = self.history.iter().rev().map(|event| &event.reason);
        reasons
            .filter_map(|reason| if let Reason::Incident(incident) = reason { Some(incident) } else { None })
    }

    /// Whether `incident` repeats what the history says already.
    pub(crate) fn has_recorded(&self, incident: &Incident) -> bool {
        self.incidents().find(|last| last.subject == incident.subject).is_some_and(|last| {
            if last.ended_ms.is_some() {
                last.began_ms == incident.began_ms
            } else {
                incident.ended_ms.is_none()
            }
        })
    }
}
