//! Defines and validates the cluster-wide settings. `types/setting.rs` explains the macro that declares them.

mod detection;
mod diff;
mod level;
pub mod redact;
mod sizing;
pub mod token;

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Ordering;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, VariantNames};

pub use self::detection::DetectionOutOfRange;
pub use self::sizing::Sizing;
use crate::backup::BackupSettings;
use crate::mutant::{Mutant, on};
use crate::types::NodeId;
pub use crate::types::setting::Setting;
use crate::types::setting::{settings, shown_as};

/// Where a commit must be flushed before it is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub enum Durability {
    /// On the primary and on `acks` synchronous standbys.
    #[default]
    Quorum,
    /// Like `quorum`, but on the primary alone while no standby is available. The cluster is then reported as
    /// degraded.
    QuorumRelaxed,
    /// On the primary. A failover can lose the most recent commits.
    Async,
}

/// The method used to promote a standby. All methods have the same result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Promotion {
    /// The first of the other methods that the host supports.
    #[default]
    Auto,
    /// `SELECT pg_promote()`: PostgreSQL 12 and newer.
    PgPromote,
    /// `pg_ctl promote`.
    PgCtl,
    /// A trigger file: PostgreSQL 11 to 15.
    TriggerFile,
}

shown_as!(Durability, Promotion => |value| Some(value.to_string()));
shown_as!(Timing, BackupSettings, MemberParameters => |_| None);

/// PostgreSQL parameters by member.
pub type MemberParameters = BTreeMap<NodeId, BTreeMap<String, String>>;

const AT_RELOAD_OR_RESTART: &str = "at once, or after `tanist restart` if PostgreSQL requires a restart";
const ONCE_STREAMING: &str = "at once, if the required standbys are streaming";

settings! {
    /// Cluster-wide settings, stored in the cluster state.
    pub struct Settings, prefix: "" {
        /// Where a commit must be flushed before it is acknowledged.
        /// Limits: `quorum`, `quorum-relaxed` or `async`.
        durability: Durability = Durability::Quorum, level: 1, applies: ONCE_STREAMING,
            hint: "quorum, quorum-relaxed or async";
        /// Number of synchronous standbys that must acknowledge a commit.
        /// Limits: 1 to 8; cannot be raised above the number of eligible standbys.
        acks: u32 = 1, level: 1, applies: ONCE_STREAMING, hint: "standbys that acknowledge each commit";
        /// The method used to promote a standby.
        /// Limits: `auto`, `pg_promote` (PostgreSQL 12 and newer), `pg_ctl` or `trigger_file` (11 to 15).
        promotion: Promotion = Promotion::Auto, level: 1, applies: "at the next promotion",
            hint: "auto, pg_promote, pg_ctl or trigger_file";
        /// Intervals and timeouts, in milliseconds.
        timing: Timing = Timing::default(), level: 1;
        /// PostgreSQL parameters for every member.
        /// Limits: each member's PostgreSQL must accept them; parameters that Tanist manages cannot be
        /// overridden.
        parameters: BTreeMap<String, String> = BTreeMap::new(), level: 1, applies: AT_RELOAD_OR_RESTART;
        /// By member, PostgreSQL parameters that override `parameters`. A request that omits this key leaves them
        /// unchanged.
        /// Limits: as for `parameters`, and none on which the members must agree.
        member_parameters: MemberParameters = BTreeMap::new(), level: 5, applies: AT_RELOAD_OR_RESTART;
        /// Memory from which the defaults of `shared_buffers` and other memory parameters are derived, in megabytes.
        /// It is measured when a cluster is created. A request that omits this key leaves it unchanged.
        /// Limits: a member with less memory uses what it has; 0 for PostgreSQL's defaults.
        memory_mb: u64 = 0, level: 5, applies: AT_RELOAD_OR_RESTART,
            hint: "memory for which PostgreSQL is sized; 0: off; unchanged if omitted";
        /// Disk space from which the defaults of `max_wal_size` and `max_slot_wal_keep_size` are derived, in megabytes.
        /// It is measured when a cluster is created. A request that omits this key leaves it unchanged.
        /// Limits: a member with a smaller volume uses what it has; 0 for fixed defaults.
        wal_volume_mb: u64 = 0, level: 5, hint: "disk space for which WAL is sized; 0: off; unchanged if omitted";
        /// Lines of `pg_hba.conf` for every member. The built-in rules for replication precede them.
        hba: Vec<String> = Vec::new(), level: 1, applies: "at once, to new connections";
        /// Lines of `pg_ident.conf` for every member.
        ident: Vec<String> = Vec::new(), level: 1, applies: "at once, to new connections";
        /// Whether only standbys outside the primary's zone are synchronous.
        /// Limits: requires a standby in another zone.
        across_zones: bool = false, level: 1, applies: ONCE_STREAMING,
            hint: "synchronous standbys must be outside the primary's zone";
        /// Maximum transfer rate of a base backup from the primary, in MB/s.
        /// Limits: 1 to 1024, or 0 for no limit.
        clone_rate_mb: u32 = 100, level: 1, applies: "at the next base backup",
            hint: "MB/s for a base backup; 0: no limit";
        /// Time that open transactions and short pins get to finish in a switchover, while new transactions wait. A request
        /// that omits this key leaves it unchanged.
        /// Limits: 100 to 30000.
        switchover_grace_ms: u64 = GRACE_DEFAULT_MS, level: 5, applies: "at the next switchover",
            hint: "time for open transactions to finish";
        /// Longest time that a switchover waits for its target to load the primary's cached pages and complete a
        /// restartpoint, before clients are held. A request that omits this key leaves it unchanged.
        /// Limits: at most 3600, or 0 to skip both.
        switchover_warming_s: u32 = 30, level: 5, applies: "at the next switchover",
            hint: "time to load the target's cache; 0: off";
        /// Rate in MB/s at which standbys read the primary's cached pages into their spare memory, in preparation for a
        /// failover. A request that omits this key leaves it unchanged.
        /// Limits: 1 to 1024, or 0 to turn this off.
        background_warming_rate_mb: u32 = 4, level: 5, hint: "MB/s to keep the standbys' caches warm; 0: off";
        /// Time from the start of one verification of all data to the start of the next. A new cluster has a week. A
        /// request that omits this key leaves it unchanged.
        /// Limits: 0 to verify only on request.
        verification_interval_s: u64 = 0, level: 7, hint: "time between comparisons of the members' data; 0: off";
        /// Rate in MB/s at which each member reads its data for a verification. A request that omits this key leaves it
        /// unchanged.
        /// Limits: 0 for no limit.
        verification_rate_mb: u32 = 10, level: 7, hint: "MB/s for a verification; 0: no limit";
        /// Names of the standalone proxies that may log in as any role, to keep their clients connected after a password
        /// change. `*` matches every name. A request that omits this key leaves it unchanged.
        /// Limits: 100 names.
        trusted_proxies: Vec<String> = Vec::new(), level: 5, hint: "standalone proxies that may log in as any role";
        /// Problems that `tanist status`, `tanist doctor` and notifications leave out, as `tanist problem accept` enters
        /// them. A request that omits this key leaves it unchanged.
        /// Limits: 100 entries, each a code with its subject.
        accepted_problems: Vec<String> = Vec::new(), level: 7, hint: "see 'tanist problem'";
        /// Settings of the members' proxies: dotted TOML keys, and values in TOML syntax. A request that omits
        /// this key leaves them unchanged.
        /// Limits: 32 kB; no passwords.
        // Always serialized, so that a request from an older client can be told from one that clears them.
        proxy: BTreeMap<String, String> = BTreeMap::new(), level: 3,
            applies: "at once or when the proxy restarts, [depending on the key](proxy-settings.md)";
        /// Backups, WAL archiving and restore tests. A request that omits this key leaves them unchanged.
        backup: BackupSettings = BackupSettings::default(), level: 4;
    }
}

/// The compatibility level from which a switchover's grace period and `Settings::trusted_proxies` may be set.
pub const SESSION_LEVEL: u32 = 5;
/// The compatibility level from which standbys are warmed in the background.
pub const WARMING_LEVEL: u32 = 5;
/// The compatibility level of `accepted_problems`, and of the examination of other members.
pub const ACCEPTANCE_LEVEL: u32 = 7;
/// The compatibility level from which routers are remembered.
pub const ROUTER_LEVEL: u32 = 7;
/// The most `tanist steer` processes that are remembered.
pub const ROUTER_HOSTS_MAX: usize = 256;
/// The parameter that is on in a new cluster, so that VACUUM neither cancels readers nor makes them hold up replay.
pub const STANDBY_FEEDBACK: &str = "hot_standby_feedback";
/// The `verification_interval_s` of a new cluster.
pub const VERIFICATION_INTERVAL_S: u64 = 7 * 24 * 3600;
pub const GRACE_DEFAULT_MS: u64 = 1_000;

/// Checks the grace period of a switchover, which must end before the proxy's default hold timeout.
pub fn check_grace(ms: u64) -> Result<u64, &'static str> {
    Some(ms)
        .filter(|ms| (100..=30_000).contains(ms))
        .ok_or("the grace period of a switchover must be between 100 ms and 30 s")
}

/// The line of `Settings::hba` that disables the built-in catch-all rule. It is itself a valid `reject` rule,
/// so it refuses the same clients if a tool copies it without knowing its special meaning.
pub const CATCH_ALL_OFF: &str = "host all all all reject # catch-all off";

/// Whether the built-in catch-all rule follows these lines of `pg_hba.conf`.
#[must_use]
pub fn has_catch_all(hba: &[String]) -> bool {
    !hba.iter().any(|line| line == CATCH_ALL_OFF)
}

/// Whether the proxy setting `key` holds SQL text, which may contain a secret.
#[must_use]
pub fn is_proxy_sql(key: &str) -> bool {
    key.ends_with("query")
}

const ACKS_MAX: u32 = 8;
/// The highest rate limit that `pg_basebackup` accepts, in MB/s.
const CLONE_RATE_MAX_MB: u32 = 1024;

/// PostgreSQL parameters that must be at least as high on a standby as on the primary.
pub const LIMITS: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

/// The minimum `max_wal_senders`. Each member needs two walsenders: for a base backup, or for a WAL stream
/// plus a stale connection. The result is rounded up so that it rarely changes, because a standby must
/// restart to follow a primary with a higher value.
#[must_use]
pub fn senders_min(members: usize) -> usize {
    (members.max(1) * 2).next_multiple_of(24)
}

/// The minimum `max_replication_slots`. Members need not agree on it.
#[must_use]
pub fn slots_min(members: usize) -> usize {
    (members * 4 + 8).max(24)
}

/// Whether a valid PostgreSQL Boolean is true (`parse_bool` in bool.c).
#[must_use]
pub fn is_on(value: &str) -> bool {
    let value = value.trim().to_ascii_lowercase();
    value == "on" || value.starts_with(['t', 'y', '1'])
}

/// Whether these parameters of PostgreSQL ask for logical decoding.
#[must_use]
pub fn is_logical(parameters: &BTreeMap<String, String>) -> bool {
    parameters.get("wal_level").is_some_and(|level| level.trim().eq_ignore_ascii_case("logical"))
}

/// Compares the pending value with the running one, if `name` is one of `LIMITS`.
#[must_use]
pub fn compare_limit(name: &str, in_force: &str, pending: &str) -> Option<Ordering> {
    let number = |text: &str| text.trim().parse::<u64>().ok().filter(|_| LIMITS.contains(&name));
    Some(number(pending)?.cmp(&number(in_force)?))
}

/// Whether to restart the primary before its standbys, given the direction of each pending change to
/// `max_connections` and the other `LIMITS`. A decrease must reach the primary first. If there are also
/// increases, the standbys go first and a second restart is needed.
pub fn leader_goes_first(directions: impl Iterator<Item = Ordering>) -> bool {
    directions.filter(|direction| direction.is_ne()).max() == Some(Ordering::Less)
}

impl Settings {
    #[must_use]
    pub fn sizing(&self) -> Sizing {
        Sizing { memory_mb: self.memory_mb, wal_volume_mb: self.wal_volume_mb }
    }

    /// The parameters that follow from `sizing` and that `parameters` does not override.
    pub fn sized_parameters(&self) -> impl Iterator<Item = (String, String)> {
        self.sizing().parameters().filter(|(name, _)| !self.parameters.contains_key(name))
    }

    /// The proxy setting `pool.lag_ms_max`, if it is set.
    #[must_use]
    pub fn lag_ms_max(&self) -> Option<u64> {
        self.proxy.get("pool.lag_ms_max")?.replace('_', "").parse().ok()
    }

    /// The cluster-wide parameters, followed by those of each member.
    pub fn all_parameters(&self) -> impl Iterator<Item = (&String, &String)> {
        self.parameters.iter().chain(self.member_parameters.values().flatten())
    }

    /// Validates the settings, and describes the first problem.
    pub fn check(&self) -> Result<(), &'static str> {
        if on(Mutant::AnyTiming) {
            return Ok(());
        }
        if self.acks == 0 || self.acks > ACKS_MAX {
            return Err("acks must be between 1 and 8; to commit without a standby, set durability=async");
        }
        if self.clone_rate_mb > CLONE_RATE_MAX_MB {
            return Err("clone_rate_mb must be between 1 and 1024, or 0 for no limit");
        }
        check_grace(self.switchover_grace_ms)?;
        if self.switchover_warming_s > 3600 {
            return Err("switchover_warming_s must be at most 3600, or 0 to switch without loading pages");
        }
        if self.background_warming_rate_mb > 1024 {
            return Err("background_warming_rate_mb must be between 1 and 1024, or 0 to turn warming off");
        }
        let is_name = |name: &String| name == "*" || NodeId::new(name).is_ok();
        if self.trusted_proxies.len() > 100 || !self.trusted_proxies.iter().all(is_name) {
            return Err(
                "trusted_proxies must list at most 100 proxy names, as 'tanist status' shows them, or *",
            );
        }
        let is_key = |entry: &String| {
            entry.starts_with("TAN") && entry.len() <= 500 && !entry.contains(char::is_control)
        };
        if self.accepted_problems.len() > 100 || !self.accepted_problems.iter().all(is_key) {
            return Err(
                "accepted_problems must have at most 100 entries, as 'tanist problem accept' enters them",
            );
        }
        self.backup.check(&self.parameters)?;
        self.timing.check()
    }
}

settings! {
    /// Intervals and timeouts, in milliseconds.
    pub struct Timing, prefix: "timing." {
        /// Interval between an agent's heartbeats.
        /// Limits: at least 1.
        heartbeat_ms: u64 = 150, level: 1;
        /// Time without a response from both the primary's agent and its PostgreSQL after which a member
        /// considers the primary failed.
        /// Limits: greater than each of `grant_wait_ms`, `agent_restart_ms` + `heartbeat_ms`, and 2 ×
        /// `heartbeat_ms` + 120.
        suspicion_ms: u64 = 500, level: 1;
        /// Minimum interval at which the primary asks its standbys to renew the proxies' read leases.
        renewal_ms: u64 = 50, level: 1;
        /// Duration of a proxy's read lease in the quorum modes.
        /// Limits: greater than `agent_restart_ms` + `renewal_ms`; can never be reduced.
        grant_ms: u64 = 300, level: 1;
        /// Time for which a standby that granted a read lease stays out of an election.
        /// Limits: greater than `grant_ms` + 0.4%; can never be reduced.
        grant_wait_ms: u64 = 320, level: 1;
        /// Maximum time to wait for the other members to confirm or deny that the primary has failed.
        /// Limits: at most one day.
        prevote_ms: u64 = 200, level: 1;
        /// Assumed time from an agent's restart to its first heartbeat. Only used to validate other keys.
        agent_restart_ms: u64 = 200, level: 1;
        /// Time after which the guard restarts an unresponsive agent (never less than 1 s), and after which an
        /// agent whose guard is unresponsive kills PostgreSQL (never less than 8 s).
        /// Limits: greater than `suspicion_ms`.
        agent_silence_ms: u64 = 1000, level: 1;
        /// Time after which the guard kills a primary that has lost its agent, or both its synchronous standbys
        /// and the state store.
        /// Limits: at least `agent_silence_ms` + `agent_restart_ms` + 2 × `heartbeat_ms`.
        guard_deadline_ms: u64 = 3000, level: 1;
        /// Time without a heartbeat after which the primary is considered failed even though its PostgreSQL
        /// responds. A primary whose postmaster hangs is killed after this time + 200, but not before 3.5 s.
        /// Limits: from `guard_deadline_ms` + `kill_ms` + `heartbeat_ms` to one day.
        patience_ms: u64 = 3300, level: 1;
        /// In `async` mode, time for which the primary may run after its last read of the state store.
        /// Limits: at least `guard_deadline_ms`, and at least `agent_silence_ms` + `agent_restart_ms` +
        /// `heartbeat_ms` + 1000.
        async_lease_ms: u64 = 3000, level: 1;
        /// In `async` mode, time for which a failover waits for the lease of an unreachable primary to expire.
        /// Limits: from (`async_lease_ms` + `kill_ms`) + 0.4% + 10 to one day; cannot be reduced in `async` mode.
        async_wait_ms: u64 = 3200, level: 1;
        /// Assumed time from the guard's deadline until PostgreSQL can no longer acknowledge a commit.
        kill_ms: u64 = 100, level: 1;
        /// Time without progress after which a promotion, or a change of the synchronous standbys, is abandoned
        /// for a new election.
        /// Limits: from `suspicion_ms` to one day.
        term_limit_ms: u64 = 5000, level: 1;
        /// Time after which an unresponsive standby is removed from the synchronous standbys.
        /// Limits: from `suspicion_ms` to one day.
        shrink_ms: u64 = 2000, level: 1;
        /// Time after a failover during which missing heartbeats do not start another one. It starts at the
        /// election, and again when the new primary becomes writable.
        /// Limits: at most one day.
        failover_pause_ms: u64 = 2000, level: 1;
    }
}

impl Timing {
    /// The preset for distant data centers, with a one-way network delay of up to `DELAY_MS`. It tolerates a
    /// few lost packets, and takes three times as long as the default to detect a failure.
    #[must_use]
    pub fn wide_area() -> Self {
        Self {
            heartbeat_ms: 300,
            suspicion_ms: 1500,
            renewal_ms: 200,
            grant_ms: 900,
            grant_wait_ms: 1000,
            prevote_ms: 600,
            agent_restart_ms: 200,
            agent_silence_ms: 2000,
            guard_deadline_ms: 3500,
            patience_ms: 4500,
            async_lease_ms: 4000,
            async_wait_ms: 4300,
            kill_ms: 100,
            term_limit_ms: 15_000,
            shrink_ms: 5000,
            failover_pause_ms: 5000,
        }
    }

    /// The clock drift that the timing constraints allow for on each host.
    pub const DRIFT_PER_MILLE: u64 = 2;

    /// The upper limit of every timeout: one day.
    const LONGEST_MS: u64 = 86_400_000;
    /// The longest delay of a message between agents on a healthy network.
    const DELAY_MS: u64 = 100;
    /// How late a heartbeat may be sent: up to 20 ms to align with the primary's heartbeat, plus up to 100 ms
    /// of undetected delay in the agent's loop.
    const LATE_MS: u64 = 120;
    /// The longest interval between store reads by a primary whose lease depends on them.
    const READ_MS: u64 = 400;
    /// The longest delay before a new deadline is sent to the guard.
    const ARM_MS: u64 = 300;

    /// Checks the timing constraints on which the protocol depends (docs/internals/protocol.md, "Timing").
    pub fn check(&self) -> Result<(), &'static str> {
        self.check_detection()?;
        self.check_fencing()
    }

    fn check_detection(&self) -> Result<(), &'static str> {
        let free = [self.patience_ms, self.async_wait_ms, self.term_limit_ms, self.shrink_ms];
        if free.iter().chain([&self.failover_pause_ms, &self.prevote_ms]).any(|ms| *ms > Self::LONGEST_MS) {
            return Err("timing.patience_ms, timing.async_wait_ms, timing.term_limit_ms, timing.shrink_ms, \
                 timing.failover_pause_ms and timing.prevote_ms must not exceed one day");
        }
        if self.heartbeat_ms == 0 {
            return Err("timing.heartbeat_ms must be at least 1");
        }
        if self.shrink_ms < self.suspicion_ms || self.term_limit_ms < self.suspicion_ms {
            return Err(
                "timing.shrink_ms and timing.term_limit_ms must be at least timing.suspicion_ms; set \
                 failure_detection_ms to change them together",
            );
        }
        if with_drift(self.grant_ms) >= self.grant_wait_ms {
            return Err(
                "timing.grant_wait_ms must be greater than timing.grant_ms plus 0.4% for clock drift",
            );
        }
        if self.grant_wait_ms >= self.suspicion_ms {
            return Err("timing.suspicion_ms must be greater than timing.grant_wait_ms");
        }
        if sum(&[self.agent_restart_ms, self.heartbeat_ms]) >= self.suspicion_ms {
            return Err(
                "timing.suspicion_ms must be greater than timing.agent_restart_ms + timing.heartbeat_ms",
            );
        }
        if self.suspicion_ms >= self.agent_silence_ms {
            return Err("timing.agent_silence_ms must be greater than timing.suspicion_ms; set \
                 failure_detection_ms to change them together");
        }
        if self.lost_heartbeat_ms() >= self.suspicion_ms {
            return Err("timing.suspicion_ms must be greater than 2 * timing.heartbeat_ms + 120");
        }
        Ok(())
    }

    fn check_fencing(&self) -> Result<(), &'static str> {
        if self.guard_deadline_ms < self.guard_deadline_min() {
            return Err("timing.guard_deadline_ms must be at least timing.agent_silence_ms + \
                 timing.agent_restart_ms + 2 * timing.heartbeat_ms");
        }
        if self.patience_ms < self.patience_min() {
            return Err("timing.patience_ms must be at least timing.guard_deadline_ms + timing.kill_ms + \
                 timing.heartbeat_ms");
        }
        if self.async_lease_ms < self.async_lease_min() {
            return Err(
                "timing.async_lease_ms must be at least timing.agent_silence_ms + timing.agent_restart_ms \
                 + timing.heartbeat_ms + 1000",
            );
        }
        // When async mode starts, the guard's previous deadline still applies, so the first lease must cover
        // it.
        if self.async_lease_ms < self.guard_deadline_ms {
            return Err("timing.async_lease_ms must be at least timing.guard_deadline_ms");
        }
        if self.async_wait_ms < self.async_wait_min() {
            return Err(
                "timing.async_wait_ms must be at least timing.async_lease_ms + timing.kill_ms, plus 0.4% \
                 for clock drift, plus 10",
            );
        }
        if sum(&[self.agent_restart_ms, self.renewal_ms]) >= self.grant_ms {
            return Err("timing.grant_ms must be greater than timing.agent_restart_ms + timing.renewal_ms");
        }
        Ok(())
    }

    /// The longest gap between heartbeats if one is lost and the agent's loop runs late.
    fn lost_heartbeat_ms(&self) -> u64 {
        sum(&[self.heartbeat_ms, self.heartbeat_ms, Self::LATE_MS])
    }

    fn guard_deadline_min(&self) -> u64 {
        sum(&[self.agent_silence_ms, self.agent_restart_ms, self.heartbeat_ms, self.heartbeat_ms])
    }

    fn patience_min(&self) -> u64 {
        sum(&[self.guard_deadline_ms, self.kill_ms, self.heartbeat_ms])
    }

    /// The lease of an `async` primary must outlast the restart of a frozen agent.
    fn async_lease_min(&self) -> u64 {
        let restarted = sum(&[self.agent_silence_ms, self.agent_restart_ms, self.heartbeat_ms]);
        sum(&[restarted, Self::READ_MS, Self::ARM_MS, 3 * Self::DELAY_MS])
    }

    /// An election must wait until the old primary's lease has expired and its server is dead.
    fn async_wait_min(&self) -> u64 {
        sum(&[with_drift(sum(&[self.async_lease_ms, self.kill_ms])), 10])
    }
}

/// Saturates, so that an extreme value is refused instead of causing a panic in `apply`.
fn sum(all: &[u64]) -> u64 {
    all.iter().fold(0, |sum: u64, ms| sum.saturating_add(*ms))
}

/// Lengthens the duration `ms` by the worst-case drift between the clocks of two hosts.
fn with_drift(ms: u64) -> u64 {
    sum(&[ms, ms.saturating_mul(2 * Timing::DRIFT_PER_MILLE) / 1000])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn presets_are_valid_and_each_timing_constraint_is_checked() {
        assert_eq!(Timing::default().check(), Ok(()));
        assert_eq!(Timing::wide_area().check(), Ok(()));
        let spoil: [fn(&mut Timing); 15] = [
            |t| t.grant_ms = t.grant_wait_ms,
            |t| t.grant_wait_ms = t.suspicion_ms,
            |t| t.suspicion_ms = t.agent_silence_ms,
            |t| t.agent_silence_ms = t.guard_deadline_ms,
            |t| t.patience_ms = t.guard_deadline_ms,
            |t| t.async_wait_ms = t.async_lease_ms,
            |t| t.renewal_ms = t.grant_ms - t.agent_restart_ms,
            |t| t.async_lease_ms = t.agent_silence_ms,
            |t| (t.guard_deadline_ms, t.patience_ms) = (t.async_lease_ms + 1, t.async_lease_ms + 1000),
            |t| t.heartbeat_ms = (t.suspicion_ms - Timing::LATE_MS) / 2,
            |t| (t.agent_silence_ms, t.guard_deadline_ms, t.async_lease_ms) = (1000, 1500, 2349),
            |t| t.shrink_ms = t.suspicion_ms - 1,
            |t| t.heartbeat_ms = 0,
            |t| t.grant_ms = u64::MAX,
            |t| t.async_wait_ms = u64::MAX,
        ];
        for (i, spoil) in spoil.iter().enumerate() {
            let mut t = Timing::default();
            spoil(&mut t);
            let mut keys = t.named().into_iter().zip(Timing::default().named());
            let why = t.check().unwrap_err();
            assert!(keys.any(|(new, old)| new != old && why.contains(new.0)), "inequality {i}: {why}");
        }
        // The shortest valid lease and the longest valid heartbeat interval.
        let short = Timing { guard_deadline_ms: 1500, async_lease_ms: 2350, ..Timing::default() };
        assert_eq!(short.check(), Ok(()));
        let slow = Timing { heartbeat_ms: 189, ..Timing::default() };
        assert_eq!(slow.check(), Ok(()));
    }

    #[test]
    fn primary_restarts_first_if_hot_standby_limits_only_decrease() {
        let first = |all: &[(&str, &str, &str)]| {
            leader_goes_first(all.iter().filter_map(|(name, from, to)| compare_limit(name, from, to)))
        };
        let falls = ("max_connections", "200", " 90");
        assert!(first(&[falls, ("shared_buffers", "1", "2"), ("max_wal_senders", "24", "24")]));
        assert!(!first(&[falls, ("max_wal_senders", "24", "100")]));
        assert!(!first(&[("shared_buffers", "2", "1")]) && !first(&[]));
    }

    #[test]
    fn wal_level_ignores_case_and_whitespace() {
        let is = |value: &str| is_logical(&BTreeMap::from([("wal_level".into(), value.into())]));
        assert!(is("logical") && is("LOGICAL ") && !is("replica"));
    }
}
