//! Transfers the archiver's backlog from one primary to the next.
//!
//! With `archive_mode = on` a standby marks every segment it receives as archived, so after a promotion the
//! former primary's backlog would never be archived. To close that gap:
//!
//! 1. The primary reports how far it has archived.
//! 2. Each standby records that position and retains the WAL after it in a replication slot.
//! 3. A new primary marks the segments from that position up to its switch point as ready.
//! 4. If the slot was invalidated and segments are missing, the former primary keeps them (`backlog`).
//!
//! Only PostgreSQL's own archiver writes to the archive.

mod backlog;
pub mod fetch;
mod gaps;
mod ledger;
mod retry;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Instant, UNIX_EPOCH};

use cluster::report::{ArchiveReport, LeaderReport, ServerReport};
use cluster::{CodedError, Lsn, Timeline};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use os::durable;
use os::sync::Mutex;

use crate::archive::ledger::{ArchiveLedger, forget_gaps, gap_warning, record_gap};
use crate::archive::status::WalDir;
use crate::error::{Error, Result};
use crate::instance::Instance;

pub use ledger::ArchivePosition;

#[derive(Default)]
struct ArchiverState {
    ledger: Option<ArchiveLedger>,
    gaps: Option<String>,
    /// The warnings of the backup tasks, by error code.
    warnings: BTreeMap<&'static str, String>,
    /// The file on which the archiver is failing.
    failing: Option<String>,
    /// When deferred segments were last retried, and `failed_count` at that time.
    retried: Option<(Instant, u64)>,
    /// The WAL segment size; 0 until this agent has taken over archiving as the primary.
    segment_bytes: u64,
}

impl ArchiverState {
    /// The archiving status, given the primary's current `end` of WAL.
    fn report(&self, end: Lsn) -> ArchiveReport {
        let ledger = self.ledger.as_ref();
        let behind = ledger.map_or(0, |ledger| end.0.saturating_sub(ledger.archived.lsn.0));
        ArchiveReport {
            last_ms: ledger.and_then(|ledger| ledger.last_ms),
            failing: self.failing.is_some(),
            missing_before: ledger.and_then(|ledger| ledger.missing_before),
            pending_bytes: behind.checked_div(self.segment_bytes).unwrap_or(0) * self.segment_bytes,
        }
    }
}

/// Resumes the archiver when dropped.
pub struct PausedArchiver(Vec<i32>);

impl Drop for PausedArchiver {
    fn drop(&mut self) {
        signal(&self.0, Signal::SIGCONT);
    }
}

/// Tracks how far the WAL is archived and controls PostgreSQL's archiver process.
pub struct Archiver {
    pg: Arc<Instance>,
    /// Never held during I/O, because probes read it.
    state: Mutex<ArchiverState>,
    /// Serializes changes to the `ArchiveLedger` and to `pg_wal/archive_status`.
    turn: tokio::sync::Mutex<()>,
}

impl Archiver {
    /// Loads the archiving progress and gaps that were saved before the agent started.
    pub(crate) fn load(pg: Arc<Instance>) -> Self {
        let dir = &pg.site.dir;
        let state = ArchiverState {
            ledger: ArchiveLedger::load(dir),
            gaps: gap_warning(dir),
            ..ArchiverState::default()
        };
        Self { pg, state: Mutex::new(state), turn: tokio::sync::Mutex::default() }
    }

    /// Whether the server archives only while it is the primary.
    pub async fn archives_as_primary(&self) -> Result<bool> {
        Ok(self.pg.shared_sql().await?.value("show its archive_mode", "SHOW archive_mode").await? == "on")
    }

    /// How far the WAL is known to be archived. A former primary knows it exactly.
    pub async fn archived(&self) -> Option<ArchivePosition> {
        let _turn = self.turn.lock().await;
        let mut ledger = self.ledger()?;
        if ledger.own_from.is_some()
            && let Ok(wal) = WalDir::of(&self.pg.site.dir, ledger.archived.timeline)
        {
            wal.advance(&mut ledger, Lsn::ZERO);
        }
        Some(ledger.archived)
    }

    /// On a standby: records how far and when the primary last archived, or clears the record if the primary
    /// does not archive.
    pub async fn follow_archiving(
        &self,
        archived: Option<ArchivePosition>,
        report: Option<&ArchiveReport>,
    ) -> Result<()> {
        let _turn = self.turn.lock().await;
        let (last_ms, missing_before) =
            report.map_or((None, None), |report| (report.last_ms, report.missing_before));
        let ledger = archived.map(|archived| ArchiveLedger {
            archived,
            own_from: None,
            deferred: [].into(),
            last_ms,
            missing_before,
        });
        self.state.lock().failing = None;
        if ledger == self.ledger() {
            return Ok(());
        }
        if let Some(before) = missing_before {
            let kept = self.keep_backlog(before).await;
            let warning = kept.as_ref().err().map(|why| format!("unarchived WAL could not be kept ({why}). Free up space before the next checkpoint removes it"));
            self.set_warning("TAN0463", warning);
            kept?;
        }
        self.set_ledger(ledger)?;
        // Mark segments that are already archived as done. A former primary or a rewound server would
        // otherwise archive them again after its next promotion.
        let Some(ArchivePosition { timeline, lsn }) = archived else { return Ok(()) };
        let Ok(wal) = WalDir::of(&self.pg.site.dir, timeline) else { return Ok(()) };
        let stale = wal.ready().into_iter().filter(|(_, number)| *number < wal.form.segment_of(lsn.0));
        stale.into_iter().try_for_each(|(name, _)| wal.mark(&name, "ready", "done"))
    }

    /// On the new primary of `timeline`, queues the segments that former primaries left unarchived, based on
    /// the archive positions that members `reported`. Returns the first unarchived position, or `None` if no
    /// member knows it. Idempotent.
    pub async fn inherit_archiving(
        &self,
        timeline: Timeline,
        reported: &[ArchivePosition],
    ) -> Result<Option<Lsn>> {
        let _turn = self.turn.lock().await;
        let (wal, own) = (WalDir::of(&self.pg.site.dir, timeline)?, self.ledger());
        self.state.lock().segment_bytes = wal.form.segment_bytes.into();
        if let Some(own) = own.as_ref().filter(|own| own.is_own(timeline)) {
            self.wake_archiver();
            return Ok(Some(own.archived.lsn));
        }
        let known = reported.iter().filter_map(|archived| archived.within(&wal.lineage)).max();
        let first_own = wal.first_own();
        let mut first = known.map_or(first_own, |lsn| wal.form.segment_of(lsn.0).min(first_own));
        let (present, missing): (Vec<u64>, Vec<u64>) = (first..first_own).partition(|n| wal.has(*n));
        let mut missing_before = own.as_ref().and_then(|ledger| ledger.missing_before);
        if let Some((from, to)) = missing.first().zip(missing.last()) {
            let range =
                if from == to { wal.name(*to) } else { format!("{}-{}", wal.name(*from), wal.name(*to)) };
            record_gap(&self.pg.site.dir, &range, None, self.pg.site.run_as)?;
            first = to + 1;
            missing_before = Some(Lsn(wal.form.segment_start(first)));
        }
        present.iter().try_for_each(|number| wal.mark_ready(&wal.name(*number), self.pg.site.run_as))?;
        durable::sync_dir(&wal.pg_wal.join("archive_status"))?;
        if !present.is_empty() {
            tracing::info!(segments = present.len(), "archiving the WAL that the former primary left behind");
        }
        if known.is_none() {
            // An adopted server may have older segments that are still waiting to be archived.
            first = wal.ready().into_iter().map(|(_, number)| number).fold(first, u64::min);
        }
        let archived = ArchivePosition { timeline, lsn: Lsn(wal.form.segment_start(first)) };
        self.wake_archiver();
        let own_from = Some(Lsn(wal.form.segment_start(first_own)));
        let last_ms = own.and_then(|ledger| ledger.last_ms);
        self.set_ledger(Some(ArchiveLedger {
            archived,
            own_from,
            deferred: [].into(),
            last_ms,
            missing_before,
        }))?;
        Ok(known)
    }

    /// Advances the archived position, and keeps a former primary's unarchived WAL files from blocking the
    /// archiver. Runs on the primary of `timeline`, whose WAL ends at `end`.
    pub async fn track_archiving(&self, timeline: Timeline, end: Lsn) -> Result<()> {
        let _turn = self.turn.lock().await;
        let Some(before) = self.ledger().filter(|l| l.is_own(timeline)) else {
            return Ok(());
        };
        let (wal, mut ledger) = (WalDir::of(&self.pg.site.dir, timeline)?, before.clone());
        ledger.deferred.retain(|name, deferred| !deferred.is_retried || wal.has_status(name, "ready"));
        wal.advance(&mut ledger, end);
        if ledger.archived != before.archived {
            ledger.last_ms = UNIX_EPOCH.elapsed().ok().and_then(|now| u64::try_from(now.as_millis()).ok());
        }
        let is_behind = wal.form.segment_of(ledger.archived.lsn.0) < wal.form.segment_of(end.0);
        let is_stuck = is_behind && ledger == before;
        if ledger != before {
            self.set_ledger(Some(ledger.clone()))?;
        }
        if is_stuck || !ledger.deferred.is_empty() {
            return self.unblock_archiver(&wal, ledger).await;
        }
        self.state.lock().failing = None;
        Ok(())
    }

    /// Records a possible gap in the WAL archive, after the primary of `timeline` failed to queue the former
    /// primary's unarchived WAL.
    pub fn note_unknown_gap(&self, timeline: Timeline, why: &Error) {
        tracing::warn!(%why, "could not queue the former primary's unarchived WAL");
        let name = format!("segments before timeline {timeline}");
        if let Err(why) = record_gap(&self.pg.site.dir, &name, None, self.pg.site.run_as) {
            tracing::warn!(%why, "could not record the gap in the WAL archive");
        }
    }

    /// Rereads the recorded gaps, which the operator acknowledges by removing them.
    pub fn refresh_archive_gaps(&self) {
        let gaps = gap_warning(&self.pg.site.dir);
        self.state.lock().gaps = gaps;
    }

    /// Keeps the archiver from starting on another file. A shutdown completes a segment, and an
    /// `archive_command` killed while copying it would leave a truncated file in the archive.
    pub fn pause_archiver(&self) -> PausedArchiver {
        let pids = if self.ledger().is_some() { self.archivers() } else { Vec::new() };
        signal(&pids, Signal::SIGSTOP);
        PausedArchiver(pids)
    }

    /// Whether this member has recorded a gap in the archive.
    pub fn has_gaps(&self) -> bool {
        self.state.lock().gaps.is_some()
    }

    /// Clears the warning about gaps in the WAL archive. Call this once they are filled or a later backup
    /// exists.
    pub fn forget_gaps(&self) {
        forget_gaps(&self.pg.site.dir);
    }

    /// Sets this member's warning for an error code, or clears it if `text` is `None`. The text states the
    /// problem and its remedy.
    pub fn set_warning(&self, code: &'static str, text: Option<String>) {
        let warnings = &mut self.state.lock().warnings;
        warnings.remove(code);
        warnings.extend(text.map(|text| (code, text)));
    }

    /// Makes the archiver retry without its usual delay. A paused archiver stays paused.
    pub fn retry_now(&self) {
        signal(&self.archivers(), Signal::SIGUSR1);
    }

    /// The position from which this server must retain WAL that PostgreSQL wrongly considers archived.
    pub(crate) fn unarchived_from(&self) -> Option<Lsn> {
        let ledger = self.ledger()?;
        Some(ledger.archived.lsn).filter(|lsn| ledger.own_from.is_none_or(|own| *lsn < own))
    }

    /// Adds the archived position and the warnings to a probe.
    pub(crate) fn report_archiving(&self, server: &mut ServerReport, leading: Option<&mut LeaderReport>) {
        let state = self.state.lock();
        server.warnings.extend(state.gaps.iter().map(CodedError::of));
        server.warnings.extend(state.warnings.iter().map(|(code, text)| CodedError::new(code, text)));
        let timeline = server.lineage.timeline;
        let own = state.ledger.as_ref().filter(|l| l.is_own(timeline));
        let Some(leading) = leading else { return };
        if let Some(archiving) = &mut leading.archiving {
            **archiving = state.report(server.end);
        }
        let Some(own) = own else { return };
        leading.archived = Some(own.archived.lsn);
        let deferred = own.deferred.iter().find(|(_, deferred)| deferred.is_needed).map(|(name, _)| name);
        let inherited = deferred.map(|name| {
            format!(
                "TAN0772: archive_command refuses {name}, which the former primary may have archived already. \
                 If the archive has that file, make the command succeed for identical files; otherwise fix the \
                 cause shown in the PostgreSQL log."
            )
        });
        let failing = state.failing.as_ref().map(|name| {
            format!("TAN0772: archive_command fails on {name}. Fix the cause shown in the PostgreSQL log.")
        });
        server.warnings.extend(inherited.or(failing).map(CodedError::of));
    }

    fn ledger(&self) -> Option<ArchiveLedger> {
        self.state.lock().ledger.clone()
    }

    /// Updates the record of archiving progress in memory and on disk. The copy in memory changes even if the
    /// write fails, as on a full disk.
    fn set_ledger(&self, ledger: Option<ArchiveLedger>) -> Result<()> {
        self.state.lock().ledger.clone_from(&ledger);
        ArchiveLedger::store(ledger.as_ref(), &self.pg.site.dir, self.pg.site.run_as)
    }

    /// Signals the archiver to look for new files now. On its own, it looks only once a minute.
    fn wake_archiver(&self) {
        let pids = self.archivers();
        // An agent may have died while it had the archiver paused.
        signal(&pids, Signal::SIGCONT);
        signal(&pids, Signal::SIGUSR1);
    }

    fn archivers(&self) -> Vec<i32> {
        let is_archiver = |pid: &i32| {
            let title = guard::activity::title(*pid).unwrap_or_default();
            // Match titles like "postgres: n1: archiver last was ...". The word after "archiver" rules out
            // sessions of a user with that name.
            let mut words = title.split_whitespace();
            words.next() == Some("postgres:")
                && words.nth(1) == Some("archiver")
                && words.next().is_none_or(|word| ["archiving", "last", "failed"].contains(&word))
        };
        self.pg.processes_titled("archiver").into_iter().filter(is_archiver).collect()
    }
}

fn signal(pids: &[i32], signal: Signal) {
    for pid in pids {
        // A process that has exited needs no signal.
        let _ = kill(Pid::from_raw(*pid), signal);
    }
}
