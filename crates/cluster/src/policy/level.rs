//! The compatibility level that the cluster settings require.
//!
//! The patterns name every field and value, so that a new one does not compile until it has a level.

use super::{Durability, GRACE_DEFAULT_MS, Promotion, SESSION_LEVEL, Settings, Timing, has_catch_all};
use crate::backup::{BACKUP_LEVEL, BackupSettings, EXTENDED_LEVEL};

/// The compatibility level from which `Settings::proxy` and `CATCH_ALL_OFF` may be set.
const PROXY_LEVEL: u32 = 3;

impl Settings {
    /// The compatibility level that these settings need beyond the first, if any. An older build would drop
    /// the fields that it does not know.
    #[must_use]
    pub fn level(&self) -> Option<u32> {
        let Self {
            durability: Durability::Quorum | Durability::QuorumRelaxed | Durability::Async,
            promotion: Promotion::Auto | Promotion::PgPromote | Promotion::PgCtl | Promotion::TriggerFile,
            acks: _,
            parameters: _,
            across_zones: _,
            clone_rate_mb: _,
            switchover_grace_ms,
            trusted_proxies,
            timing,
            hba,
            ident,
            proxy,
            backup,
        } = self;
        let Timing {
            heartbeat_ms: _,
            suspicion_ms: _,
            renewal_ms: _,
            grant_ms: _,
            grant_wait_ms: _,
            prevote_ms: _,
            agent_restart_ms: _,
            agent_silence_ms: _,
            guard_deadline_ms: _,
            patience_ms: _,
            async_lease_ms: _,
            async_wait_ms: _,
            kill_ms: _,
            term_limit_ms: _,
            shrink_ms: _,
            failover_pause_ms: _,
        } = timing;
        if *switchover_grace_ms != GRACE_DEFAULT_MS || !trusted_proxies.is_empty() {
            return Some(SESSION_LEVEL);
        }
        if *backup != BackupSettings::default() {
            return Some(backup_level(backup));
        }
        // An older build refuses a rule with a word that begins with '@', even in quotes or in its comment.
        let rules = hba.iter().chain(ident).filter(|line| !line.trim_start().starts_with('#'));
        let mut words = rules.flat_map(|line| line.split([' ', '\t', ',']));
        let has_at = words.any(|word| word.trim_start_matches('"').starts_with('@'));
        (has_at || !proxy.is_empty() || !has_catch_all(hba)).then_some(PROXY_LEVEL)
    }
}

fn backup_level(settings: &BackupSettings) -> u32 {
    let BackupSettings {
        repository,
        credentials_file: _,
        interval_s: _,
        start_time: _,
        full_interval_s: _,
        keep_full: _,
        verify_interval_s: _,
        verify_dir: _,
        processes: _,
        key_file,
        options_file,
        keep_days,
        incremental,
        max_pending_wal_mb,
        stanza,
    } = settings;
    let is_extended = ["azure://", "gs://"].iter().any(|scheme| repository.starts_with(scheme))
        || [key_file, options_file, stanza].iter().any(|text| !text.is_empty())
        || (*keep_days, *incremental, *max_pending_wal_mb) != (0, false, 0);
    if is_extended { EXTENDED_LEVEL } else { BACKUP_LEVEL }
}
