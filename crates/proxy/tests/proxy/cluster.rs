//! A real primary with two standbys, mock agents that the test controls, and a proxy.

use std::time::{Duration, Instant};

use api::proxies::ProxyStatus;
use api::routes::{RouteRole, Routes};
use tokio_postgres::Client;

use crate::follow::{BroadcastGuard, MockAgents, NAMES, node};
use crate::harness::{Postgres, THREADS, WAIT_TIMEOUT, connect, free_port, run_proxy_of};

/// `SHOW ROUTES` answers for the console's thread. With this line, it also shows what every other client is routed by.
pub const ONE_THREAD: &str = "threads = 1";

pub struct TestCluster {
    pub servers: Vec<Postgres>,
    pub write: u16,
    pub read: u16,
    shop: MockAgents,
    broadcast: Option<BroadcastGuard>,
}

impl TestCluster {
    /// n1 is the primary of term 4. `lines` are added to the proxy's configuration.
    pub async fn open(lines: &str, change: impl Fn(&mut Routes)) -> TestCluster {
        let leader = Postgres::start();
        drop(leader.wait_until_client().await);
        let standbys = [Postgres::follow(&leader), Postgres::follow(&leader)];
        let mut servers = vec![leader];
        servers.extend(standbys);
        for server in &servers {
            drop(server.wait_until_client().await);
        }
        let mut cluster = TestCluster {
            servers,
            write: free_port(),
            read: free_port(),
            shop: tokio::task::block_in_place(MockAgents::open),
            broadcast: None,
        };
        cluster.announce_leader(4, 0, change);
        cluster.start_proxy(lines);
        for port in [cluster.write, cluster.read] {
            wait_until_served(port).await;
        }
        cluster
    }

    /// Starts a further proxy, to which `write` and `read` then lead.
    pub async fn add_proxy(&mut self, lines: &str) {
        self.write = free_port();
        self.read = free_port();
        self.configure(lines);
        let _ = run_proxy_of(proxy::Config::load(&self.shop.dir.path().join("proxy.toml")).unwrap());
        wait_until_served(self.write).await;
    }

    fn start_proxy(&self, lines: &str) {
        let _ = self.shop.identity("proxy-1");
        self.configure(lines);
        let _ = run_proxy_of(proxy::Config::load(&self.shop.dir.path().join("proxy.toml")).unwrap());
    }

    /// Writes the proxy's configuration, with `lines` in it.
    pub fn configure(&self, lines: &str) {
        let dir = self.shop.dir.path();
        let threads =
            if lines.contains("threads") { String::new() } else { format!("threads = {THREADS}\n") };
        let text = format!(
            "listen = [\"127.0.0.1:{}\"]\nlisten_read = [\"127.0.0.1:{}\"]\nauth.kind = \"trust\"\n\
             {threads}admin.users = [\"boss\"]\n{lines}\n[cluster]\nagents = [\"{}\"]\n\
             ca = {:?}\ncert = {:?}\nkey = {:?}\n",
            self.write,
            self.read,
            self.shop.agents[0].address,
            dir.join("ca.crt"),
            dir.join("proxy-1.crt"),
            dir.join("proxy-1.key"),
        );
        std::fs::write(dir.join("proxy.toml"), text).unwrap();
    }

    /// Makes all agents report the server with index `leader` as the primary of `term`. `change` edits their
    /// routes.
    pub fn announce_leader(&mut self, term: u64, leader: usize, change: impl Fn(&mut Routes)) {
        let addresses: Vec<String> = self.servers.iter().map(|server| server.address()).collect();
        let broadcast = self.shop.broadcast_reports(&NAMES, term, NAMES[leader], |routes| {
            for (member, address) in routes.members.iter_mut().zip(&addresses) {
                member.postgres.clone_from(address);
                member.replay_lag_ms = (member.role == RouteRole::Standby).then_some(0);
            }
            routes.openings =
                vec![api::routes::TermOpening { term, timeline: 1, next_xid: Some(3), survives: true }];
            change(routes);
        });
        self.broadcast = Some(broadcast);
    }

    /// Sets the term and duration (ms) of the read leases that an agent grants; `None` grants none.
    pub fn lease(&self, agent: usize, lease: Option<(u64, u64)>) {
        self.shop.lease(agent, lease);
    }

    /// What the proxy has last reported to the agents.
    pub fn proxy_status(&self) -> Option<ProxyStatus> {
        let (body, _) = self.shop.agents[0]
            .subscribers
            .present()
            .borrow()
            .values()
            .find_map(|proxy| proxy.presence.clone())?;
        ProxyStatus::from_bytes("proxy-1", &body)
    }

    pub async fn client(&self, port: u16) -> Client {
        connect(port, "postgres", "postgres").await.unwrap()
    }

    pub async fn console(&self) -> Client {
        connect(self.write, "boss", "pgbouncer").await.unwrap()
    }

    /// The index of the server that answers this client.
    pub async fn at(&self, client: &Client) -> usize {
        let row = client.query_one("SELECT current_setting('port')::int", &[]).await.unwrap();
        let port: i32 = row.get(0);
        self.servers.iter().position(|s| i32::from(s.port) == port).unwrap()
    }

    /// Waits until one of the `expect` servers answers, then checks that ten more queries go to them too.
    pub async fn wait_until_at(&self, client: &Client, expect: &[usize]) {
        let begun = Instant::now();
        while !expect.contains(&self.at(client).await) {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "never answered by {expect:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        for _ in 0..10 {
            let at = self.at(client).await;
            assert!(expect.contains(&at), "answered by {at} and not by {expect:?}");
        }
    }
}

async fn wait_until_served(port: u16) {
    let begun = Instant::now();
    while connect(port, "postgres", "postgres").await.is_err() {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "nothing listens on port {port}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub fn member<'a>(routes: &'a mut Routes, name: &str) -> &'a mut api::routes::RouteMember {
    routes.members.iter_mut().find(|m| m.name == node(name)).unwrap()
}
