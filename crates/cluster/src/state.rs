//! The cluster state: all that is agreed, and nothing that is merely observed.
//!
//! Small on purpose. No lease, no proxy and no heartbeat is in it, so nothing
//! is written to the log while the cluster rests.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backup::Backups;
use crate::fleet::Fleet;
use crate::history::incident::Incident;
use crate::history::reason::Reason;
use crate::member::{Kind, Member, MemberState};
use crate::mutant::{Mutant, on};
use crate::plan::ScheduledTask;
use crate::policy::{Durability, Settings};
use crate::protocol::sync_rule::ActiveRule;
use crate::standby_cluster::{Follows, Promoted, StandbyPhase};
use crate::types::{MemberId, NodeId, Term};

pub use crate::history::HistoryEvent;
pub use crate::protocol::election::{Election, Opening, Phase};
pub use crate::types::StoreId;

/// Most events kept (decision 10).
pub const HISTORY_MAX: usize = 1000;

/// Most settings of before that are kept, to go back to.
pub const OLD_SETTINGS_MAX: usize = 16;

/// What this build understands of what others may ask for. A change that an older build
/// would judge otherwise, or not at all, has a level, and is refused below it; the leader
/// raises the agreed level (`Raise`) once every member reports one as high.
pub const LEVEL: u32 = 5;
/// The level of the first release, on which every cluster is claimed.
pub const FIRST_LEVEL: u32 = 1;

/// All that is agreed. `ClusterState::default()` is "there is no cluster yet".
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    /// Name of the cluster; empty before the claim.
    pub cluster: String,
    /// System identifier of the database; 0 until term 1 opened.
    pub sysid: u64,
    /// Counts accepted commands.
    pub revision: u64,
    /// Who leads, and how far the change of leaders is.
    pub ctl: Leadership,
    /// Rules under which commits may be acknowledged. Never empty after the claim, but in a standby cluster.
    pub rules: Vec<ActiveRule>,
    /// Every election ever, oldest first (C-2).
    pub elections: Vec<Election>,
    /// The cluster that this one follows, or is about to.
    pub follows: Option<Box<Follows>>,
    /// How it last ceased to follow one.
    pub promoted: Option<Box<Promoted>>,
    /// The next timeline to give out; never given twice.
    pub tli_next: u32,
    /// Number for the next rule.
    pub sub_next: u64,
    /// The next Raft id to give out; never given twice.
    pub raft_id_next: u64,
    /// Everybody, removed ones included.
    pub members: BTreeMap<NodeId, Member>,
    /// Cluster-wide settings.
    pub settings: Settings,
    /// The revision with which they came.
    pub settings_since: u64,
    /// Those of before, oldest first.
    pub old_settings: VecDeque<OldSettings>,
    /// What is to be done later.
    pub plans: Vec<ScheduledTask>,
    /// Number for the next plan.
    pub plan_next: u64,
    /// Counts how often every server was told to read its configuration again.
    pub reloads: u64,
    /// Of those whose restart was asked for, the leader's server comes first.
    pub restart_leader_first: bool,
    /// An operator said that they are restarted also where commits must wait for it.
    pub restart_anyway: bool,
    /// Which store this is.
    pub store: StoreId,
    /// Another store of the same generation, founded apart: an operator has to decide.
    pub contested: Option<StoreId>,
    /// What every member understands.
    pub level: u32,
    /// The servers, where Amazon runs them; there are no rules and no elections then.
    pub rds: Option<Box<Fleet>>,
    /// Backups and restore tests.
    pub backups: Box<Backups>,
    /// The last events, oldest first.
    pub history: VecDeque<HistoryEvent>,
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

/// Who leads, and how far the change of leaders is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Leadership {
    /// The current term.
    pub term: Term,
    /// How far it is.
    pub phase: Phase,
    /// Elected leader of the current term; while revoking, of the term before.
    pub leader: Option<MemberId>,
    /// Whose `BeginTerm` was accepted; sends the `Elect` (decision 1).
    pub coordinator: Option<NodeId>,
    /// The candidate an operator named for this term.
    pub preferred: Option<NodeId>,
    /// An operator asked for this term, so pause does not bind its election (C-13).
    pub asked: bool,
    /// A planned switchover.
    pub target: Option<Switchover>,
    /// Automatic terms and rule changes are off.
    pub paused: bool,
    /// Members an operator declared dead in this term, losing what only they have (C-18).
    pub written_off: BTreeSet<MemberId>,
    /// When the phase began, Unix milliseconds by its author's clock; only for people.
    pub since_ms: u64,
}

/// A switchover that an operator asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    /// To whom; `None` lets the leader choose.
    pub to: Option<NodeId>,
    /// Not before this moment, Unix milliseconds; `None` is now.
    pub at_ms: Option<u64>,
    /// When it was asked for, Unix milliseconds.
    pub asked_ms: u64,
    /// Overrides `Settings::switchover_grace_ms`.
    #[cfg_attr(not(feature = "positional"), serde(default, skip_serializing_if = "Option::is_none"))]
    pub grace_ms: Option<u64>,
}

impl Switchover {
    /// The two keys of the shared advisory lock with which a proxy marks a session that it is moving. The agents of the
    /// old and the new primary wait briefly for its release.
    pub const MOVE_LOCK: (i32, i32) = (0x5441_4e49, 1);
}

impl ClusterState {
    /// Whether anybody has claimed the cluster.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.ctl.term > Term(0)
    }

    /// Whether members of `kind` have the key of the cluster's authority: a witness may stand in a place that is
    /// trusted less, but over RDS there is nobody else.
    #[must_use]
    pub fn signs(&self, kind: Kind) -> bool {
        kind == Kind::Data || self.rds.is_some()
    }

    /// The member record behind `id`, if that incarnation is the current one.
    #[must_use]
    pub fn member(&self, id: &MemberId) -> Option<&Member> {
        self.members.get(&id.node).filter(|m| m.incarnation == id.incarnation)
    }

    /// Every member with the id of its current incarnation, in the order of their names.
    pub fn member_ids(&self) -> impl Iterator<Item = (MemberId, &Member)> {
        self.members.iter().map(|(node, m)| (MemberId::new(node.clone(), m.incarnation), m))
    }

    /// The current incarnation of `node`.
    #[must_use]
    pub fn member_id(&self, node: &NodeId) -> Option<MemberId> {
        self.members.get(node).map(|m| MemberId::new(node.clone(), m.incarnation))
    }

    /// Whether `node` leads the current term, or is elected to.
    #[must_use]
    pub fn is_led_by(&self, node: &NodeId) -> bool {
        self.ctl.leader.as_ref().is_some_and(|l| l.node == *node)
    }

    /// The election of the current term, once there is one.
    #[must_use]
    pub fn election(&self) -> Option<&Election> {
        self.elections.last().filter(|e| e.term == self.ctl.term)
    }

    /// The newest rule of the current term, towards which the leader works.
    #[must_use]
    pub fn newest_rule(&self) -> Option<&ActiveRule> {
        self.rules.iter().rfind(|r| r.term == self.ctl.term)
    }

    /// The rules of the current term, oldest first: one, or two during a change.
    pub fn own_rules(&self) -> impl Iterator<Item = &ActiveRule> {
        self.rules.iter().filter(|r| r.term == self.ctl.term)
    }

    /// Whether `member` may acknowledge commits under any active rule.
    #[must_use]
    pub fn is_in_rules(&self, member: &MemberId) -> bool {
        self.rules.iter().any(|r| r.rule.names(member))
    }

    /// Every life whose word an active rule may need: of those that may acknowledge
    /// under it, and of the leader it is the rule of.
    pub fn needed(&self) -> impl Iterator<Item = &MemberId> {
        self.rules.iter().flat_map(|r| r.rule.standbys().iter().chain([&r.leader]))
    }

    /// Whether an active rule may need `member`'s word.
    #[must_use]
    pub fn is_needed(&self, member: &MemberId) -> bool {
        self.needed().any(|m| m == member)
    }

    /// C-10: whether `member`, which last attached to the leader of term `attached`,
    /// must leave the rules before its copy is made anew. Two that can't are not
    /// bound, or they would wait for ever: the only standby of an open strict leader
    /// (nothing is acknowledged meanwhile), and one of older rules for whom an elected
    /// leader waits (it counts again only in an open term, where those are gone).
    #[must_use]
    pub fn is_bound(&self, member: &MemberId, attached: Term) -> bool {
        if on(Mutant::BoundRebuilds) {
            return false;
        }
        let only = |r: &ActiveRule| {
            let alone = self.rules.len() == 1 && r.rule.standbys().iter().eq([member]);
            let open = self.ctl.phase == Phase::Open && r.term == self.ctl.term;
            alone && open && self.settings.durability == Durability::Quorum
        };
        let awaited = self.ctl.phase == Phase::Elected
            && self.newest_rule().is_some_and(|r| r.rule.names(member) && attached < r.term);
        let binding = |r: &&ActiveRule| r.term == self.ctl.term || !awaited;
        self.rules
            .iter()
            .filter(binding)
            .any(|r| r.leader == *member || (r.rule.names(member) && attached >= r.term && !only(r)))
    }

    /// Whose server is to be restarted now, of those whose restart was asked for: standbys by
    /// name and the leader's last, or the leader's first.
    #[must_use]
    pub fn next_restart(&self) -> Option<&NodeId> {
        self.restarts().into_iter().next()
    }

    /// Those whose restart was asked for, in their order: see `next_restart`.
    #[must_use]
    pub fn restarts(&self) -> Vec<&NodeId> {
        let asked = self.members.iter().filter(|(_, m)| m.restart.is_some() && m.has_membership());
        let mut all: Vec<&NodeId> = asked.map(|(n, _)| n).collect();
        all.sort_by_key(|n| (self.is_led_by(n) != self.restart_leader_first, *n));
        all
    }

    /// How many standbys could acknowledge a commit if `node` did not, whoever leads.
    #[must_use]
    pub fn left_without(&self, node: &NodeId) -> usize {
        let leader = self.ctl.leader.as_ref().map(|l| &l.node);
        let counts = |n: &NodeId| leader.is_none_or(|l| self.counts_for(l, n));
        let left =
            |(n, m): &(&NodeId, &Member)| m.is_wal_voter() && *n != node && Some(*n) != leader && counts(n);
        self.members.iter().filter(left).count()
    }

    /// Whether `node` stands where a commit of `leader` may be acknowledged. With `across_zones`
    /// that is in a zone of another name; where nobody who acknowledges is at home in one, there
    /// is nothing to wait for, and zones don't matter.
    #[must_use]
    pub fn counts_for(&self, leader: &NodeId, node: &NodeId) -> bool {
        !self.settings.across_zones || self.is_across(leader, node) || !self.has_other_zone(leader)
    }

    /// Whether somebody who acknowledges is here to stay in another zone than `leader`.
    pub(crate) fn has_other_zone(&self, leader: &NodeId) -> bool {
        let stays = |m: &Member| m.state.may_acknowledge() && !m.leaving;
        let acknowledges = |m: &Member| m.kind.keeps_wal() && m.acknowledges() && stays(m);
        self.members.iter().any(|(n, m)| acknowledges(m) && self.is_across(leader, n))
    }

    /// Whether both have a zone, and not the same.
    fn is_across(&self, one: &NodeId, other: &NodeId) -> bool {
        let zone = |n: &NodeId| self.members.get(n).map(|m| m.tags.zone.as_str()).filter(|z| !z.is_empty());
        zone(one).zip(zone(other)).is_some_and(|(a, b)| a != b)
    }

    /// Whether no other data node is here to stay: none that joined, is not on
    /// its way out, and was not declared dead. In the term for which an operator has declared others
    /// dead a delayed one does not count: it may stream only once its delay has passed.
    #[must_use]
    pub fn is_alone(&self, node: &NodeId) -> bool {
        let stays = |m: &Member| match m.state {
            MemberState::Registered | MemberState::Removed | MemberState::WrittenOff => false,
            MemberState::Voter
            | MemberState::Clone
            | MemberState::Catchup
            | MemberState::Quarantined { .. } => {
                !m.leaving && (m.tags.delay_s == 0 || self.ctl.written_off.is_empty())
            }
        };
        !self.members.iter().any(|(n, m)| m.kind == Kind::Data && n != node && stays(m))
    }

    /// Whether all that was acknowledged by the active rules needed nobody but a
    /// leader, and none of it by lease.
    #[must_use]
    pub fn always_alone(&self) -> bool {
        self.rules.iter().all(|r| r.rule.is_leader_only() && r.mode != Durability::Async)
    }

    /// The newest term that `member` was elected in, opened or not.
    #[must_use]
    pub fn last_elected(&self, member: &MemberId) -> Option<Term> {
        self.elections.iter().rev().find(|e| e.leader == *member).map(|e| e.term)
    }

    /// What it follows, once its own leader has stopped.
    #[must_use]
    pub fn standby(&self) -> Option<&Follows> {
        self.follows.as_deref().filter(|f| f.stage != StandbyPhase::Demoting)
    }

    /// Whether whoever leads is to shut down, with no successor.
    #[must_use]
    pub fn is_demoting(&self) -> bool {
        self.follows.as_ref().is_some_and(|f| f.stage == StandbyPhase::Demoting)
    }

    /// The elections by which a past is judged (C-2): those since the last promotion. What lies
    /// before is another cluster's affair, as with a database that was adopted.
    #[must_use]
    pub fn own_elections(&self) -> &[Election] {
        let since = self.promoted.as_ref().map_or(Term(0), |p| p.term);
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
