//! What can be set, once for the library and the command line.

use std::path::PathBuf;

use clap::Parser;

/// A fake of Amazon RDS and CloudWatch on loopback, with a real PostgreSQL behind each instance.
#[derive(Debug, Clone, Parser)]
#[command(name = "fake-aws")]
pub struct Options {
    /// The port of the API; 0 takes a free one.
    #[arg(long, default_value_t = 0)]
    pub port: u16,
    /// The programs of PostgreSQL 13 or later.
    #[arg(long, default_value = "/usr/lib/postgresql/15/bin")]
    pub pg_bin: PathBuf,
    /// Admit clients without TLS, as with rds.force_ssl = 0.
    #[arg(long)]
    pub allow_plaintext: bool,
    /// The most instances in one region.
    #[arg(long, default_value_t = 40)]
    pub instances_max: usize,
    /// The most read replicas of one source.
    #[arg(long, default_value_t = 15)]
    pub replicas_max: usize,
    /// How long things take.
    #[command(flatten)]
    pub timings: Timings,
}

/// Waits in milliseconds, on top of what the real work takes.
#[derive(Debug, Clone, Copy, clap::Args, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Timings {
    /// How long the status stays `available` after a promotion or modification was accepted.
    #[arg(long, default_value_t = 300)]
    pub accept_ms: u64,
    /// Status `creating`.
    #[arg(long, default_value_t = 200)]
    pub create_ms: u64,
    /// Status `modifying` or `renaming`; a change of security groups.
    #[arg(long, default_value_t = 300)]
    pub modify_ms: u64,
    /// Status `rebooting`, in a promotion too.
    #[arg(long, default_value_t = 300)]
    pub reboot_ms: u64,
    /// Status `backing-up`; also how long a new replica's source is `modifying`.
    #[arg(long, default_value_t = 300)]
    pub backup_ms: u64,
    /// Status `stopping`.
    #[arg(long, default_value_t = 300)]
    pub stop_ms: u64,
    /// Status `starting`.
    #[arg(long, default_value_t = 300)]
    pub start_ms: u64,
    /// Status `deleting`.
    #[arg(long, default_value_t = 300)]
    pub delete_ms: u64,
    /// From the loss of a Multi-AZ host to the event that its failover has started.
    #[arg(long, default_value_t = 1000)]
    pub failover_notice_ms: u64,
    /// If not 0, a recovery precedes each failover, which then stays pending for this long.
    #[arg(long, default_value_t = 0)]
    pub failover_pending_ms: u64,
    /// A failover that is requested within this time after the last one is abandoned.
    #[arg(long, default_value_t = 0)]
    pub failover_gap_ms: u64,
    /// If not 0, a promoted instance reboots again after it has taken writes for this long.
    #[arg(long, default_value_t = 0)]
    pub second_reboot_ms: u64,
    /// From the event that a failover has started until the server is started again.
    #[arg(long, default_value_t = 3000)]
    pub failover_ms: u64,
    /// From the end of a failover until Describe shows the new zone.
    #[arg(long, default_value_t = 1000)]
    pub zone_shown_ms: u64,
    /// From an event until DescribeEvents shows it.
    #[arg(long, default_value_t = 0)]
    pub event_shown_ms: u64,
    /// Between two measurements of an instance (a minute at Amazon).
    #[arg(long, default_value_t = 1000)]
    pub metric_ms: u64,
    /// Between two commits of RDS's own, which bound the ReplicaLag of an idle source.
    #[arg(long, default_value_t = 300000)]
    pub heartbeat_ms: u64,
    /// Added to every call of the API.
    #[arg(long, default_value_t = 0)]
    pub answer_ms: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self::parse_from(["fake-aws"])
    }
}

impl Default for Timings {
    fn default() -> Self {
        Options::default().timings
    }
}
