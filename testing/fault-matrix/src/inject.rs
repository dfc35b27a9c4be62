//! Starts a cell's fault, holds it for its duration and ends it.

use std::time::{Duration, Instant};

use api::Status;
use cluster::Durability;
use drill::server::ConnectTarget;
use playground::PlaygroundError;
use playground::clock;
use playground::layout::PlannedNode;
use tokio::task::block_in_place;

use crate::availability;
use crate::cell::{Cell, Fault, ProcessFault, TargetRole};
use crate::fault::clock::HostClock;
use crate::fault::link::Direction;
use crate::fault::process::{FreezeFault, ProcessTarget};
use crate::fault::volume::{Volume, VolumeFault};
use crate::fault::{disk, link, power, process, wal};
use crate::harness::Harness;

/// The delay before a killed guard is restarted, as a service manager would do.
const RESTART: Duration = Duration::from_secs(1);
/// Writes 60 MB of WAL, so that the server needs new segments on the full disk.
const WRITE_WAL: &str =
    "SELECT count(pg_logical_emit_message(false, 'x', repeat('y', 1000000))) FROM generate_series(1, 60)";
const WRITE_WAL_LIMIT: Duration = Duration::from_secs(4);

/// A second failure needs a fault that lasts long enough to be noticed, and a promise for some seconds.
const PROMISE_FAULT_MIN: Duration = Duration::from_secs(8);
const PROMISE_SECONDS: u32 = 3;

/// The contents of the WAL record that is damaged.
const MARKER: &str = "to be damaged";
/// How long the load commits before and after that record.
const AROUND_MARKER: Duration = Duration::from_millis(300);

/// The target of a fault, and the resources prepared for it.
pub struct Victim {
    /// Ignored if the fault affects all nodes.
    pub node: PlannedNode,
    others: Vec<PlannedNode>,
    leader: PlannedNode,
    clock: Option<HostClock>,
}

/// Keeps a fault active until it is dropped.
#[allow(dead_code)] // held, not read
enum ActiveFault {
    Frozen(FreezeFault),
    Cut(link::PartitionFault),
    Full(disk::DiskFullFault),
    Hung(disk::DiskHangFault),
    /// The drop order matters: the disk resumes before the network does.
    HungIsolated(disk::DiskHangFault, link::PartitionFault),
    Nothing,
}

/// Chooses the target node. For a clock fault, restarts it with a fake clock first.
pub async fn victim(harness: &Harness, cell: &Cell) -> Result<Victim, PlaygroundError> {
    let mut ready = None;
    if let Fault::Clock(_) = cell.fault {
        let (_, standbys) = harness.roles().await?;
        let node = standbys.first().cloned().ok_or_else(|| PlaygroundError::NoNode("standby".into()))?;
        let file = harness.stage.plan.dir.join(format!("{}.clock", node.name));
        let clock = HostClock::new(&file)?;
        block_in_place(|| harness.stage.stop(&node));
        harness.stage.start_with(&node, &clock.environment())?;
        if cell.role == TargetRole::Leader {
            harness.hand_over_to(&node).await?;
        }
        ready = Some((clock, node));
    }
    let (leader, standbys) = harness.roles().await?;
    let first = standbys.first().cloned().ok_or_else(|| PlaygroundError::NoNode("standby".into()))?;
    let by_role = if cell.role == TargetRole::Standby { first } else { leader.clone() };
    let (clock, node) = ready.map_or((None, by_role), |(clock, node)| (Some(clock), node));
    let all = harness.stage.plan.data_nodes();
    let others = all.filter(|n| n.name != node.name).cloned().collect();
    Ok(Victim { node, others, leader, clock })
}

/// Injects the fault for its duration, and returns its start and end times.
pub async fn inject(harness: &Harness, cell: &Cell, victim: &Victim) -> Result<(Instant, Instant), String> {
    let words = |e: PlaygroundError| e.to_string();
    // If the primary has already changed, the fault could hit the wrong role and still pass.
    let primary = harness.stage.status().await.and_then(|status| status.leader);
    if primary.as_deref().is_some_and(|name| name != victim.leader.name.as_str()) {
        return Err("the primary changed before the fault".into());
    }
    // The workloads do not connect to standbys, so open a session whose backend can be the target.
    let session = match (cell.fault, cell.role) {
        (Fault::Process(ProcessTarget::Backend, _), TargetRole::Standby) => {
            reader(harness, &victim.node).await
        }
        _ => None,
    };
    let held =
        if cell.fault == Fault::DamagedWal { write_marker(harness, cell, victim).await? } else { None };
    let began = Instant::now();
    let active = block_in_place(|| begin(harness, cell, victim))?;
    if let Fault::DiskFull | Fault::Volume(Volume::Wal, VolumeFault::Full) = cell.fault {
        write_wal(harness, &victim.leader).await;
    }
    tokio::time::sleep(cell.fault.lasts().saturating_sub(began.elapsed())).await;
    if let Some(clock) = &victim.clock {
        rejoin_standby(harness, victim, clock).await.map_err(|e| format!("while the clocks differ: {e}"))?;
        check_clocks_differ(harness, victim).await?;
    }
    let tests_promise = harness.second_failure && cell.fault.lasts() >= PROMISE_FAULT_MIN;
    let promise = if tests_promise { fail_primary_if_promised(harness).await } else { Ok(()) };
    block_in_place(|| drop((active, held)));
    match cell.fault {
        // This fails harmlessly unless the victim is still a running standby.
        Fault::DamagedWal => drop(run_sql(harness, &victim.node, "SELECT pg_wal_replay_resume()").await),
        Fault::CutOff => crate::fault::heal(&harness.stage, &victim.node).map_err(words)?,
        Fault::Clock(_) => victim.clock.as_ref().map_or(Ok(()), |c| c.set(0)).map_err(words)?,
        // These faults need a remount, so the member is killed to release the volume.
        Fault::Volume(volume, VolumeFault::ReadOnly | VolumeFault::Failing) => block_in_place(|| {
            harness.stage.kill(&victim.node);
            volume_of(harness, &victim.node, volume)?.remount().map_err(words)?;
            harness.stage.start(&victim.node).map_err(words)
        })?,
        Fault::Process(..)
        | Fault::Volume(_, VolumeFault::Hung | VolumeFault::Full)
        | Fault::CutFromOne
        | Fault::CutOneWay(_)
        | Fault::PortClosed
        | Fault::DiskFull
        | Fault::DiskHung
        | Fault::DiskHungIsolated
        | Fault::Power => {}
    }
    let ended = Instant::now();
    drop(session);
    if let Fault::Process(ProcessTarget::Guard | ProcessTarget::Node, _) | Fault::Power = cell.fault {
        tokio::time::sleep(RESTART).await;
        for node in &harness.stage.plan.nodes {
            block_in_place(|| harness.stage.start(node)).map_err(words)?;
        }
    }
    promise.map(|()| (began, ended))
}

/// Kills the primary's host if the status keeps promising to tolerate that. Commits must then resume.
async fn fail_primary_if_promised(harness: &Harness) -> Result<(), String> {
    let mut primary = None;
    for _ in 0..PROMISE_SECONDS {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let Some(status) = harness.stage.status().await.filter(|status| status.outlook.may_fail > 0) else {
            return Ok(());
        };
        primary = status.leader;
    }
    let primary =
        harness.stage.plan.node(&primary.unwrap_or_default()).ok_or("the status names no primary")?;
    block_in_place(|| harness.stage.kill(primary));
    let resumed = availability::wait_until_commit(&ConnectTarget::new(&harness.url())?).await;
    block_in_place(|| harness.stage.start(primary)).map_err(|why| why.to_string())?;
    resumed.map_err(|why| format!("the status promised to tolerate a failure: {why}"))
}

/// Writes `MARKER` among the commits of the load. If the victim is a standby, pauses its replay, and returns the fault
/// that keeps this WAL from the other standby.
async fn write_marker(
    harness: &Harness,
    cell: &Cell,
    victim: &Victim,
) -> Result<Option<FreezeFault>, String> {
    let mut held = None;
    if cell.role == TargetRole::Standby {
        run_sql(harness, &victim.node, "SELECT pg_wal_replay_pause()").await?;
        let others = victim.one_other(cell);
        let receivers =
            others.iter().flat_map(|other| process::find(&harness.stage, other, ProcessTarget::Walreceiver));
        held = Some(process::freeze(&receivers.collect::<Vec<_>>()));
    }
    tokio::time::sleep(AROUND_MARKER).await;
    run_sql(
        harness,
        &victim.leader,
        &format!("SELECT pg_logical_emit_message(true, 'tanist-test', '{MARKER}')"),
    )
    .await?;
    tokio::time::sleep(AROUND_MARKER).await;
    Ok(held)
}

async fn run_sql(harness: &Harness, node: &PlannedNode, sql: &str) -> Result<(), String> {
    let session = reader(harness, node).await.ok_or(format!("{} accepts no connection", node.name))?;
    session.batch_execute(sql).await.map_err(|why| why.to_string())
}

/// Restarts a standby whose clock differs from the primary's. It must become synchronous again.
async fn rejoin_standby(
    harness: &Harness,
    victim: &Victim,
    clock: &HostClock,
) -> Result<(), PlaygroundError> {
    let (standby, environment) = match victim.others.first() {
        Some(other) if victim.node.name == victim.leader.name => (other, Vec::new()),
        Some(_) | None => (&victim.node, clock.environment()),
    };
    block_in_place(|| harness.stage.stop(standby));
    let has_left = |status: &Status| !status.sync.names.iter().any(|name| name == standby.name.as_str());
    harness.wait_until("the stopped standby stays synchronous", has_left).await?;
    harness.stage.start_with(standby, &environment)?;
    harness.wait_whole().await.map(drop)
}

/// Checks that the clock of the standby's walreceiver differs from the primary's, or the cell would test nothing.
/// This needs PostgreSQL 12 or later.
async fn check_clocks_differ(harness: &Harness, victim: &Victim) -> Result<(), String> {
    const QUERY: &str = "SELECT FROM pg_stat_replication \
        WHERE abs(extract(epoch FROM now() - reply_time)) > 60";
    let client = reader(harness, &victim.leader).await.ok_or("could not connect to the primary")?;
    let differing = client.query(QUERY, &[]).await.map_err(|e| e.to_string())?;
    if differing.is_empty() { Err("the fake clock did not reach PostgreSQL".into()) } else { Ok(()) }
}

fn begin(harness: &Harness, cell: &Cell, victim: &Victim) -> Result<ActiveFault, String> {
    let (stage, node) = (&harness.stage, &victim.node);
    let words = |e: PlaygroundError| e.to_string();
    let disk = || {
        let at = stage.plan.node_dir(node);
        harness.disks.iter().find(|d| d.at() == at).ok_or("the node has no disk of its own".to_string())
    };
    let cut = |others: &[PlannedNode], direction| {
        link::cut(stage, node, others, direction).map(ActiveFault::Cut).map_err(words)
    };
    match cell.fault {
        Fault::Process(target, kind) => {
            let pids = process::find(stage, node, target);
            if pids.is_empty() {
                return Err(format!("{} has no {}", node.name, target.label()));
            }
            match kind {
                ProcessFault::Kill => {
                    process::end(&pids);
                    Ok(ActiveFault::Nothing)
                }
                ProcessFault::Stop(_) => Ok(ActiveFault::Frozen(process::freeze(&pids))),
            }
        }
        Fault::CutOff => crate::fault::cut(stage, node).map(|()| ActiveFault::Nothing).map_err(words),
        Fault::CutFromOne => cut(&victim.one_other(cell), Direction::Both),
        Fault::CutOneWay(direction) => cut(&victim.others, direction),
        Fault::PortClosed => {
            link::close_port(stage, node, &victim.others).map(ActiveFault::Cut).map_err(words)
        }
        Fault::DiskFull => disk()?.fill().map(ActiveFault::Full).map_err(words),
        Fault::DiskHung => disk()?.hang().map(ActiveFault::Hung).map_err(words),
        Fault::DiskHungIsolated => {
            let hung = disk()?.hang().map_err(words)?;
            let cut = link::cut(stage, node, &victim.others, Direction::In).map_err(words)?;
            Ok(ActiveFault::HungIsolated(hung, cut))
        }
        Fault::Volume(volume, fault) => {
            let disk = volume_of(harness, node, volume)?;
            let active = match fault {
                VolumeFault::Hung => disk.hang().map(ActiveFault::Hung),
                VolumeFault::Full => disk.fill().map(ActiveFault::Full),
                VolumeFault::ReadOnly => disk.make_read_only().map(|()| ActiveFault::Nothing),
                VolumeFault::Failing => disk.fail().map(|()| ActiveFault::Nothing),
            };
            active.map_err(words)
        }
        Fault::Clock(seconds) => {
            let clock = victim.clock.as_ref().ok_or("the fake clock was not set up".to_string())?;
            clock.set(seconds).map(|()| ActiveFault::Nothing).map_err(words)
        }
        Fault::DamagedWal => {
            if !wal::damage(stage, node, MARKER) {
                return Err(format!("the marker is not in the WAL of {}", node.name));
            }
            crate::fault::kill_postmaster(stage, &victim.leader);
            Ok(ActiveFault::Nothing)
        }
        Fault::Power => power::lose(stage, &harness.disks).map(|()| ActiveFault::Nothing).map_err(words),
    }
}

fn volume_of<'a>(harness: &'a Harness, node: &PlannedNode, volume: Volume) -> Result<&'a disk::Disk, String> {
    let at = volume.mount_point(&harness.stage, node);
    harness.volumes.iter().find(|disk| disk.at() == at).ok_or(format!(
        "{} has no {}",
        node.name,
        volume.label()
    ))
}

impl Victim {
    /// The peer for a partial cut, which is always a standby.
    fn one_other(&self, cell: &Cell) -> Vec<PlannedNode> {
        let leads = |n: &&PlannedNode| n.name == self.leader.name;
        let fits = |n: &&PlannedNode| cell.role == TargetRole::Leader || !leads(n);
        self.others.iter().filter(fits).take(1).cloned().collect()
    }
}

/// Opens a session on `node`.
async fn reader(harness: &Harness, node: &PlannedNode) -> Option<tokio_postgres::Client> {
    ConnectTarget::new(&harness.stage.url_of(node)).ok()?.connect().await
}

/// Writes enough WAL to run out of space. Errors are ignored, because the server may crash.
async fn write_wal(harness: &Harness, leader: &PlannedNode) {
    if let Some(client) = reader(harness, leader).await {
        let _ = tokio::time::timeout(WRITE_WAL_LIMIT, client.batch_execute(WRITE_WAL)).await;
    }
}

/// The reason why this machine cannot run the cell, if any.
#[must_use]
pub fn missing(cell: &Cell) -> Option<&'static str> {
    assert_ne!(cell.mode, Durability::QuorumRelaxed);
    let clock = matches!(cell.fault, Fault::Clock(_)) && clock::library().is_none();
    clock.then_some("libfaketime is not installed")
}
