//! The options shared by the library and the command line.

use std::path::PathBuf;

use clap::Parser;

/// A fake of Amazon RDS and CloudWatch on loopback, with a real PostgreSQL behind each instance.
#[derive(Debug, Clone, Parser)]
#[command(name = "fake-aws")]
pub struct Options {
    /// The API port; 0 selects a free one.
    #[arg(long, default_value_t = 0)]
    pub port: u16,
    /// The bin directory of PostgreSQL 13 or later.
    #[arg(long, default_value = "/usr/lib/postgresql/15/bin")]
    pub pg_bin: PathBuf,
    /// Admit clients without TLS, as with rds.force_ssl = 0.
    #[arg(long)]
    pub allow_plaintext: bool,
    /// Give the instances host names, and keep their addresses in this file, which the caller mounts as /etc/hosts.
    #[arg(long)]
    pub hosts_file: Option<PathBuf>,
    /// The most instances in one region.
    #[arg(long, default_value_t = 40)]
    pub instances_max: usize,
    /// The most read replicas of one source.
    #[arg(long, default_value_t = 15)]
    pub replicas_max: usize,
    #[command(flatten)]
    pub timings: Timings,
}

/// Delays in milliseconds, added to the duration of the real work.
#[derive(Debug, Clone, Copy, clap::Args, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Timings {
    /// How long the status stays `available` after a promotion or modification was accepted.
    #[arg(long, default_value_t = 300)]
    pub accept_ms: u64,
    /// How long a host name keeps its former address, or has none, after a change.
    #[arg(long, default_value_t = 0)]
    pub dns_ms: u64,
    /// How long the status `creating` lasts.
    #[arg(long, default_value_t = 200)]
    pub create_ms: u64,
    /// How long the status `modifying` or `renaming` lasts, and how long a change of security groups takes.
    #[arg(long, default_value_t = 300)]
    pub modify_ms: u64,
    /// How long the status `rebooting` lasts, including during a promotion.
    #[arg(long, default_value_t = 300)]
    pub reboot_ms: u64,
    /// How long the status `backing-up` lasts, and how long a new replica's source is `modifying`.
    #[arg(long, default_value_t = 300)]
    pub backup_ms: u64,
    /// How long the status `stopping` lasts.
    #[arg(long, default_value_t = 300)]
    pub stop_ms: u64,
    /// How long the status `starting` lasts.
    #[arg(long, default_value_t = 300)]
    pub start_ms: u64,
    /// How long the status `deleting` lasts.
    #[arg(long, default_value_t = 300)]
    pub delete_ms: u64,
    /// The delay between the loss of a Multi-AZ host and the "failover started" event.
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
    /// The delay between the "failover started" event and the server's restart.
    #[arg(long, default_value_t = 3000)]
    pub failover_ms: u64,
    /// The delay after a failover before Describe shows the new zone.
    #[arg(long, default_value_t = 1000)]
    pub zone_shown_ms: u64,
    /// The delay before DescribeEvents shows an event.
    #[arg(long, default_value_t = 0)]
    pub event_shown_ms: u64,
    /// The interval between metric samples (one minute on AWS).
    #[arg(long, default_value_t = 1000)]
    pub metric_ms: u64,
    /// The interval between RDS's heartbeat commits, which limit ReplicaLag while the source is idle.
    #[arg(long, default_value_t = 300000)]
    pub heartbeat_ms: u64,
    /// The delay added to every API call.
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
