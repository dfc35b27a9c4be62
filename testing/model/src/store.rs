//! Interns cluster states, and caches the results of `ClusterState::apply`.
//!
//! Informational fields, such as the history, revision and timestamps, are cleared so that equivalent states
//! are equal.

use std::collections::HashMap;

use cluster::command::{Addresses, Ballot, Change, Command, Evidence, MemberState, Registration, Trigger};
use cluster::epoch::{CutoverChange, CutoverPlan, CutoverUpdate, Purpose, ShutdownPoint};
use cluster::lineage::INITDB_TIMELINE;
use cluster::operation::CutoverStep;
use cluster::state::{LEVEL, Phase};
use cluster::{ClusterState, Durability, Lineage, Lsn, MemberId, NodeId, Position, Settings, Term, Timeline};

use crate::bounds::{Bounds, CutoverKind, Mutation, NODES_MAX};
use crate::fingerprint::MixBuildHasher;
use crate::log::{BASE_TERM, FIRST_SWITCH, Log, timeline_of};
use crate::world::{BallotReports, NodeIndex, PackedSyncRule, Report, TERMS_MAX, World};

const SYSID: u64 = 7;

/// A compact form of a store command.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum StoreRequest {
    /// `BeginTerm` for the next term.
    Begin,
    /// `Elect` for the current term.
    Elect {
        leader: NodeIndex,
        rule: PackedSyncRule,
        reports: BallotReports,
    },
    /// `Opened` for the current term.
    Opened {
        by: NodeIndex,
        /// The number of the synchronous replication rule under which the term's first WAL record was
        /// acknowledged.
        rule_number: u8,
        /// The LSN of the timeline switch.
        switch: u8,
    },
    /// `RuleBegin` for the current term, starting from its newest synchronous replication rule.
    RuleBegin {
        by: NodeIndex,
        rule: PackedSyncRule,
    },
    /// `SetMemberState`.
    MemberState {
        of: NodeIndex,
        to: MembershipState,
        /// The newest term whose primary the member had streamed from when it made the request.
        attached: u8,
    },
    /// `Switchover`, then `BeginAndElect`.
    BeginAndElect {
        leader: NodeIndex,
        rule: PackedSyncRule,
        reports: BallotReports,
    },
    /// `RuleEnd` for the current term, dropping its oldest synchronous replication rule.
    RuleEnd {
        by: NodeIndex,
        /// The number of the rule to keep.
        keep: u8,
    },
    Cutover(CutoverRequest),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum CutoverRequest {
    /// `Start` with this bit set of partners, then `Prepared` for every participant.
    Start {
        partners: u8,
    },
    /// The primary has shut down with this WAL.
    Stopped(Log),
    /// A participant has staged this base.
    Staged(NodeIndex, Log),
    RollBack,
}

/// The variants of `MemberState` that the model uses.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum MembershipState {
    Clone,
    Catchup,
    Voter,
}

/// A compact form of `cluster::ActiveRule`.
#[derive(Clone, Copy, Debug)]
pub struct ActiveRule {
    pub term: u8,
    pub leader: NodeIndex,
    /// The rule's sequence number.
    pub rule_number: u8,
    pub rule: PackedSyncRule,
}

/// The frequently used parts of a cluster state.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The current term.
    pub term: u8,
    /// The current term has no elected primary yet.
    pub revoking: bool,
    /// The current term accepts writes.
    pub open: bool,
    /// The most recently elected primary.
    pub leader: NodeIndex,
    /// The active synchronous replication rules, oldest first.
    pub rules: Vec<ActiveRule>,
    /// The elected primary of each term.
    pub elected: [Option<NodeIndex>; TERMS_MAX],
    pub standing: [MembershipState; NODES_MAX],
    /// No two elections have the same timeline.
    pub timelines_differ: bool,
    pub cutover_step: Option<CutoverStep>,
    /// The participants of the running cutover, as a bit set.
    pub participants: u8,
    /// The first term of the epoch, once it has begun.
    pub epoch: Option<u8>,
    /// The epoch began with a restore.
    pub is_restored: bool,
}

impl Summary {
    /// The WAL with which node `i` next starts its server. An upgrade links the node's own files.
    pub fn next_log(&self, world: &World, i: NodeIndex) -> Log {
        let node = &world.nodes[i as usize];
        match (node.frozen && self.epoch.is_some(), self.is_restored) {
            (false, _) => node.log,
            (true, false) => node.log.staged(),
            (true, true) => world.base,
        }
    }

    /// The newest term that `node` was elected in; 0 if none.
    pub fn last_elected(&self, node: NodeIndex) -> u8 {
        (0..TERMS_MAX as u8).rev().find(|t| self.elected[*t as usize] == Some(node)).unwrap_or(0)
    }

    /// The synchronous replication rules of the current term, oldest first.
    pub fn current_term_rules(&self) -> impl Iterator<Item = &ActiveRule> {
        self.rules.iter().filter(|r| r.term == self.term)
    }
}

/// All cluster states reached so far.
pub struct Store {
    nodes: u8,
    lsn_only: bool,
    relaxed: bool,
    cutover: Option<CutoverKind>,
    states: Vec<ClusterState>,
    summaries: Vec<Summary>,
    numbers: HashMap<Vec<u8>, u32>,
    answers: HashMap<(u32, StoreRequest), Option<u32>, MixBuildHasher>,
    renamed: HashMap<(u32, u8), u32, MixBuildHasher>,
    electable: HashMap<(u32, BallotReports), bool, MixBuildHasher>,
}

impl Store {
    /// Creates state 0, in which n1 is the primary of the open term 1 and all standbys are synchronous.
    pub fn new(bounds: &Bounds, mutation: Option<Mutation>) -> Store {
        let mut store = Store {
            nodes: bounds.nodes,
            lsn_only: mutation == Some(Mutation::LsnOnly),
            relaxed: bounds.relaxed,
            cutover: bounds.cutover,
            states: Vec::new(),
            summaries: Vec::new(),
            numbers: HashMap::new(),
            answers: HashMap::default(),
            renamed: HashMap::default(),
            electable: HashMap::default(),
        };
        let first = store.first(bounds.acks);
        store.number(first);
        store
    }

    pub fn summary(&self, state: u32) -> &Summary {
        &self.summaries[state as usize]
    }

    pub fn len(&self) -> usize {
        self.states.len()
    }

    /// The state after `ask`; `None` if it is refused.
    pub fn apply(&mut self, state: u32, ask: StoreRequest) -> Option<u32> {
        if let Some(known) = self.answers.get(&(state, ask)) {
            return *known;
        }
        let current = &self.states[state as usize];
        let planned = match ask {
            StoreRequest::BeginAndElect { leader, .. } => switchover(current, leader),
            StoreRequest::Begin
            | StoreRequest::Elect { .. }
            | StoreRequest::Opened { .. }
            | StoreRequest::MemberState { .. }
            | StoreRequest::RuleBegin { .. }
            | StoreRequest::Cutover(_)
            | StoreRequest::RuleEnd { .. } => Some(current.clone()),
        };
        let answer = planned.and_then(|s| s.apply(&self.command(&s, ask)?).ok());
        let answer = answer.map(|next| self.number(prepared(next)));
        self.answers.insert((state, ask), answer);
        answer
    }

    /// Whether an election in the next term can succeed with these reports.
    pub fn can_elect_again(&mut self, state: u32, reports: BallotReports) -> bool {
        if let Some(known) = self.electable.get(&(state, reports)) {
            return *known;
        }
        let current = &self.states[state as usize];
        let begun = self.command(current, StoreRequest::Begin).and_then(|c| current.apply(&c).ok());
        let electable = begun.is_some_and(|begun| {
            (0..self.nodes).any(|leader| {
                let ask = StoreRequest::Elect { leader, rule: self.all_but(leader, 1), reports };
                self.command(&begun, ask).is_some_and(|c| begun.apply(&c).is_ok())
            })
        });
        self.electable.insert((state, reports), electable);
        electable
    }

    /// Returns the index of `state` with each node `n` renamed to `names[n]`. `key` identifies the
    /// permutation in the cache.
    pub fn rename(&mut self, state: u32, key: u8, names: &[NodeIndex; NODES_MAX]) -> u32 {
        if let Some(known) = self.renamed.get(&(state, key)) {
            return *known;
        }
        let renamed = self.renamed_state(&self.states[state as usize], names);
        let number = self.number(renamed);
        self.renamed.insert((state, key), number);
        number
    }

    /// The rule `ANY acks` over all nodes except `leader`.
    pub fn all_but(&self, leader: NodeIndex, acks: u8) -> PackedSyncRule {
        PackedSyncRule::new(((1 << self.nodes) - 1) & !(1 << leader), acks)
    }

    fn number(&mut self, mut state: ClusterState) -> u32 {
        clear(&mut state);
        let bytes = postcard::to_vec(&state).expect("a state can be written into memory");
        if let Some(known) = self.numbers.get(&bytes) {
            return *known;
        }
        let number = u32::try_from(self.states.len()).expect("fewer agreed states than worlds");
        self.summaries.push(summary(&state));
        self.states.push(state);
        self.numbers.insert(bytes, number);
        number
    }

    fn command(&self, s: &ClusterState, ask: StoreRequest) -> Option<Command> {
        let term = s.leadership.term;
        let (by, change) = match ask {
            StoreRequest::Begin => {
                let trigger = Trigger::Operator { to: None, accept_loss: Default::default() };
                (0, Change::BeginTerm { term: term.next(), trigger })
            }
            StoreRequest::Elect { leader, rule, reports } => {
                (0, Change::Elect(self.ballot(s, term, leader, rule, &reports)?))
            }
            StoreRequest::BeginAndElect { leader, rule, reports } => {
                (0, Change::BeginAndElect(self.ballot(s, term.next(), leader, rule, &reports)?))
            }
            StoreRequest::MemberState { of, to, attached } => {
                let (member, state, attached) = (member(of), member_state(to), Term(attached.into()));
                (of, Change::SetMemberState { member, state, attached, rebuilt: None })
            }
            StoreRequest::Opened { by, rule_number, switch } => {
                let (timeline, switch_lsn) = (s.election()?.tli, Lsn(switch.into()));
                (
                    by,
                    Change::Opened {
                        term,
                        sysid: s.sysid,
                        timeline,
                        switch_lsn,
                        next_xid: 0,
                        rule_number: rule_number.into(),
                    },
                )
            }
            StoreRequest::RuleBegin { by, rule } => {
                let agreed_by = (0..self.nodes).map(node).collect();
                let from_rule_number = s.newest_rule()?.rule_number;
                (by, Change::RuleBegin { term, from_rule_number, rule: unpack_sync_rule(rule), agreed_by })
            }
            StoreRequest::Cutover(request) => {
                (index_of(s.leadership.leader.as_ref()?), Change::Cutover(self.cutover_change(s, request)?))
            }
            StoreRequest::RuleEnd { by, keep } => {
                let drop = s.current_term_rules().next()?.rule_number;
                (by, Change::RuleEnd { term, keep: keep.into(), drop, lsn: Lsn::ZERO })
            }
        };
        Some(Command { at_ms: 0, by: node(by), change })
    }

    fn cutover_change(&self, s: &ClusterState, request: CutoverRequest) -> Option<CutoverChange> {
        let (term, is_upgrade) = (s.leadership.term, self.cutover? == CutoverKind::Upgrade);
        let point = |log: Log| ShutdownPoint {
            sysid: SYSID + u64::from(is_upgrade && log.has_base()),
            lineage: self.lineage(s, log),
            end: log.position().lsn,
        };
        let update = match request {
            CutoverRequest::Start { partners } => {
                let purpose = if is_upgrade {
                    Purpose::Upgrade(Default::default())
                } else {
                    Purpose::Restore(Default::default())
                };
                let partners = (0..self.nodes).filter(|i| partners >> i & 1 == 1).map(member).collect();
                let plan = CutoverPlan {
                    purpose,
                    source: s.leadership.leader.clone()?,
                    partners,
                    pause_limit_ms: 0,
                };
                return Some(CutoverChange::Start { term, plan: Box::new(plan) });
            }
            CutoverRequest::Stopped(log) => CutoverUpdate::Stopped { term, at: point(log) },
            CutoverRequest::Staged(i, base) => {
                CutoverUpdate::Staged { member: member(i), base: Some(point(base)) }
            }
            CutoverRequest::RollBack => CutoverUpdate::RollBack { why: String::new() },
        };
        Some(CutoverChange::Update { id: s.cutover_operation()?.id, update })
    }

    fn lineage(&self, s: &ClusterState, log: Log) -> Lineage {
        let is_upgraded = self.cutover == Some(CutoverKind::Upgrade) && log.has_base();
        let reserved = s.cutover.as_ref().map(|c| c.timeline).or(s.epoch().map(|e| e.base.lineage.timeline));
        let base = if is_upgraded { Some(INITDB_TIMELINE) } else { reserved };
        let mut lineage = log.lineage(|term| {
            base.filter(|_| term == BASE_TERM).unwrap_or_else(|| timeline_of(&s.elections, term))
        });
        if is_upgraded {
            // The history starts again on timeline 1.
            let old = lineage.ancestors.iter().skip(1).take_while(|b| b.timeline != INITDB_TIMELINE).count();
            lineage.ancestors.drain(..=old);
        }
        lineage
    }

    fn ballot(
        &self,
        s: &ClusterState,
        term: Term,
        leader: NodeIndex,
        rule: PackedSyncRule,
        reports: &BallotReports,
    ) -> Option<Ballot> {
        let all = reports.iter().enumerate().flat_map(|(i, two)| two.iter().map(move |r| (i, r)));
        let said = all.filter(|(_, r)| **r != Report::default());
        let evidence: Vec<Evidence> = said.map(|(i, r)| self.evidence(s, i as NodeIndex, r)).collect();
        let own = evidence.iter().find(|e| e.member == member(leader) && e.promise == term);
        let parent_tli = own?.lineage.timeline;
        Some(Ballot {
            term,
            leader: member(leader),
            evidence,
            rule: unpack_sync_rule(rule),
            parent_tli,
            tli: Timeline(s.tli_next),
        })
    }

    fn evidence(&self, s: &ClusterState, of: NodeIndex, report: &Report) -> Evidence {
        let mut honest = report.log.position();
        if self.cutover.is_some() && report.log.last_term() == BASE_TERM {
            honest.term = Term(0);
        }
        let position = if self.lsn_only { Position::new(Term(1), honest.lsn) } else { honest };
        Evidence {
            member: member(of),
            promise: Term(report.promise.into()),
            resigned: Term(report.resigned.into()),
            position: (report.log.len() > 0).then_some(position),
            lineage: self.lineage(s, report.log),
            time_fenced: false,
        }
    }

    /// Builds the initial state with the commands of a real bootstrap.
    fn first(&self, acks: u8) -> ClusterState {
        let members = (0..self.nodes).map(|i| (node(i), Registration::default())).collect();
        let durability = if self.relaxed { Durability::QuorumRelaxed } else { Durability::Quorum };
        let settings = Settings { acks: acks.into(), durability, ..Settings::default() };
        let mut changes = vec![(
            0,
            Change::Claim {
                cluster: "c".into(),
                settings: Box::new(settings),
                members,
                store: 1,
                rds: None,
                adopts: None,
            },
        )];
        let (term, switch_lsn) = (Term(1), Lsn(FIRST_SWITCH));
        changes.push((
            0,
            Change::Opened {
                term,
                sysid: SYSID,
                timeline: Timeline(2),
                switch_lsn,
                next_xid: 0,
                rule_number: 1,
            },
        ));
        for i in 1..self.nodes {
            let nonce = u64::from(i);
            changes.push((i, Change::Join { node: node(i), addresses: Addresses::default(), nonce }));
            for state in [MemberState::Catchup, MemberState::Voter] {
                changes.push((
                    i,
                    Change::SetMemberState { member: member(i), state, attached: term, rebuilt: None },
                ));
            }
        }
        let rule = unpack_sync_rule(self.all_but(0, acks));
        changes
            .push((0, Change::RuleBegin { term, from_rule_number: 1, rule, agreed_by: Default::default() }));
        changes.push((0, Change::RuleEnd { term, keep: 2, drop: 1, lsn: Lsn(1) }));
        changes.extend(self.cutover.map(|_| (0, Change::Raise { level: LEVEL })));
        let mut state = ClusterState::default();
        for (by, change) in changes {
            let made = state.apply(&Command { at_ms: 0, by: node(by), change });
            state = made.expect("each of these is what a healthy cluster asks for");
        }
        state
    }

    fn renamed_state(&self, s: &ClusterState, names: &[NodeIndex; NODES_MAX]) -> ClusterState {
        let index = |m: &MemberId| names[index_of(m) as usize];
        let rule = |r: &cluster::SyncRule| {
            let standbys = r.standbys().iter().map(|m| member(index(m))).collect();
            cluster::SyncRule::new(standbys, r.acks()).expect("as many standbys as before")
        };
        let mut out = s.clone();
        let old = (0..self.nodes).filter_map(|i| Some((i, s.members.get(&node(i))?.clone())));
        out.members = old.map(|(i, m)| (node(names[i as usize]), m)).collect();
        out.leadership.leader = s.leadership.leader.as_ref().map(|m| member(index(m)));
        for r in &mut out.rules {
            (r.leader, r.rule) = (member(index(&r.leader)), rule(&r.rule));
        }
        if let Some(cutover) = &mut out.cutover {
            cutover.ready = cutover.ready.iter().map(|m| member(index(m))).collect();
        }
        for plan in
            out.cutover.iter_mut().map(|c| &mut c.plan).chain(out.epochs.iter_mut().map(|e| &mut e.plan))
        {
            plan.source = member(index(&plan.source));
            plan.partners = plan.partners.iter().map(|m| member(index(m))).collect();
        }
        for e in &mut out.elections {
            (e.leader, e.rule) = (member(index(&e.leader)), rule(&e.rule));
        }
        out
    }
}

/// Clears the fields that do not affect decisions, including those that would break the symmetry of nodes.
fn clear(state: &mut ClusterState) {
    state.history.clear();
    state.revision = 0;
    state.leadership.since_ms = 0;
    state.leadership.coordinator = None;
    state.operations.retain(|_, operation| operation.outcome.is_none());
    for operation in state.operations.values_mut() {
        (operation.started_by, operation.step_revision) = (node(0), 0);
    }
    for m in state.members.values_mut() {
        (m.raft_id, m.nonce) = (1, 0);
    }
}

fn summary(s: &ClusterState) -> Summary {
    let mut elected = [None; TERMS_MAX];
    for e in &s.elections {
        elected[e.term.0 as usize] = Some(index_of(&e.leader));
    }
    let rules = s.rules.iter().map(|r| ActiveRule {
        term: r.term.0 as u8,
        leader: index_of(&r.leader),
        rule_number: r.rule_number as u8,
        rule: pack_sync_rule(&r.rule),
    });
    let mut timelines: Vec<u32> = s.elections.iter().map(|e| e.tli.0).collect();
    timelines.dedup();
    Summary {
        term: s.leadership.term.0 as u8,
        revoking: s.leadership.phase == Phase::Revoking,
        open: s.leadership.phase == Phase::Open,
        leader: s.leadership.leader.as_ref().map_or(0, index_of),
        rules: rules.collect(),
        elected,
        standing: std::array::from_fn(|i| standing(s, i as NodeIndex)),
        timelines_differ: timelines.len() == s.elections.len(),
        cutover_step: s.cutover_step(),
        participants: s
            .cutover
            .iter()
            .flat_map(|c| c.plan.participants())
            .fold(0, |bits, m| bits | 1 << index_of(m)),
        epoch: s.epoch().map(|epoch| epoch.term.0 as u8),
        is_restored: s.epoch().is_some_and(|epoch| !epoch.plan.purpose.is_upgrade()),
    }
}

fn standing(s: &ClusterState, of: NodeIndex) -> MembershipState {
    match s.members.get(&node(of)).map(|m| &m.state) {
        Some(MemberState::Clone) => MembershipState::Clone,
        Some(MemberState::Catchup) => MembershipState::Catchup,
        // The model never removes, writes off or quarantines a member.
        Some(
            MemberState::Voter
            | MemberState::Registered
            | MemberState::Removed
            | MemberState::Quarantined { .. }
            | MemberState::WrittenOff,
        )
        | None => MembershipState::Voter,
    }
}

fn member_state(standing: MembershipState) -> MemberState {
    match standing {
        MembershipState::Clone => MemberState::Clone,
        MembershipState::Catchup => MemberState::Catchup,
        MembershipState::Voter => MemberState::Voter,
    }
}

/// Completes the step `Prepare` of a cutover, which changes no server.
fn prepared(s: ClusterState) -> ClusterState {
    let Some(cutover) = s.cutover.clone().filter(|_| s.cutover_step() == Some(CutoverStep::Prepare)) else {
        return s;
    };
    cutover.plan.participants().fold(s, |s, member| {
        let update = CutoverUpdate::Prepared { member: member.clone(), base: None };
        let change = Change::Cutover(CutoverChange::Update { id: cutover.id, update });
        s.apply(&Command { at_ms: 0, by: member.node.clone(), change })
            .expect("each participant prepares once")
    })
}

/// Requests a switchover, which `BeginAndElect` requires.
fn switchover(s: &ClusterState, to: NodeIndex) -> Option<ClusterState> {
    let change = Change::Switchover { to: Some(node(to)), at_ms: None, grace_ms: None };
    s.apply(&Command { at_ms: 0, by: node(to), change }).ok()
}

fn node(index: NodeIndex) -> NodeId {
    NodeId::new(&format!("n{}", index + 1)).expect("a letter and a digit")
}

fn member(index: NodeIndex) -> MemberId {
    MemberId::new(node(index), 1)
}

fn index_of(member: &MemberId) -> NodeIndex {
    member.node.as_str().as_bytes()[1] - b'1'
}

fn unpack_sync_rule(rule: PackedSyncRule) -> cluster::SyncRule {
    if rule == PackedSyncRule::LEADER_ONLY {
        return cluster::SyncRule::leader_only();
    }
    let standbys = (0..NODES_MAX as u8).filter(|i| rule.names(*i)).map(member).collect();
    cluster::SyncRule::new(standbys, rule.acks().into())
        .expect("only rules that can be satisfied are asked for")
}

fn pack_sync_rule(rule: &cluster::SyncRule) -> PackedSyncRule {
    if rule.is_leader_only() {
        return PackedSyncRule::LEADER_ONLY;
    }
    PackedSyncRule::new(rule.standbys().iter().fold(0, |bits, m| bits | 1 << index_of(m)), rule.acks() as u8)
}
