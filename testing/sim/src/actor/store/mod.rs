//! A model of the state store: one cluster state, available to any agent that reaches a majority of voters.
//!
//! Commands take time and can be lost, committed commands can go unanswered, updates arrive late, and nothing
//! commits during a Raft election. The `raft` module runs the real Raft code instead.

mod coverage;
mod raft;

use std::sync::Arc;

use cluster::command::{Change, Command};
use cluster::epoch::{CutoverChange, CutoverUpdate, RevertUpdate};
use cluster::{ClusterState, CommandRefusal, NodeId};
use failover::ControllerEvent;

use crate::base::clock::{Micros, ms};
use crate::base::network::HostIndex;
use crate::state::event::SimEvent;
use crate::state::history::ObservedEvent;
use crate::world::World;
use crate::world::point::InjectionPoint;

/// How long an agent waits for the result of a command.
pub(super) const SUBMIT_LIMIT: Micros = ms(2000);
/// How long an agent waits for a linearizable read.
const READ_LIMIT: Micros = ms(1000);
/// The shortest and longest duration of a Raft election.
const GROUP_ELECTION: (Micros, Micros) = (ms(400), ms(1100));

impl World {
    /// Whether the host can reach a majority of the store's voters.
    #[must_use]
    pub(crate) fn reaches_store(&self, at: HostIndex) -> bool {
        let mut voters = 0;
        let mut reached = 0;
        for (name, _) in self.truth.members.iter().filter(|(_, m)| m.votes()) {
            voters += 1;
            if let Some(v) = self.host_indexes.get(name).copied() {
                let host = &self.hosts[v];
                let awake = v == at || (host.up && !host.paused && host.agent.runs && !host.agent.stopped);
                reached += usize::from(awake && self.network.both(at, v));
            }
        }
        (voters == 0 || reached * 2 > voters) && self.hosts[at].up && !self.hosts[at].paused
    }

    /// If the host cannot reach the current Raft leader, makes it the leader after an election delay.
    fn elect_group(&mut self, at: HostIndex) {
        let leader = &self.hosts[self.store.leader];
        if leader.is_awake() && self.network.both(at, self.store.leader) {
            return;
        }
        self.store.leader = at;
        let pause = self.random_duration(GROUP_ELECTION.0, GROUP_ELECTION.1);
        self.store.leaderless_until =
            self.store.leaderless_until.max(self.now + if self.randomized { pause } else { ms(5) });
    }

    /// Sends a command to the store.
    pub(crate) fn submit(&mut self, at: HostIndex, change: Change) {
        self.note(Some(at), || format!("asks {change:?}"));
        if matches!(change, Change::BeginTerm { .. }) {
            let host = &mut self.hosts[at];
            let now = host.clock.local(self.now);
            let since = host.agent.controller.view(now, 0).timers.missing_since;
            host.ghost.asked.extend(since.map(|since| (since, now)));
            // Keep several requests, because one may still be in flight when the next is sent.
            let old = host.ghost.asked.len().saturating_sub(4);
            host.ghost.asked.drain(..old);
        }
        let generation = self.hosts[at].agent.generation;
        if self.store.group.is_some() {
            return self.after(0, SimEvent::RaftSubmit(at, generation, Box::new(change)));
        }
        if !self.reaches_store(at) {
            let answer = ControllerEvent::Submitted(Err("the store did not answer in time".into()));
            let wait = self.random_duration(ms(100), SUBMIT_LIMIT);
            return self.after(wait, SimEvent::Deliver(at, generation, Box::new(answer)));
        }
        self.elect_group(at);
        let way = self.random_duration(ms(2), ms(12));
        let when = self.now.max(self.store.leaderless_until) + way;
        if when > self.now + SUBMIT_LIMIT {
            let answer = ControllerEvent::Submitted(Err("the store did not answer in time".into()));
            return self.after(SUBMIT_LIMIT, SimEvent::Deliver(at, generation, Box::new(answer)));
        }
        self.at(when, SimEvent::Commit(at, generation, Box::new(change)));
    }

    /// Commits a submitted command if its sender can still reach the store.
    pub(crate) fn commit(&mut self, at: HostIndex, generation: u32, change: Change) {
        let lost = ControllerEvent::Submitted(Err("the store did not answer in time".into()));
        if !self.hosts[at].up || !self.reaches_store(at) || self.store.group.is_some() {
            return self.after(ms(1500), SimEvent::Deliver(at, generation, Box::new(lost)));
        }
        let by = self.hosts[at].name.clone();
        let answer = self.ask(&by, change).map_err(|r| r.to_string());
        let silent = self.store.lost_replies > 0 && self.rng.chance(self.store.lost_replies);
        let (delay, event) = match silent {
            true => (SUBMIT_LIMIT, lost),
            false => (self.random_duration(ms(1), ms(6)), ControllerEvent::Submitted(answer)),
        };
        self.after(delay, SimEvent::Deliver(at, generation, Box::new(event)));
    }

    /// Submits a change through the given member, as an operator would.
    pub(crate) fn ask(&mut self, by: &NodeId, change: Change) -> Result<(), CommandRefusal> {
        let at = self.host_indexes.get(by).copied();
        let wall = at.map_or(self.now / 1000, |at| self.hosts[at].clock.wall_ms(self.now));
        let command = Command { at_ms: wall, by: by.clone(), change };
        if self.store.group.is_none() {
            return self.apply_command(&command);
        }
        // Reject invalid commands immediately. Valid ones go through the Raft log.
        if let Err(refused) = self.truth.apply(&command) {
            let kind = kind_of(&command.change);
            self.mark(&format!("apply: {kind} refused: {}", crate::actor::store::coverage::branch(&refused)));
            return Err(refused);
        }
        self.raft_ask(&command);
        Ok(())
    }

    /// Applies a committed command to the cluster state, which may reject it.
    pub(crate) fn apply_command(&mut self, command: &Command) -> Result<(), CommandRefusal> {
        let at = self.host_indexes.get(&command.by).copied();
        let kind = kind_of(&command.change);
        let next = match self.truth.apply(command) {
            Ok(next) => next,
            Err(refused) => {
                self.note(at, || format!("refused: {refused}"));
                self.mark(&format!(
                    "apply: {kind} refused: {}",
                    crate::actor::store::coverage::branch(&refused)
                ));
                return Err(refused);
            }
        };
        self.mark(&format!("apply: {kind} accepted"));
        self.note(at, || {
            next.history.back().map_or(String::new(), |e| format!("agreed: term {} {}", e.term, e.reason))
        });
        let old = std::mem::replace(&mut self.truth, Arc::new(next));
        self.after_commit(&old, command);
        if old.epochs.len() < self.truth.epochs.len() {
            self.counts.epochs += 1;
            self.reach(InjectionPoint { what: "epoch", step: 0 }, at.unwrap_or(0));
        }
        if old.epochs.len() > self.truth.epochs.len() {
            self.reach(InjectionPoint { what: "withdrawn", step: 0 }, at.unwrap_or(0));
        }
        self.reach(InjectionPoint { what: kind, step: 0 }, at.unwrap_or(0));
        Ok(())
    }

    fn after_commit(&mut self, old: &Arc<ClusterState>, command: &Command) {
        self.counts.terms += self.truth.leadership.term.0.saturating_sub(old.leadership.term.0).min(1);
        self.counts.changes += u64::from(matches!(command.change, Change::RuleBegin { .. }));
        self.check_invariants(&ObservedEvent::CommandApplied { old: old.clone(), command: command.clone() });
        if self.store.group.is_some() {
            return;
        }
        for at in 0..self.hosts.len() {
            let late = self.store.late_updates > 0 && self.rng.chance(self.store.late_updates);
            let delay = if late { self.rng.below(ms(1000)) } else { self.random_duration(ms(1), ms(8)) };
            self.after(delay, SimEvent::StateUpdate(at));
        }
    }

    /// Delivers the latest cluster state to an agent, or retries while the agent is unreachable.
    pub(crate) fn deliver_state(&mut self, at: HostIndex) {
        let host = &self.hosts[at];
        if self.store.group.is_some()
            || !host.up
            || host.agent.revision >= self.truth.revision
            || !host.agent.runs
        {
            return;
        }
        if !host.is_awake() || !self.reaches_store(at) {
            return self.after(ms(200), SimEvent::StateUpdate(at));
        }
        let truth = self.truth.clone();
        self.hosts[at].agent.revision = truth.revision;
        self.store.remember(at, truth.clone());
        self.adopt_membership(at, &truth);
        let generation = self.hosts[at].agent.generation;
        self.deliver_to_agent(at, generation, ControllerEvent::State(truth));
    }

    pub(crate) fn begin_read(&mut self, at: HostIndex) {
        let generation = self.hosts[at].agent.generation;
        if self.store.group.is_some() {
            return self.after(0, SimEvent::RaftRead(at, generation));
        }
        // The reply carries the term from the start of the read, which may be stale on arrival.
        let term = self.truth.leadership.term;
        let late = self.store.late_updates > 0 && self.rng.chance(self.store.late_updates);
        let way = if late { self.rng.below(READ_LIMIT) } else { self.random_duration(ms(1), ms(12)) };
        let began = if self.reaches_store(at) { self.now.max(1) } else { 0 };
        if began > 0 {
            self.elect_group(at);
        }
        let when = self.now.max(self.store.leaderless_until) + way;
        self.at(if began == 0 { when + ms(400) } else { when }, SimEvent::Read(at, generation, began, term));
    }
}

/// The name of a command in injection points and coverage marks.
#[must_use]
pub fn kind_of(change: &Change) -> &'static str {
    match change {
        Change::Claim { .. } => "claim",
        Change::BeginTerm { .. } => "begin-term",
        Change::Fetched { .. } => "fetched",
        Change::Elect(_) => "elect",
        Change::BeginAndElect(_) => "begin-and-elect",
        Change::Opened { .. } => "opened",
        Change::RuleBegin { .. } => "rule-begin",
        Change::RuleEnd { .. } => "rule-end",
        Change::Standby(_) => "standby",
        Change::AddMember { .. } => "add-member",
        Change::RemoveMember { .. } => "remove-member",
        Change::Join { .. } => "join",
        Change::Reincarnate { .. } => "reincarnate",
        Change::SetMemberState { .. } => "member-state",
        Change::Reinit { .. } => "reinit",
        Change::Switchover { .. } => "switchover",
        Change::ChooseSwitchoverTarget { .. } => "aim",
        Change::CancelSwitchover { .. } => "cancel-switchover",
        Change::Pause => "pause",
        Change::Resume => "resume",
        Change::SetSettings { .. } => "settings",
        Change::SetTags { .. } => "tags",
        Change::Maintain { .. } => "maintain",
        Change::Restart { .. } | Change::RestartForSlots { .. } => "restart",
        Change::Restarted { .. } => "restarted",
        Change::CancelRestart { .. } => "cancel-restart",
        Change::Reload => "reload",
        Change::Plan { .. } => "plan",
        Change::UnscheduleTask { .. } => "unplan",
        Change::RunScheduledTask { .. } => "carry-out",
        Change::CreateToken { .. } | Change::RevokeToken { .. } => "token",
        Change::AddRouter { .. } | Change::ForgetRouters { .. } => "router",
        Change::Requested { .. } | Change::ClientsDisconnected { .. } => "requested",
        Change::Invite { .. } => "invite",
        Change::Redeem { .. } => "redeem",
        Change::Raise { .. } => "raise",
        Change::Rds { .. } => "rds",
        Change::Contest { .. } => "contest",
        Change::Record(_) => "record",
        Change::Operation(..) => "operation",
        Change::Backup(_) => "backup",
        Change::Cutover(CutoverChange::Start { .. }) => "cutover-start",
        Change::Cutover(CutoverChange::Update { update, .. }) => match update {
            CutoverUpdate::Restored(_) => "restored",
            CutoverUpdate::Confirmed => "confirmed",
            CutoverUpdate::Prepared { .. } => "prepared",
            CutoverUpdate::Stopped { .. } => "stopped",
            CutoverUpdate::Staged { .. } => "staged",
            CutoverUpdate::RollBack { .. } => "rolled-back",
            CutoverUpdate::Finished { .. } => "finished",
            CutoverUpdate::Revert { update: RevertUpdate::Begin { .. }, .. } => "revert",
            CutoverUpdate::Revert { update: RevertUpdate::Retracted { .. }, .. } => "retracted",
            CutoverUpdate::Revert { update: RevertUpdate::Resume, .. } => "resumed",
        },
    }
}
