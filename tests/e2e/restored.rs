//! A member's directory is restored from a snapshot, and no acknowledged commit is lost unasked.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use api::Status;
use api::store_config::Store;
use playground::fault::kill_node;
use playground::layout::PlannedNode;

use crate::servers::{Etcd, is_there};
use crate::story::{Story, sql_beside, told, try_tanist, wait_until};

/// What a snapshot is taken of, below a member's directory.
const EVERYTHING: &str = "";
const PGDATA: &str = "pgdata";

/// A copy of a member's directory or of a part of it.
struct Snapshot {
    of: PathBuf,
    copy: PathBuf,
}

impl Snapshot {
    async fn take(story: &Story, node: &PlannedNode, part: &str) -> Snapshot {
        let of: PathBuf = story.stage.plan.node_dir(node).join(part).components().collect();
        let copy = story.stage.plan.dir.join("snapshot");
        story.stage.stop(node);
        assert!(Command::new("cp").arg("-a").args([&of, &copy]).status().unwrap().success());
        story.stage.start(node).unwrap();
        wait_until_streams(story, node).await;
        story.whole().await;
        Snapshot { of, copy }
    }

    fn restore(self) {
        fs::remove_dir_all(&self.of).unwrap();
        fs::rename(&self.copy, &self.of).unwrap();
    }
}

async fn wait_until_streams(story: &Story, node: &PlannedNode) {
    let streams =
        || sql_beside(story, node, "SELECT status FROM pg_stat_wal_receiver").is_ok_and(|s| s == "streaming");
    wait_until(streams, "a standby that streams").await;
}

/// The primary and the two standbys.
async fn roles(story: &Story) -> [PlannedNode; 3] {
    story.whole().await;
    let primary = story.leader().await;
    let mut others = story.stage.plan.data_nodes().filter(|n| n.name != primary.name).cloned();
    let (first, second) = (others.next().unwrap(), others.next().unwrap());
    [primary, first, second]
}

/// One standby alone acknowledges commits while the other is down. Then it is restored and the
/// primary is lost, so that nobody who is left has heard of them. Gives the primary.
async fn lose_both_copies(story: &Story, part: &str) -> PlannedNode {
    let [primary, restored, away] = roles(story).await;
    let snapshot = Snapshot::take(story, &restored, part).await;
    kill_node(&story.stage, &away);
    // The store, too, then has entries that only the two know of.
    story.wait_until("one synchronous standby", |s| s.sync.names == [restored.name.as_str()]).await;
    story.writes_flow().await;
    kill_node(&story.stage, &restored);
    kill_node(&story.stage, &primary);
    snapshot.restore();
    story.stage.start(&restored).unwrap();
    story.stage.start(&away).unwrap();
    let advice = format!("--accept-loss {}", primary.name);
    let explains =
        |s: &Status| s.waiting.as_ref().is_some_and(|w| w.contains("TAN0671") && w.contains(&advice));
    let status = story.wait_until("the reason for waiting", explains).await;
    assert!(!status.writable, "{status:?}");
    let refusal = try_tanist(story, &["--yes", "failover"]).unwrap_err();
    assert!(refusal.contains("TAN0617") && refusal.contains(&advice), "{refusal}");
    primary
}

async fn waits_for_the_primary(story: Story) {
    for part in [PGDATA, EVERYTHING] {
        let term = story.term().await;
        let primary = lose_both_copies(&story, part).await;
        story.stage.start(&primary).unwrap();
        story.next_term(term).await;
    }
    story.end().await;
}

#[test]
fn a_restored_standby_waits_for_the_primary() {
    told(async { waits_for_the_primary(Story::begin("restored", 3).await).await });
}

#[test]
fn a_restored_standby_waits_for_the_primary_over_etcd() {
    if !is_there("a_restored_standby_waits_for_the_primary_over_etcd") {
        return;
    }
    let etcd = Etcd::start(1, None);
    told(async {
        let store: Store = format!("etcd={}", etcd.urls().join(",")).parse().unwrap();
        waits_for_the_primary(Story::begin_with("restored-etcd", |o| o.store = Some(store)).await).await;
    });
}

#[test]
fn an_operator_may_accept_the_loss_and_the_old_primary_rejoins() {
    told(async {
        let story = Story::begin("restored-loss", 3).await;
        let term = story.term().await;
        let primary = lose_both_copies(&story, EVERYTHING).await;
        let said =
            try_tanist(&story, &["--yes", "failover", "--accept-loss", primary.name.as_str()]).unwrap();
        story.next_term(term).await;
        assert!(story.leader().await.name != primary.name, "{said}");
        story.stage.start(&primary).unwrap();
        story.end_without_the_tail().await;
    });
}

#[test]
fn a_restored_primary_waits_for_the_standby_and_a_mere_restart_waits_for_nobody() {
    told(async {
        let story = Story::begin("restored-primary", 3).await;
        let ([primary, restarted, _], term) = (roles(&story).await, story.term().await);
        kill_node(&story.stage, &restarted);
        kill_node(&story.stage, &primary);
        story.stage.start(&restarted).unwrap();
        story.next_term(term).await;
        story.stage.start(&primary).unwrap();

        let [_, restored, _] = roles(&story).await;
        let snapshot = Snapshot::take(&story, &restored, PGDATA).await;
        let switch = || try_tanist(&story, &["--yes", "switchover", "--to", restored.name.as_str()]).is_ok();
        wait_until(switch, "a switchover to the member with the snapshot").await;
        let ([_, holder, away], term) = (roles(&story).await, story.term().await);
        kill_node(&story.stage, &away);
        story.writes_flow().await;
        kill_node(&story.stage, &holder);
        kill_node(&story.stage, &restored);
        snapshot.restore();
        story.stage.start(&restored).unwrap();
        story.stage.start(&away).unwrap();
        let reason = format!("for {} (TAN0671)", holder.name);
        story.wait_until(&reason, |s| s.waiting.as_ref().is_some_and(|w| w.contains(&reason))).await;
        story.stage.start(&holder).unwrap();
        story.next_term(term).await;
        story.end().await;
    });
}
