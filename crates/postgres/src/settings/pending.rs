//! Tracks the settings that `pg_settings` shows as pending restart.
//!
//! That view costs ten times as much as the rest of a probe. It is therefore read only after a reload, on a
//! new connection, and occasionally in case an operator has reloaded.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::policy::{LIMITS, compare_limit, leader_goes_first};
use cluster::report::{ServerReport, ServerState};
use os::sync::Mutex;
use tokio_postgres::SimpleQueryRow;
use wal::control_file::ControlFile;

use crate::config::StandbyMinimums;
use crate::error::Result;
use crate::instance::Instance;
use crate::sql::{SqlConnection, read, text};

pub const PENDING: &str = "SELECT name, setting, pending_restart FROM pg_settings \
    WHERE pending_restart OR name LIKE 'max%' ORDER BY name";

/// How long a cached result stays valid.
const AGE_MAX: Duration = Duration::from_secs(15);
/// The longest expected delay before a reload reaches the probe's connection.
const AFTER_RELOAD: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
struct PendingState {
    names: Vec<String>,
    limit_falls: bool,
    seen: Option<Instant>,
    reloaded: Option<Instant>,
}

impl PendingState {
    /// Whether the cached result is still valid. After a reload, the cache lifetime starts short and doubles
    /// with each refresh, until `AFTER_RELOAD` has passed.
    fn is_current(&self, now: Instant) -> bool {
        let Some(seen) = self.seen else { return false };
        let after_reload = self.reloaded.map(|at| seen.saturating_duration_since(at));
        let age_max = after_reload.filter(|after| *after <= AFTER_RELOAD).unwrap_or(AGE_MAX);
        now.saturating_duration_since(seen) < age_max
    }
}

/// Caches the settings that wait for a restart.
pub struct PendingRestart {
    pg: Arc<Instance>,
    known: Mutex<PendingState>,
}

impl PendingRestart {
    pub fn new(pg: Arc<Instance>) -> Self {
        Self { pg, known: Mutex::default() }
    }

    /// Records a reload, so that the next probes read `pg_settings` again.
    pub fn note_reload(&self) {
        self.known.lock().reloaded = Some(Instant::now());
    }

    /// The cached names of the settings that are pending restart.
    pub fn known_pending(&self) -> Vec<String> {
        self.known.lock().names.clone()
    }

    /// Returns the names of the settings that are pending restart, and the value for
    /// `ServerReport::limit_falls`. Also records the running values of the `StandbyMinimums` settings, such
    /// as `max_connections`.
    pub async fn pending_restart(&self, sql: &SqlConnection) -> Result<(Vec<String>, bool)> {
        {
            let known = self.known.lock();
            if known.is_current(Instant::now()) {
                return Ok((known.names.clone(), known.limit_falls));
            }
        }
        let mut rows = sql.rows("list settings pending restart", "EXECUTE tanist_pending").await?;
        let setting = |name: &str| read(rows.iter().find(|r| text(r, "name") == Some(name))?, "setting");
        *self.pg.running_limits.lock() = Some(StandbyMinimums::of(|name| setting(name).unwrap_or(u32::MAX)));
        rows.retain(|row| text(row, "pending_restart") == Some("t"));
        let names: Vec<String> =
            rows.iter().filter_map(|r| text(r, "name").map(ToString::to_string)).collect();
        let limit_falls = leader_goes_first(rows.iter().filter_map(|row| self.compare_pending_limit(row)));
        let mut known = self.known.lock();
        (known.names, known.limit_falls, known.seen) = (names.clone(), limit_falls, Some(Instant::now()));
        Ok((names, limit_falls))
    }

    /// Compares the pending value with the running one, if `row` is a limit such as `max_connections`.
    fn compare_pending_limit(&self, row: &SimpleQueryRow) -> Option<Ordering> {
        let name = text(row, "name")?;
        let wanted = self.pg.config().in_force(&self.pg.site.dir, self.pg.differences());
        compare_limit(name, text(row, "setting")?, wanted.get(name)?)
    }
}

/// See `ServerReport::restart_lowers_limits`. The control file has the primary's limits as of the replay position.
pub(crate) fn restart_lowers_limits(pg: &Instance, server: &ServerReport) -> bool {
    let is_pending = server.pending_restart.iter().any(|name| LIMITS.contains(&name.as_str()));
    if server.state != ServerState::Standby || !is_pending {
        return false;
    }
    let Some(running) = *pg.running_limits.lock() else { return false };
    let Ok(control) = ControlFile::read(&pg.site.dir.pgdata()) else { return false };
    let configured = pg.config().limits(&pg.site.dir, pg.differences());
    configured.is_below(&running) && !configured.is_below(&control.limits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_pending_restart_settings_expire_sooner_just_after_a_reload() {
        let start = Instant::now();
        let at = |s: u64| start + Duration::from_secs(s);
        for (seen, now, current) in
            [(9, 10, false), (12, 13, true), (12, 14, false), (14, 28, true), (14, 29, false)]
        {
            let known =
                PendingState { seen: Some(at(seen)), reloaded: Some(at(10)), ..PendingState::default() };
            assert_eq!(known.is_current(at(now)), current, "read at {seen}, now {now}");
        }
    }
}
