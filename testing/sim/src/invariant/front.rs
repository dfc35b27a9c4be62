//! The guarantees for applications that use a proxy (docs/internals/protocol.md, section 6).
//!
//! The checks compare the responses from `route::Session` with the WAL. Successful writes are also subject to
//! the `AckDurable` invariant.

use std::collections::BTreeSet;

use cluster::command::Change;

use crate::base::clock::{Micros, ms};
use crate::base::network::HostIndex;
use crate::base::wal::Record;
use crate::state::front::op::{Op, OpKind, OpResult, SendKind, UNKNOWN};
use crate::state::history::ObservedEvent;
use crate::world::World;

/// The failures that an application may legitimately see.
const CODES: [&str; 6] = ["40001", UNKNOWN, "57014", "57P03", "53300", "ROLLBACK"];
/// The longest allowed wait for a server connection: `HOLD_LIMIT` plus two proxy ticks.
const HELD_MAX: Micros = ms(8000) + 2 * ms(100);
/// The longest that an operation may remain unanswered at the end of a scenario.
const ANSWER_TIME_MAX: Micros = ms(2500);

fn op_name(world: &World, op: usize) -> String {
    let o = &world.front.ops[op];
    format!(
        "op {op} ({:?} of app {} at {})",
        o.kind, o.app, world.front.proxies[world.front.apps[o.app].proxy].name
    )
}

/// A write that is reported as successful has committed on some server.
pub(super) fn done(world: &World, event: &ObservedEvent) -> Option<String> {
    let ObservedEvent::OpResult { op } = event else { return None };
    let o = &world.front.ops[*op];
    if !o.is_done() || o.kind == OpKind::Read {
        return None;
    }
    let committed = o.runs.iter().any(|w| world.writes[*w as usize].place.0 > 0);
    (o.kind == OpKind::Rollback || !committed)
        .then(|| format!("{} was told that it is done, and nothing has committed", op_name(world, *op)))
}

/// A write that was rejected or rolled back is not committed on the current or any later primary.
pub(super) fn refused(world: &World, event: &ObservedEvent) -> Option<String> {
    let at = leader_at(world, event)?;
    let committed = committed_in(world, at);
    let risen = world
        .front
        .ops
        .iter()
        .position(|o| o.is_refused() && o.runs.iter().any(|w| committed.contains(w)))?;
    let told = &world.front.ops[risen].told;
    Some(format!("{} was told {told:?}, and {} has it", op_name(world, risen), world.hosts[at].name))
}

/// How often a proxy tries to confirm a commit whose wait for standbys was canceled.
const CONFIRMATIONS_MAX: u32 = 5;

/// An outcome is reported as unknown only if the operation was interrupted and could not be resolved.
pub(super) fn unknown(world: &World, event: &ObservedEvent) -> Option<String> {
    let ObservedEvent::OpResult { op } = event else { return None };
    let o = &world.front.ops[*op];
    if !matches!(&o.told, Some((OpResult::Failed(code), _)) if code == UNKNOWN) {
        return None;
    }
    let rules = world.front.proxies[world.front.apps[o.app].proxy].rules;
    let asks = match o.kind {
        OpKind::Single | OpKind::Prepared => rules.settle_autocommit,
        // The proxy cannot query the transaction ID in the middle of a pipeline.
        OpKind::Pipeline => false,
        OpKind::Block | OpKind::Rollback | OpKind::Read => rules.settle_commits,
    };
    let why = o.loss.unresolved.is_some() || o.loss.xid_missing || !asks;
    let lost = o.loss.lost && why && !matches!(o.kind, OpKind::Read | OpKind::Rollback);
    // A canceled commit wait cannot be resolved in the middle of a pipeline either.
    let confirmations = if o.kind == OpKind::Pipeline { 0 } else { CONFIRMATIONS_MAX };
    let fair = lost || o.canceled_waits > confirmations;
    (!fair).then(|| format!("{} was told that nobody knows: {:?}", op_name(world, *op), o.loss))
}

/// No WAL contains two commits of the same operation.
pub(super) fn once(world: &World, event: &ObservedEvent) -> Option<String> {
    let (at, ops) = match event {
        ObservedEvent::Committed { at, op } => (*at, *op..*op + 1),
        _ => (leader_at(world, event)?, 0..world.front.ops.len()),
    };
    let many = |o: &Op| o.runs.len() > 1;
    if !world.front.ops[ops.clone()].iter().any(many) {
        return None;
    }
    let committed = committed_in(world, at);
    let twice = ops.into_iter().find(|op| {
        let runs = &world.front.ops[*op].runs;
        runs.iter().filter(|w| committed.contains(*w)).count() > 1
    })?;
    Some(format!(
        "{} is there twice on {}: {:?}",
        op_name(world, twice),
        world.hosts[at].name,
        world.front.ops[twice].runs
    ))
}

/// A proxy starts transactions only on the newest primary that it knows, and not during a switchover. It
/// forwards no client message in a term that it knows has ended, and sends nothing to an old primary once it
/// knows the new one.
pub(super) fn sent(world: &World, event: &ObservedEvent) -> Option<String> {
    let ObservedEvent::Sent { app, to, term, sends } = event else { return None };
    let p = &world.front.proxies[world.front.apps[*app].proxy];
    let leads = p.merged.leader.as_ref().and_then(|l| world.host_indexes.get(&l.name).copied());
    let held = *sends == SendKind::First && (leads != Some(*to) || p.merged.handing_over);
    let over = *sends != SendKind::Ours && p.merged.term != term.0;
    let old = over || leads.is_some() && leads != Some(*to);
    (held || old).then(|| {
        format!(
            "{} sends app {app}'s to {} in term {term}, and knows term {} with leader {:?}, handing over {}",
            p.name,
            world.hosts[*to].name,
            p.merged.term,
            p.merged.leader.as_ref().map(|l| &l.name),
            p.merged.handing_over
        )
    })
}

/// The proxy never closes a session or returns an unexpected error.
pub(super) fn stays(world: &World, event: &ObservedEvent) -> Option<String> {
    let ObservedEvent::OpResult { op } = event else { return None };
    let told = &world.front.ops[*op].told.as_ref()?.0;
    let fair = match told {
        OpResult::Done | OpResult::Lost => true,
        OpResult::Failed(code) => CODES.contains(&code.as_str()) || code == "53100",
        OpResult::Closed => false,
    };
    (!fair).then(|| format!("{} was told {told:?}", op_name(world, *op)))
}

/// No client waits for a connection beyond the timeout, and every operation finishes after the faults end.
pub(super) fn held(world: &World, event: &ObservedEvent) -> Option<String> {
    match event {
        ObservedEvent::Step => {
            let late = |p: &&crate::state::front::proxy::Proxy| {
                p.home.is_none() && p.queue.front().is_some_and(|w| world.now > w.since + HELD_MAX)
            };
            let p = world.front.proxies.iter().find(late)?;
            Some(format!("{} holds a statement for longer than it may", p.name))
        }
        ObservedEvent::Ended => {
            let stuck = |o: &&Op| o.told.is_none() && world.now > o.since + ANSWER_TIME_MAX;
            let op = world.front.ops.iter().position(|o| stuck(&o))?;
            let app = &world.front.apps[world.front.ops[op].app];
            Some(format!("{} has no answer: {}", op_name(world, op), app.waits_for()))
        }
        _ => None,
    }
}

/// The primary whose WAL is checked, when a term opens or the scenario ends.
fn leader_at(world: &World, event: &ObservedEvent) -> Option<HostIndex> {
    if world.front.ops.is_empty() {
        return None;
    }
    let node = match event {
        ObservedEvent::CommandApplied { command, .. } if matches!(command.change, Change::Opened { .. }) => {
            &command.by
        }
        ObservedEvent::Ended => &world.truth.leadership.leader.as_ref()?.node,
        _ => return None,
    };
    world.host_indexes.get(node).copied()
}

fn committed_in(world: &World, at: HostIndex) -> BTreeSet<u32> {
    world.hosts[at].server.wal.records.iter().filter_map(Record::commits).collect()
}
