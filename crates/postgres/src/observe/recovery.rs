//! WAL replay on a standby: reports its progress, and clears what holds it up.

use std::sync::PoisonError;
use std::time::Duration;

use cluster::Lsn;
use cluster::report::{Progress, ServerReport, ServerState};
use guard::activity::{Activity, Worker};
use wal::control_file::{ControlFile, DbState};

use crate::error::Result;
use crate::perform::Hands;

/// Work that has not advanced for this long is no longer reported as under way.
pub(super) const PROGRESS_EXPIRES: Duration = Duration::from_secs(3);

/// Ends the transactions that may block replay, if replay is blocked. Only a lock conflict names
/// its holder; a snapshot or a buffer pin may belong to any open transaction. Before PostgreSQL 13
/// a wait for a snapshot has no wait event, and `max_standby_streaming_delay` ends it.
const END_CONFLICTS: &str = "SELECT pg_terminate_backend(c.pid) FROM pg_stat_activity s, pg_stat_activity c \
    WHERE s.backend_type = 'startup' AND c.backend_type = 'client backend' \
    AND c.pid <> pg_backend_pid() AND c.xact_start IS NOT NULL AND c.application_name <> 'tanist' \
    AND (s.wait_event_type IN ('Lock', 'BufferPin') OR s.wait_event LIKE 'RecoveryConflict%') \
    AND (s.wait_event_type <> 'Lock' OR c.pid IN (SELECT h.pid FROM pg_locks h JOIN pg_locks w USING (database, relation) \
        WHERE w.pid = s.pid AND NOT w.granted AND h.granted))";

/// What successive probes have seen of a server that replays or shuts down.
#[derive(Debug)]
pub(super) struct Recovery {
    postmaster: u32,
    startup: Activity,
    checkpointer: Activity,
    /// The replay position at the first and at the latest probe.
    positions: Option<(Lsn, Lsn)>,
}

impl Recovery {
    fn of(postmaster: u32) -> Recovery {
        let (startup, checkpointer) = (Activity::of(Worker::Startup), Activity::of(Worker::Checkpointer));
        Recovery { postmaster, startup, checkpointer, positions: None }
    }
}

impl Hands {
    /// Terminates the sessions whose queries block replay, and returns their number. Uses the
    /// probe's connection, which also works when the connection table is full.
    ///
    /// # Errors
    /// `Sql` and its kin.
    pub async fn end_recovery_conflicts(&self) -> Result<usize> {
        let kept = self.probing.lock().await;
        let Some(sql) = kept.as_ref() else { return Ok(0) };
        Ok(sql.rows("end queries that block replay", END_CONFLICTS).await?.len())
    }

    /// Fills in `work` for a server that is advancing through its own WAL or shutting down, and
    /// estimates `replay` where SQL could not tell it.
    pub(super) fn note_work(&self, server: &mut ServerReport) {
        let mut recovery = self.recovery.lock().unwrap_or_else(PoisonError::into_inner);
        let starting = server.state == ServerState::Starting;
        if !starting && (server.state != ServerState::Standby || server.streaming.is_some()) {
            *recovery = None;
            return;
        }
        recovery.take_if(|r| r.postmaster != server.postmaster_pid);
        let recovery = recovery.get_or_insert_with(|| Recovery::of(server.postmaster_pid));
        let pgdata = self.site.dir.pgdata();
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
            writes.then(|| writing("shutdown", &recovery.checkpointer))
        } else if replays && (starting || server.replay < server.end) {
            Some(replaying(first, server.replay, server.end))
        } else {
            let detail = "streaming WAL until the server can accept connections".to_string();
            (starting && self.is_receiving()).then(|| Progress {
                what: "recovery".to_string(),
                percent: None,
                detail,
            })
        };
    }

    /// Whether the title of a walreceiver says that it has received WAL.
    pub(super) fn is_receiving(&self) -> bool {
        let titles = self.walreceivers().into_iter().filter_map(guard::activity::title);
        titles.into_iter().any(|title| title.contains(" streaming "))
    }
}

/// The progress of a checkpoint, whose size PostgreSQL does not tell beforehand.
pub(super) fn writing(what: &str, checkpointer: &Activity) -> Progress {
    let detail = format!("writing dirty buffers, {} MB so far", checkpointer.bytes_written() >> 20);
    Progress { what: what.to_string(), percent: None, detail }
}

fn replaying(first: Lsn, at: Lsn, end: Lsn) -> Progress {
    let percent = at.bytes_past(first).saturating_mul(100).checked_div(end.bytes_past(first));
    let detail = match end.bytes_past(at) {
        0 => "replaying WAL".to_string(),
        left => format!("replaying WAL at {at}, {} MB to go", left.div_ceil(1 << 20)),
    };
    Progress {
        what: "recovery".to_string(),
        percent: percent.and_then(|p| u8::try_from(p.min(100)).ok()),
        detail,
    }
}
