//! Collects this member's statistics for `/v1/vitals` and `/metrics`.
//!
//! Concurrent requests share one measurement. Without requests, the server is queried once per history
//! sample. If the server or disk hangs, its statistics are omitted after a timeout. Queries use their own
//! connection, so they cannot delay probes or actions.

mod history;
mod sampler;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use api::node_stats::{DiskStats, NodeStats, ProcessStats, ServerStats, StatsHistory, StoreStats};
use cluster::command::Kind;
use cluster::{ClusterState, MemberId};
use host_config::HostConfig;
use postgres::LocalServer;
use postgres::stats::{self, StatsReader};
use rustix::time::{ClockId, clock_gettime};
use store::{Store, StoreStatus};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::base::clock;
use crate::base::paths::{pgdata, wal_dir};
use crate::base::snapshot::SharedSnapshot;
use history::{HistoryBuffer, SAMPLE_INTERVAL_MS};
use sampler::{SampleInput, Sampler};

/// A measurement is reused for this long after it began.
pub const CACHE_LIFETIME: Duration = Duration::from_millis(250);
pub const SERVER_LIMIT: Duration = Duration::from_millis(800);
pub const DISK_LIMIT: Duration = Duration::from_millis(300);
/// Without an open connection, only every Nth sample queries the server, because connecting takes ten times
/// as long as the query.
const CONNECT_EVERY: u32 = 2;
/// The statistics connection stays open only while this many connection slots are free: three for the agent,
/// and the three that PostgreSQL reserves for superusers.
const FREE_CONNECTIONS_MIN: u32 = 6;
/// The pause between computations of the database size, which examine every file: a minimum duration, and a
/// multiple of the last computation's run time. The longer pause applies.
pub const SIZE_EVERY: (Duration, u32) = (Duration::from_secs(60), 50);

pub struct StatsCollector {
    config: HostConfig,
    local: Arc<LocalServer>,
    shared: Arc<SharedSnapshot>,
    store: Store,
    started_ms: u64,
    last: Mutex<Option<CachedStats>>,
    reader: Mutex<Option<StatsReader>>,
    /// Whether a disk check is running. It may block forever.
    checking_disk: Arc<AtomicBool>,
    size: Arc<CachedSize>,
    history: os::sync::Mutex<HistoryBuffer>,
}

struct CachedStats {
    began: Instant,
    done: Instant,
    stats: Arc<NodeStats>,
}

/// The size of all databases as last seen.
#[derive(Default)]
struct CachedSize {
    bytes: AtomicU64,
    /// When the size is due to be recomputed, in `CLOCK_BOOTTIME`.
    next_ms: AtomicU64,
}

impl StatsCollector {
    #[must_use]
    pub fn new(
        config: &HostConfig,
        local: Arc<LocalServer>,
        shared: Arc<SharedSnapshot>,
        store: Store,
    ) -> Self {
        Self {
            config: config.clone(),
            local,
            shared,
            store,
            started_ms: started_ms(),
            last: Mutex::default(),
            reader: Mutex::default(),
            checking_disk: Arc::default(),
            size: Arc::default(),
            history: os::sync::Mutex::default(),
        }
    }

    /// Records the history until the agent ends. This also keeps a connection ready for requests.
    pub async fn record_history(self: Arc<Self>) {
        let mut sampler = Sampler::default();
        for turn in (1..=CONNECT_EVERY).cycle() {
            // Sleep until the middle of the next sampling interval, so that timer jitter cannot skip an
            // interval and all members sample at the same time.
            let pause_ms = SAMPLE_INTERVAL_MS * 3 / 2 - clock::unix_ms() % SAMPLE_INTERVAL_MS;
            sleep(Duration::from_millis(pause_ms)).await;
            let connected = self.reader.lock().await.as_ref().is_some_and(|reader| !reader.is_closed());
            let server = if connected || turn == CONNECT_EVERY { self.query_server().await } else { None };
            let snapshot = self.shared.snapshot();
            if snapshot.is_live() {
                let sample = sampler.sample(&SampleInput {
                    me: self.config.name.as_str(),
                    now_ms: clock::boot_ms(clock::now()),
                    status: &snapshot.status(),
                    reports: &snapshot.reports,
                    server: server.as_ref(),
                });
                self.history.lock().record(clock::unix_ms(), &sample);
            }
        }
    }

    /// The samples of the last 24 hours.
    pub fn history(&self) -> StatsHistory {
        self.history.lock().export()
    }

    /// Returns a new measurement, or a very recent one.
    pub async fn node_stats(&self) -> Arc<NodeStats> {
        let came = Instant::now();
        let mut last = self.last.lock().await;
        // A request that waited for a measurement uses it regardless of its age. Otherwise, concurrent
        // requests to a hung server would time out one after another.
        if let Some(m) = last.as_ref().filter(|m| m.began.elapsed() < CACHE_LIFETIME || came <= m.done) {
            return m.stats.clone();
        }
        let began = Instant::now();
        let stats = Arc::new(self.measure().await);
        *last = Some(CachedStats { began, done: Instant::now(), stats: stats.clone() });
        stats
    }

    async fn measure(&self) -> NodeStats {
        let (server, disk) = tokio::join!(self.server(), self.disk());
        NodeStats {
            node: self.config.name.to_string(),
            at_ms: clock::unix_ms(),
            server,
            disk,
            agent: self.agent(),
            store: store_stats(&self.store.health(), &self.shared.snapshot().state),
        }
    }

    async fn server(&self) -> Option<ServerStats> {
        let server = self.query_server().await?;
        Some(ServerStats { database_bytes: self.database_bytes(), ..server })
    }

    /// Queries all server statistics except the database size, which is too costly for background sampling.
    async fn query_server(&self) -> Option<ServerStats> {
        if self.config.kind != Kind::Data {
            return None;
        }
        let mut server = timeout(SERVER_LIMIT, self.read_server_stats()).await.ok().flatten()?;
        if let Some(failure) = &server.checksum_failure {
            self.shared.inbox.ledger.lock().note_checksum_failure(failure.database.as_deref(), failure.at_ms);
        }
        let state = self.shared.state();
        server.streams.iter_mut().for_each(|s| s.name = member_name(&s.name, &state));
        Some(server)
    }

    async fn read_server_stats(&self) -> Option<ServerStats> {
        let mut kept = self.reader.lock().await;
        // Take the connection out, so that it is closed if the query fails or is canceled.
        let json = match kept.take() {
            Some(reader) => reader.read().await.ok().map(|json| (reader, json)),
            None => None,
        };
        // Reconnect, because the server may have restarted.
        let (reader, json) = match json {
            Some(json) => json,
            None => {
                let reader = stats::gauge(&self.local.pg).await.ok()?;
                let json = reader.read().await.ok()?;
                (reader, json)
            }
        };
        let read = serde_json::from_str(&json);
        let server: ServerStats =
            read.inspect_err(|why| tracing::warn!(%why, "could not parse PostgreSQL statistics")).ok()?;
        *kept = (server.sessions + FREE_CONNECTIONS_MIN <= server.sessions_max).then_some(reader);
        Some(server)
    }

    /// Returns the cached size, and refreshes it in the background when due.
    fn database_bytes(&self) -> u64 {
        let (now_ms, size) = (|| clock::boot_ms(clock::now()), self.size.clone());
        if size.next_ms.load(Ordering::Relaxed) <= now_ms() {
            // Prevent concurrent refreshes.
            size.next_ms.store(u64::MAX, Ordering::Relaxed);
            let local = self.local.clone();
            tokio::spawn(async move {
                let began = Instant::now();
                if let Ok(bytes) = stats::database_bytes(&local.pg).await {
                    size.bytes.store(bytes, Ordering::Relaxed);
                }
                let pause = SIZE_EVERY.0.max(began.elapsed() * SIZE_EVERY.1);
                size.next_ms.store(now_ms() + pause.as_millis() as u64, Ordering::Relaxed);
            });
        }
        self.size.bytes.load(Ordering::Relaxed)
    }

    async fn disk(&self) -> Option<DiskStats> {
        if self.checking_disk.swap(true, Ordering::Relaxed) {
            return None;
        }
        let (checking_disk, dir) = (self.checking_disk.clone(), self.config.data_dir.clone());
        let wal = match self.config.kind {
            Kind::Data => Some(pgdata(&self.config).join("pg_wal")),
            Kind::WalWitness => Some(wal_dir(&self.config)),
            Kind::Witness => None,
        };
        let look = spawn_blocking(move || {
            let disk = disk(&dir, wal);
            checking_disk.store(false, Ordering::Relaxed);
            disk
        });
        timeout(DISK_LIMIT, look).await.ok()?.ok()?
    }

    fn agent(&self) -> ProcessStats {
        let used = clock_gettime(ClockId::ProcessCPUTime);
        ProcessStats {
            resident_bytes: resident_bytes().unwrap_or(0),
            cpu_seconds: used.tv_sec as f64 + used.tv_nsec as f64 / 1e9,
            started_ms: self.started_ms,
            late_turns: self.shared.late_turns.load(Ordering::Relaxed),
        }
    }
}

/// Maps the `application_name` of a current member to the member's name, and leaves other names unchanged.
fn member_name(application: &str, state: &ClusterState) -> String {
    let member = application.parse::<MemberId>().ok().filter(|id| state.member(id).is_some());
    member.map_or_else(|| application.to_string(), |id| id.node.to_string())
}

fn store_stats(health: &StoreStatus, state: &ClusterState) -> StoreStats {
    let name = |id: &u64| state.members.iter().find(|(_, m)| m.raft_id == *id).map(|(n, _)| n.to_string());
    let elsewhere = (health.leader == store::EXTERNAL_LEADER).then(|| "etcd".to_string());
    StoreStats {
        leader: elsewhere.or_else(|| name(&health.leader)),
        voters: health.voters.iter().map(|id| name(id).unwrap_or_else(|| format!("#{id}"))).collect(),
        applied: health.applied,
        write_ms: health.write_us as f64 / 1e3,
        trouble: health.trouble.clone(),
    }
}

fn disk(dir: &Path, wal: Option<PathBuf>) -> Option<DiskStats> {
    let room = rustix::fs::statvfs(dir).ok()?;
    Some(DiskStats {
        free_bytes: room.f_bavail * room.f_frsize,
        total_bytes: room.f_blocks * room.f_frsize,
        wal_bytes: wal.and_then(|wal| segments_bytes(&wal)).unwrap_or(0),
    })
}

/// The total size of the WAL segments. All have the same size, so only one is examined.
fn segments_bytes(wal: &Path) -> Option<u64> {
    let is_segment = |name: &[u8]| name.len() == 24 && name.iter().all(u8::is_ascii_hexdigit);
    let files = std::fs::read_dir(wal).ok()?.flatten();
    let (mut count, mut size) = (0, 0);
    for file in files.filter(|f| is_segment(f.file_name().as_encoded_bytes())) {
        count += 1;
        size = if size == 0 { file.metadata().map_or(0, |m| m.len()) } else { size };
    }
    Some(count * size)
}

/// Parses a line such as `VmRSS: 17432 kB`.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|l| l.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kb| kb * 1024)
}

/// The start time of this process, in Unix milliseconds.
fn started_ms() -> u64 {
    /// Linux reports process times in hundredths of a second (`USER_HZ`).
    const TICK_MS: u64 = 10;
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // `starttime` is the 20th field after the parenthesized name, which may contain any character.
    let ticks = stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(19)?.parse::<u64>().ok());
    let now_ms = clock::boot_ms(clock::now());
    let age_ms = now_ms.saturating_sub(ticks.map_or(now_ms, |t| t * TICK_MS));
    clock::unix_ms().saturating_sub(age_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::node_stats::{ReplicationStats, SlotStats};
    use cluster::postgres_version::TABLE;

    /// The fields that the agent fills in separately.
    const ADDED_BY_AGENT: [&str; 1] = ["database_bytes"];

    #[test]
    fn statistics_query_covers_every_api_field() {
        let whole = ServerStats {
            streams: vec![ReplicationStats::default()],
            slots: vec![SlotStats::default()],
            ..ServerStats::default()
        };
        let whole = serde_json::to_value(whole).unwrap();
        let parts = [&whole, &whole["streams"][0], &whole["slots"][0]];
        let names: Vec<&String> = parts.iter().flat_map(|p| p.as_object().unwrap().keys()).collect();
        assert!(names.len() > 30, "{names:?}");
        for version in &TABLE {
            let question = postgres::stats::stats_query(version);
            for name in names.iter().filter(|n| !ADDED_BY_AGENT.contains(&n.as_str())) {
                assert!(question.contains(&format!("'{name}', ")), "{name} in {question}");
            }
            assert_eq!(question.contains("s.wal_status"), version.major >= 13);
        }
    }

    #[test]
    fn process_memory_and_start_time_are_plausible() {
        assert!(resident_bytes().is_some_and(|b| b > 1 << 20));
        let age_ms = clock::unix_ms() - started_ms();
        assert!(age_ms < 3_600_000, "a test that has run for {age_ms} ms");
    }

    #[test]
    fn wal_size_counts_only_segment_files() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["000000010000000000000001", "000000010000000000000002", "00000002.history"] {
            std::fs::write(dir.path().join(name), [0u8; 4096]).unwrap();
        }
        assert_eq!(segments_bytes(dir.path()), Some(8192));
        assert!(disk(dir.path(), None).is_some_and(|d| d.total_bytes >= d.free_bytes && d.free_bytes > 0));
    }
}
