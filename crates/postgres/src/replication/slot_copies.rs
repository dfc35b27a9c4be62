//! Copies the primary's logical slots to a standby on PostgreSQL 11 to 16, which cannot synchronize them.
//!
//! A slot's state file is installed during the standby's next restart, because PostgreSQL reads `pg_replslot`
//! only at startup (`StartupReplicationSlots` in slot.c). From then on the copy is advanced, but never past the
//! subscriber's confirmed position. Slots that no primary had are left alone. Patroni's permanent slots use the
//! same method; docs/handbook/logical-replication.md lists its limits.

use std::sync::Arc;

use cluster::Lsn;
use cluster::report::UNCOPIED_SLOT;
use os::durable;
use os::sync::Mutex;
use serde::{Deserialize, Serialize};
use tokio_postgres::SimpleQueryRow;

use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::layout::{ABANDONED_SLOT, SHARED_SLOT};
use crate::replication::slot_files;
use crate::settings::ConfigManager;
use crate::sql::{SqlConnection, read, text};

/// Lists logical slots with their state files, except slots still being created. PostgreSQL reads the files,
/// so that a symbolic link cannot make the agent read a file as root.
const SLOTS: &str = "SELECT slot_name, database, plugin, active, confirmed_flush_lsn, restart_lsn, \
    encode(pg_read_binary_file('pg_replslot/' || slot_name || '/state'), 'base64') AS state, \
    CASE WHEN NOT pg_is_in_recovery() THEN pg_walfile_name(restart_lsn) COLLATE \"C\" \
        >= pg_walfile_name((pg_control_checkpoint()).redo_lsn) END AS recent \
    FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary AND confirmed_flush_lsn IS NOT NULL";
const NAMES: &str = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary \
    AND confirmed_flush_lsn IS NOT NULL AND restart_lsn IS NOT NULL";
const FAILOVER_NAMES: &str = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical' \
    AND NOT temporary AND confirmed_flush_lsn IS NOT NULL AND invalidation_reason IS NULL \
    AND (synced OR NOT pg_is_in_recovery())";
const STANDBY: &str = "SELECT pg_last_wal_replay_lsn() AS replay, \
    current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots) AS room \
    WHERE pg_is_in_recovery()";
/// Where the oldest segment in `pg_wal` begins (`XLogFileName` in xlog_internal.h).
const OLDEST: &str = "SELECT substr(f, 1, 8) || '/' || to_hex(('x' || substr(f, 9))::bit(32)::int8 \
    * pg_size_bytes(current_setting('wal_segment_size'))) AS oldest \
    FROM (SELECT min(substr(name, 9) COLLATE \"C\") AS f FROM pg_ls_waldir() WHERE name ~ '^[0-9A-F]{24}$') w";

/// How many restarts a standby may request after a rewind or a clone. One suffices, unless a checkpoint intervenes.
const RESTARTS_MAX: u8 = 3;

/// The primary's slots that have no local copy, by name. The value is the state that a restart would install;
/// it is `None` until replay reaches the slot's position.
type UncopiedSlots = std::collections::BTreeMap<String, Option<LogicalSlot>>;

/// A logical slot on the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogicalSlot {
    name: String,
    database: String,
    plugin: String,
    confirmed: Lsn,
    /// The slot needs no WAL from before the last checkpoint, which a standby may have removed.
    #[serde(default)]
    is_recent: bool,
    /// The contents of the slot's `state` file, which PostgreSQL replaces atomically.
    state: Vec<u8>,
}

impl LogicalSlot {
    fn is_original_of(&self, row: &SimpleQueryRow) -> bool {
        let own = [("slot_name", &self.name), ("database", &self.database), ("plugin", &self.plugin)];
        own.iter().all(|(column, value)| text(row, column) == Some(value))
    }

    /// Applies PostgreSQL's `ReplicationSlotValidateName`, because the name comes from another host and
    /// becomes a path.
    fn has_valid_name(&self) -> bool {
        let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
        (1..64).contains(&self.name.len()) && self.name.bytes().all(allowed)
    }
}

/// Copies the primary's logical slots to a standby.
pub struct SlotCopies {
    pg: Arc<Instance>,
    settings: Arc<ConfigManager>,
    uncopied: Mutex<UncopiedSlots>,
    restarts_left: Mutex<u8>,
}

impl SlotCopies {
    pub(crate) fn new(pg: Arc<Instance>, settings: Arc<ConfigManager>) -> Self {
        Self { pg, settings, uncopied: Mutex::default(), restarts_left: Mutex::default() }
    }

    /// Notes that a rewind or a clone has removed all slots. Until it has them again, the standby requests restarts.
    /// A new slot requests none, because subscriptions create one for each table that they copy.
    pub fn note_rebuild(&self) {
        if self.pg.is_logical().unwrap_or(false) {
            *self.restarts_left.lock() = RESTARTS_MAX;
        }
    }

    /// See `ServerReport::restart_restores_slots`.
    pub(crate) fn restart_restores_slots(&self) -> bool {
        let restarts_left = *self.restarts_left.lock();
        restarts_left > 0 && self.uncopied.lock().values().flatten().any(|slot| slot.is_recent)
    }

    /// Lists this primary's logical slots, and marks them to be maintained as copies after a demotion.
    /// Returns `NotReady` on a standby, whose incomplete list would make other members drop valid copies.
    pub async fn logical_slots(&self) -> Result<Vec<LogicalSlot>> {
        let sql = self.pg.sql().await?;
        if !sql.rows("report its recovery status", STANDBY).await?.is_empty() {
            return Err(Error::NotReady("the server is not the primary".to_string()));
        }
        let rows = sql.rows("list its logical slots", SLOTS).await?;
        let original = |row: &SimpleQueryRow| {
            let [name, database, plugin] =
                ["slot_name", "database", "plugin"].map(|c| text(row, c).unwrap_or_default().to_string());
            let directory = self.pg.site.dir.slot(&name);
            let state = slot_files::decode_state(&name, text(row, "state").unwrap_or_default())?;
            durable::replace_if_changed(&directory.join(SHARED_SLOT), b"", self.pg.site.run_as)?;
            let confirmed = read(row, "confirmed_flush_lsn").unwrap_or(Lsn::ZERO);
            let is_recent = text(row, "recent") == Some("t");
            Ok(LogicalSlot { name, database, plugin, confirmed, is_recent, state })
        };
        rows.iter().filter(|row| !is_lost(row)).map(original).collect()
    }

    /// On a standby, advances each slot copy toward the primary's slot, drops copies whose slot no longer
    /// exists there, and records which copies to create at the next restart. An error with one copy does not
    /// stop the others.
    pub async fn keep_slot_copies(&self, originals: &[LogicalSlot]) -> Result<()> {
        let sql = self.pg.sql().await?;
        let Some(standby) = sql.rows("report its recovery status", STANDBY).await?.pop() else {
            return Ok(());
        };
        let replay = read(&standby, "replay").unwrap_or(Lsn::ZERO);
        let rows = sql.rows("list its logical slots", SLOTS).await?;
        self.note_uncopied(originals, replay, read(&standby, "room").unwrap_or(0));
        let mut outcome = Ok(());
        for row in rows.iter().filter(|row| text(row, "active") == Some("f")) {
            let original = originals.iter().find(|slot| slot.is_original_of(row));
            outcome = outcome.and(self.keep_copy(&sql, row, original, replay).await);
        }
        if outcome.is_ok() && originals.iter().all(|slot| self.pg.site.dir.slot(&slot.name).exists()) {
            *self.restarts_left.lock() = 0;
        }
        outcome
    }

    /// Records the logical slots that have no local copy yet. `room` is the number of free slots and caps the
    /// list, because PostgreSQL does not start with more than `max_replication_slots`.
    fn note_uncopied(&self, originals: &[LogicalSlot], replay: Lsn, room: usize) {
        let mut uncopied = self.uncopied.lock();
        let lacking =
            originals.iter().filter(|s| s.has_valid_name() && !self.pg.site.dir.slot(&s.name).exists());
        // A busy subscriber is often slightly ahead of local replay; keep the slot's earlier state then.
        let replayed = |slot: &LogicalSlot| {
            let before = uncopied.get(&slot.name).and_then(Option::as_ref);
            (slot.name.clone(), Some(slot).filter(|s| s.confirmed <= replay).or(before).cloned())
        };
        *uncopied = lacking.map(replayed).take(room).collect();
    }

    async fn keep_copy(
        &self,
        sql: &SqlConnection,
        row: &SimpleQueryRow,
        original: Option<&LogicalSlot>,
        replay: Lsn,
    ) -> Result<()> {
        let name = text(row, "slot_name").unwrap_or_default();
        let mark = self.pg.site.dir.slot(name).join(SHARED_SLOT);
        if !mark.exists() {
            return Ok(());
        }
        let why = match original {
            None => "the slot does not exist on the primary",
            // PostgreSQL would notice the missing WAL only when the subscriber connects.
            Some(_) if read(row, "restart_lsn") < Some(oldest_wal(sql).await?) => {
                "required WAL is missing on this standby"
            }
            Some(original) => return self.advance(row, original, replay).await,
        };
        tracing::warn!(slot = name, why, "dropping the copy of a logical slot");
        let drop_it = format!("SELECT pg_drop_replication_slot('{name}') WHERE pg_is_in_recovery()");
        sql.rows("drop a replication slot", &drop_it).await.map(drop)
    }

    async fn advance(&self, copy: &SimpleQueryRow, original: &LogicalSlot, replay: Lsn) -> Result<()> {
        let (name, to) = (&original.name, original.confirmed.min(replay));
        if read(copy, "confirmed_flush_lsn").is_some_and(|at: Lsn| at >= to) {
            return Ok(());
        }
        // This connection is not kept open, because it would block DROP DATABASE.
        let sql = SqlConnection::connect_to(&self.pg.site.dir, self.pg.port(), &original.database).await?;
        let advance =
            format!("SELECT pg_replication_slot_advance('{name}', '{to}') WHERE pg_is_in_recovery()");
        sql.rows("advance a replication slot", &advance).await.map(drop)
    }

    /// Discards the pending copies when this server no longer follows the primary that reported them.
    pub fn forget_uncopied_slots(&self) {
        self.uncopied.lock().clear();
    }

    /// The logical slots that should survive a failover: the originals on a primary, or a standby's usable
    /// copies.
    pub async fn slot_names(&self) -> Result<Vec<String>> {
        let question = if self.pg.differences().failover_slots { FAILOVER_NAMES } else { NAMES };
        self.pg.sql().await?.column("list its logical slots", question).await
    }

    /// Describes the pending copies, for the list of reasons to restart.
    pub(crate) fn uncopied_slots(&self) -> Vec<String> {
        self.uncopied.lock().keys().map(|name| format!("{UNCOPIED_SLOT} {name}")).collect()
    }

    /// Installs copies of the given logical slots while the standby is stopped. Does nothing if it is
    /// running.
    pub(crate) async fn place_slot_copies(&self, slots: &[LogicalSlot]) -> Result<()> {
        let _no_start = self.settings.lock_files().await;
        if self.pg.is_running().await? {
            return Ok(());
        }
        self.forget_uncopied_slots();
        let mut restarts_left = self.restarts_left.lock();
        *restarts_left = restarts_left.saturating_sub(1);
        drop(restarts_left);
        slots.iter().try_for_each(|slot| self.place(slot))
    }

    /// Removes the logical slots that Tanist copies, unless `wal_level` is `logical`. Call this before
    /// starting the server, because PostgreSQL refuses to start with such slots at a lower level.
    pub(crate) fn remove_slots_unless_logical(&self) -> Result<()> {
        if self.pg.is_logical()? {
            return Ok(());
        }
        self.pg.site.dir.shared_slots().try_for_each(|slot| {
            tracing::warn!(slot = %slot.display(), "dropping a logical slot because wal_level was lowered");
            slot_files::remove(&slot)
        })
    }

    /// Removes the copies that a delayed standby no longer synchronizes. Call this before starting the server,
    /// because a running standby refuses to drop them.
    pub(crate) fn remove_abandoned_slots(&self) -> Result<()> {
        if !self.pg.config().may_copy_slots() {
            for slot in self.pg.site.dir.slots_with(ABANDONED_SLOT) {
                tracing::info!(slot = %slot.display(), "dropping the copy of a logical slot on a delayed standby");
                slot_files::remove(&slot)?;
            }
        }
        Ok(())
    }

    fn place(&self, slot: &LogicalSlot) -> Result<()> {
        slot_files::install(&self.pg, &slot.name, &[(slot_files::STATE, &slot.state), (SHARED_SLOT, b"")])
    }

    /// The primary's logical slots whose copies can be installed at this standby's next restart.
    pub(crate) fn ready_to_place(&self) -> Vec<LogicalSlot> {
        self.uncopied.lock().values().flatten().cloned().collect()
    }
}

async fn oldest_wal(sql: &SqlConnection) -> Result<Lsn> {
    let rows = sql.rows("report its oldest WAL segment", OLDEST).await?;
    let oldest = rows.first().and_then(|row| read(row, "oldest"));
    oldest.ok_or_else(|| Error::BadAnswer("the query returned no WAL segment".to_string()))
}

fn is_lost(row: &SimpleQueryRow) -> bool {
    text(row, "restart_lsn").is_none()
}
