//! The routes that agents push to proxies during a switchover.

use api::requests::{CommandOutcome, SwitchoverBody};
use api::routes::{DrainAck, Routes};
use cluster::state::Phase;
use peers::subscription::{SubscriptionUpdate, SubscriptionWriter};
use peers::{Identity, subscribe};
use playground::layout::PlannedNode;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::{Client, NoTls};

use crate::harness::{TestCluster, WAIT_TIMEOUT, run_test, tanist};

/// All routes received from one agent, oldest first.
type ReceivedReports = watch::Receiver<Vec<Routes>>;

/// One subscription to each agent, with the proxy's certificate.
struct MockProxy {
    received: Vec<ReceivedReports>,
    writers: Vec<SubscriptionWriter>,
    tasks: Vec<JoinHandle<()>>,
}

impl Drop for MockProxy {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl MockProxy {
    async fn watch(cluster: &TestCluster) -> MockProxy {
        let plan = &cluster.stage.plan;
        let (certificate, key) = plan.proxy_files();
        let identity = Identity::load(&plan.dir.join("ca.crt"), &certificate, &key).unwrap();
        let mut proxy = MockProxy { received: Vec::new(), writers: Vec::new(), tasks: Vec::new() };
        for node in &plan.nodes {
            let address = format!("{}:{}", node.address, node.peers);
            let (who, mut hearing, saying) = subscribe(&identity, &address).await.unwrap();
            assert_eq!(who, node.name);
            let (tx, received) = watch::channel(Vec::new());
            proxy.received.push(received);
            proxy.writers.push(saying);
            proxy.tasks.push(tokio::spawn(async move {
                while let Ok(SubscriptionUpdate::Routes(body)) = hearing.next().await {
                    tx.send_modify(|all| all.push(Routes::from_bytes(&body).unwrap()));
                }
            }));
        }
        proxy
    }

    async fn report_drained(&mut self, term: u64) {
        for saying in &mut self.writers {
            saying.drained(DrainAck { term }.to_bytes().into()).await.unwrap();
        }
    }

    async fn wait_until_all(&mut self, holds: impl Fn(&Routes) -> bool) {
        for received in &mut self.received {
            wait_for_report(received, &holds).await;
        }
    }
}

/// A session on `node`, with a transaction that has written.
async fn writer(cluster: &TestCluster, node: &PlannedNode) -> Client {
    let password = cluster.stage.plan.superuser_password();
    let mut config = tokio_postgres::Config::new();
    config.host(&node.address).port(node.postgres).user("postgres").dbname("postgres");
    let (client, connection) = config.password(password).connect(NoTls).await.unwrap();
    tokio::spawn(connection);
    client.batch_execute("create table if not exists held (n int)").await.unwrap();
    client.batch_execute("begin; insert into held values (1)").await.unwrap();
    client
}

/// Waits until any received route update matches, even if a newer one has followed it.
async fn wait_for_report(received: &mut ReceivedReports, holds: impl Fn(&Routes) -> bool) {
    let waited = timeout(WAIT_TIMEOUT, received.wait_for(|all| all.iter().any(&holds))).await;
    let heard = waited.is_ok_and(|w| w.is_ok());
    assert!(heard, "timed out waiting for routes: {:?}", received.borrow().last());
}

#[test]
fn agents_push_routes_before_and_after_a_switchover() {
    run_test(async {
        let cluster = TestCluster::begin("routes", 3).await;
        // The mock proxy's acknowledgment must end the drain, even if the commit is delayed.
        tanist(&cluster, &["settings", "set", "switchover_grace_ms=10000"]);
        cluster.whole().await;
        let (old, term) = (cluster.leader().await, cluster.term().await);
        let mut proxy = MockProxy::watch(&cluster).await;
        proxy.wait_until_all(|r| r.leader.as_ref() == Some(&old.name) && r.term == term).await;
        let writer = writer(&cluster, &old).await;
        let place = cluster.stage.plan.nodes.iter().position(|n| n.name == old.name).unwrap();
        let drain = async {
            wait_for_report(&mut proxy.received[place], |r| r.handing_over).await;
            writer.batch_execute("commit").await.expect("it had a moment to end");
            proxy.report_drained(term).await;
        };
        tokio::join!(cluster.hand_over(), drain);
        let (new, after) = (cluster.leader().await, cluster.term().await);
        proxy.wait_until_all(|r| r.leader.as_ref() == Some(&new.name) && r.term == after).await;
        for received in &proxy.received {
            let all = received.borrow().clone();
            assert!(all.windows(2).all(|two| two[0].term <= two[1].term), "a term went back");
            let own = all.iter().filter(|r| r.from == old.name && r.term == term);
            let own: Vec<&Routes> = own.skip_while(|r| !r.handing_over).collect();
            let leads = |r: &&Routes| r.leader.is_some();
            if let Some(first) = own.first() {
                assert!(leads(first) && own.iter().all(|r| r.handing_over || !leads(r)), "{own:?}");
            }
            assert_eq!(all.first().unwrap().from == old.name, !own.is_empty(), "told by the leader alone");
            let last = all.last().unwrap();
            assert!(!last.handing_over && last.members.len() == 3 && last.phase == Phase::Open);
            let opening = last.openings.iter().find(|o| o.term == after).unwrap();
            assert!(opening.survives && opening.next_xid.is_some(), "{opening:?}");
        }
        cluster.end().await;
    });
}

#[test]
fn canceled_switchover_tells_proxies_to_resume() {
    run_test(async {
        let cluster = TestCluster::begin("called-off", 3).await;
        cluster.whole().await;
        let client = cluster.stage.client();
        for _ in 0..CANCEL_ATTEMPTS {
            let mut proxy = MockProxy::watch(&cluster).await;
            // The mock proxy never reports that it has drained, which leaves time to cancel.
            let (old, term) = (cluster.leader().await, cluster.term().await);
            let place = cluster.stage.plan.nodes.iter().position(|n| n.name == old.name).unwrap();
            let asked: Result<CommandOutcome, _> =
                client.send("POST", "/v1/switchover", &SwitchoverBody::default()).await;
            asked.unwrap();
            wait_for_report(&mut proxy.received[place], |r| r.handing_over).await;
            let cancelled: Result<CommandOutcome, _> = client.send("DELETE", "/v1/switchover", &()).await;
            let over = |r: &Routes| !r.handing_over && (r.term > term || r.leader.is_some());
            let mut received = proxy.received[place].clone();
            let after = |all: &Vec<Routes>| all.iter().skip_while(|r| !r.handing_over).any(over);
            timeout(WAIT_TIMEOUT, received.wait_for(after)).await.unwrap().unwrap();
            cluster.whole().await;
            if cancelled.is_ok() && cluster.term().await == term {
                assert_eq!(cluster.leader().await.name, old.name);
                cluster.writes_flow().await;
                return cluster.end().await;
            }
        }
        panic!("{CANCEL_ATTEMPTS} switchovers were over before they could be called off");
    });
}

/// On a very slow machine, a switchover may finish before it is canceled.
const CANCEL_ATTEMPTS: u32 = 4;
