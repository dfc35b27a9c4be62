//! A proxy that watches agents over real mutual TLS.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::lease::{LeaseGrant, LeaseRequest};
use api::routes::{DrainAck, RouteMember, RouteRole, Routes};
use bytes::Bytes;
use cluster::NodeId;
use cluster::state::Phase;
use peers::certs::CertificateAuthority;
use peers::subscribers::SubscriberLeaseRequest;
use peers::{Identity, Peers, PeersConfig, Principal, Subscribers};
use proxy::TopologySubscriber;
use proxy::merge::{MergedRoutes, ROUTES_AGE_MAX};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::harness::run_test;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
pub const NAMES: [&str; 3] = ["n1", "n2", "n3"];

pub fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// An agent that publishes what the test chooses. Dropping it stops its runtime, as in a host failure.
pub struct MockAgent {
    name: &'static str,
    pub address: String,
    pub subscribers: Subscribers,
    /// The term and duration (ms) of the read leases that this agent grants.
    leases: Arc<Mutex<Option<(u64, u64)>>>,
    runtime: Option<Runtime>,
}

impl Drop for MockAgent {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A cluster's agents, without servers.
pub struct MockAgents {
    pub dir: tempfile::TempDir,
    authority: CertificateAuthority,
    pub agents: Vec<MockAgent>,
}

impl MockAgents {
    pub fn open() -> MockAgents {
        let dir = tempfile::tempdir().unwrap();
        let authority = CertificateAuthority::create("shop").unwrap();
        authority.save(dir.path()).unwrap();
        let mut shop = MockAgents { dir, authority, agents: Vec::new() };
        shop.agents = NAMES.iter().map(|name| shop.agent(name)).collect();
        shop
    }

    pub fn identity(&self, name: &str) -> Identity {
        let (dir, id) = (self.dir.path(), node(name));
        let proxy = name.starts_with("proxy");
        let issued = if proxy { self.authority.issue_to_proxy(&id) } else { self.authority.issue(&id, &[]) };
        issued.unwrap().save_as(dir, name).unwrap();
        let file = |end: &str| dir.join(format!("{name}.{end}"));
        Identity::load(&dir.join("ca.crt"), &file("crt"), &file("key")).unwrap()
    }

    fn agent(&self, name: &'static str) -> MockAgent {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (subscribers, asks) = Subscribers::open();
        let leases = Arc::<Mutex<_>>::default();
        runtime.spawn(answer(subscribers.clone(), asks, leases.clone()));
        let (identity, listen) = (self.identity(name), "127.0.0.1:0".to_string());
        let config = PeersConfig { identity, listen, subscribers: subscribers.clone() };
        let (peers, _incoming) = runtime.block_on(Peers::start(config)).unwrap();
        let address = peers.listens_on().to_string();
        MockAgent { name, address, subscribers, leases, runtime: Some(runtime) }
    }

    /// Sets the read leases that an agent grants; `None` grants none.
    pub fn lease(&self, agent: usize, lease: Option<(u64, u64)>) {
        *self.agents[agent].leases.lock().unwrap() = lease;
    }

    /// Makes the named agents report `leader` as the primary of `term`, until the result is dropped.
    pub fn broadcast_reports(
        &self,
        who: &[&str],
        term: u64,
        leader: &str,
        change: impl Fn(&mut Routes),
    ) -> BroadcastGuard {
        let member = |agent: &MockAgent| RouteMember {
            name: node(agent.name),
            postgres: format!("{}:5432", agent.name),
            agent: agent.address.clone(),
            zone: String::new(),
            role: if agent.name == leader { RouteRole::Leader } else { RouteRole::Standby },
            streaming: agent.name != leader,
            replay_lag_ms: None,
            lag_bytes: None,
            maintenance: false,
            unreachable: false,
            obstacles: Default::default(),
        };
        let speakers = self.agents.iter().filter(|a| who.contains(&a.name));
        let all = speakers.map(|agent| {
            let mut routes = Routes {
                has_quorum: None,
                is_standby_cluster: false,
                handover: None,
                cluster: "shop".to_string(),
                from: node(agent.name),
                term,
                phase: Phase::Open,
                since_ms: 0,
                leader: Some(node(leader)),
                handing_over: false,
                paused: false,
                members: self.agents.iter().map(member).collect(),
                openings: Vec::new(),
                lossy_term: None,
                lag_ms_max: None,
            };
            change(&mut routes);
            let (body, subscribers) = (Bytes::from(routes.to_bytes()), agent.subscribers.clone());
            subscribers.publish(body.clone(), true);
            tokio::spawn(async move {
                // Repeat the routes as a real agent does, or the proxy would consider them stale.
                let mut turns = tokio::time::interval(Duration::from_millis(100));
                loop {
                    turns.tick().await;
                    subscribers.publish(body.clone(), false);
                }
            })
        });
        BroadcastGuard(all.collect())
    }
}

async fn answer(
    subscribers: Subscribers,
    mut asks: mpsc::Receiver<SubscriberLeaseRequest>,
    leases: Arc<Mutex<Option<(u64, u64)>>>,
) {
    while let Some(asked) = asks.recv().await {
        let lease = *leases.lock().unwrap();
        if let (Some(ask), Some((term, valid_ms))) = (LeaseRequest::from_bytes(&asked.body), lease) {
            let given = LeaseGrant { seq: ask.seq, term, valid_ms };
            subscribers.give_lease(asked.from, Bytes::from(given.to_bytes()));
        }
    }
}

/// Stops the broadcasts when dropped.
pub struct BroadcastGuard(Vec<tokio::task::JoinHandle<()>>);

impl Drop for BroadcastGuard {
    fn drop(&mut self) {
        self.0.iter().for_each(tokio::task::JoinHandle::abort);
    }
}

async fn wait_until(routes: &mut watch::Receiver<Arc<MergedRoutes>>, holds: impl Fn(&MergedRoutes) -> bool) {
    let waited = timeout(WAIT_TIMEOUT, routes.wait_for(|m| holds(m))).await.map(|w| w.is_ok());
    assert_eq!(waited, Ok(true), "{:?}", routes.borrow());
}

/// Polls, because the aging of a report does not notify watchers.
async fn wait_until_old(routes: &watch::Receiver<Arc<MergedRoutes>>, name: &str) {
    let old = |m: &MergedRoutes| m.heard.get(&node(name)).is_some_and(|age| *age > ROUTES_AGE_MAX * 3 / 2);
    let looking = async {
        while !old(&routes.borrow()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_TIMEOUT, looking).await.unwrap();
}

fn leads<'a>(name: &'a str, term: u64) -> impl Fn(&MergedRoutes) -> bool + 'a {
    move |m| m.term == term && m.leader.as_ref().is_some_and(|l| l.name == node(name))
}

#[test]
fn proxy_discovers_all_agents_from_one_address_and_follows_a_failover() {
    let mut shop = MockAgents::open();
    run_test(async {
        let follower = TopologySubscriber::start(shop.identity("proxy-1"), &[shop.agents[0].address.clone()]);
        let mut routes = follower.routes();
        let first = shop.broadcast_reports(&NAMES, 4, "n1", |_| {});
        wait_until(&mut routes, leads("n1", 4)).await;
        // Each agent eventually has the proxy as its only subscriber.
        for agent in &shop.agents {
            let mut present = agent.subscribers.present();
            let proxy = |p: &peers::subscribers::SubscriberMap| {
                p.len() == 1 && p.values().all(|s| s.who == Principal::Proxy(node("proxy-1")))
            };
            timeout(WAIT_TIMEOUT, present.wait_for(proxy)).await.unwrap().unwrap();
        }
        drop(first);
        shop.agents.remove(0); // n1 dies with its host.
        let _second = shop.broadcast_reports(&["n2", "n3"], 5, "n2", |_| {});
        wait_until(&mut routes, leads("n2", 5)).await;
        assert_eq!(routes.borrow().leader.as_ref().unwrap().postgres, "n2:5432");
    });
}

#[test]
fn primary_is_unknown_while_all_agents_are_silent() {
    let shop = MockAgents::open();
    run_test(async {
        let given: Vec<String> = shop.agents.iter().map(|a| a.address.clone()).collect();
        let follower = TopologySubscriber::start(shop.identity("proxy-1"), &given);
        let mut routes = follower.routes();
        let all = shop.broadcast_reports(&NAMES, 4, "n1", |_| {});
        wait_until(&mut routes, leads("n1", 4)).await;
        drop(all);
        let one = shop.broadcast_reports(&["n3"], 4, "n1", |_| {});
        wait_until_old(&routes, "n1").await;
        assert!(leads("n1", 4)(&routes.borrow()), "n3 still says so");
        drop(one);
        wait_until(&mut routes, |m| m.term == 4 && m.leader.is_none()).await;
        let _again = shop.broadcast_reports(&["n2"], 4, "n1", |_| {});
        wait_until(&mut routes, leads("n1", 4)).await;
    });
}

#[test]
fn drained_proxy_notifies_every_agent() {
    let shop = MockAgents::open();
    run_test(async {
        let follower = TopologySubscriber::start(shop.identity("proxy-1"), &[shop.agents[1].address.clone()]);
        let mut routes = follower.routes();
        let _all =
            shop.broadcast_reports(&NAMES, 4, "n1", |routes| routes.handing_over = routes.from == node("n1"));
        wait_until(&mut routes, |m| m.handing_over).await;
        follower.set_drained(Some(4));
        let body = DrainAck { term: 4 }.to_bytes();
        for agent in &shop.agents {
            let mut present = agent.subscribers.present();
            let output = |p: &peers::subscribers::SubscriberMap| {
                !p.is_empty() && p.values().all(|s| s.drained.as_deref() == Some(body.as_slice()))
            };
            timeout(WAIT_TIMEOUT, present.wait_for(output)).await.unwrap().unwrap();
        }
    });
}
