//! A superuser promotes a standby: `promote n2`.
//!
//! `intervene n2` does so in any phase, and also starts a stopped server for the purpose and stops it again.
//! `intervene n2 commit` then commits a write without waiting for any standby.

use cluster::command::MemberState;
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{Action, Term, Timeline};

use super::{Fault, host_at};
use crate::base::network::HostIndex;
use crate::base::syntax::ScenarioLine;
use crate::state::client::WriteOutcome;
use crate::world::World;

pub(super) const FAULT: Fault = Fault {
    name: "user-promote",
    verbs: &["promote", "intervene"],
    draw: |_, topology| topology.promoted.as_ref().map(|node| format!("promote {node}")),
    act: |world, line| Some(act(world, line)),
};

fn act(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let at = host_at(world, line, 1)?;
    let host = &world.hosts[at];
    if host.paused || !host.server.senders.is_empty() {
        return Ok(());
    }
    let is_running = host.server.state == ServerState::Standby;
    if line.word(0) == "promote" {
        if is_running && !world.truth.is_led_by(&host.name) && world.truth.leadership.phase == Phase::Open {
            promote(world, at);
        }
        return Ok(());
    }
    if !(is_running || host.server.state == ServerState::Down) || !is_settled(world, at) {
        return Ok(());
    }
    promote(world, at);
    if line.word(2) == "commit" {
        commit(world, at);
    }
    if !is_running {
        world.kill_server(at);
    }
    Ok(())
}

/// Whether the member has a whole copy that its agent is neither replacing nor promoting.
fn is_settled(world: &World, at: HostIndex) -> bool {
    let host = &world.hosts[at];
    let action = host.agent.running.as_ref().map(|running| &running.action);
    let is_busy =
        matches!(action, Some(Action::Rewind { .. } | Action::Clone { .. } | Action::Promote { .. }));
    let is_voter =
        world.truth.members.get(&host.name).is_some_and(|m| m.state == MemberState::Voter && !m.reinit);
    let is_whole =
        host.promises.rebuilding.is_none() && host.server.wal.written.is_none() && host.server.sysid != 0;
    host.up && is_voter && is_whole && !is_busy
}

fn promote(world: &mut World, at: HostIndex) {
    world.end_receiver(at);
    world.next_record += 1;
    let id = world.next_record;
    let s = &mut world.hosts[at].server;
    // PostgreSQL takes the first timeline without a history file. If the agent has prepared a promotion, that is the
    // reserved timeline.
    let (next, term) = s.reserved.unwrap_or((Timeline(s.wal.lineage.timeline.0 + 1), Term(0)));
    s.promote(next, id);
    (s.by_user, s.signal_file) = (term == Term(0), true);
    world.hosts[at].ghost.leads = term;
    world.observed.may_need_operator = true;
    world.probe_soon(at);
}

fn commit(world: &mut World, at: HostIndex) {
    let write = world.new_write();
    world.writes[write as usize].outcome = WriteOutcome::Acked;
    world.named.insert("manual".into(), write);
    world.next_record += 1;
    let host = &mut world.hosts[at];
    host.server.wal.append(world.next_record, Some(write));
    host.server.wal.sync();
    host.ghost.manual_commit = Some((host.server.wal.records.len(), world.next_record));
}
