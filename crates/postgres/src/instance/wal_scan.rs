//! Finds the end of the server's WAL, reading each byte once.
//!
//! A standby may hold gigabytes of unreplayed WAL, and a failover asks for its end many times. The WAL only
//! grows until the directory is rewound or cloned, so each scan resumes where the last ended.

use std::sync::Arc;
use std::time::Duration;

use cluster::Lsn;
use os::sync::Mutex;
use wal::control_file::{ControlFile, DbState};
use wal::{ScanStart, WalPosition};

use crate::blocking::off_loop;
use crate::error::Result;
use crate::instance::{Frozen, Instance, LastSeen};

/// Timeout for querying the replay position. A catalog lock may block the login, and must not delay an
/// election.
const LOGIN_TIMEOUT: Duration = Duration::from_millis(200);

/// Finds and caches the end of the WAL.
pub struct WalScanner {
    pg: Arc<Instance>,
    last_seen: Arc<LastSeen>,
    /// The result of the last scan.
    last: Mutex<Option<WalPosition>>,
    /// The primary's flush position at its last probe. After a crash, the WAL scan starts here instead of at
    /// the last checkpoint.
    flushed: Mutex<Option<Lsn>>,
    /// Held during a scan, so that a second caller resumes from its result.
    turn: tokio::sync::Mutex<()>,
    /// The end of the WAL of a stopped server, which is read once.
    stopped_end: Mutex<Option<WalPosition>>,
}

impl WalScanner {
    pub(crate) fn new(pg: Arc<Instance>, last_seen: Arc<LastSeen>) -> Self {
        Self {
            pg,
            last_seen,
            last: Mutex::default(),
            flushed: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            stopped_end: Mutex::default(),
        }
    }

    /// Finds the end of the local WAL and flushes the WAL up to it. The server must be stopped or not
    /// receiving WAL. After an error, the member has no position to report.
    pub async fn wal_end(&self) -> Result<WalPosition> {
        let running = self.pg.is_running().await?;
        if !running && Frozen::read(&self.pg.site.dir)?.is_some() {
            return Err(Frozen::refusal());
        }
        let replayed = if running { self.replayed_at_least().await } else { None };
        self.wal_end_from(replayed).await
    }

    /// Like `wal_end`, with a known replay position.
    pub(crate) async fn wal_end_from(&self, replayed: Option<Lsn>) -> Result<WalPosition> {
        let _turn = self.turn.lock().await;
        let (pgdata, from) = (self.pg.site.dir.pgdata(), self.scan_start(replayed));
        // Skip the fsync if the WAL is unchanged, because a running standby without an upstream is scanned at
        // every probe.
        let synced = self.last_scan().filter(|_| replayed.is_some());
        let found = off_loop(move || {
            let found = wal::scan_end(&pgdata, from).or_else(|_| wal::scan_end(&pgdata, ScanStart::Redo))?;
            if synced.is_none_or(|last| last.end != found.end || last.lineage != found.lineage) {
                found.sync(&pgdata)?;
            }
            let control = ControlFile::read(&pgdata)?;
            let recovers_from = if control.state == DbState::ShutDown { found.end } else { control.redo };
            let replay = replayed.unwrap_or(recovers_from);
            Ok(WalPosition { lineage: found.lineage, last_start: found.record.start, end: found.end, replay })
        });
        let found = found.await;
        *self.last.lock() = found.as_ref().ok().cloned();
        *self.flushed.lock() = None;
        found
    }

    /// The latest position up to which the WAL is known to be complete.
    pub(crate) fn scan_start(&self, replayed: Option<Lsn>) -> ScanStart {
        let record_end = replayed.max(self.last_scan().map(|scan| scan.end));
        match *self.flushed.lock() {
            Some(flushed) if Some(flushed) > record_end => ScanStart::Flushed(flushed),
            _ => record_end.map_or(ScanStart::Redo, ScanStart::Replayed),
        }
    }

    pub(crate) fn note_flushed(&self, lsn: Lsn) {
        *self.flushed.lock() = Some(lsn);
    }

    pub(crate) fn last_scan(&self) -> Option<WalPosition> {
        self.last.lock().clone()
    }

    /// Clears the cached scan positions. Call this after the data directory is rewound or replaced.
    pub(crate) fn forget_scans(&self) {
        *self.last.lock() = None;
        *self.flushed.lock() = None;
    }

    /// The current replay position, or that of the last probe if the server does not answer promptly.
    pub(crate) async fn replayed_at_least(&self) -> Option<Lsn> {
        match tokio::time::timeout(LOGIN_TIMEOUT, self.pg.replayed()).await {
            Ok(Ok(replayed)) => Some(replayed),
            Ok(Err(_)) | Err(_) => self.last_seen.last_replayed(),
        }
    }

    pub(crate) fn forget_stopped_end(&self) {
        *self.stopped_end.lock() = None;
    }

    pub(crate) fn cached_stopped_end(&self) -> Option<WalPosition> {
        self.stopped_end.lock().clone()
    }

    /// Caches a stopped server's end of WAL, which is valid until the server starts or its files change.
    pub(crate) fn cache_stopped_end(&self, end: WalPosition) {
        *self.stopped_end.lock() = Some(end);
    }
}
