//! What status and history report on every agent.

use api::{Client, Status};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use playground::layout::PlannedNode;

use crate::proxy::client;
use crate::story::{Story, sql_beside, tanist, told, wait_until_async};

async fn wait_until_every_agent(story: &Story, what: &str, holds: impl Fn(&Status) -> bool) {
    for node in &story.stage.plan.nodes {
        let agent = Client::of(format!("http://{}:{}", node.address, node.api));
        wait_until_async(async || agent.get("/v1/status").await.is_ok_and(|s| holds(&s)), what).await;
    }
}

async fn wait_until_recorded(story: &Story, entry: &str) {
    wait_until_async(async || tanist(story, &["history"]).contains(entry), entry).await;
}

fn has_problem(status: &Status, words: &str) -> bool {
    status.problems.iter().any(|p| p.what.contains(words))
}

fn wal_receiver(story: &Story, node: &PlannedNode) -> Pid {
    Pid::from_raw(sql_beside(story, node, "SELECT pid FROM pg_stat_wal_receiver").unwrap().parse().unwrap())
}

/// A frozen WAL receiver still calls itself streaming. With one standby, commits wait for it.
#[test]
fn a_frozen_stream_shows_on_every_agent_and_in_the_history() {
    told(async {
        let story = Story::begin_with("frozen-stream", |options| {
            (options.nodes, options.durability) = (Some(2), Some(cluster::Durability::Quorum));
        })
        .await;
        let (standby, term) = (story.standby().await, story.term().await);
        let receiver = wal_receiver(&story, &standby);
        kill(receiver, Signal::SIGSTOP).unwrap();
        let no_wal = format!("{} receives no WAL", standby.name);
        let unknown = |s: &Status| s.members.iter().any(|m| m.role == "standby" && m.replay_lag_ms.is_none());
        let stalled = |s: &Status| !s.writable && has_problem(s, &no_wal) && unknown(s);
        wait_until_every_agent(&story, "the stalled stream", stalled).await;
        wait_until_recorded(&story, "outage: commits wait").await;
        wait_until_recorded(&story, &format!("standby {} lost", standby.name)).await;
        kill(receiver, Signal::SIGCONT).unwrap();
        wait_until_recorded(&story, "outage ended").await;
        wait_until_recorded(&story, &format!("standby {} is back", standby.name)).await;
        wait_until_every_agent(&story, "no problem", |s| s.problems.is_empty()).await;
        assert_eq!(story.term().await, term);
    });
}

/// The proxy has a pool of one connection, which an open transaction keeps.
#[test]
fn clients_that_wait_at_a_proxy_show_on_every_agent() {
    told(async {
        let story = Story::begin("waiting-clients", 2).await;
        story.stage.stop_proxy();
        let path = story.stage.plan.dir.join("proxy.toml");
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + "size = 1\n").unwrap();
        story.stage.start_proxy().unwrap();
        let url = story.stage.document().write_url;
        let (first, second) = (client(&url).await, client(&url).await);
        first.batch_execute("BEGIN; SELECT 1").await.unwrap();
        let waiting = tokio::spawn(async move { second.batch_execute("SELECT 1").await });
        wait_until_every_agent(&story, "the waiting client", |s| has_problem(s, "clients waiting")).await;
        first.batch_execute("COMMIT").await.unwrap();
        waiting.await.unwrap().unwrap();
        wait_until_every_agent(&story, "no problem", |s| s.problems.is_empty()).await;
    });
}
