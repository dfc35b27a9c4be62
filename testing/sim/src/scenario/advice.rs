//! An operator who runs the commands that `tanist status` names, until it names none: `obey`.

use std::time::Duration;

use cluster::NodeId;
use cluster::command::{Kind, Member, MemberState};
use cluster::manual_promotion::QUARANTINE_PREFIX;
use cluster::state::Phase;
use failover::forecast::{self, ClusterSnapshot};

use crate::actor::operator::{ask, reports};
use crate::base::syntax::parse;
use crate::world::World;

/// The operator looks at the status this often, and at most this many times.
const INTERVAL: Duration = Duration::from_secs(6);
const LOOKS_MAX: u32 = 20;

pub(super) fn obey(world: &mut World) {
    if has_excluded_candidate(world) {
        // Unlike real agents, the simulated ones do not raise the level by themselves.
        let _ = ask(world, &parse("raise-level")[0]);
    } else if !world.observed.may_need_operator {
        return;
    }
    for _ in 0..LOOKS_MAX {
        world.run_for(INTERVAL);
        let advised = advised(world);
        let Some(line) = advised.as_deref().map(parse).and_then(|lines| lines.into_iter().next()) else {
            if world.is_serving() || (!world.load && world.open_leader().is_some()) {
                return;
            }
            continue;
        };
        world.mark(&format!("advice: {}", line.word(0)));
        world.note(None, || format!("! as advised: {}", line.words.join(" ")));
        // The next look repeats a command that could not reach the store.
        let _ = ask(world, &line);
    }
}

/// Whether an election is under way in which a member can be promoted only on request.
fn has_excluded_candidate(world: &World) -> bool {
    let is_excluded = |m: &Member| m.kind == Kind::Data && m.has_membership() && (m.leaving || !m.leads());
    world.truth.leadership.phase == Phase::Revoking && world.truth.members.values().any(is_excluded)
}

/// Whether the member's data directory holds the database of its snapshot, and that is not the cluster's.
fn has_foreign_snapshot(world: &World, node: &NodeId) -> bool {
    let Ok(at) = world.place(node) else { return false };
    let host = &world.hosts[at];
    let sysid = host.server.sysid;
    sysid != world.truth.sysid && host.snapshot.as_ref().is_some_and(|copy| copy.sysid == sysid)
}

/// One of the advised commands, as a scenario line.
fn advised(world: &mut World) -> Option<String> {
    let is_member =
        |at: &usize| world.truth.members.get(&world.hosts[*at].name).is_some_and(|m| m.has_membership());
    let at = (0..world.hosts.len()).filter(is_member).find(|at| world.hosts[*at].is_awake())?;
    let (state, reports) = (world.seen_by(at).clone(), reports(world, at));
    let snapshot = ClusterSnapshot { state: &state, reports: &reports };
    let problems = forecast::obstacles(snapshot);
    if problems.iter().any(|problem| problem.code == "TAN0468") {
        // The operator removes the cause of the failed promotions.
        world.hosts.iter_mut().for_each(|host| host.server.defect = None);
    }
    let quoted = problems.iter().flat_map(|problem| problem.advice.split('\''));
    let mut commands: Vec<String> = quoted
        .filter_map(|text| text.strip_prefix("tanist failover"))
        .map(|flags| format!("failover{}", flags.replace(" --to", "").replace("--accept-loss", "losing")))
        .collect();
    for (node, member) in &state.members {
        let MemberState::Quarantined { why } = &member.state else { continue };
        let is_expected = why.contains(QUARANTINE_PREFIX) || has_foreign_snapshot(world, node);
        if is_expected && !member.reinit && forecast::reinit(snapshot, &world.hosts[at].name, node).is_ok() {
            commands.push(format!("reinit {node}"));
        }
    }
    if commands.is_empty() {
        return None;
    }
    let choice = if world.randomized { world.rng.below(commands.len() as u64) as usize } else { 0 };
    Some(commands.swap_remove(choice))
}
