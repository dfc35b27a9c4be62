//! The cells of the matrix. Each combines a fault, the role of its target and a durability mode.

use std::time::Duration;

use cluster::Durability;

use crate::fault::link::Direction;
use crate::fault::process::ProcessTarget;
use crate::fault::volume::{Volume, VolumeFault};

/// The durations of link, disk and clock faults.
const CUT: Duration = Duration::from_secs(8);
const FULL: Duration = Duration::from_secs(8);
const HUNG: Duration = Duration::from_secs(10);
const CLOCK_JUMP: Duration = Duration::from_secs(5);
/// The duration of a volume fault. It exceeds `UNEXPLAINED_LIMIT`, so that an unreported outage fails the
/// cell.
const VOLUME: Duration = Duration::from_secs(25);
/// The longest faults that count as short and as medium when cells are ordered.
const SHORT: Duration = Duration::from_secs(3);
const MEDIUM: Duration = Duration::from_secs(12);
/// How long processes are frozen, in seconds.
const STOPS: [u64; 3] = [2, 10, 60];
/// How far a clock jumps, in seconds.
const JUMP: i64 = 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetRole {
    Leader,
    Standby,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessFault {
    /// SIGKILL.
    Kill,
    /// SIGSTOP, followed by SIGCONT after this many seconds.
    Stop(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Process(ProcessTarget, ProcessFault),
    /// Cuts all links of a node, including those to clients.
    CutOff,
    /// Cuts the link to one other node.
    CutFromOne,
    /// Cuts the links to all other nodes in one direction.
    CutOneWay(Direction),
    /// Blocks the PostgreSQL port for other nodes, while the agents stay connected.
    PortClosed,
    DiskFull,
    DiskHung,
    /// Hangs the disk and drops packets from other nodes. When the disk resumes, a replaced primary still has
    /// pending commits and has not learned of the failover.
    DiskHungIsolated,
    /// A fault of the separate WAL or tablespace volume.
    Volume(Volume, VolumeFault),
    /// Steps the host's wall clock by this many seconds, and back again. Meanwhile a standby leaves and rejoins.
    Clock(i64),
    /// Damages recent WAL, and crashes the primary. A standby has not replayed that WAL, and the other lacks it.
    DamagedWal,
    /// Power is lost everywhere.
    Power,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    pub fault: Fault,
    pub role: TargetRole,
    pub mode: Durability,
}

const TARGETS: [ProcessTarget; 9] = [
    ProcessTarget::Postmaster,
    ProcessTarget::Backend,
    ProcessTarget::Walsender,
    ProcessTarget::Walreceiver,
    ProcessTarget::Startup,
    ProcessTarget::Checkpointer,
    ProcessTarget::Agent,
    ProcessTarget::Guard,
    ProcessTarget::Node,
];

/// Every cell, grouped by duration, shortest first, and then by mode, since a change of mode needs a new
/// cluster.
#[must_use]
pub fn all() -> Vec<Cell> {
    let mut faults = vec![Fault::CutOff, Fault::CutFromOne];
    faults.extend([Fault::CutOneWay(Direction::In), Fault::CutOneWay(Direction::Out), Fault::PortClosed]);
    faults.extend([Fault::DiskFull, Fault::DiskHung, Fault::DiskHungIsolated]);
    faults.extend([Fault::Clock(JUMP), Fault::Clock(-JUMP), Fault::DamagedWal]);
    for volume in Volume::ALL {
        faults.extend(VolumeFault::ALL.map(|fault| Fault::Volume(volume, fault)));
    }
    for target in TARGETS {
        faults.push(Fault::Process(target, ProcessFault::Kill));
        faults.extend(STOPS.map(|s| Fault::Process(target, ProcessFault::Stop(s))));
    }
    let mut cells = Vec::new();
    for mode in [Durability::Quorum, Durability::Async] {
        cells.push(Cell { fault: Fault::Power, role: TargetRole::All, mode });
        for fault in &faults {
            cells.extend([TargetRole::Leader, TargetRole::Standby].map(|role| Cell {
                fault: *fault,
                role,
                mode,
            }));
        }
    }
    cells.sort_by_key(|c| (c.length(), c.mode == Durability::Async, c.fault, c.role));
    cells
}

impl Cell {
    /// The cell's name, such as `quorum/leader/walsender/stop-10`.
    #[must_use]
    pub fn id(&self) -> String {
        let role = match self.role {
            TargetRole::Leader => "leader",
            TargetRole::Standby => "standby",
            TargetRole::All => "all",
        };
        format!("{}/{role}/{}", self.mode, self.fault.word())
    }

    /// The reason why this cell does not apply, if any.
    #[must_use]
    pub fn impossible(&self) -> Option<&'static str> {
        match (self.fault, self.role) {
            (Fault::Process(ProcessTarget::Walreceiver, _), TargetRole::Leader) => {
                Some("a primary has no walreceiver")
            }
            (Fault::Process(ProcessTarget::Startup, _), TargetRole::Leader) => {
                Some("the startup process ends when a server is promoted")
            }
            _ => None,
        }
    }

    /// Whether the fault affects a standby only if another standby streams from it.
    #[must_use]
    pub fn needs_cascade(&self) -> bool {
        self.role == TargetRole::Standby
            && matches!(self.fault, Fault::Process(ProcessTarget::Walsender, _) | Fault::PortClosed)
    }

    /// Whether the members need separate volumes for the WAL and a tablespace.
    pub(crate) fn needs_volumes(&self) -> bool {
        matches!(self.fault, Fault::Volume(..))
    }

    /// The duration class: 0 for short, 1 for medium and 2 for long.
    fn length(&self) -> u8 {
        u8::from(self.fault.lasts() > SHORT) + u8::from(self.fault.lasts() > MEDIUM)
    }
}

impl Fault {
    /// The fault's name, such as `walsender/stop-10` or `disk/full`.
    #[must_use]
    pub fn word(&self) -> String {
        match self {
            Fault::Process(target, ProcessFault::Kill) => format!("{}/kill", target.label()),
            Fault::Process(target, ProcessFault::Stop(seconds)) => {
                format!("{}/stop-{seconds}", target.label())
            }
            Fault::CutOff => "link/full".into(),
            Fault::CutFromOne => "link/partial".into(),
            Fault::CutOneWay(Direction::In) => "link/one-way-in".into(),
            Fault::CutOneWay(Direction::Out) => "link/one-way-out".into(),
            Fault::CutOneWay(Direction::Both) => "link/both-ways".into(),
            Fault::PortClosed => "link/port".into(),
            Fault::DiskFull => "disk/full".into(),
            Fault::DiskHung => "disk/hung".into(),
            Fault::DiskHungIsolated => "disk/hung-unheard".into(),
            Fault::Clock(seconds) if *seconds > 0 => "clock/ahead".into(),
            Fault::Clock(_) => "clock/behind".into(),
            Fault::Volume(volume, fault) => format!("{}/{}", volume.label(), fault.label()),
            Fault::DamagedWal => "wal/damaged".into(),
            Fault::Power => "power".into(),
        }
    }

    /// The fault's duration, which is zero for a kill, damage or a power loss.
    #[must_use]
    pub fn lasts(&self) -> Duration {
        match self {
            Fault::Process(_, ProcessFault::Kill) | Fault::DamagedWal | Fault::Power => Duration::ZERO,
            Fault::Process(_, ProcessFault::Stop(seconds)) => Duration::from_secs(*seconds),
            Fault::CutOff | Fault::CutFromOne | Fault::CutOneWay(_) | Fault::PortClosed => CUT,
            Fault::DiskFull => FULL,
            Fault::DiskHung | Fault::DiskHungIsolated => HUNG,
            Fault::Clock(_) => CLOCK_JUMP,
            Fault::Volume(..) => VOLUME,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn fault_matrix_lists_every_combination_once_with_the_shortest_runs_first() {
        let cells = all();
        let ids: BTreeSet<String> = cells.iter().map(Cell::id).collect();
        assert_eq!(ids.len(), cells.len(), "two cells of one name");
        // Per mode: (9 processes x 4 signals, 5 cuts, 3 disks, 8 volumes, 2 clocks and damaged WAL) x 2
        // roles, and power loss.
        assert_eq!(cells.len(), 2 * (9 * 4 * 2 + 19 * 2 + 1));
        assert_eq!(cells.iter().filter(|c| c.impossible().is_some()).count(), 2 * 2 * 4);
        assert_eq!(cells.iter().filter(|c| c.needs_cascade()).count(), 2 * (4 + 1));
        assert!(cells.windows(2).all(|w| w[0].length() <= w[1].length()));
        assert!(ids.contains("quorum/leader/walsender/stop-10") && ids.contains("async/all/power"));
    }
}
