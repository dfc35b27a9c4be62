//! Finds the end of the server's WAL, reading each byte once.
//!
//! A standby may hold gigabytes of unreplayed WAL, and a failover asks for its end many times. The
//! log only grows until the directory is rewound or cloned, so each scan resumes where the last ended.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use cluster::Lsn;
use wal::ScanStart;
use wal::control_file::{ControlFile, DbState};

use crate::error::{Error, Result};
use crate::perform::Hands;
use crate::wal_end::WalEnd;

/// An election does not wait longer for a login that a catalog lock may be blocking.
const LOGIN_PATIENCE: Duration = Duration::from_millis(200);

/// The result of the last scan.
#[derive(Debug, Default)]
pub(super) struct Scans {
    last: Mutex<Option<WalEnd>>,
    /// Held during a scan, so that a second caller resumes from its result.
    turn: tokio::sync::Mutex<()>,
}

impl Hands {
    /// Where our log ends, on disk when this returns. Works with the server
    /// down, and with it running while nothing is received.
    ///
    /// # Errors
    /// What the scan says: the server then has no position.
    pub async fn wal_end(&self) -> Result<WalEnd> {
        let running = self.site.guard.status().await?.postmaster.is_some();
        let replayed = if running { self.replayed_at_least().await } else { None };
        self.wal_end_from(replayed).await
    }

    /// As `wal_end`, of a server that has replayed so far.
    pub(super) async fn wal_end_from(&self, replayed: Option<Lsn>) -> Result<WalEnd> {
        let _turn = self.scans.turn.lock().await;
        let (pgdata, from) = (self.site.dir.pgdata(), self.scan_start(replayed));
        let found = crate::blocking::off_loop(move || {
            let found = wal::scan_end(&pgdata, from).or_else(|_| wal::scan_end(&pgdata, ScanStart::Redo))?;
            found.sync(&pgdata)?;
            let control = ControlFile::read(&pgdata)?;
            let recovers_from = if control.state == DbState::ShutDown { found.end } else { control.redo };
            let replay = replayed.unwrap_or(recovers_from);
            Ok(WalEnd { lineage: found.lineage, last_start: found.record.start, end: found.end, replay })
        });
        let found = found.await;
        *self.scans.last.lock().unwrap_or_else(PoisonError::into_inner) = found.as_ref().ok().cloned();
        found
    }

    /// The latest position at which a record is known to end.
    pub(super) fn scan_start(&self, replayed: Option<Lsn>) -> ScanStart {
        replayed.max(self.last_scan().map(|scan| scan.end)).map_or(ScanStart::Redo, ScanStart::Replayed)
    }

    pub(super) fn last_scan(&self) -> Option<WalEnd> {
        self.scans.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// To be called when the data directory has been rewound or replaced.
    pub(super) fn forget_scans(&self) {
        *self.scans.last.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// How far the running server has replayed; where it does not tell at once, how far it had at
    /// the last probe.
    pub(super) async fn replayed_at_least(&self) -> Option<Lsn> {
        match tokio::time::timeout(LOGIN_PATIENCE, self.replayed()).await {
            Ok(Ok(replayed)) => Some(replayed),
            Ok(Err(_)) | Err(_) => self.last_replayed(),
        }
    }

    pub(super) async fn replayed(&self) -> Result<Lsn> {
        let lsn = self
            .sql()
            .await?
            .value("tell how far it has replayed", "SELECT pg_last_wal_replay_lsn()")
            .await?;
        lsn.parse().map_err(|_| Error::BadAnswer(format!("'{lsn}' is no position")))
    }
}
