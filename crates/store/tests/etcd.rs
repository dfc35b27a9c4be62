//! Runs the etcd store against real etcd servers: the conformance tests, outages, restores and
//! authentication.

#![allow(clippy::unwrap_used)] // a panic in a test is its report

mod servers;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use cluster::command::{Addresses, Change};
use cluster::state::LEVEL;
use cluster::{ClusterState, Command, CommandRefusal, NodeId};
use servers::{EtcdCluster, EtcdTlsFiles, ask, is_there, with_slow_logins};
use store::conformance::{
    TIMEOUT, agrees, by, claim, orders_concurrent_commands, settle, until, wait_until_read,
};
use store::etcd::{EtcdOptions, EtcdStartMode, open};
use store::record::CompatibilityError;
use store::{EXTERNAL_LEADER, Store, StoreStatus, SubmitError};
use tempfile::TempDir;

/// Opens the stores of a cluster's members, each in its own directory.
struct EtcdStores {
    config: EtcdOptions,
    root: TempDir,
}

impl EtcdStores {
    fn new(urls: &[String]) -> EtcdStores {
        let config =
            EtcdOptions { endpoints: urls.to_vec(), prefix: "/tanist".into(), ..EtcdOptions::default() };
        EtcdStores { config, root: tempfile::tempdir().unwrap() }
    }

    fn open(&self, name: &str, start: &EtcdStartMode) -> Store {
        let (dir, me) = (self.root.path().join(name), NodeId::new(name).unwrap());
        open(&self.config, &dir, ("conformance", &me), start, LEVEL).unwrap()
    }

    async fn three(&self) -> Vec<Store> {
        let first = self.open("n1", &EtcdStartMode::Claim(77));
        commit(&first, &claim(&["n1", "n2", "n3"])).await;
        let mut stores = vec![first];
        for name in ["n2", "n3"] {
            let node = NodeId::new(name).unwrap();
            let change = Change::Join { node: node.clone(), addresses: Addresses::default(), nonce: 7 };
            let state = commit(&stores[0], &by(name, change)).await;
            let start = EtcdStartMode::Join(state.members[&node].raft_id, Box::new((*state).clone()));
            stores.push(self.open(name, &start));
        }
        stores
    }
}

async fn commit(store: &Store, command: &Command) -> Arc<ClusterState> {
    settle(store, command).await.unwrap()
}

async fn wait_until_health(store: &Store, what: &str, holds: impl FnMut(&StoreStatus) -> bool) {
    let mut health = store.watch_health();
    let seen = tokio::time::timeout(TIMEOUT, health.wait_for(holds)).await;
    assert!(matches!(seen, Ok(Ok(_))), "timed out waiting for {what}: {:?}", store.health());
}

/// Checks that each store can commit changes, and that all stores see them.
async fn assert_all_commit(stores: &[Store]) {
    for (store, name) in stores.iter().zip(["n1", "n2", "n3"]) {
        assert!(commit(store, &by(name, Change::Pause)).await.leadership.paused);
        let state = commit(store, &by(name, Change::Resume)).await;
        assert!(!state.leadership.paused);
        for other in stores {
            wait_until_heard(other, state.revision).await;
        }
    }
}

/// Reports the revision repeatedly, as agents do, because a store ignores a hint while it is handling
/// another.
async fn wait_until_heard(store: &Store, revision: u64) {
    let began = Instant::now();
    while store.state().revision < revision {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting for the last change");
        store.note_revision(revision);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_store_conforms() {
    if !is_there("etcd_store_conforms") {
        return;
    }
    let etcd = EtcdCluster::start(1, None);
    let members = EtcdStores::new(&etcd.urls());
    // All members open the empty store, because the conformance tests create the cluster themselves.
    let stores = ["n1", "n2", "n3"].map(|name| members.open(name, &EtcdStartMode::Claim(77)));
    agrees(&stores).await;
    orders_concurrent_commands(&stores).await;
    let began = Instant::now();
    for _ in 0..20 {
        commit(&stores[1], &by("n2", Change::Pause)).await;
        commit(&stores[2], &by("n3", Change::Resume)).await;
    }
    println!("a submission took {} us", began.elapsed().as_micros() / 40);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_survives_a_dead_or_hung_endpoint() {
    if !is_there("store_survives_a_dead_or_hung_endpoint") {
        return;
    }
    let mut etcd = EtcdCluster::start(3, None);
    let stores = EtcdStores::new(&etcd.urls()).three().await;
    for i in 0..3 {
        etcd.pause(i);
        assert_all_commit(&stores).await;
        etcd.go_on(i);
        etcd.kill(i);
        assert_all_commit(&stores).await;
        etcd.run(i);
        assert_all_commit(&stores).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_fails_without_an_etcd_quorum_and_recovers() {
    if !is_there("store_fails_without_an_etcd_quorum_and_recovers") {
        return;
    }
    let mut etcd = EtcdCluster::start(3, None);
    let members = EtcdStores::new(&etcd.urls());
    let mut stores = members.three().await;
    let known = wait_until_read(&stores[2]).await;
    (0..2).for_each(|i| etcd.kill(i));
    assert_eq!(stores[1].submit(by("n2", Change::Pause)).await.unwrap_err(), SubmitError::Unknown);
    assert_eq!(stores[1].read().await.unwrap_err(), SubmitError::Unknown);
    wait_until_health(&stores[1], "the outage", |h| h.leader == 0 && h.trouble.is_some()).await;
    // An agent that restarts during the outage still has the last state.
    drop(stores.pop());
    stores.push(members.open("n3", &EtcdStartMode::Restart));
    assert_eq!(stores[2].state().revision, known.revision);
    (0..2).for_each(|i| etcd.run(i));
    // The pause that timed out may still be applied. Either it or this one is.
    let pause = settle(&stores[0], &by("n1", Change::Pause)).await;
    assert!(matches!(pause, Ok(_) | Err(CommandRefusal::NothingToDo(_))), "{pause:?}");
    commit(&stores[0], &by("n1", Change::Resume)).await;
    assert_all_commit(&stores).await;
    for store in &stores {
        wait_until_health(store, "the end of it", |h| h.leader == EXTERNAL_LEADER && h.trouble.is_none())
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_may_be_compacted_at_any_time() {
    if !is_there("history_may_be_compacted_at_any_time") {
        return;
    }
    let etcd = EtcdCluster::start(1, None);
    let stores = EtcdStores::new(&etcd.urls()).three().await;
    for _ in 0..10 {
        assert_all_commit(&stores).await;
        let now = stores[0].health().applied;
        ask(&etcd.urls()[0], "/v3/kv/compaction", &format!(r#"{{"revision":"{now}"}}"#), "");
    }
    assert_all_commit(&stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_snapshot_is_refused_until_a_new_store_is_forced() {
    if !is_there("restored_snapshot_is_refused_until_a_new_store_is_forced") {
        return;
    }
    let mut etcd = EtcdCluster::start(1, None);
    let stores = EtcdStores::new(&etcd.urls()).three().await;
    etcd.kill(0);
    etcd.copy(0, "e0", "snapshot");
    etcd.run(0);
    commit(&stores[0], &by("n1", Change::Pause)).await;
    for store in &stores {
        until(store, "the pause", |s| s.leadership.paused).await;
    }
    etcd.kill(0);
    etcd.copy(0, "snapshot", "e0");
    etcd.run(0);
    for store in &stores {
        wait_until_health(store, "the restore", |h| {
            h.trouble.as_ref().is_some_and(|t| t.contains("TAN0215"))
        })
        .await;
        assert!(store.state().leadership.paused, "what is known stays");
        assert_eq!(store.read().await.unwrap_err(), SubmitError::Unknown);
    }
    let refused = stores[1].submit(by("n2", Change::Resume)).await.unwrap_err().to_string();
    assert!(refused.starts_with("TAN0215"), "{refused}");
    let new_store =
        stores[0].state().with_new_store(&NodeId::new("n1").unwrap(), &BTreeSet::new(), 1, 5).unwrap();
    stores[0].force_new_store(new_store.clone()).await.unwrap();
    for (store, name) in stores.iter().zip(["n1", "n2", "n3"]) {
        until(store, "the new store", |s| s.store.generation == 2).await;
        let raft_id = new_store.members[&NodeId::new(name).unwrap()].raft_id;
        wait_until_health(store, "its new ID", |h| h.id == raft_id && h.trouble.is_none()).await;
    }
    let again = stores[1].force_new_store(new_store).await.unwrap_err();
    assert!(again.contains("a new store is not needed"), "{again}");
    commit(&stores[2], &by("n3", Change::Resume)).await;
}

/// Does what `etcdctl put KEY VALUE` does, or `etcdctl del KEY` for `None`.
fn write(etcd: &EtcdCluster, key: &str, value: Option<&str>) {
    let (path, value) = match value {
        Some(value) => ("/v3/kv/put", format!(r#","value":"{}""#, encoded(value))),
        None => ("/v3/kv/deleterange", String::new()),
    };
    ask(&etcd.urls()[0], path, &format!(r#"{{"key":"{}"{value}}}"#, encoded(key)), "");
}

/// Waits until the value of `key` satisfies `holds`.
async fn wait_until_key(etcd: &EtcdCluster, key: &str, what: &str, holds: impl Fn(&[u8]) -> bool) {
    let asked = format!(r#"{{"key":"{}"}}"#, encoded(key));
    let began = Instant::now();
    while !holds(&decoded(&ask(&etcd.urls()[0], "/v3/kv/range", &asked, ""))) {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn encoded(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overwritten_keys_do_not_stop_the_members() {
    if !is_there("overwritten_keys_do_not_stop_the_members") {
        return;
    }
    let etcd = EtcdCluster::start(1, None);
    let stores = EtcdStores::new(&etcd.urls()).three().await;
    let (state, mark) = ("/tanist/conformance/state", "/tanist/conformance/mark");
    assert_all_commit(&stores).await;
    write(&etcd, state, Some("x"));
    wait_until_key(&etcd, state, "the state to be repaired", |there| there != b"x").await;
    assert_all_commit(&stores).await;
    write(&etcd, mark, None);
    assert_all_commit(&stores).await;
    // With both keys overwritten, no member can prove that its state is the newest.
    write(&etcd, mark, Some("x"));
    write(&etcd, state, Some(""));
    for store in &stores {
        wait_until_health(store, "the integrity error", |h| {
            h.trouble.as_ref().is_some_and(|t| t.contains("TAN0215"))
        })
        .await;
        assert_eq!(store.health().unfit, None, "its server would be killed");
    }
    let refused = stores[1].submit(by("n2", Change::Pause)).await.unwrap_err().to_string();
    assert!(refused.starts_with("TAN0215"), "{refused}");
    let new_store =
        stores[0].state().with_new_store(&NodeId::new("n1").unwrap(), &BTreeSet::new(), 1, 5).unwrap();
    stores[0].force_new_store(new_store).await.unwrap();
    for store in &stores {
        until(store, "the new store", |s| s.store.generation == 2).await;
    }
    assert_all_commit(&stores).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_a_restored_disk_stops_participating() {
    if !is_there("member_with_a_restored_disk_stops_participating") {
        return;
    }
    let etcd = EtcdCluster::start(1, None);
    let members = EtcdStores::new(&etcd.urls());
    let mut stores = members.three().await;
    let file = members.root.path().join("n3/etcd.copy");
    let old = std::fs::read(&file).unwrap();
    let revision = commit(&stores[0], &by("n1", Change::Pause)).await.revision;
    let told = format!("\"revision\":{revision}}}");
    let (key, what) = ("/tanist/conformance/member/n3", "the recorded revision of n3");
    wait_until_key(&etcd, key, what, |there| there.ends_with(told.as_bytes())).await;
    drop(stores.pop());
    stores.push(members.open("n3", &EtcdStartMode::Restart));
    wait_until_health(&stores[2], "its return", |h| h.leader == EXTERNAL_LEADER).await;
    assert_eq!(stores[2].health().unfit, None);
    drop(stores.pop());
    std::fs::write(&file, old).unwrap();
    let restored = members.open("n3", &EtcdStartMode::Restart);
    wait_until_health(&restored, "its refusal", |h| h.unfit == Some(CompatibilityError::Restored)).await;
    // The error is `Down`, or `Unknown` if the request arrived just as the store stopped.
    restored.submit(by("n3", Change::Resume)).await.unwrap_err();
}

/// Extracts the value from an etcd range response.
fn decoded(answer: &str) -> Vec<u8> {
    let value = answer.split("\"value\":\"").nth(1).and_then(|v| v.split('"').next()).unwrap_or_default();
    base64::engine::general_purpose::STANDARD.decode(value).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_cluster_of_the_same_name_is_not_overwritten() {
    if !is_there("existing_cluster_of_the_same_name_is_not_overwritten") {
        return;
    }
    let etcd = EtcdCluster::start(1, None);
    let theirs = EtcdStores::new(&etcd.urls());
    let stores = theirs.three().await;
    let ours = EtcdStores::new(&etcd.urls());
    let intruder = ours.open("n1", &EtcdStartMode::Claim(78));
    let refused = intruder.submit(claim(&["n1"])).await.unwrap_err().to_string();
    assert!(refused.starts_with("TAN0216"), "{refused}");
    assert!(!intruder.state().exists(), "nothing of another cluster is acted on");
    let limit = Duration::from_secs(5);
    let found = store::etcd::find_cluster(&theirs.config, "conformance", limit).await.unwrap();
    assert_eq!(found.as_deref(), Some("/tanist/conformance/state"));
    // The same name is available under another prefix.
    let config = EtcdOptions { prefix: "/elsewhere".into(), ..ours.config.clone() };
    let there = EtcdStores { config, root: tempfile::tempdir().unwrap() };
    assert_eq!(store::etcd::find_cluster(&there.config, "conformance", limit).await.unwrap(), None);
    // A record left by an earlier cluster of the same name must be ignored.
    write(&etcd, "/elsewhere/conformance/member/n1", Some(r#"{"seat":1,"store":7,"revision":812}"#));
    assert_all_commit(&there.three().await).await;
    assert_all_commit(&stores).await;
}

/// Enables authentication, with a user that may access only Tanist's keys.
fn with_users(url: &str) {
    // The range from "/tanist/" to "/tanist0", in base64.
    let keys = r#"{"permType":"READWRITE","key":"L3RhbmlzdC8=","range_end":"L3RhbmlzdDA="}"#;
    for (path, body) in [
        ("/v3/auth/user/add", r#"{"name":"root","password":"root"}"#),
        ("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("/v3/auth/role/add", r#"{"name":"tanist"}"#),
        ("/v3/auth/role/grant", &format!(r#"{{"name":"tanist","perm":{keys}}}"#)),
        ("/v3/auth/user/add", r#"{"name":"tanist","password":"secret"}"#),
        ("/v3/auth/user/grant", r#"{"user":"tanist","role":"tanist"}"#),
        ("/v3/auth/enable", "{}"),
    ] {
        ask(url, path, body, "");
    }
}

/// Checks that a wrong password is reported, and that correcting the file fixes the error.
async fn log_in_after_wrong_password(url: &str) -> (EtcdStores, Vec<Store>) {
    // The error of an unreachable endpoint must not hide the wrong password.
    let mut members = EtcdStores::new(&[url.to_string(), "http://127.0.0.1:1".to_string()]);
    let file = members.root.path().join("password");
    std::fs::write(&file, "wrong\n").unwrap();
    members.config.user = Some(("tanist".into(), file.clone()));
    let store = members.open("n1", &EtcdStartMode::Claim(77));
    let trouble = |h: &StoreStatus| {
        h.trouble.as_ref().is_some_and(|t| t.contains("TAN0217") && t.contains("authentication"))
    };
    wait_until_health(&store, "the refusal", trouble).await;
    std::fs::write(&file, "\u{feff}secret\r\n").unwrap();
    drop(store);
    let stores = members.three().await;
    assert_all_commit(&stores).await;
    (members, stores)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn login_may_outlast_the_request_timeout() {
    if !is_there("login_may_outlast_the_request_timeout") {
        return;
    }
    let etcd = EtcdCluster::start(1, None);
    with_users(&etcd.urls()[0]);
    log_in_after_wrong_password(&with_slow_logins(&etcd.urls()[0])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_logs_in_again_after_token_expiry_or_a_password_change() {
    if !is_there("store_logs_in_again_after_token_expiry_or_a_password_change") {
        return;
    }
    let mut etcd = EtcdCluster::start(1, None);
    let url = etcd.urls()[0].clone();
    with_users(&url);
    let (members, stores) = log_in_after_wrong_password(&url).await;
    // etcd keeps tokens in memory, so a restart invalidates them.
    etcd.kill(0);
    etcd.run(0);
    assert_all_commit(&stores).await;
    wait_until_health(&stores[0], "the version", |h| h.etcd_versions.iter().any(|v| v.starts_with("3.")))
        .await;
    // Changing a password invalidates the user's tokens.
    let login = ask(&url, "/v3/auth/authenticate", r#"{"name":"root","password":"root"}"#, "");
    let token = login.split("\"token\":\"").nth(1).unwrap().split('"').next().unwrap();
    wait_until_idle(&url, token, stores[0].state().revision).await;
    ask(&url, "/v3/auth/user/changepw", r#"{"name":"tanist","password":"another"}"#, token);
    std::fs::write(members.root.path().join("password"), "another").unwrap();
    // Restart etcd, so that the watches reconnect with invalid tokens. No other request is running, so each
    // watch must log in again itself.
    etcd.kill(0);
    for store in &stores {
        wait_until_health(store, "the outage", |h| h.trouble.is_some()).await;
    }
    etcd.run(0);
    for store in &stores {
        wait_until_health(store, "a new login", |h| h.trouble.is_none()).await;
    }
    assert_all_commit(&stores).await;
}

/// Waits until every member has recorded `revision` in etcd. That happens a few seconds after a change and is
/// its last write.
async fn wait_until_idle(url: &str, token: &str, revision: u64) {
    let (base64, began) = (base64::engine::general_purpose::STANDARD, Instant::now());
    for name in ["n1", "n2", "n3"] {
        let range = format!(r#"{{"key":"{}"}}"#, base64.encode(format!("/tanist/conformance/member/{name}")));
        let recorded = || {
            let answer: serde_json::Value =
                serde_json::from_str(&ask(url, "/v3/kv/range", &range, token)).ok()?;
            let value = base64.decode(answer["kvs"][0]["value"].as_str()?).ok()?;
            serde_json::from_slice::<serde_json::Value>(&value).ok()?["revision"].as_u64()
        };
        while recorded() != Some(revision) {
            assert!(began.elapsed() < TIMEOUT, "{name} has not recorded revision {revision}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

fn issued(ca: &peers::certs::CertificateAuthority, name: &str, dir: &Path) {
    let node = NodeId::new(name).unwrap();
    ca.issue(&node, &["127.0.0.1".to_string()]).unwrap().save_as(dir, name).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_checked_on_both_sides() {
    if !is_there("certificates_are_checked_on_both_sides") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let ca = peers::certs::CertificateAuthority::create("etcd").unwrap();
    std::fs::write(at("ca.crt"), ca.certificate()).unwrap();
    issued(&ca, "server", dir.path());
    issued(&ca, "client", dir.path());
    let tls = EtcdTlsFiles { ca: &at("ca.crt"), cert: &at("server.crt"), key: &at("server.key") };
    let etcd = EtcdCluster::start(1, Some(&tls));
    let mut members = EtcdStores::new(&etcd.urls());
    members.config.ca = Some(at("ca.crt"));
    let stranger = members.open("n1", &EtcdStartMode::Claim(77));
    wait_until_health(&stranger, "the refusal", |h| h.trouble.is_some()).await;
    assert_eq!(stranger.submit(claim(&["n1"])).await.unwrap_err(), SubmitError::Unknown);
    drop(stranger);
    members.config.identity = Some((at("client.crt"), at("client.key")));
    assert_all_commit(&members.three().await).await;

    // With authentication enabled, etcd's gateway rejects the same client certificate because it has a common
    // name.
    let mut etcd = EtcdCluster::start(1, None);
    with_users(&etcd.urls()[0]);
    etcd.restart_with(0, &tls);
    std::fs::write(at("password"), "secret").unwrap();
    members.config.endpoints = etcd.urls();
    members.config.user = Some(("tanist".into(), at("password")));
    let named = members.open("n4", &EtcdStartMode::Claim(78));
    wait_until_health(&named, "the reason", |h| {
        h.trouble.as_ref().is_some_and(|t| t.contains("common name"))
    })
    .await;
}
