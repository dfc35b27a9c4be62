//! What the operator decides for the whole cluster, and what may be decided.

mod diff;
pub mod redact;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, VariantNames};

use crate::mutant::{Mutant, on};

/// What an acknowledged commit promises (protocol 1.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[derive(Display, EnumString, VariantNames)]
#[strum(serialize_all = "kebab-case")]
pub enum Durability {
    /// Flushed on the leader and on k standbys, always.
    #[default]
    Quorum,
    /// The same, but the set may shrink to the leader alone when its standbys
    /// are gone: by a stored command first, shown as degraded.
    QuorumRelaxed,
    /// Flushed on the leader. The last moments may be lost in a failover.
    Async,
}

/// How an elected standby is told to leave recovery. The outcome is the same with each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Promotion {
    /// The first of the following that the host has.
    #[default]
    Auto,
    /// `SELECT pg_promote()`: PostgreSQL 12 and newer.
    PgPromote,
    /// `pg_ctl promote`.
    PgCtl,
    /// A file that the server watches for: PostgreSQL 11 to 15.
    TriggerFile,
}

/// Cluster-wide settings; part of the agreed state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Settings {
    /// What an acknowledgement promises.
    pub durability: Durability,
    /// k: how many standbys must acknowledge a commit. At least 1.
    pub acks: u32,
    /// How a server is promoted.
    pub promotion: Promotion,
    /// Patience and deadlines.
    pub timing: Timing,
    /// PostgreSQL settings for every member, below the ones Tanist owns.
    pub parameters: BTreeMap<String, String>,
    /// Lines of `pg_hba.conf` for every member. Those that replication rests on come before.
    pub hba: Vec<String>,
    /// Lines of `pg_ident.conf` for every member.
    pub ident: Vec<String>,
    /// A commit waits for standbys of other zones than the leader's only.
    pub across_zones: bool,
    /// How fast a new copy of the database may be fetched, in MB/s: what is left of the
    /// leader's disk and network is its users'. 0: as fast as it goes.
    pub clone_rate_mb: u32,
    /// Settings of the members' proxies: dotted TOML keys, and values in TOML syntax. Always
    /// serialized, so that a request from an older client can be told from one that clears them.
    pub proxy: BTreeMap<String, String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            durability: Durability::Quorum,
            acks: 1,
            promotion: Promotion::Auto,
            timing: Timing::default(),
            parameters: BTreeMap::new(),
            hba: Vec::new(),
            ident: Vec::new(),
            across_zones: false,
            clone_rate_mb: 100,
            proxy: BTreeMap::new(),
        }
    }
}

/// The protocol level from which `Settings::proxy` and `CATCH_ALL_OFF` may be set.
const PROXY_LEVEL: u32 = 3;

/// The line of `Settings::hba` that turns the built-in catch-all rule off. It is a valid rule, so that a
/// tool that copies the lines without knowing this one still refuses the same clients.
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

/// Most standbys whose acknowledgement may be asked for.
const ACKS_MAX: u32 = 8;
/// Highest rate that `pg_basebackup` can be held to, in MB/s.
const CLONE_RATE_MAX_MB: u32 = 1024;

/// Parameters of PostgreSQL that a standby must not have below its leader's.
pub const LIMITS: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

/// Fewest walsenders, and slots, of a server among so many `members`: one stream and one clone (two
/// walsenders) for each, a half-open old one each, and a few for others. Raising them takes a restart,
/// so a small cluster gets room to grow: each idle one costs about a kilobyte.
#[must_use]
pub fn senders_min(members: usize) -> usize {
    (members * 4 + 8).max(24)
}

/// Whether PostgreSQL reads a value that it has taken as true (`parse_bool` in bool.c).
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

/// How the value to come compares with that in force, if `name` is one of `LIMITS`.
#[must_use]
pub fn compare_limit(name: &str, in_force: &str, to_come: &str) -> Option<Ordering> {
    let number = |text: &str| text.trim().parse::<u64>().ok().filter(|_| LIMITS.contains(&name));
    Some(number(to_come)?.cmp(&number(in_force)?))
}

/// Whether the leader is to be restarted before its standbys, by the `ways` of the limits that wait:
/// with its restart last one that falls would never come into force. Where others rise these go
/// first, and the next restart is for those that fall.
pub fn leader_goes_first(ways: impl Iterator<Item = Ordering>) -> bool {
    ways.filter(|way| way.is_ne()).max() == Some(Ordering::Less)
}

impl Settings {
    /// The protocol level that these settings need beyond the first, if any. An older build would drop
    /// the fields that it does not know.
    #[must_use]
    pub fn level(&self) -> Option<u32> {
        // An older build refuses a rule with a word that begins with '@', even in quotes or in its comment.
        let rules = self.hba.iter().chain(&self.ident).filter(|line| !line.trim_start().starts_with('#'));
        let mut words = rules.flat_map(|line| line.split([' ', '\t', ',']));
        let has_at = words.any(|word| word.trim_start_matches('"').starts_with('@'));
        (has_at || !self.proxy.is_empty() || !has_catch_all(&self.hba)).then_some(PROXY_LEVEL)
    }

    /// Whether these settings can be lived with.
    ///
    /// # Errors
    /// The first thing that is wrong, in one sentence.
    pub fn check(&self) -> Result<(), &'static str> {
        if on(Mutant::AnyTiming) {
            return Ok(());
        }
        if self.acks == 0 || self.acks > ACKS_MAX {
            return Err("acks must be between 1 and 8; durability 'async' is the way to wait for nobody");
        }
        if self.clone_rate_mb > CLONE_RATE_MAX_MB {
            return Err("clone_rate_mb must be between 1 and 1024, or 0 for no limit");
        }
        self.timing.check()
    }
}

/// The constants of C-28, in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Timing {
    /// H: between two heartbeats.
    pub heartbeat_ms: u64,
    /// S: silence after which a leader is suspected.
    pub suspicion_ms: u64,
    /// N: renewal round of read grants, for proxies.
    pub renewal_ms: u64,
    /// G: life of a read grant.
    pub grant_ms: u64,
    /// W: how long a member honours a grant it gave.
    pub grant_wait_ms: u64,
    /// V: wait for answers to a pre-vote.
    pub prevote_ms: u64,
    /// R: restart of an agent until its first heartbeat.
    pub agent_restart_ms: u64,
    /// A: silence after which the guard kills the agent.
    pub agent_silence_ms: u64,
    /// D: silence after which the guard kills PostgreSQL.
    pub guard_deadline_ms: u64,
    /// P: patience with a silent leader whose PostgreSQL still answers.
    pub patience_ms: u64,
    /// T: async lease.
    pub async_lease_ms: u64,
    /// Wa: async wait before another may be elected.
    pub async_wait_ms: u64,
    /// K: from a deadline to the last possible acknowledgement.
    pub kill_ms: u64,
    /// Limit of C-14 for a term that does not open (C-14, O-3).
    pub term_limit_ms: u64,
    /// A standby of the rule that is silent for so long is dropped from it.
    pub shrink_ms: u64,
    /// For so long a leader that came by a failover can't be missed out of office
    /// again, counted by each agent from when it saw the term reach its present
    /// phase: once from the election, and anew from the opening. One that resigned
    /// or got stuck is replaced at once.
    pub failover_pause_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_ms: 150,
            suspicion_ms: 500,
            renewal_ms: 50,
            grant_ms: 300,
            grant_wait_ms: 320,
            prevote_ms: 200,
            agent_restart_ms: 200,
            agent_silence_ms: 1000,
            guard_deadline_ms: 3000,
            patience_ms: 3300,
            async_lease_ms: 3000,
            async_wait_ms: 3200,
            kill_ms: 100,
            term_limit_ms: 5000,
            shrink_ms: 2000,
            failover_pause_ms: 2000,
        }
    }
}

impl Timing {
    /// For voters in data centres that are far apart, up to `DELAY_MS` each way: a lost packet
    /// or two is no silence. Failures are noticed three times later.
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

    /// Relative drift of one clock that the constants allow for, per mille (e of C-28).
    pub const DRIFT_PER_MILLE: u64 = 2;

    /// Longest of all patience: one day.
    const LONGEST_MS: u64 = 86_400_000;
    /// δ, the longest that a message between agents takes while all is well.
    const DELAY_MS: u64 = 100;
    /// A heartbeat that waits for its leader's is so late, and a loop that stands
    /// still for less than the rest passes as being on time (20 + 100).
    const LATE_MS: u64 = 120;
    /// The longest between two reads of the store by a leader that needs them.
    const READ_MS: u64 = 400;
    /// The longest from a new deadline until the guard is told.
    const ARM_MS: u64 = 300;

    /// C-28: the inequalities that the proofs rest on.
    ///
    /// # Errors
    /// The first one that does not hold, in one sentence.
    pub fn check(&self) -> Result<(), &'static str> {
        // Sums saturate: a hostile value is refused, and never takes a voter down.
        let sum = |all: &[u64]| all.iter().fold(0, |sum: u64, ms| sum.saturating_add(*ms));
        let stretched = |ms: u64| sum(&[ms, ms.saturating_mul(2 * Self::DRIFT_PER_MILLE) / 1000]);
        let free = [self.patience_ms, self.async_wait_ms, self.term_limit_ms, self.shrink_ms];
        if free.iter().chain([&self.failover_pause_ms, &self.prevote_ms]).any(|ms| *ms > Self::LONGEST_MS)
            || self.heartbeat_ms == 0
        {
            return Err("timing: a heartbeat takes at least 1 ms, and no patience is longer than a day");
        }
        if self.shrink_ms < self.suspicion_ms || self.term_limit_ms < self.suspicion_ms {
            return Err("timing: shrink and term_limit must not be shorter than suspicion");
        }
        if stretched(self.grant_ms) >= self.grant_wait_ms || self.grant_wait_ms >= self.suspicion_ms {
            return Err(
                "timing: a grant must end before its giver's wait, and that before suspicion (G < W < S)",
            );
        }
        if sum(&[self.agent_restart_ms, self.heartbeat_ms]) >= self.suspicion_ms
            || self.suspicion_ms >= self.agent_silence_ms
        {
            return Err("timing: restart + heartbeat < suspicion < agent_silence (R + H < S < A)");
        }
        if sum(&[self.heartbeat_ms, self.heartbeat_ms, Self::LATE_MS]) >= self.suspicion_ms {
            return Err("timing: one lost heartbeat and a late loop: 2 heartbeats + 120 ms < suspicion");
        }
        if sum(&[self.agent_silence_ms, self.agent_restart_ms, self.heartbeat_ms, self.heartbeat_ms])
            > self.guard_deadline_ms
        {
            return Err("timing: agent_silence + restart + 2 heartbeats <= guard_deadline (A + R + 2H <= D)");
        }
        if sum(&[self.guard_deadline_ms, self.kill_ms, self.heartbeat_ms]) > self.patience_ms {
            return Err("timing: guard_deadline + kill + heartbeat <= patience (D + K + H <= P)");
        }
        let restarted = sum(&[self.agent_silence_ms, self.agent_restart_ms, self.heartbeat_ms]);
        if self.async_lease_ms < sum(&[restarted, Self::READ_MS, Self::ARM_MS, 3 * Self::DELAY_MS]) {
            return Err(
                "timing: async_lease >= agent_silence + restart + heartbeat + 700 ms + 3 delays (C-26)",
            );
        }
        if self.guard_deadline_ms > self.async_lease_ms {
            return Err("timing: guard_deadline <= async_lease (D <= T), for the first lease begins under D");
        }
        if self.async_wait_ms < sum(&[stretched(sum(&[self.async_lease_ms, self.kill_ms])), 10]) {
            return Err("timing: async_wait >= (async_lease + kill), stretched by drift, + 10 ms (C-26)");
        }
        if sum(&[self.agent_restart_ms, self.renewal_ms]) >= self.grant_ms {
            return Err("timing: a renewal round must fit into a grant (R + N < G)");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c28_defaults_satisfy_every_inequality_and_each_is_checked() {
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
            assert!(t.check().is_err(), "inequality {i}");
        }
        // The shortest lease and the longest heartbeat there may be.
        let short = Timing { guard_deadline_ms: 1500, async_lease_ms: 2350, ..Timing::default() };
        assert_eq!(short.check(), Ok(()));
        let slow = Timing { heartbeat_ms: 189, ..Timing::default() };
        assert_eq!(slow.check(), Ok(()));
    }

    #[test]
    fn the_leader_goes_first_where_limits_only_fall() {
        let first = |all: &[(&str, &str, &str)]| {
            leader_goes_first(all.iter().filter_map(|(name, from, to)| compare_limit(name, from, to)))
        };
        let falls = ("max_connections", "200", " 90");
        assert!(first(&[falls, ("shared_buffers", "1", "2"), ("max_wal_senders", "24", "24")]));
        assert!(!first(&[falls, ("max_wal_senders", "24", "100")]));
        assert!(!first(&[("shared_buffers", "2", "1")]) && !first(&[]));
    }

    #[test]
    fn wal_level_is_read_as_postgresql_reads_it() {
        let is = |value: &str| is_logical(&BTreeMap::from([("wal_level".into(), value.into())]));
        assert!(is("logical") && is("LOGICAL ") && !is("replica"));
    }
}
