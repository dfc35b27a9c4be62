//! Operator commands. As in the HTTP API, an agent checks each one before the store validates it.

use std::collections::{BTreeMap, BTreeSet};

use cluster::command::{Change, Kind, Kind as NodeKind, MemberState, Registration, Tags};
use cluster::operation::OperationChange;
use cluster::plan::Task;
use cluster::report::Report;
use cluster::{Durability, NodeId, Settings};
use failover::forecast;
use failover::forecast::{ClusterSnapshot, FailoverRequest, RestartRequest};

use crate::base::network::HostIndex;
use crate::base::syntax::ScenarioLine;
use crate::world::World;

/// A member count that exceeds the cluster's limit.
pub const TOO_MANY_MEMBERS: usize = 100;

/// The change to submit, or the code and message with which the agent rejects the command.
type PrecheckResult = Result<Change, (&'static str, String)>;

/// Runs an operator command through an agent that can reach the store.
///
/// Fails if the line is invalid or there is no such agent. A rejection is stored in `World::refused`.
pub fn ask(world: &mut World, line: &ScenarioLine) -> Result<(), String> {
    let plain = ["losing", "", "durability", "detection", "acks", "restart", "zones", "restore-in-place"];
    let names = !plain.contains(&line.word(1)) && !plain.contains(&line.word(0));
    let named = names.then(|| line.node(1)).transpose()?;
    let must = || named.clone().ok_or("name a node".to_string());
    let awake = |at: &HostIndex| world.hosts[*at].is_awake() && world.reaches_store(*at);
    let removed = |at: &HostIndex| {
        let member = world.truth.members.get(&world.hosts[*at].name);
        member.is_some_and(|m| m.state == MemberState::Removed)
    };
    let mut all: Vec<HostIndex> = (0..world.hosts.len()).filter(awake).collect();
    // Prefer current members, because a removed one receives no reports.
    all.sort_by_key(removed);
    let at = *all.first().ok_or("no agent can reach the store")?;
    let by = world.hosts[at].name.clone();
    let settings = || world.truth.settings.clone();
    let change = match line.word(0) {
        "switchover" => switchover(world, at, named),
        "failover" => failover(world, at, line, named)?,
        "raise-level" => Ok(Change::Raise { level: cluster::state::LEVEL }),
        "pause" => Ok(Change::Pause),
        "resume" => Ok(Change::Resume),
        "cancel" => Ok(Change::CancelSwitchover { why: "an operator thought better of it".into() }),
        "reinit" => Ok(Change::Reinit { node: must()? }),
        "durability" => {
            let durability = durability(line.word(1))?;
            Ok(Change::SetSettings { settings: Box::new(Settings { durability, ..settings() }), from: None })
        }
        "detection" => Ok(detection(settings(), line)?),
        "acks" => {
            let acks = line.word(1).parse().map_err(|_| "acks NUMBER")?;
            Ok(Change::SetSettings { settings: Box::new(Settings { acks, ..settings() }), from: None })
        }
        "maintenance" => maintenance(world, at, must()?, line.word(2) != "off"),
        "restart" => restart(world, at, line),
        "reload" => Ok(Change::Reload),
        "upgrade" | "restore-in-place" | "cancel-cutover" => Ok(cutover(world, at, line)?),
        "zones" => {
            let across_zones = line.word(1) == "on";
            Ok(Change::SetSettings {
                settings: Box::new(Settings { across_zones, ..settings() }),
                from: None,
            })
        }
        "tag" => {
            let node = must()?;
            let old = world.truth.members.get(&node).map(|m| m.tags.clone()).unwrap_or_default();
            Ok(Change::SetTags { node, tags: tags(old, &line.words[2..])? })
        }
        "remove" => Ok(Change::RemoveMember { node: must()? }),
        "add" => return add_member(world, &must()?),
        other => return Err(format!("unknown operator command '{other}'")),
    };
    let judged = change.and_then(|c| world.ask(&by, c).map_err(|e| (e.code(), e.to_string())));
    world.refused = judged.err();
    Ok(())
}

/// Applies words such as `zone=b upstream=n2 no_sync` to `tags`.
fn tags(mut tags: Tags, words: &[String]) -> Result<Tags, String> {
    for word in words {
        let (name, value) = word.split_once('=').unwrap_or((word, "true"));
        match name {
            "zone" => tags.zone = value.to_string(),
            "upstream" if value.is_empty() => tags.upstream = None,
            "upstream" => tags.upstream = Some(NodeId::new(value).map_err(|e| e.to_string())?),
            "no_failover" => tags.no_failover = value == "true",
            "delay_s" => tags.delay_s = value.parse().map_err(|_| format!("'{value}' is not a number"))?,
            "no_sync" => tags.no_sync = value == "true",
            "no_vote" => tags.no_vote = value == "true",
            other => return Err(format!("unknown tag '{other}'")),
        }
    }
    Ok(tags)
}

pub fn durability(word: &str) -> Result<Durability, String> {
    match word {
        "quorum" => Ok(Durability::Quorum),
        "quorum-relaxed" => Ok(Durability::QuorumRelaxed),
        "async" => Ok(Durability::Async),
        other => Err(format!("unknown durability '{other}'")),
    }
}

pub(crate) fn reports(world: &mut World, at: HostIndex) -> BTreeMap<NodeId, (Report, u64)> {
    let host = &mut world.hosts[at];
    let now = host.clock.local(world.now);
    let own = host.agent.controller.next_report(now);
    let view = host.agent.controller.view(now, 0);
    let age = |n: &NodeId| view.silent_ms(n).unwrap_or(u64::MAX);
    let peers = view.peers.iter().map(|(n, h)| (n.clone(), (h.report.clone(), age(n))));
    peers.chain(own.map(|r| (host.name.clone(), (r, 0)))).collect()
}

fn switchover(world: &mut World, at: HostIndex, to: Option<NodeId>) -> PrecheckResult {
    let (state, reports) = (world.seen_by(at).clone(), reports(world, at));
    let snapshot = ClusterSnapshot { state: &state, reports: &reports };
    let by = world.hosts[at].name.clone();
    let found =
        forecast::switchover(snapshot, &by, to.as_ref(), None).map_err(|e| (e.code(), e.to_string()))?;
    world.said = format!("to {found}");
    Ok(Change::Switchover { to, at_ms: None, grace_ms: None })
}

fn cutover(world: &mut World, at: HostIndex, line: &ScenarioLine) -> Result<Change, String> {
    let (state, reports) = (world.seen_by(at).clone(), reports(world, at));
    if line.word(0) == "cancel-cutover" {
        let kind = world.truth.cutover_operation().ok_or("no cutover is running")?.kind;
        return Ok(Change::Operation(kind, OperationChange::Cancel));
    }
    world.plan_cutover(ClusterSnapshot { state: &state, reports: &reports }, line)
}

/// Maintenance of the primary is scheduled as an immediate task, because it needs a switchover first.
fn maintenance(world: &mut World, at: HostIndex, node: NodeId, on: bool) -> PrecheckResult {
    let (state, reports) = (world.seen_by(at).clone(), reports(world, at));
    let snapshot = ClusterSnapshot { state: &state, reports: &reports };
    let moves = on && forecast::maintenance(snapshot, &node).map_err(|e| (e.code(), e.to_string()))?;
    let task = Task::Maintain { node: node.clone(), on };
    Ok(if moves { Change::Plan { at_ms: 0, task } } else { Change::Maintain { node, on } })
}

/// Handles `restart [n1 n2] [leader-first] [anyway]`.
fn restart(world: &mut World, at: HostIndex, line: &ScenarioLine) -> PrecheckResult {
    let says = |word: &str| line.words.iter().any(|w| w == word);
    let nodes = line.words.iter().skip(1).filter(|w| !["leader-first", "anyway"].contains(&w.as_str()));
    let nodes = nodes.filter_map(|n| NodeId::new(n).ok()).collect();
    let order = RestartRequest { nodes, leader_first: says("leader-first"), anyway: says("anyway") };
    let (state, reports) = (world.seen_by(at).clone(), reports(world, at));
    let snapshot = ClusterSnapshot { state: &state, reports: &reports };
    let turns = forecast::restart(snapshot, &world.hosts[at].name, &order);
    turns.map(|t| t.change).map_err(|e| (e.code(), e.to_string()))
}

fn failover(
    world: &mut World,
    at: HostIndex,
    line: &ScenarioLine,
    to: Option<NodeId>,
) -> Result<PrecheckResult, String> {
    let names = line.after("losing").unwrap_or("").split(',').filter(|n| !n.is_empty());
    let leader = world.truth.leadership.leader.as_ref().map_or("", |l| l.node.as_str());
    let dead: Result<BTreeSet<NodeId>, _> =
        names.map(|n| NodeId::new(if n == crate::actor::operator::LEADER { leader } else { n })).collect();
    let accept_loss = dead.map_err(|e| e.to_string())?;
    let (state, reports) = (world.seen_by(at).clone(), reports(world, at));
    let by = world.hosts[at].name.clone();
    let asked = FailoverRequest { by, term: state.leadership.term.next(), to, accept_loss };
    let snapshot = ClusterSnapshot { state: &state, reports: &reports };
    let forecast = forecast::failover(snapshot, &asked);
    Ok(forecast.map_err(|e| (e.code(), e.to_string())).map(|f| {
        world.said = f.to_string();
        asked.change()
    }))
}

fn add_member(world: &mut World, node: &NodeId) -> Result<(), String> {
    let by = world.open_leader().ok_or("there is no primary")?.1;
    let by = world.hosts[by].name.clone();
    let change = Change::AddMember { node: node.clone(), registration: Registration::default() };
    world.ask(&by, change).map_err(|e| e.to_string())?;
    if let Some(at) = world.host_indexes.get(node).copied() {
        world.kill_server(at);
    }
    crate::actor::operator::fresh(world, node, Kind::Data);
    crate::actor::operator::join(world, node)
}

/// Adds members until the store rejects one, and returns that rejection.
pub fn crowd(world: &mut World) -> Option<(&'static str, String)> {
    let by = world.hosts[world.open_leader()?.1].name.clone();
    (0..TOO_MANY_MEMBERS).filter_map(|i| NodeId::new(&format!("x{i}")).ok()).find_map(|node| {
        let change = Change::AddMember { node, registration: Registration::default() };
        world.ask(&by, change).err().map(|e| (e.code(), e.to_string()))
    })
}

/// In a scenario, this name stands for the current or elected primary.
pub const LEADER: &str = "leader";

/// Joins a registered node with an empty disk to the cluster.
pub fn join(world: &mut World, name: &NodeId) -> Result<(), String> {
    let nonce = world.truth.revision + 1;
    if world.store.group.is_some() {
        let at = world.place(name)?;
        world.raft_want_join(at, nonce);
        return Ok(());
    }
    let addresses = cluster::command::Addresses::default();
    let change = cluster::command::Change::Join { node: name.clone(), addresses, nonce };
    world.ask(name, change).map_err(|e| e.to_string())
}

/// Adds a host with an empty disk, replacing any host of the same name.
pub fn fresh(world: &mut World, name: &NodeId, kind: NodeKind) -> HostIndex {
    let at = world.host_indexes.get(name).copied().unwrap_or(world.hosts.len());
    // The store remembers two states for each host, so clear both.
    world.store.remember(at, std::sync::Arc::default());
    world.store.remember(at, std::sync::Arc::default());
    world.raft_wipe(at);
    world.add(name, kind)
}

/// Sets `failure_detection_ms`, and optionally the duration of a read lease.
fn detection(mut settings: Settings, line: &ScenarioLine) -> Result<Change, String> {
    let ms = line.word(1).parse().map_err(|_| "detection MILLISECONDS")?;
    if line.word(2) == "lease" {
        let lease_ms: u64 = line.word(3).parse().map_err(|_| "lease MILLISECONDS")?;
        settings.timing.grant_ms = lease_ms;
        settings.timing.grant_wait_ms = lease_ms + lease_ms / 10;
    }
    settings.set_failure_detection(ms, settings.timing.async_wait_ms).map_err(|e| e.to_string())?;
    Ok(Change::SetSettings { settings: Box::new(settings), from: None })
}
