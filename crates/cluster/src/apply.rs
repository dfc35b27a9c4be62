//! `ClusterState::apply`, which validates and applies every change of the cluster state.
//!
//! It runs on every member for each committed Raft entry, or before the compare-and-swap in etcd. It must
//! therefore be a pure function of the state and the command, and must refuse instead of panicking.

mod backup;
mod cutover;
mod election;
mod eligibility;
mod invitation;
mod member_parameters;
mod members;
mod new_store;
mod operation_record;
mod operations;
mod operator;
mod plans;
mod rds;
mod routers;
mod standby_cluster;
mod sync_rule;
mod tokens;
mod trigger;
mod trim;

use crate::backup::BackupSettings;
use crate::command::{Change, Command, StandbyChange};
use crate::fleet::Fleet;
use crate::history::HistoryEvent;
use crate::history::reason::Reason;
use crate::refused::CommandRefusal;
use crate::state::{ClusterState, FIRST_LEVEL, HISTORY_MAX};
use crate::types::{NodeId, Timeline};

impl ClusterState {
    /// Returns the state after `command`, or the reason why the command is refused.
    pub fn apply(&self, command: &Command) -> Result<Self, CommandRefusal> {
        let mut next = self.clone();
        let claims =
            matches!(command.change, Change::Claim { .. } | Change::Standby(StandbyChange::Begin { .. }));
        if !claims && !self.exists() {
            return Err(CommandRefusal::NoCluster);
        }
        if let Some(rival) = self.contested {
            return Err(CommandRefusal::Contested { own: self.store, rival });
        }
        if self.rds.is_some() && !rds::admits(&command.change) {
            return Err(CommandRefusal::OverRds);
        }
        let (level, agreed) = (command.change.level(), self.level.max(FIRST_LEVEL));
        if !claims && level > agreed {
            return Err(CommandRefusal::TooNew { level, agreed });
        }
        next.revision = self.revision.saturating_add(1);
        next.change(command)?;
        cutover::follow_leadership(&mut next, command, self.leadership.term);
        // A standby that is promoted can no longer copy slots, and its restart would be a switchover.
        if next.leadership.term != self.leadership.term {
            operations::withdraw_restart_for_slots(&mut next);
        }
        member_parameters::drop_removed(&mut next);
        Ok(next)
    }

    fn change(&mut self, c: &Command) -> Result<(), CommandRefusal> {
        standby_cluster::admit(self, &c.change)?;
        cutover::admit(self, &c.change)?;
        self.admitted_change(c)
    }

    fn admitted_change(&mut self, c: &Command) -> Result<(), CommandRefusal> {
        match &c.change {
            Change::Claim { cluster, settings, members, store, adopts, rds } => {
                members::claim(self, c, cluster, settings, members, *store)?;
                self.start_cluster(c, rds.as_deref(), *adopts)
            }
            Change::Rds { revision, step } => rds::step(self, c, *revision, step),
            Change::BeginTerm { term, trigger } => election::begin(self, c, *term, trigger),
            Change::Fetched { term, node, to } => election::fetched(self, *term, node, *to),
            Change::Elect(ballot) => election::elect(self, c, ballot, false),
            Change::BeginAndElect(ballot) => election::begin_and_elect(self, c, ballot),
            Change::Opened { .. } => election::opened(self, c),
            Change::RuleBegin { term, from_rule_number, rule, agreed_by } => {
                sync_rule::begin(self, c, *term, *from_rule_number, rule, agreed_by)
            }
            Change::RuleEnd { term, keep, drop, lsn } => sync_rule::end(self, c, *term, *keep, *drop, *lsn),
            Change::Standby(step) => standby_cluster::step(self, c, step),
            Change::AddMember { node, registration } => members::add(self, c, node, registration),
            Change::RemoveMember { node } => members::remove(self, c, node),
            Change::Join { node, addresses, nonce } => members::join(self, c, node, addresses, *nonce),
            Change::Reincarnate { member } => members::reincarnate(self, c, member),
            Change::SetMemberState { member, state, attached, rebuilt } => {
                members::set_state(self, c, member, state, *attached, *rebuilt)
            }
            Change::Reinit { node } => members::reinit(self, c, node),
            Change::Switchover { to, at_ms, grace_ms } => {
                operator::switchover(self, c, to.as_ref(), *at_ms, *grace_ms)
            }
            Change::ChooseSwitchoverTarget { to } => operator::aim(self, c, to),
            Change::CancelSwitchover { why } => operator::cancel(self, c, why),
            Change::Pause => operator::pause(self, c, true),
            Change::Resume => operator::pause(self, c, false),
            Change::SetSettings { settings, from } => {
                operator::settings(self, c, &member_parameters::admit(self, settings)?, *from)
            }
            Change::SetTags { node, tags } => operations::set_tags(self, c, node, tags),
            Change::Maintain { node, on } => operations::maintain(self, c, node, *on),
            Change::Restart { servers, leader_first, anyway } => {
                operations::restart(self, c, servers, *leader_first, *anyway)
            }
            Change::RestartForSlots { node, pid } => operations::restart_for_slots(self, c, node, *pid),
            Change::Restarted { member } => operations::restarted(self, c, member),
            Change::CancelRestart { why } => operations::cancel_restart(self, c, why.as_deref()),
            Change::Reload => operations::reload(self, c),
            Change::Plan { at_ms, task } => plans::plan(self, c, *at_ms, task),
            Change::UnscheduleTask { id, outcome } => plans::unplan(self, c, *id, outcome.as_deref()),
            Change::RunScheduledTask { id, change } => plans::carry_out(self, c, *id, change),
            Change::CreateToken { name, token } => tokens::create(self, c, name, token),
            Change::RevokeToken { name } => tokens::revoke(self, c, name),
            Change::AddRouter { name, kind } => routers::add(self, name, kind),
            Change::ForgetRouters { name } => routers::forget(self, name),
            Change::ClientsDisconnected { filter, count } => self.note_disconnection(c, filter, *count),
            Change::Requested { requester, change } => self.requested(c, requester, change),
            Change::Invite { node, ticket } => invitation::invite(self, c, node, ticket),
            Change::Redeem { node, sha256, addresses } => {
                invitation::redeem(self, c, node, sha256, addresses)
            }
            Change::Raise { level } => operations::raise(self, c, *level),
            Change::Contest { rival } => operations::contest(self, c, *rival),
            Change::Record(incident) => operations::record(self, c, incident),
            Change::Cutover(change) => cutover::change(self, c, change),
            Change::Operation(kind, change) if kind.is_cutover() => cutover::cancel(self, c, *kind, change),
            Change::Operation(kind, change) => operation_record::change(self, c, *kind, change),
            Change::Backup(change) => backup::step(self, c, change),
        }
    }

    /// Completes a claim: takes over the RDS instances, or makes the claimer the first primary.
    fn start_cluster(
        &mut self,
        c: &Command,
        fleet: Option<&Fleet>,
        adopts: Option<Timeline>,
    ) -> Result<(), CommandRefusal> {
        backup::follow_settings(self, c, &BackupSettings::default());
        if let Some(fleet) = fleet {
            return rds::claim(self, c, fleet);
        }
        members::elect_claimer(self, c)?;
        members::reserve_first_timeline(self, adopts)
    }

    fn requested(&mut self, c: &Command, requester: &str, change: &Change) -> Result<(), CommandRefusal> {
        self.change(&Command { at_ms: c.at_ms, by: c.by.clone(), change: change.clone() })?;
        for event in self.history.iter_mut().rev().take_while(|event| event.revision == self.revision) {
            event.requester = Some(requester.into());
        }
        Ok(())
    }

    fn note_disconnection(&mut self, c: &Command, filter: &str, count: u64) -> Result<(), CommandRefusal> {
        let reason = Reason::ClientsDisconnected { filter: filter.into(), count };
        if self.history.iter().any(|event| event.at_ms == c.at_ms && event.reason == reason) {
            return Err(CommandRefusal::NothingToDo("the request was already applied".into()));
        }
        self.note(c, reason);
        Ok(())
    }

    fn note(&mut self, c: &Command, reason: Reason) {
        self.record(c.at_ms, &c.by, reason);
    }

    /// Appends an event to the history, dropping the oldest if the history is full.
    pub(crate) fn record(&mut self, at_ms: u64, by: &NodeId, reason: Reason) {
        while self.history.len() >= HISTORY_MAX {
            self.history.pop_front();
        }
        let (revision, term, by) = (self.revision, self.leadership.term, by.clone());
        self.history.push_back(HistoryEvent { requester: None, at_ms, revision, term, by, reason });
    }
}
