//! An address that moves with the leader, between hosts on one segment, with a client beside them
//! whose kernel remembers who had it.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use playground::fault;
use playground::layout::PlannedNode;
use playground::netns::Network;

use crate::story::{Story, may_be_root, told, wait_until};

/// For how long an address stays that nobody speaks for.
const LEASE: Duration = Duration::from_secs(3);
/// How much later it may go.
const LATE: Duration = Duration::from_secs(1);

/// The addresses of network `10.87.N`, for both versions.
fn addresses(story: &Story) -> [String; 2] {
    let net = story.stage.plan.nodes[0].address.rsplit_once('.').unwrap().0.to_string();
    [format!("{net}.100"), "fd87::100".to_string()]
}

/// All members with a virtual address, in a network that has both versions, and where somebody else has one of them.
async fn floating(name: &str) -> Story {
    let story = Story::begin_with(name, |options| options.isolate = true).await;
    let [v4, v6] = addresses(&story);
    at_bridge(&story, "add", "fd87::254/64");
    at_bridge(&story, "add", &format!("{v4}/32"));
    for node in &story.stage.plan.nodes {
        story.stage.stop(node);
        let path = story.stage.plan.node_dir(node).join("tanist.toml");
        let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        config["postgres"]["listen"] = toml::Value::from(vec!["*"]);
        let section = format!("interface = \"eth0\"\naddresses = [\"{v4}/24\", \"{v6}/64\"]\n");
        config.insert("virtual_ip".to_string(), section.parse::<toml::Table>().unwrap().into());
        fs::write(&path, config.to_string()).unwrap();
    }
    for node in &story.stage.plan.nodes {
        story.stage.start(node).unwrap();
    }
    let logs = || story.stage.plan.nodes.iter().map(|n| story.stage.plan.node_dir(n).join("tanist.log"));
    let told = || logs().any(|log| fs::read_to_string(log).unwrap().contains("TAN0521"));
    wait_until(told, "word that somebody else has the address").await;
    at_bridge(&story, "del", &format!("{v4}/32"));
    story.whole().await;
    story
}

fn at_bridge(story: &Story, deed: &str, address: &str) {
    let port = story.stage.plan.network.unwrap().netns(&story.stage.plan.nodes[0].name);
    let bridge = port.split_once('-').unwrap().0;
    let mut command = Command::new("ip");
    command.args(["address", deed, address, "dev", bridge]);
    if address.contains(':') {
        command.arg("nodad");
    }
    assert!(command.status().unwrap().success(), "{deed} {address}");
}

fn has(network: Network, node: &PlannedNode, address: &str) -> bool {
    let shown = Command::new("ip").args(["-n", &network.netns(&node.name), "-o", "addr", "show"]).output();
    String::from_utf8_lossy(&shown.unwrap().stdout).contains(&format!(" {address}/"))
}

/// Looks all the time whether two have it at once.
struct Witness {
    over: Arc<AtomicBool>,
    looks: Arc<AtomicUsize>,
    thread: Option<JoinHandle<Option<String>>>,
}

impl Witness {
    fn begin(story: &Story) -> Witness {
        let (network, nodes) = (story.stage.plan.network.unwrap(), story.stage.plan.nodes.clone());
        let (over, looks) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
        let (ends, counted, addresses) = (over.clone(), looks.clone(), addresses(story));
        let look = move || {
            while !ends.load(Ordering::Relaxed) {
                for address in &addresses {
                    let having: Vec<_> = nodes.iter().filter(|n| has(network, n, address)).collect();
                    // It may have moved between two looks: whoever had it first must have it still.
                    if let [first, .., last] = having.as_slice()
                        && has(network, first, address)
                    {
                        return Some(format!("{} and {} have {address}", first.name, last.name));
                    }
                    counted.fetch_add(1, Ordering::Relaxed);
                }
            }
            None
        };
        Witness { over, looks, thread: Some(std::thread::spawn(look)) }
    }

    fn end(mut self) {
        self.over.store(true, Ordering::Relaxed);
        assert_eq!(self.thread.take().unwrap().join().unwrap(), None);
        assert!(self.looks.load(Ordering::Relaxed) > 100, "it hardly looked");
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
    }
}

/// A client that connects to the address. On this stage the port tells which host it reaches.
fn client(story: &Story, address: &str, sql: &str) -> Command {
    let host = if address.contains(':') { format!("[{address}]") } else { address.to_string() };
    let mut url = story.stage.document().direct_url;
    for node in &story.stage.plan.nodes {
        url = url.replace(&format!("{}:", node.address), &format!("{host}:"));
    }
    // The certificate names the host, and not an address that moves.
    let url = url.replace("connect_timeout=2", "connect_timeout=1").replace("verify-full", "verify-ca");
    // Nothing but the word of the other side ends a connection.
    let url = url.replace("keepalives_idle=1", "keepalives=0");
    let mut command = Command::new(story.stage.plan.pg_bin.join("psql"));
    command.args(["-XAtc", sql, &url]);
    command
}

fn takes_writes(story: &Story, address: &str) -> bool {
    client(story, address, "create temp table t ()").output().unwrap().status.success()
}

/// A session that has a question open.
fn session(story: &Story) -> Child {
    client(story, &addresses(story)[0], "select pg_sleep(3600)").stderr(Stdio::null()).spawn().unwrap()
}

async fn wait_until_ended(mut session: Child, after: &str) {
    wait_until(|| session.try_wait().unwrap().is_some(), &format!("a session to end after {after}")).await;
}

async fn wait_until_reached(story: &Story, after: &str) {
    let began = Instant::now();
    for address in addresses(story) {
        wait_until(|| takes_writes(story, &address), &format!("{address} after {after}")).await;
        eprintln!("{address} takes writes {:?} after {after}", began.elapsed());
    }
}

#[test]
fn an_address_moves_with_the_leader_and_is_never_at_two_hosts() {
    if !may_be_root("an address that moves with the leader") {
        return;
    }
    told(async {
        let story = floating("vip").await;
        wait_until_reached(&story, "the start").await;
        let witness = Witness::begin(&story);
        let (first, waiting) = (story.leader().await, session(&story));
        story.hand_over().await;
        wait_until_ended(waiting, "a switchover").await;
        wait_until_reached(&story, "a switchover").await;

        // An agent that begins anew does not know that somebody who led before, and is away, has it no more.
        story.stage.stop(&first);
        let leader = story.leader().await;
        assert!(fault::kill_agent(&story.stage, &leader));
        let (began, network) = (Instant::now(), story.stage.plan.network.unwrap());
        while began.elapsed() < LEASE + LATE {
            assert!(
                has(network, &leader, &addresses(&story)[0]),
                "it went {:?} after its agent",
                began.elapsed()
            );
        }
        story.stage.start(&first).unwrap();
        story.whole().await;

        // Every process of the host dies at once, and its kernel lives on.
        let (lost, term) = (story.leader().await, story.term().await);
        let waiting = session(&story);
        fault::kill_node(&story.stage, &lost);
        wait_until_reached(&story, "the death of the leader's host").await;
        story.next_term(term).await;
        wait_until_ended(waiting, "the death of the leader's host").await;
        story.stage.start(&lost).unwrap();
        story.whole().await;

        // It lives, with clients of its own maybe, and hears nobody.
        let cut = story.leader().await;
        fault::cut(&story.stage, &cut).unwrap();
        wait_until_reached(&story, "the leader's host was cut off").await;
        fault::heal(&story.stage, &cut).unwrap();
        story.whole().await;
        wait_until_reached(&story, "it came back").await;
        witness.end();
    });
}
