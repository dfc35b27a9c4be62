//! Which settings wait for a restart of our server, as `pg_settings` tells.
//!
//! That view costs ten times as much as all else in a probe, so it is read when something may
//! have changed: after a reload of ours, with a new connection, and now and then, for somebody
//! else may have had the server reload.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::policy::{compare_limit, leader_goes_first};
use os::sync::Mutex;
use tokio_postgres::SimpleQueryRow;

use crate::config::StandbyMinimums;
use crate::error::Result;
use crate::instance::Instance;
use crate::sql::{SqlConnection, read, text};

pub const PENDING: &str = "SELECT name, setting, pending_restart FROM pg_settings \
    WHERE pending_restart OR name LIKE 'max%' ORDER BY name";

/// Longest that what we know is taken for new.
const AGE_MAX: Duration = Duration::from_secs(15);
/// A reload reaches our connection some time after the signal.
const AFTER_RELOAD: Duration = Duration::from_secs(3);

/// What waits, and until when it is looked up again and again.
#[derive(Debug, Default)]
struct PendingState {
    names: Vec<String>,
    limit_falls: bool,
    seen: Option<Instant>,
    reloaded: Option<Instant>,
}

impl PendingState {
    /// After a reload the intervals double, until one reading is late enough to be final.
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

    /// A reload has begun: what waits may be different from now on.
    pub fn look_for_pending(&self) {
        self.known.lock().reloaded = Some(Instant::now());
    }

    /// The same, as last seen.
    pub fn known_pending(&self) -> Vec<String> {
        self.known.lock().names.clone()
    }

    /// Names of settings that wait for a restart, and `ServerReport::limit_falls`. Also records the
    /// limits in effect.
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

    /// How the value to come compares with that in force, if the setting in `row` is a limit.
    fn compare_pending_limit(&self, row: &SimpleQueryRow) -> Option<Ordering> {
        let name = text(row, "name")?;
        let wanted = self.pg.config().in_force(&self.pg.site.dir, self.pg.differences());
        compare_limit(name, text(row, "setting")?, wanted.get(name)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reading_long_after_a_reload_is_final() {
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
