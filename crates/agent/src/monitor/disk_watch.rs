//! Checks every volume of this member, in threads that may block indefinitely.
//!
//! A member with a failed volume still sends heartbeats and accepts connections, so only its own agent can notice.

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};

use cluster::command::Kind;
use cluster::report::{ServerState, VolumeCondition, VolumeContents, VolumeFault};
use failover::{ControllerEvent, STALL_LIMIT};
use host_config::HostConfig;
use os::sync::Mutex;
use postgres::volumes::{self, Directory};
use postgres::{LocalServer, RunAs};

use crate::base::cluster_view::ClusterView;
use crate::base::paths::{store_dir, wal_dir};
use crate::base::snapshot::SharedSnapshot;

/// The interval between checks of the primary's essential volumes.
const PRIMARY_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between volume checks where `PRIMARY_INTERVAL` does not apply.
const INTERVAL: Duration = Duration::from_secs(2);
/// The test file in the agent's directory. It is overwritten in place to avoid a journal commit, which is
/// slow on a busy volume. It holds `SharedSnapshot::writable_ms`, as `DIGITS` digits.
const FILE: &str = "disk.watch";
const DIGITS: usize = 20;

/// The results of the checks, which the main loop collects on each turn.
#[derive(Debug, Default)]
pub struct DiskWatch {
    /// Checks of the database's directories and the agent's directory.
    essential: Mutex<Checks>,
    /// Checks of log and other directories. They have their own thread, so that a hang there does not hide a
    /// database fault.
    auxiliary: Mutex<Checks>,
    /// The arguments of the last `Stalled` and `Volumes` events.
    reported: Mutex<(bool, Vec<VolumeFault>)>,
}

#[derive(Debug, Default)]
struct Checks {
    running: Option<RunningCheck>,
    /// The faults of the last round.
    found: Vec<VolumeFault>,
    /// The faults found in two consecutive rounds. A single failure is ignored, because dropping a tablespace
    /// can cause one.
    confirmed: Vec<VolumeFault>,
    /// One directory on each healthy volume, with the free bytes.
    free: Vec<(PathBuf, u64)>,
}

#[derive(Debug)]
struct RunningCheck {
    directory: Directory,
    since: Instant,
    /// Whether the volume holds the election state file, which a primary must write to step down.
    is_own_volume: bool,
}

/// The directories of this member.
#[derive(Clone)]
struct Member {
    config: Arc<HostConfig>,
    local: Arc<LocalServer>,
    shared: Arc<SharedSnapshot>,
}

impl DiskWatch {
    /// Starts the threads, which end with the agent.
    #[must_use]
    pub fn begin(
        config: &HostConfig,
        local: Arc<LocalServer>,
        view: ClusterView,
        shared: Arc<SharedSnapshot>,
    ) -> Arc<Self> {
        let this = Arc::new(Self::default());
        let member = Member { config: Arc::new(config.clone()), local, shared };
        let (watch, same_member) = (this.clone(), member.clone());
        let first = Once::new();
        repeat("disk", move || {
            first.call_once(|| same_member.recall_last_write());
            same_member.check_essential(&watch.essential);
            if view.leads() { PRIMARY_INTERVAL } else { INTERVAL }
        });
        let watch = this.clone();
        repeat("other-disks", move || {
            member.check_auxiliary(&watch.auxiliary);
            INTERVAL
        });
        this
    }

    pub fn free_bytes(&self) -> Vec<(PathBuf, u64)> {
        [&self.essential, &self.auxiliary].iter().flat_map(|checks| checks.lock().free.clone()).collect()
    }

    /// The events for the controller, if anything has changed since the last call.
    pub fn changed_events(&self) -> Option<[ControllerEvent; 2]> {
        let (mut stalled, mut faults) = (false, Vec::new());
        for checks in [&self.essential, &self.auxiliary] {
            let checks = checks.lock();
            let hung = checks.running.as_ref().filter(|check| check.since.elapsed() >= STALL_LIMIT);
            stalled |= hung.is_some_and(|check| check.is_own_volume);
            faults.extend(hung.map(|check| fault(&check.directory, VolumeCondition::Hung)));
            faults.extend_from_slice(&checks.confirmed);
        }
        let mut reported = self.reported.lock();
        if (reported.0, &reported.1) == (stalled, &faults) {
            return None;
        }
        let code = "TAN0624";
        faults.iter().filter(|f| !reported.1.contains(f)).for_each(|f| tracing::error!(code, "{f}"));
        if faults.is_empty() {
            tracing::warn!(code, "disk writes have recovered");
        }
        *reported = (stalled, faults.clone());
        Some([ControllerEvent::Volumes(faults), ControllerEvent::Stalled(stalled)])
    }
}

impl Member {
    fn recall_last_write(&self) {
        let text = std::fs::read_to_string(self.config.data_dir.join(FILE)).unwrap_or_default();
        if let Some(ms) = text.parse().ok().filter(|_| text.len() == DIGITS) {
            self.shared.inbox.writable_ms.fetch_max(ms, Ordering::Relaxed);
        }
    }

    fn check_essential(&self, checks: &Mutex<Checks>) {
        let (site, own) = (self.local.site(), auxiliary(self.config.data_dir.clone()));
        let mut round = Round::new(checks);
        round.announce(&own, true);
        let contents = format!("{:0DIGITS$}", self.shared.inbox.writable_ms.load(Ordering::Relaxed));
        round.own = self.own_device().map(|device| (device, own.path.join(FILE), contents));
        if self.has_database() {
            round.announce(&Directory { path: site.dir.pgdata(), contents: VolumeContents::Database }, false);
            volumes::database_directories(&site.dir).iter().for_each(|dir| round.check(dir, site.run_as));
        }
        round.check(&own, RunAs::current());
        round.finish();
    }

    fn check_auxiliary(&self, checks: &Mutex<Checks>) {
        let site = self.local.site();
        let mut round = Round::new(checks);
        round.tested.extend(self.own_device());
        let collector = self.has_database().then(|| volumes::collector_directory(&site.dir)).flatten();
        collector.iter().for_each(|dir| round.check(dir, site.run_as));
        let logs = Directory { path: site.dir.logs(), contents: VolumeContents::ServerLog };
        for dir in [logs, auxiliary(store_dir(&self.config)), auxiliary(wal_dir(&self.config))] {
            round.announce(&dir, false);
            if dir.path.symlink_metadata().is_ok() {
                round.check(&dir, RunAs::current());
            }
        }
        round.finish();
    }

    fn own_device(&self) -> Option<u64> {
        self.config.data_dir.metadata().ok().map(|found| found.dev())
    }

    /// Whether there is a data directory that is not being replaced.
    fn has_database(&self) -> bool {
        let snapshot = self.shared.snapshot();
        let report = snapshot.reports.get(&self.config.name).map(|(report, _)| report);
        let server = report.filter(|r| r.promises.rebuilding.is_none()).and_then(|r| r.server.as_ref());
        self.config.kind == Kind::Data
            && server.is_some_and(|s| s.state != ServerState::Empty && s.frozen.is_none())
    }
}

/// One pass over some directories, which writes to each volume once.
struct Round<'a> {
    checks: &'a Mutex<Checks>,
    /// The device of the agent's directory, the file to write there, and its contents.
    own: Option<(u64, PathBuf, String)>,
    free: Vec<(PathBuf, u64)>,
    tested: BTreeSet<u64>,
    found: Vec<VolumeFault>,
}

impl<'a> Round<'a> {
    fn new(checks: &'a Mutex<Checks>) -> Self {
        Self { checks, own: None, free: Vec::new(), tested: BTreeSet::new(), found: Vec::new() }
    }

    /// Records the directory being checked, so that it can be reported if the check hangs.
    fn announce(&self, directory: &Directory, is_own_volume: bool) {
        let check = RunningCheck { directory: directory.clone(), since: Instant::now(), is_own_volume };
        self.checks.lock().running = Some(check);
    }

    fn check(&mut self, directory: &Directory, user: RunAs) {
        let condition = self.test(directory, user).err().filter(|c| !volumes::is_inconclusive(c));
        self.found.extend(condition.map(|condition| fault(directory, condition)));
    }

    fn test(&mut self, directory: &Directory, user: RunAs) -> Result<(), VolumeCondition> {
        self.announce(directory, false);
        let device = user.with_file_permissions(|| directory.device())?;
        if !self.tested.insert(device) {
            return Ok(());
        }
        match self.own.as_ref().filter(|(own, ..)| *own == device) {
            Some((_, file, contents)) => {
                self.announce(directory, true);
                let opened = File::options().write(true).create(true).truncate(false).open(file);
                volumes::check_file(opened, contents.as_bytes())?;
            }
            None => user.with_file_permissions(|| directory.check_writes())?,
        }
        self.free.push((directory.path.clone(), directory.check_space()?));
        Ok(())
    }

    fn finish(self) {
        let mut checks = self.checks.lock();
        let repeated = |fault: &&VolumeFault| checks.found.iter().any(|earlier| earlier.path == fault.path);
        let confirmed = self.found.iter().filter(repeated).cloned().collect();
        *checks = Checks { running: None, found: self.found, confirmed, free: self.free };
    }
}

/// Calls `round` in a loop on a new thread, sleeping for the returned duration after each call.
fn repeat(name: &str, round: impl Fn() -> Duration + Send + 'static) {
    let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
        loop {
            std::thread::sleep(round());
        }
    });
    thread.expect("the agent cannot run without the disk monitor threads");
}

fn auxiliary(path: PathBuf) -> Directory {
    Directory { path, contents: VolumeContents::Auxiliary }
}

fn fault(directory: &Directory, condition: VolumeCondition) -> VolumeFault {
    let path = directory.path.display().to_string().replace(char::is_control, " ");
    VolumeFault { path, contents: directory.contents, condition }
}
