//! Measures the load that clusters put on etcd, for `docs/reference/etcd.md`: `cargo run --release -p store
//! --example etcd_load -- 100`.
//!
//! Each cluster is three real store handles on a state with a full history. The clusters idle, fail over one
//! by one, fail over all at once, and finally poll as primaries with asynchronous durability do.

#![allow(clippy::unwrap_used)] // a failed measurement should panic

#[path = "../tests/servers/mod.rs"]
mod servers;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster::command::Change;
use cluster::state::{HISTORY_MAX, LEVEL};
use cluster::{ClusterState, NodeId};
use servers::{EtcdCluster, get};
use store::Store;
use store::conformance::{by, claim, settle, until};
use store::etcd::{EtcdOptions, EtcdStartMode, open};
use tokio::task::JoinSet;

/// The duration of each idle phase.
const REST: Duration = Duration::from_secs(30);
/// A failover takes three state changes: begin a term, elect, and open. The old primary's return as a
/// synchronous standby takes two.
const FAILOVER: usize = 3;
const RETURN: usize = 2;
/// The number of sequential failovers.
const IN_TURN: usize = 20;
/// How often the agent of a primary with asynchronous durability reads the store.
const READ: Duration = Duration::from_millis(400);

type LoadCluster = Vec<Store>;

/// The state of a long-running cluster, with a full history.
fn old_state() -> ClusterState {
    let mut state = ClusterState::default().apply(&claim(&["n1", "n2", "n3"])).unwrap();
    while state.history.len() < HISTORY_MAX {
        for change in [Change::Pause, Change::Resume] {
            let mut command = by("n1", change);
            command.at_ms = 1_700_000_000_000 + state.revision * 7_919;
            state = state.apply(&command).unwrap();
        }
    }
    state
}

async fn begin(
    config: EtcdOptions,
    dir: std::path::PathBuf,
    name: String,
    state: ClusterState,
) -> LoadCluster {
    let mut cluster = Vec::new();
    for (number, member) in ["n1", "n2", "n3"].into_iter().enumerate() {
        let me = NodeId::new(member).unwrap();
        let start = EtcdStartMode::Join(number as u64 + 1, Box::new(state.clone()));
        let store = open(&config, &dir.join(&name).join(member), (&name, &me), &start, LEVEL).unwrap();
        if number == 0 {
            store.force_new_store(state.clone()).await.unwrap();
        }
        cluster.push(store);
    }
    cluster
}

/// Makes `changes` state changes, and returns the time until all members have seen the last one.
async fn fail_over(cluster: LoadCluster, changes: usize) -> Duration {
    let began = Instant::now();
    for _ in 0..changes {
        let change = if cluster[1].state().leadership.paused { Change::Resume } else { Change::Pause };
        // A refusal means that an earlier attempt succeeded but timed out.
        let _ = settle(&cluster[1], &by("n2", change)).await;
    }
    let revision = cluster[1].state().revision;
    for other in &cluster {
        other.note_revision(revision);
        until(other, "the failover", |s| s.revision >= revision).await;
    }
    began.elapsed()
}

/// etcd's metrics, summed over its members.
fn counted(etcd: &EtcdCluster) -> BTreeMap<&'static str, f64> {
    let of = [
        ("transactions", "grpc_server_handled_total{", "grpc_method=\"Txn\""),
        ("writes", "etcd_server_proposals_committed_total", ""),
        ("MB to clients", "etcd_network_client_grpc_sent_bytes_total", ""),
        ("cpu", "process_cpu_seconds_total", ""),
        ("resident MB", "process_resident_memory_bytes", ""),
        ("database MB", "etcd_mvcc_db_total_size_in_bytes", ""),
    ];
    let mut all = BTreeMap::new();
    for url in etcd.urls() {
        let page = get(&url, "/metrics");
        for (what, name, label) in of {
            let lines = page.lines().filter(|l| l.starts_with(name) && l.contains(label));
            let sum: f64 = lines.filter_map(|l| l.rsplit(' ').next()?.parse::<f64>().ok()).sum();
            *all.entry(what).or_default() += if what.contains("MB") { sum / 1e6 } else { sum };
        }
    }
    // Every etcd member counts every write.
    *all.get_mut("writes").unwrap() /= etcd.urls().len() as f64;
    all
}

async fn during(etcd: &EtcdCluster, what: &str, part: impl Future<Output = String>) {
    let (before, began) = (counted(etcd), Instant::now());
    let said = part.await;
    let (after, s) = (counted(etcd), began.elapsed().as_secs_f64());
    let rate = |key: &str| (after[key] - before[key]) / s;
    println!(
        "{what}: {s:.1} s{said}; {:.1} transactions and {:.1} writes a second, {:.2} MB/s to clients, {:.0} % of a core, {:.0} MB resident, {:.0} MB of database (all members of etcd)",
        rate("transactions"),
        rate("writes"),
        rate("MB to clients"),
        100.0 * rate("cpu"),
        after["resident MB"],
        after["database MB"],
    );
}

fn spread(mut all: Vec<Duration>) -> String {
    all.sort();
    let ms = |at: usize| all[at].as_millis();
    format!(", each took {} ms (median), {} ms at most", ms(all.len() / 2), ms(all.len() - 1))
}

#[tokio::main]
async fn main() {
    let count: usize = std::env::args().nth(1).map_or(100, |n| n.parse().unwrap());
    // Real members have separate disks, so the local copies go to memory, where they cannot slow etcd down.
    let (etcd, root) = (EtcdCluster::start(3, None), tempfile::tempdir_in("/dev/shm").unwrap());
    let config = EtcdOptions { endpoints: etcd.urls(), prefix: "/tanist".into(), ..EtcdOptions::default() };
    let state = old_state();
    get(&etcd.urls()[0], "/health");
    let before = counted(&etcd);
    println!("{count} clusters of three; etcd alone: {:.0} MB resident", before["resident MB"]);
    let rest = || async {
        tokio::time::sleep(REST).await;
        String::new()
    };
    during(&etcd, "etcd alone", rest()).await;
    let mut clusters = Vec::new();
    during(&etcd, "all begin", async {
        for n in 0..count {
            let dir = root.path().to_path_buf();
            clusters.push(begin(config.clone(), dir, format!("c{n}"), state.clone()).await);
        }
        String::new()
    })
    .await;
    during(&etcd, "at rest", rest()).await;
    during(&etcd, "failovers in turn", async {
        let mut took = Vec::new();
        for cluster in clusters.iter().cycle().take(IN_TURN) {
            took.push(fail_over(cluster.clone(), FAILOVER).await);
        }
        spread(took)
    })
    .await;
    for (what, changes) in [("all fail over at once", FAILOVER), ("all old leaders return at once", RETURN)] {
        during(&etcd, what, async {
            let all: JoinSet<Duration> = clusters.iter().map(|c| fail_over(c.clone(), changes)).collect();
            spread(all.join_all().await)
        })
        .await;
    }
    during(&etcd, "at rest in async", async {
        let mut leaders = JoinSet::new();
        for leader in clusters.iter().map(|c| c[0].clone()) {
            leaders.spawn(async move {
                let began = Instant::now();
                while began.elapsed() < REST {
                    leader.read().await.unwrap();
                    tokio::time::sleep(READ).await;
                }
            });
        }
        leaders.join_all().await;
        String::new()
    })
    .await;
}
