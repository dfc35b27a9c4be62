//! Runs the embedded store through the conformance tests and failures, in one process with real files.

#![allow(clippy::unwrap_used)] // a panic in a test is its report

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use cluster::command::{Addresses, Change};
use cluster::state::LEVEL;
use cluster::{CommandRefusal, NodeId};
use store::conformance::{agrees, by, claim, orders_concurrent_commands, settle, until, wait_until_read};
use store::embedded::{DiskError, OutgoingMessage, RaftInbox, RaftStartMode, open};
use store::{Store, SubmitError};

/// An in-memory network. A disconnected member can neither send nor receive.
#[derive(Clone, Default)]
struct TestNetwork {
    wires: Arc<Mutex<BTreeMap<NodeId, RaftInbox>>>,
    /// Messages to this member are dropped if they contain a command of its own.
    starved: Arc<Mutex<Option<NodeId>>>,
    /// The sender and the message, for all that contain a command of n3.
    with_command_of_n3: Arc<Mutex<Vec<(NodeId, OutgoingMessage)>>>,
}

/// Whether the message has a log entry with a command of `node`. Snapshots have none.
fn has_command_of(message: &OutgoingMessage, node: &str) -> bool {
    let text = format!(r#""by":"{node}","change":"#);
    message.body.windows(text.len()).any(|bytes| bytes == text.as_bytes())
}

impl TestNetwork {
    fn plug(&self, name: &str, dir: &Path, start: &RaftStartMode) -> Store {
        self.try_plug(name, dir, start).unwrap()
    }

    fn try_plug(&self, name: &str, dir: &Path, start: &RaftStartMode) -> Result<Store, DiskError> {
        let me = NodeId::new(name).unwrap();
        let (net, from) = (self.clone(), me.clone());
        let send_message = move |m: OutgoingMessage| {
            net.send(&from, &m);
            if m.body.len() < 10_000 && has_command_of(&m, "n3") {
                net.with_command_of_n3.lock().unwrap().push((from.clone(), m));
            }
        };
        let (store, wire) = open(dir, "conformance", start, send_message, LEVEL)?;
        self.wires.lock().unwrap().insert(me, wire);
        Ok(store)
    }

    fn send(&self, from: &NodeId, m: &OutgoingMessage) {
        if self.starved.lock().unwrap().as_ref() == Some(&m.to) && has_command_of(m, m.to.as_str()) {
            return;
        }
        let wires = self.wires.lock().unwrap();
        if let Some(wire) = wires.get(&m.to).filter(|_| wires.contains_key(from)) {
            wire.deliver(from.clone(), m.body.clone());
        }
    }

    fn cut(&self, name: &str) {
        self.wires.lock().unwrap().remove(&NodeId::new(name).unwrap());
    }
}

fn dir(root: &Path, name: &str) -> PathBuf {
    root.join(name)
}

/// Starts three members, and returns without waiting for the last two to become voters.
async fn start_three(net: &TestNetwork, root: &Path) -> Vec<Store> {
    let first = net.plug("n1", &dir(root, "n1"), &RaftStartMode::Bootstrap);
    settle(&first, &claim(&["n1", "n2", "n3"])).await.unwrap();
    let mut stores = vec![first];
    for name in ["n2", "n3"] {
        let id = join(&stores[0], name, 7).await;
        stores.push(net.plug(name, &dir(root, name), &RaftStartMode::Join(id)));
    }
    stores
}

async fn three(net: &TestNetwork, root: &Path) -> Vec<Store> {
    let stores = start_three(net, root).await;
    for store in &stores {
        wait_until_voters(store, 3).await;
    }
    stores
}

async fn join(store: &Store, name: &str, nonce: u64) -> u64 {
    let node = NodeId::new(name).unwrap();
    let change = Change::Join { node: node.clone(), addresses: Addresses::default(), nonce };
    settle(store, &by(name, change)).await.unwrap().members[&node].raft_id
}

async fn wait_until_voters(store: &Store, n: usize) {
    let began = Instant::now();
    while store.health().voters.len() != n || store.health().leader == 0 {
        assert!(began.elapsed() < store::conformance::TIMEOUT, "waited for {n} voters: {:?}", store.health());
        tokio::task::yield_now().await;
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_store_passes_the_shared_agreement_and_ordering_checks() {
    let stores = [store::memory::open()];
    agrees(&stores).await;
    orders_concurrent_commands(&stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_group_grows_to_three_voters_that_converge_on_one_revision() {
    let root = tempfile::tempdir().unwrap();
    let net = TestNetwork::default();
    let stores = three(&net, root.path()).await;
    orders_concurrent_commands(&stores).await;
    let began = Instant::now();
    for _ in 0..20 {
        settle(&stores[1], &by("n2", Change::Pause)).await.unwrap();
        settle(&stores[2], &by("n3", Change::Resume)).await.unwrap();
    }
    println!("a submission took {} us", began.elapsed().as_micros() / 40);
    let read = wait_until_read(&stores[2]).await;
    for store in &stores {
        until(store, "the same revision", |s| s.revision == read.revision).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_join_together_vote_within_a_few_commands() {
    let root = tempfile::tempdir().unwrap();
    let net = TestNetwork::default();
    let stores = start_three(&net, root.path()).await;
    for store in &stores {
        until(store, "the cluster state", |s| s.exists()).await;
    }
    for _ in 0..5 {
        settle(&stores[1], &by("n2", Change::Pause)).await.unwrap();
        settle(&stores[2], &by("n3", Change::Resume)).await.unwrap();
    }
    assert_eq!(stores[0].health().voters.len(), 3, "{:?}", stores[0].health());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_member_commits_nothing_and_later_catches_up() {
    let root = tempfile::tempdir().unwrap();
    let net = TestNetwork::default();
    let mut stores = three(&net, root.path()).await;
    net.cut("n3");
    let alone = stores[2].submit(by("n3", Change::Pause)).await;
    assert_eq!(alone.unwrap_err(), SubmitError::Unknown);
    assert_eq!(stores[2].read().await.unwrap_err(), SubmitError::Unknown);
    settle(&stores[0], &by("n1", Change::Pause)).await.unwrap();
    drop(stores.pop());
    let back = wait_until_reopened(&net, "n3", root.path()).await;
    until(&back, "the missed change", |s| s.leadership.paused).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_of_few_large_entries_is_compacted_and_an_absent_member_catches_up() {
    let root = tempfile::tempdir().unwrap();
    let net = TestNetwork::default();
    let mut stores = three(&net, root.path()).await;
    net.cut("n3");
    drop(stores.pop());
    settle(&stores[0], &by("n1", Change::Pause)).await.unwrap();
    // A command enters the log even if it is refused. These add up to 20 MB.
    let large = by("n1", Change::CancelSwitchover { why: "x".repeat(100_000) });
    for _ in 0..200 {
        settle(&stores[0], &large).await.unwrap_err();
    }
    for name in ["n1", "n2"] {
        let size = dir(root.path(), name).join("raft.redb").metadata().unwrap().len();
        assert!(size < 10_000_000, "the store of {name} takes {size} bytes");
    }
    let back = wait_until_reopened(&net, "n3", root.path()).await;
    until(&back, "the missed change", |s| s.leadership.paused).await;
}

/// Makes every member that receives these commands compact its log.
async fn fill_log(store: &Store) {
    let large = by("n1", Change::CancelSwitchover { why: "x".repeat(100_000) });
    for _ in 0..11 {
        settle(store, &large).await.unwrap_err();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_catches_up_by_snapshot_gets_the_first_results_of_its_commands() {
    let root = tempfile::tempdir().unwrap();
    let net = TestNetwork::default();
    let stores = three(&net, root.path()).await;
    // n3 keeps repeating its commands, because it never sees them in the log.
    *net.starved.lock().unwrap() = NodeId::new("n3").ok();
    let (cancel, pause) =
        (by("n3", Change::CancelSwitchover { why: "none".into() }), by("n3", Change::Pause));
    let others = async {
        until(&stores[0], "the pause", |s| s.leadership.paused).await;
        settle(&stores[0], &by("n1", Change::Resume)).await.unwrap();
        fill_log(&stores[0]).await;
        *net.starved.lock().unwrap() = None;
    };
    let (refused, accepted, ()) =
        tokio::join!(settle(&stores[2], &cancel), settle(&stores[2], &pause), others);
    assert_eq!(refused.unwrap_err(), CommandRefusal::NoSwitchover);
    accepted.unwrap();
    assert!(!wait_until_read(&stores[2]).await.leadership.paused, "the pause was applied again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_copy_of_an_accepted_or_refused_command_has_no_effect() {
    let root = tempfile::tempdir().unwrap();
    let net = TestNetwork::default();
    let stores = three(&net, root.path()).await;
    settle(&stores[2], &by("n3", Change::Pause)).await.unwrap();
    settle(&stores[2], &by("n3", Change::Pause)).await.unwrap_err();
    let revision = settle(&stores[0], &by("n1", Change::Resume)).await.unwrap().revision;
    let delayed = std::mem::take(&mut *net.with_command_of_n3.lock().unwrap());
    assert!(!delayed.is_empty());
    // The commands are in the log the first time, and in the snapshot the second.
    for _ in 0..2 {
        for (from, message) in &delayed {
            net.send(from, message);
        }
        fill_log(&stores[0]).await;
        assert_eq!(stores[0].state().revision, revision);
    }
}

/// Reopens a member's store, with retries: the previous thread holds the file until it notices that its
/// handles are gone.
async fn wait_until_reopened(net: &TestNetwork, name: &str, root: &Path) -> Store {
    let began = Instant::now();
    loop {
        match net.try_plug(name, &dir(root, name), &RaftStartMode::Restart) {
            Ok(store) => return store,
            Err(why) => assert!(began.elapsed() < store::conformance::TIMEOUT, "{why}"),
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_restarts_after_all_members_stop() {
    let root = tempfile::tempdir().unwrap();
    let net = TestNetwork::default();
    let stores = three(&net, root.path()).await;
    settle(&stores[0], &by("n1", Change::Pause)).await.unwrap();
    drop(stores);
    for name in ["n1", "n2", "n3"] {
        net.cut(name);
    }
    let mut again = Vec::new();
    for name in ["n1", "n2", "n3"] {
        again.push(wait_until_reopened(&net, name, root.path()).await);
    }
    let read = settle(&again[0], &by("n1", Change::Resume)).await.unwrap();
    assert!(!read.leadership.paused);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_a_wiped_disk_rejoins_as_a_new_voter() {
    let root = tempfile::tempdir().unwrap();
    let net = TestNetwork::default();
    let mut stores = three(&net, root.path()).await;
    let node = NodeId::new("n3").unwrap();
    let old = stores[0].state().members[&node].raft_id;
    net.cut("n3");
    drop(stores.pop());
    let id = join(&stores[0], "n3", 8).await;
    assert_ne!(id, old, "a forgotten vote is never used again");
    let back = net.plug("n3", &dir(root.path(), "n3-wiped"), &RaftStartMode::Join(id));
    wait_until_voters(&back, 3).await;
    assert!(!back.health().voters.contains(&old));
}

#[test]
fn a_store_of_another_cluster_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _inside = runtime.enter();
    drop(open(root.path(), "conformance", &RaftStartMode::Bootstrap, drop, LEVEL).unwrap());
    let began = Instant::now();
    let why = loop {
        let refused =
            open(root.path(), "another", &RaftStartMode::Restart, drop, LEVEL).err().unwrap().to_string();
        if refused.contains("TAN0204") || began.elapsed() > store::conformance::TIMEOUT {
            break refused;
        }
    };
    assert!(why.contains("'conformance'") && why.contains("'another'"), "{why}");
}
