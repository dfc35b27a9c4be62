//! Assists the logical slot synchronization of PostgreSQL 17 and later, which leaves two problems.
//!
//! A former primary still has its original slots. They make the slot sync worker fail (`synchronize_one_slot`
//! in slotsync.c), and would be stale after another promotion. PostgreSQL also does not report a missing
//! copy, which stays missing until the subscriber passes the oldest position that the standby retains.
//!
//! From PostgreSQL 19, slots can appear at `wal_level = replica`. Synchronization then runs only while they exist,
//! because the feedback that it needs holds back VACUUM.

use std::sync::Arc;
use std::time::{Duration, Instant};

use os::durable;
use os::sync::Mutex;
use tokio::sync::MutexGuard;
use tokio::time::{sleep, timeout};

use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::ABANDONED_SLOT;
use crate::quote::literal;
use crate::replication::slot_files;
use crate::settings::ConfigManager;
use crate::sql::SqlConnection;

/// Lists the primary's logical slots. Includes those without `failover`, which are never copied and so are
/// lost at every change of primary.
const ORIGINALS: &str = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary \
    AND confirmed_flush_lsn IS NOT NULL AND invalidation_reason IS NULL";
const COPIES: &str = "SELECT slot_name FROM pg_replication_slots WHERE synced AND NOT temporary \
    AND invalidation_reason IS NULL";
const SYNCED: &str = "SELECT slot_name FROM pg_replication_slots WHERE synced AND NOT temporary";
/// Slots left from when this server was primary: a slot created on a standby cannot have `failover`.
const LEFTOVERS: &str = "SELECT slot_name FROM pg_replication_slots \
    WHERE failover AND NOT synced AND NOT active AND pg_is_in_recovery() ORDER BY 1";

/// The slot sync worker sleeps for up to 30 s.
const REPLACEMENT_LIMIT: Duration = Duration::from_secs(35);
const REPLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a promotion waits for the list of copies.
const COPIES_LIMIT: Duration = Duration::from_millis(300);

pub struct FailoverSlots {
    pg: Arc<Instance>,
    settings: Arc<ConfigManager>,
    /// Whether the server was last told to synchronize on demand; `None` until this process has told it.
    on_demand: Mutex<Option<bool>>,
    /// The primary's logical slots that have not been synchronized to this standby yet.
    unsynced: Mutex<Vec<String>>,
    /// See `lock_dropped`.
    dropped: tokio::sync::Mutex<Vec<SlotBackup>>,
}

impl FailoverSlots {
    pub(crate) fn new(pg: Arc<Instance>, settings: Arc<ConfigManager>) -> Self {
        let (on_demand, unsynced, dropped) = Default::default();
        Self { pg, settings, on_demand, unsynced, dropped }
    }

    /// Whether the WAL that this standby has replayed supports logical decoding. Needs PostgreSQL 19.
    pub async fn is_decoding_enabled(&self) -> Result<bool> {
        let sql = self.pg.shared_sql().await?;
        Ok(sql.value("show its effective_wal_level", "SHOW effective_wal_level").await? == "logical")
    }

    /// Turns synchronization on or off, unless `wal_level = logical` keeps it on. Needs PostgreSQL 19.
    pub async fn sync_on_demand(&self, is_needed: bool) -> Result<()> {
        if *self.on_demand.lock() == Some(is_needed) {
            return Ok(());
        }
        *self.on_demand.lock() = None;
        let mark = self.pg.site.dir.slot_sync_mark();
        if is_needed {
            durable::replace_if_changed(&mark, b"", self.pg.site.run_as)?;
        } else {
            durable::remove(&mark)?;
        }
        self.settings.keep_configured(false).await?;
        *self.on_demand.lock() = Some(is_needed);
        Ok(())
    }

    /// The names of the slots that the next primary must have. Returns `NotReady` on a standby.
    pub async fn failover_slots(&self) -> Result<Vec<String>> {
        let sql = self.pg.sql().await?;
        if sql.value("report its recovery status", "SELECT pg_is_in_recovery()").await? == "t" {
            return Err(Error::NotReady("the server is not the primary".to_string()));
        }
        sql.column("list its logical slots", ORIGINALS).await
    }

    /// Drops leftover logical slots that have the same names as the primary's (`originals`), and records
    /// which of the primary's slots have no copy here.
    ///
    /// A slot that the primary lacks is kept, because it may be the only copy; `tanist doctor` reports it.
    /// Call this only on a standby that streams from a writable primary.
    pub async fn keep_failover_slots(&self, originals: &[String]) -> Result<()> {
        if self.pg.differences().decodes_on_demand
            && !originals.is_empty()
            && self.pg.config().may_copy_slots()
        {
            self.sync_on_demand(true).await?;
        }
        let sql = self.pg.sql().await?;
        let leftovers = sql.column("list its logical slots", LEFTOVERS).await?;
        let replaced: Vec<&String> = leftovers.iter().filter(|name| originals.contains(name)).collect();
        if !replaced.is_empty() {
            self.replace_with_copies(&replaced).await?;
        }
        if !self.pg.config().may_copy_slots() {
            self.forget_unsynced_slots();
            for name in sql.column("list its logical slots", SYNCED).await? {
                let marker = self.pg.site.dir.slot(&name).join(ABANDONED_SLOT);
                durable::replace_if_changed(&marker, b"", self.pg.site.run_as)?;
            }
            return Ok(());
        }
        let copies = sql.column("list its logical slots", COPIES).await?;
        *self.unsynced.lock() = originals.iter().filter(|name| !copies.contains(name)).cloned().collect();
        Ok(())
    }

    /// Replaces slots of this former primary with synchronized ones.
    ///
    /// PostgreSQL synchronizes a slot only if the standby still retains the WAL and the catalog rows that it needs. A
    /// temporary duplicate retains them meanwhile, or the slot of a stopped consumer would never return.
    async fn replace_with_copies(&self, slots: &[&String]) -> Result<()> {
        let sql = SqlConnection::connect(&self.pg.site.dir, self.pg.port()).await?;
        let mut outcome = Ok(());
        for (number, slot) in slots.iter().enumerate() {
            tracing::info!(
                slot,
                "dropping a logical slot of this former primary so that it can be synchronized"
            );
            if self.pg.config().may_copy_slots() {
                match self.back_up(&sql, slot, &format!("tanist_leftover_{number}")).await {
                    Ok(backup) => self.dropped.lock().await.push(backup),
                    // The next round tries again.
                    Err(why) if is_passing(&why) => {
                        outcome = Err(why);
                        continue;
                    }
                    Err(why) => {
                        tracing::warn!(slot, %why, "the slot cannot be synchronized until its consumer advances");
                    }
                }
            }
            let name = literal(slot);
            let drop_it = format!("SELECT pg_drop_replication_slot({name}) WHERE pg_is_in_recovery()");
            if let Err(why) = sql.rows("drop a replication slot", &drop_it).await {
                self.dropped.lock().await.retain(|backup| backup.name != **slot);
                outcome = Err(why);
            }
        }
        let began = Instant::now();
        while !self.dropped.lock().await.is_empty() && began.elapsed() < REPLACEMENT_LIMIT {
            // A failure must not end the wait, because the backups are all that is left of the slots.
            if let Err(why) = self.advance().await {
                tracing::debug!(%why, "could not check the copies of logical slots");
            }
            sleep(REPLACEMENT_POLL_INTERVAL).await;
        }
        self.dropped.lock().await.clear();
        outcome
    }

    /// Synchronizes the slots, and discards the backups that are no longer needed.
    async fn advance(&self) -> Result<()> {
        // This fails while the slot sync worker runs, which then does the work. It has its own connection, because
        // it hangs if the primary is lost.
        let _ =
            self.pg.sql().await?.rows("synchronize its slots", "SELECT pg_sync_replication_slots()").await;
        let sql = self.pg.sql().await?;
        let copies = sql.column("list its logical slots", COPIES).await?;
        let is_standby = sql.value("report its recovery status", "SELECT pg_is_in_recovery()").await? == "t";
        let mut dropped = self.dropped.lock().await;
        // The other copies may need the room.
        dropped.retain(|backup| is_standby && backup.is_needed(&copies));
        *self.unsynced.lock() = dropped.iter().map(|backup| backup.name.clone()).collect();
        Ok(())
    }

    async fn back_up(&self, sql: &SqlConnection, slot: &str, duplicate: &str) -> Result<SlotBackup> {
        let original = literal(slot);
        let database = format!("SELECT database FROM pg_replication_slots WHERE slot_name = {original}");
        let database = sql.value("list its logical slots", &database).await?;
        // A copy belongs to the database of the session that makes it.
        let session = SqlConnection::connect_to(&self.pg.site.dir, self.pg.port(), &database).await?;
        let copy = format!("SELECT pg_copy_logical_replication_slot({original}, '{duplicate}', true)");
        session.rows("copy a replication slot", &copy).await?;
        let state = slot_files::read_state(sql, slot).await?;
        Ok(SlotBackup { name: slot.to_string(), state, session })
    }

    /// The slots that were dropped and have no synchronized copy yet. No further slot is backed up and dropped while
    /// the guard is held, so a promotion must hold it until the server has left recovery.
    pub(crate) async fn lock_dropped(&self) -> MutexGuard<'_, Vec<SlotBackup>> {
        let mut dropped = self.dropped.lock().await;
        if !dropped.is_empty() {
            let list = async { self.pg.sql().await?.column("list its logical slots", COPIES).await };
            let copies = match timeout(COPIES_LIMIT, list).await {
                Ok(Ok(copies)) => copies,
                Ok(Err(_)) | Err(_) => Vec::new(),
            };
            dropped.retain(|backup| backup.is_needed(&copies));
        }
        dropped
    }

    /// Clears the list of unsynchronized logical slots. Call this if the server is a primary or does not
    /// synchronize slots. A restart leaves the list unchanged, because it does not create the missing slots.
    pub fn forget_unsynced_slots(&self) {
        self.unsynced.lock().clear();
    }

    pub(crate) fn unsynced(&self) -> Vec<String> {
        self.unsynced.lock().clone()
    }
}

/// Whether the server is slow, or has no connection left (SQLSTATE 53300).
fn is_passing(error: &Error) -> bool {
    match error {
        Error::Sql { sqlstate, .. } => sqlstate == "53300",
        _ => matches!(error, Error::Hung { .. }),
    }
}

/// What is needed to bring back a dropped slot. The duplicate alone is not enough, because PostgreSQL copies neither
/// `failover` nor `two_phase`.
pub(crate) struct SlotBackup {
    name: String,
    /// The contents of the slot's `state` file.
    state: Vec<u8>,
    /// Owns the temporary duplicate. Each has its own session, because any error drops all the temporary slots of a
    /// session.
    session: SqlConnection,
}

impl SlotBackup {
    /// A backup whose duplicate has ended is useless, because the slot may have lost catalog rows that it needs.
    fn is_needed(&self, copies: &[String]) -> bool {
        !copies.contains(&self.name) && !self.session.is_closed()
    }

    /// Brings back the slot. The server must have been killed, because a clean shutdown could remove the slot's WAL.
    pub(crate) fn restore(&self, pg: &Instance) -> Result<()> {
        // An incomplete copy may have the name.
        let directory = pg.site.dir.slot(&self.name);
        if directory.exists() {
            slot_files::remove(&directory)?;
        }
        slot_files::install(pg, &self.name, &[(slot_files::STATE, &self.state)])
    }
}
