//! I16 Epoch: an epoch begins with the intended commits on enough disks, and no directory of an earlier epoch is
//! elected or offered for reads (docs/internals/protocol.md, sections 2.7 and 5).

use cluster::command::{Change, Kind, MemberState};
use cluster::epoch::Epoch;
use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{ClusterState, Durability, NodeId, Term};
use route::routes::{LocalStatus, routes};

use crate::base::network::HostIndex;
use crate::base::staging::StagedDirectory;
use crate::base::wal::Record;
use crate::state::history::ObservedEvent;
use crate::state::host::Host;
use crate::world::World;

pub(super) fn check(world: &World, event: &ObservedEvent) -> Option<String> {
    if world.observed.cutover_commands.is_empty() {
        return None;
    }
    match event {
        ObservedEvent::Step => world.hosts.iter().find_map(|host| check_frozen(world, host)),
        ObservedEvent::ReportSent { at, .. } => check_routes(world, *at),
        ObservedEvent::CommandApplied { old, .. } if old.epochs.len() < world.truth.epochs.len() => {
            let epoch = world.truth.epoch()?;
            check_copies(world, epoch).or_else(|| check_first_term(world, old))
        }
        ObservedEvent::CommandApplied { old, .. } if old.epochs.len() > world.truth.epochs.len() => {
            check_withdrawal(world, old.epoch()?)
        }
        ObservedEvent::CommandApplied { command, .. } => match &command.change {
            Change::Elect(ballot) | Change::BeginAndElect(ballot) => {
                check_primary(world, &ballot.leader.node)
            }
            Change::Cutover(_) | Change::Operation(..) => check_duplicates(world),
            _ => None,
        },
        ObservedEvent::Promoted { at, term } if *term >= world.truth.epoch()?.term => {
            check_primary(world, &world.hosts[*at].name)
        }
        ObservedEvent::Ended => check_primary(world, &world.truth.leadership.leader.as_ref()?.node),
        _ => None,
    }
}

/// The directory that the source of `epoch` has staged.
pub(super) fn base_of<'a>(world: &'a World, epoch: &Epoch) -> Option<&'a StagedDirectory> {
    world.hosts[*world.host_indexes.get(&epoch.plan.source.node)?].server.staging.of(epoch.id)
}

fn descends_from(host: &Host, base: &StagedDirectory) -> bool {
    host.server.sysid == base.sysid && base.wal.is_prefix_of(&host.server.wal)
}

fn check_frozen(world: &World, host: &Host) -> Option<String> {
    let id = host.server.staging.frozen?;
    let has_installed = host.server.staging.retraction.is_none()
        && world.observed.epoch_base.as_ref().is_some_and(|b| b.id == id && descends_from(host, b));
    (host.server.runs() || has_installed)
        .then(|| format!("{} is frozen, but runs or has entered the epoch", host.name))
}

/// Every remaining voter has staged the same database, and an upgraded one has all acknowledged commits.
fn check_copies(world: &World, epoch: &Epoch) -> Option<String> {
    let Some(base) = base_of(world, epoch) else { return Some("the source has staged nothing".into()) };
    let is_voter = |host: &&Host| {
        host.kind.keeps_wal()
            && world.truth.members.get(&host.name).is_some_and(|m| m.state == MemberState::Voter)
    };
    let has_copy =
        |host: &Host| host.server.staging.of(epoch.id).is_some_and(|own| own.wal.records == base.wal.records);
    if let Some(host) = world.hosts.iter().filter(is_voter).find(|host| !has_copy(host)) {
        return Some(format!("{} is a voter of the new epoch without a correct copy", host.name));
    }
    let mut required = world.observed.acked.iter().filter(|write| !world.writes[**write as usize].forfeited);
    let lost = required.find(|write| epoch.plan.purpose.is_upgrade() && !base.wal.holds(**write))?;
    Some(format!("the upgrade loses the acknowledged w{lost}"))
}

/// An epoch is withdrawn only if every copy of the new database is frozen and equals the base.
fn check_withdrawal(world: &World, epoch: &Epoch) -> Option<String> {
    let is_in_use = |host: &&Host| {
        let is_untouched =
            host.server.staging.retracted().is_some_and(|base| base.wal.end() == host.server.wal.end());
        host.server.sysid == epoch.base.sysid && !is_untouched
    };
    let host = world.hosts.iter().filter(|host| host.kind == Kind::Data).find(is_in_use)?;
    Some(format!("the epoch is withdrawn although {} has used the new database", host.name))
}

fn check_first_term(world: &World, old: &ClusterState) -> Option<String> {
    let first = &world.truth.newest_rule()?.rule;
    if old.settings.durability != Durability::Async && old.rules.iter().any(|r| r.rule.acks() > first.acks())
    {
        return Some(format!("the epoch begins under the weaker rule {first}"));
    }
    (old.leadership.phase != Phase::Open).then(|| "the epoch begins during an election".into())
}

/// A primary descends from the epoch's base. Of the commits before a restore, it has exactly those up to the target.
fn check_primary(world: &World, node: &NodeId) -> Option<String> {
    let (epoch, host) = (world.truth.epoch()?, &world.hosts[*world.host_indexes.get(node)?]);
    let base = world.observed.epoch_base.as_ref()?;
    if !descends_from(host, base) {
        return Some(format!("{node} leads with a directory of an earlier epoch"));
    }
    let target = world.repository.target_of(&epoch.plan.purpose)?.records.iter().filter_map(Record::commits);
    let commits = host.server.wal.records.iter().filter_map(Record::commits);
    let kept = commits.filter(|write| match world.writes[*write as usize].ran_in {
        // A server that a user has promoted has no term.
        Term(0) => base.wal.holds(*write),
        term => term < epoch.term,
    });
    kept.ne(target).then(|| format!("{node} does not have exactly the commits up to the restore's target"))
}

fn check_duplicates(world: &World) -> Option<String> {
    let again = world.observed.cutover_commands.iter().find(|command| world.truth.apply(command).is_ok())?;
    Some(format!("a delayed duplicate of {:?} would be accepted", again.change))
}

/// An agent that knows of the epoch routes no read to a standby with abandoned data.
fn check_routes(world: &World, at: HostIndex) -> Option<String> {
    let (base, agent) = (world.observed.epoch_base.as_ref()?, &world.hosts[at]);
    let view = agent.agent.controller.view(agent.clock.local(world.now), 0);
    view.state.epoch().filter(|epoch| epoch.id == base.id)?;
    let is_abandoned = |host: &&Host| {
        let last_pair = host.server.wal.records.iter().zip(&base.wal.records).next_back();
        host.server.state == ServerState::Standby
            && (host.server.sysid != base.sysid || last_pair.is_some_and(|(own, new)| own != new))
    };
    let offered = world.hosts.iter().filter(is_abandoned).find(|host| {
        let age = |node| view.silent_ms(node).unwrap_or(u64::MAX);
        let reports = view.peers.iter().map(|(node, peer)| (node.clone(), (peer.report.clone(), age(node))));
        let members = routes(view.state, &reports.collect(), &agent.name, LocalStatus::default()).members;
        members.iter().any(|member| member.name == host.name && member.streaming && !member.maintenance)
    })?;
    Some(format!("{} routes reads to {}, which is in an earlier epoch", agent.name, offered.name))
}
