//! Clusters whose state is kept in a real etcd, which fails as well.

use api::store_config::Store;
use playground::fault;

use crate::servers::{Etcd, is_there};
use crate::story::{Story, tanist, told, try_tanist, wait_until, wait_until_quiet};

async fn begin(name: &str, etcd: &Etcd) -> Story {
    let store: Store = format!("etcd={}", etcd.urls().join(",")).parse().unwrap();
    Story::begin_with(name, |options| options.store = Some(store)).await
}

#[test]
fn leaders_change_over_etcd_and_its_quorum_may_be_lost() {
    if !is_there("leaders_change_over_etcd_and_its_quorum_may_be_lost") {
        return;
    }
    let mut etcd = Etcd::start(3, None);
    told(async {
        let story = begin("etcd", &etcd).await;
        story.hand_over().await;
        // Its endpoint is the one that some agents ask.
        etcd.kill(0);
        story.lose_leader().await;
        story.whole().await;
        // Without a quorum the leader goes on, also when its agent is started anew.
        let (leader, term) = (story.leader().await, story.term().await);
        etcd.kill(1);
        story.wait_until("the outage", |s| s.problems.iter().any(|p| p.code == "TAN0217")).await;
        story.writes_flow().await;
        assert!(fault::kill_agent(&story.stage, &leader));
        story.writes_flow().await;
        let standby = story.standby().await;
        fault::kill_node(&story.stage, &standby);
        story.stage.start(&standby).unwrap();
        story.whole().await;
        story.writes_flow().await;
        // Nobody is elected, so a leader that dies now is missed until etcd is back.
        assert!(fault::kill_postmaster(&story.stage, &leader));
        wait_until_quiet(story.load.as_ref().unwrap()).await;
        assert_eq!(story.term().await, term);
        etcd.run(0);
        story.next_term(term).await;
        etcd.run(1);
        story.end().await;
    });
}

/// `etcdctl snapshot restore` of an hour ago, and the members know better.
#[test]
fn a_restored_etcd_is_not_believed_until_an_operator_says_so() {
    if !is_there("a_restored_etcd_is_not_believed_until_an_operator_says_so") {
        return;
    }
    let mut etcd = Etcd::start(1, None);
    told(async {
        let story = begin("etcd-restored", &etcd).await;
        etcd.kill(0);
        etcd.copy(0, "e0", "snapshot");
        etcd.run(0);
        tanist(&story, &["pause"]);
        tanist(&story, &["resume"]);
        etcd.kill(0);
        etcd.copy(0, "snapshot", "e0");
        etcd.run(0);
        let refused = || try_tanist(&story, &["pause"]).unwrap_err().contains("TAN0215");
        wait_until(refused, "word that etcd was restored").await;
        story.writes_flow().await;
        let (term, dead) = (story.term().await, story.standby().await);
        fault::kill_node(&story.stage, &dead);
        story.wait_until("its silence", |s| s.problems.iter().any(|p| p.code == "TAN0612")).await;
        tanist(&story, &["--yes", "force-new-store", "--dead", dead.name.as_str()]);
        story.next_term(term).await;
        // It is let in again, as somebody new.
        story.stage.start(&dead).unwrap();
        story.end().await;
    });
}
