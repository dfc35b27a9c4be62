//! Reports the progress of WAL replay and of a shutdown.

use std::sync::Arc;

use cluster::Lsn;
use cluster::report::{Progress, ServerReport, ServerState};
use guard::activity::{Activity, Worker};
use os::sync::Mutex;
use wal::control_file::{ControlFile, DbState};

use crate::command::watched::progress;
use crate::instance::{Instance, PROGRESS_EXPIRES, checkpoint_progress};
use crate::observe::pause;
use crate::settings::pending::restart_lowers_limits;

/// What successive probes have seen of a server that replays or shuts down.
#[derive(Debug)]
struct RecoveryTracker {
    postmaster: u32,
    startup: Activity,
    checkpointer: Activity,
    /// The replay position at the first and at the latest probe.
    positions: Option<(Lsn, Lsn)>,
}

impl RecoveryTracker {
    fn of(postmaster: u32) -> Self {
        let (startup, checkpointer) = (Activity::of(Worker::Startup), Activity::of(Worker::Checkpointer));
        Self { postmaster, startup, checkpointer, positions: None }
    }
}

/// Tracks a server that replays its own WAL or shuts down.
pub struct RecoveryProgress {
    pg: Arc<Instance>,
    recovery: Mutex<Option<RecoveryTracker>>,
}

impl RecoveryProgress {
    pub fn new(pg: Arc<Instance>) -> Self {
        Self { pg, recovery: Mutex::default() }
    }

    /// Sets `server.work` while the server replays local WAL or shuts down, and estimates `server.replay` if
    /// SQL did not provide it. Also adds what replay has revealed about the limits, and why it is paused.
    pub fn note_work(&self, server: &mut ServerReport) {
        pause::explain(&self.pg, server);
        server.restart_lowers_limits = restart_lowers_limits(&self.pg, server);
        let mut recovery = self.recovery.lock();
        let starting = server.state == ServerState::Starting;
        if !starting && (server.state != ServerState::Standby || server.streaming.is_some()) {
            *recovery = None;
            return;
        }
        recovery.take_if(|r| r.postmaster != server.postmaster_pid);
        let recovery = recovery.get_or_insert_with(|| RecoveryTracker::of(server.postmaster_pid));
        let pgdata = self.pg.site.dir.pgdata();
        let Ok(control) = ControlFile::read(&pgdata) else { return };
        if recovery.positions.is_some_and(|(_, latest)| server.replay > latest) {
            recovery.startup.note_progress();
        }
        let replays = recovery.startup.advanced_within(&pgdata, PROGRESS_EXPIRES);
        if server.replay == Lsn::ZERO {
            let reached = recovery.startup.segment_start(control.segment_bytes).map_or(Lsn::ZERO, Lsn);
            server.replay = reached.max(control.redo).min(server.end);
        }
        let first = recovery.positions.map_or(server.replay, |(first, _)| first);
        recovery.positions = Some((first, server.replay));
        server.work = if starting && control.state == DbState::ShuttingDown {
            let writes = recovery.checkpointer.advanced_within(&pgdata, PROGRESS_EXPIRES);
            writes.then(|| checkpoint_progress("shutdown", &recovery.checkpointer))
        } else if replays && (starting || server.replay < server.end) {
            Some(replaying(first, server.replay, server.end))
        } else {
            let detail = "streaming WAL until the server can accept connections";
            (starting && self.pg.is_receiving()).then(|| progress("recovery", None, detail))
        };
    }
}

fn replaying(first: Lsn, at: Lsn, end: Lsn) -> Progress {
    let percent = at.bytes_past(first).saturating_mul(100).checked_div(end.bytes_past(first));
    let detail = match end.bytes_past(at) {
        0 => "replaying WAL".to_string(),
        left => format!("replaying WAL at {at}, {} MB to go", left.div_ceil(1 << 20)),
    };
    progress("recovery", percent.and_then(|p| u8::try_from(p.min(100)).ok()), &detail)
}
