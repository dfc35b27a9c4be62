//! Clients of many kinds and 300 roles share one server through two proxies and through switchovers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_postgres::{Client, NoTls};

use crate::harness::{TestCluster, end_without_client_errors, run_test, tanist, wait_until};
use crate::proxy::client;
use crate::random::Random;
use crate::sessions::PinnedClients;
use crate::shutdown::add_local_proxy;

const ROLES: usize = 300;
/// More than `pool.size`.
const PIPELINERS: usize = 24;
const PIPELINE_DEPTH: usize = 4;
const SETUP: &str = "CREATE TABLE notes (id bigserial); GRANT ALL ON notes, notes_id_seq TO PUBLIC;
    CREATE USER pipeliner PASSWORD 'x';
    DO $$ DECLARE verifier text := rolpassword FROM pg_authid WHERE rolname = 'pipeliner'; BEGIN
        EXECUTE format('CREATE USER web PASSWORD %L', verifier);
        FOR n IN 0..299 LOOP EXECUTE format('CREATE USER tenant%s PASSWORD %L', n, verifier); END LOOP;
    END $$";
const INSERT: &str = "INSERT INTO notes DEFAULT VALUES RETURNING id";

/// Clients that repeat a request, and fail the test at their first error.
#[derive(Default)]
struct Load {
    tasks: JoinSet<()>,
    completed: Vec<Arc<AtomicUsize>>,
    is_over: Arc<AtomicBool>,
}

impl Load {
    fn repeat<F: Future<Output = ()> + Send>(
        &mut self,
        interval_ms: u64,
        mut request: impl FnMut() -> F + Send + 'static,
    ) {
        let completed = Arc::<AtomicUsize>::default();
        self.completed.push(completed.clone());
        let is_over = self.is_over.clone();
        self.tasks.spawn(async move {
            let mut pace = interval(Duration::from_millis(interval_ms.max(1)));
            pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
            while !is_over.load(Ordering::Relaxed) {
                pace.tick().await;
                request().await;
                completed.fetch_add(1, Ordering::Relaxed);
            }
        });
    }

    fn repeat_query(&mut self, interval_ms: u64, client: &Arc<Client>, text: &'static str) {
        let client = client.clone();
        self.repeat(interval_ms, move || {
            let client = client.clone();
            async move { client.batch_execute(text).await.unwrap_or_else(|error| panic!("{text}: {error:?}")) }
        });
    }

    async fn wait_until_all_are_served(&mut self) {
        let before: Vec<usize> = self.completed.iter().map(|count| count.load(Ordering::Relaxed)).collect();
        let have_advanced = || {
            if let Some(ended) = self.tasks.try_join_next() {
                ended.unwrap();
            }
            self.completed.iter().zip(&before).all(|(count, before)| count.load(Ordering::Relaxed) > *before)
        };
        wait_until(have_advanced, "every client to be served").await;
    }
}

fn as_user(url: &str, user: &str) -> String {
    format!("postgresql://{user}:x@{}", url.split_once('@').unwrap().1)
}

async fn insert_and_ask(url: String) {
    let client = client(&url).await;
    let id: i64 = client.query_one(INSERT, &[]).await.unwrap().get(0);
    assert_eq!(client.query_one("SELECT lastval()", &[]).await.unwrap().get::<_, i64>(0), id);
}

/// Closes its socket after a moment, whether its request waits or runs.
async fn give_up(url: String) {
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    let request = timeout(Duration::from_millis(50), client.batch_execute("SELECT pg_sleep(0.2)"));
    tokio::select! {
        // After a delay of this process, the answer may have arrived too. The timeout then comes first.
        biased;
        result = request => assert!(result.is_err(), "{result:?}"),
        ended = connection => panic!("disconnected: {ended:?}"),
    }
}

async fn start_load(urls: &[String], random: &mut Random) -> Load {
    let mut load = Load::default();
    for url in urls {
        let (web, pipeliner) = (as_user(url, "web"), as_user(url, "pipeliner"));
        insert_and_ask(web.clone()).await;
        for _ in 0..PIPELINERS {
            let client = Arc::new(client(&pipeliner).await);
            for _ in 0..PIPELINE_DEPTH {
                load.repeat_query(0, &client, "SELECT pg_sleep(0.1)");
            }
        }
        for _ in 0..10 {
            load.repeat_query(100 + random.below(200), &Arc::new(client(&web).await), INSERT);
        }
        load.repeat(random.below(500), move || give_up(pipeliner.clone()));
        load.repeat(random.below(500), move || insert_and_ask(web.clone()));
    }
    for tenant in 0..ROLES {
        let url = &urls[usize::from(random.below(2) == 1)];
        let client = Arc::new(client(&as_user(url, &format!("tenant{tenant}"))).await);
        load.repeat_query(5000 + random.below(10_000), &client, "SELECT pg_sleep(0.1)");
    }
    load
}

async fn take_mixed_load_through(switchovers: usize) {
    let mut random = Random::new(1);
    println!("seed {}", random.seed);
    let cluster = TestCluster::begin_behind_proxy("mixed-load").await;
    // On saturated cores, a client may need longer than the defaults allow.
    tanist(&cluster, &["settings", "set", "proxy.pool.last_insert_s=30", "switchover_grace_ms=10000"]);
    let primary = cluster.leader().await.name;
    let mut urls = Vec::new();
    for (node, threads) in cluster.stage.plan.nodes.iter().filter(|node| node.name != primary).zip([1, 3]) {
        tanist(&cluster, &["settings", "set", &format!("proxy.threads={threads}")]);
        urls.push(add_local_proxy(&cluster, node).await.1);
    }
    let rival = client(&urls[1]).await;
    rival.batch_execute(SETUP).await.unwrap();
    let pinned = PinnedClients::connect(&urls[0]).await;
    let mut load = start_load(&urls, &mut random).await;
    for _ in 1..switchovers {
        cluster.hand_over().await;
        cluster.whole().await;
        load.wait_until_all_are_served().await;
    }
    pinned.outlast(&rival, cluster.hand_over()).await;
    load.wait_until_all_are_served().await;
    load.is_over.store(true, Ordering::Relaxed);
    load.tasks.shutdown().await;
    end_without_client_errors(cluster).await;
}

#[test]
fn no_client_fails_or_starves_under_mixed_load() {
    run_test(take_mixed_load_through(1));
}

#[test]
fn soak_no_client_fails_or_starves_through_many_switchovers() {
    run_test(take_mixed_load_through(10));
}
