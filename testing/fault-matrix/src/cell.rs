//! What is broken, on whom, for how long, in which mode.

use std::time::Duration;

use cluster::Durability;

use crate::fault::link::Direction;
use crate::fault::process::ProcessTarget;
use crate::fault::volume::{Volume, VolumeFault};

/// How long a link is cut, a disk full or hung, and a clock wrong.
const CUT: Duration = Duration::from_secs(8);
const FULL: Duration = Duration::from_secs(8);
const HUNG: Duration = Duration::from_secs(10);
const WRONG: Duration = Duration::from_secs(5);
/// A volume fault outlasts the time for which an outage may go unexplained.
const VOLUME: Duration = Duration::from_secs(25);
/// Up to here a cell is a short one, or a middling one.
const SHORT: Duration = Duration::from_secs(3);
const MIDDLING: Duration = Duration::from_secs(12);
/// How long processes stand still, in seconds.
const STOPS: [u64; 3] = [2, 10, 60];
/// How far a clock jumps, in seconds.
const JUMP: i64 = 3600;

/// Who is hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetRole {
    /// The one that leads.
    Leader,
    /// One that follows.
    Standby,
    /// Everybody at once.
    All,
}

/// What is done to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessFault {
    /// SIGKILL.
    Kill,
    /// SIGSTOP, and SIGCONT after so many seconds.
    Stop(u64),
}

/// What is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A process.
    Process(ProcessTarget, ProcessFault),
    /// All links of a node, also with clients.
    CutOff,
    /// The link to one other node.
    CutFromOne,
    /// The links to all other nodes, one way.
    CutOneWay(Direction),
    /// The port of its PostgreSQL, for all other nodes; agents reach each other.
    PortClosed,
    /// No room on a disk.
    DiskFull,
    /// A disk that does not answer.
    DiskHung,
    /// The same, on a node that no other node's packets reach meanwhile: a leader
    /// that was replaced has answers left to give when its disk goes on.
    DiskHungUnheard,
    /// A volume other than that of the data directory.
    Volume(Volume, VolumeFault),
    /// A wall clock that jumps by so many seconds, and back.
    Clock(i64),
    /// Power is lost everywhere.
    Power,
}

/// One cell of the matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cell {
    /// What.
    pub fault: Fault,
    /// On whom.
    pub role: TargetRole,
    /// In which mode.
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

/// Every cell, the short ones first, and all of one mode in a row: changing it
/// takes another cluster.
#[must_use]
pub fn all() -> Vec<Cell> {
    let mut faults = vec![Fault::CutOff, Fault::CutFromOne];
    faults.extend([Fault::CutOneWay(Direction::In), Fault::CutOneWay(Direction::Out), Fault::PortClosed]);
    faults.extend([Fault::DiskFull, Fault::DiskHung, Fault::DiskHungUnheard]);
    faults.extend([Fault::Clock(JUMP), Fault::Clock(-JUMP)]);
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
    /// `quorum/leader/walsender/stop-10`.
    #[must_use]
    pub fn id(&self) -> String {
        let role = match self.role {
            TargetRole::Leader => "leader",
            TargetRole::Standby => "standby",
            TargetRole::All => "all",
        };
        format!("{}/{role}/{}", self.mode, self.fault.word())
    }

    /// Why there can be no such cell, if so.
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

    /// 0 short, 1 middling, 2 long.
    fn length(&self) -> u8 {
        u8::from(self.fault.lasts() > SHORT) + u8::from(self.fault.lasts() > MIDDLING)
    }
}

impl Fault {
    /// `walsender/stop-10`, `link/one-way-in`, `disk/full`, `clock/ahead`, `power`.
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
            Fault::DiskHungUnheard => "disk/hung-unheard".into(),
            Fault::Clock(seconds) if *seconds > 0 => "clock/ahead".into(),
            Fault::Clock(_) => "clock/behind".into(),
            Fault::Volume(volume, fault) => format!("{}/{}", volume.label(), fault.label()),
            Fault::Power => "power".into(),
        }
    }

    /// How long it lasts; nothing for what happens in an instant.
    #[must_use]
    pub fn lasts(&self) -> Duration {
        match self {
            Fault::Process(_, ProcessFault::Kill) | Fault::Power => Duration::ZERO,
            Fault::Process(_, ProcessFault::Stop(seconds)) => Duration::from_secs(*seconds),
            Fault::CutOff | Fault::CutFromOne | Fault::CutOneWay(_) | Fault::PortClosed => CUT,
            Fault::DiskFull => FULL,
            Fault::DiskHung | Fault::DiskHungUnheard => HUNG,
            Fault::Clock(_) => WRONG,
            Fault::Volume(..) => VOLUME,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_matrix_is_complete_and_its_short_cells_come_first() {
        let cells = all();
        let ids: BTreeSet<String> = cells.iter().map(Cell::id).collect();
        assert_eq!(ids.len(), cells.len(), "two cells of one name");
        // 9 processes x 4 blows x 2 roles, 5 cuts, 3 disks, 8 volumes and 2 clocks x 2 roles, and power.
        assert_eq!(cells.len(), 2 * (9 * 4 * 2 + 18 * 2 + 1));
        assert_eq!(cells.iter().filter(|c| c.impossible().is_some()).count(), 2 * 2 * 4);
        assert_eq!(cells.iter().filter(|c| c.needs_cascade()).count(), 2 * (4 + 1));
        assert!(cells.windows(2).all(|w| w[0].length() <= w[1].length()));
        assert!(ids.contains("quorum/leader/walsender/stop-10") && ids.contains("async/all/power"));
    }
}
