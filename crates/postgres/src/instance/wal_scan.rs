//! Finds the end of the server's WAL, reading each byte once.
//!
//! A standby may hold gigabytes of unreplayed WAL, and a failover asks for its end many times. The WAL only
//! grows until the directory is rewound or cloned, so each scan resumes where the last ended. WAL that ends before a
//! position that it is known to have reached is damaged.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster::report::WalDamage;
use cluster::{Lsn, Timeline};
use os::sync::Mutex;
use wal::control_file::{ControlFile, DbState};
use wal::damage::{self, Search};
use wal::{ScanStart, WalPosition};

use crate::blocking::off_loop;
use crate::error::Result;
use crate::instance::high_water::HighWaterMark;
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
    reached: Arc<HighWaterMark>,
    /// What the last scan could not read.
    damage: Mutex<Option<WalDamage>>,
    /// Counts the calls of `forget_scans`, which invalidate a scan that is under way.
    generation: AtomicU64,
    /// Held during a scan, so that a second caller resumes from its result.
    turn: tokio::sync::Mutex<()>,
    /// The end of the WAL of a stopped server, which is read once.
    stopped_end: Mutex<Option<StoppedEnd>>,
}

/// The WAL of a stopped server.
#[derive(Clone)]
pub(crate) struct StoppedEnd {
    pub(crate) position: WalPosition,
    pub(crate) timeline_has_no_commits: bool,
    /// It changes if an operator starts the server.
    pub(crate) control: Option<ControlFile>,
}

impl WalScanner {
    pub(crate) fn new(pg: Arc<Instance>, last_seen: Arc<LastSeen>) -> Self {
        let reached = Arc::new(HighWaterMark::new(pg.site.dir.pgdata(), pg.site.run_as));
        Self {
            pg,
            last_seen,
            last: Mutex::default(),
            flushed: Mutex::default(),
            reached,
            damage: Mutex::default(),
            generation: AtomicU64::new(0),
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
        let (pgdata, mut from) = (self.pg.site.dir.pgdata(), self.scan_start(replayed));
        let running = self.last_scan().zip(replayed);
        let (before, generation) = (self.reached.get(), self.generation.load(Ordering::Relaxed));
        let reached = self.reached.clone();
        let searched = self.damage().map_or(Lsn::ZERO, |damage| damage.reached);
        let found = off_loop(move || {
            // Replay stops at damage in the part that earlier scans have passed.
            if let Some((last, replayed)) = &running
                && *replayed < last.end
                && !damage::is_readable(&pgdata, &last.lineage, *replayed)?
            {
                from = ScanStart::Replayed(*replayed);
            }
            let stored =
                if before.1 == Lsn::ZERO || from == ScanStart::Redo { reached.stored() } else { None };
            let found = wal::scan_end(&pgdata, from).or_else(|_| wal::scan_end(&pgdata, ScanStart::Redo))?;
            // Skip the fsync if the WAL is unchanged, because a running standby without an upstream is scanned at
            // every probe.
            if running.is_none_or(|(last, _)| last.end != found.end || last.lineage != found.lineage) {
                found.sync(&pgdata)?;
            }
            let search = if from == ScanStart::Redo { Search::Far } else { Search::Near };
            let beyond = damage::last_record(&pgdata, &found, searched, search)?.max(stored);
            let control = ControlFile::read(&pgdata)?;
            let recovers_from = if control.state == DbState::ShutDown { found.end } else { control.redo };
            let replay = replayed.unwrap_or(recovers_from);
            let last_start = found.record.start;
            Ok((WalPosition { lineage: found.lineage, last_start, end: found.end, replay }, beyond))
        });
        let found = found.await.map(|(position, beyond)| {
            if self.generation.load(Ordering::Relaxed) == generation {
                self.note_scan(&position, beyond, before);
            }
            position
        });
        *self.last.lock() = found.as_ref().ok().cloned();
        *self.flushed.lock() = None;
        found
    }

    /// Compares a scan with what the files show `beyond` its end, and with the position that the WAL had `before` it.
    fn note_scan(&self, scan: &WalPosition, beyond: Option<(Timeline, Lsn)>, before: (Timeline, Lsn)) {
        let readable = (scan.lineage.timeline, scan.end);
        let (timeline, reached) = before.max(beyond.unwrap_or(readable));
        let is_short = timeline >= scan.lineage.timeline && reached > scan.end;
        let damage = is_short.then_some(WalDamage { at: scan.end, reached, timeline });
        if std::mem::replace(&mut *self.damage.lock(), damage).is_none() && damage.is_some() {
            tracing::error!("TAN0659: the local WAL is unreadable between {} and {reached}", scan.end);
        }
        self.reached.raise(timeline, reached);
        self.reached.raise(scan.lineage.timeline, scan.end);
    }

    /// Like `wal_end`, but reads all WAL that recovery reads.
    pub(crate) async fn verified_wal_end(&self) -> Result<WalPosition> {
        let turn = self.turn.lock().await;
        *self.last.lock() = None;
        *self.flushed.lock() = None;
        drop(turn);
        self.wal_end_from(None).await
    }

    /// The WAL that the last scan could not read.
    pub(crate) fn damage(&self) -> Option<WalDamage> {
        *self.damage.lock()
    }

    /// Records the flush position that the server reports, and the position up to which it has applied the WAL.
    pub(crate) fn note_progress(&self, timeline: Timeline, flushed: Lsn, applied: Lsn) {
        if flushed.is_record_end() && self.reached.raise(timeline, flushed) {
            self.reached.store();
        }
        self.damage.lock().take_if(|damage| applied > damage.at);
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
        self.generation.fetch_add(1, Ordering::Relaxed);
        *self.last.lock() = None;
        *self.flushed.lock() = None;
        self.reached.forget();
        *self.damage.lock() = None;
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

    pub(crate) fn cached_stopped_end(&self) -> Option<StoppedEnd> {
        self.stopped_end.lock().clone()
    }

    /// Caches a stopped server's end of WAL, which is valid until the server starts or its files change.
    pub(crate) fn cache_stopped_end(&self, end: StoppedEnd) {
        *self.stopped_end.lock() = Some(end);
    }
}
