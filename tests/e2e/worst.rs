//! The worst days: the store's majority lost, and what comes back afterwards.

use api::verbs::{Done, FoundingBody};
use api::{Client, ClientError};
use drill::load::{CLIENTS, INSERT_LIMIT, Load, Manner, PAUSE};
use drill::verdict::examine;
use playground::fault;
use playground::layout::PlannedNode;

use crate::story::{PATIENCE, Story, told, wait_until_async};

async fn found(client: &Client, dead: &[&PlannedNode], dry_run: bool) -> Result<Done, ClientError> {
    let body = FoundingBody { dead: dead.iter().map(|n| n.name.clone()).collect(), dry_run };
    client.send("POST", "/v1/store/new", &body).await
}

fn code(answer: &Result<Done, ClientError>) -> String {
    answer.as_ref().map_or_else(|e| e.to_string().chars().take(7).collect(), |done| done.said.clone())
}

#[test]
fn a_lone_survivor_founds_the_store_anew_and_the_dead_come_back_as_new_members() {
    told(async {
        let mut story = Story::begin("founding", 3).await;
        let (leader, survivor) = (story.leader().await, story.standby().await);
        let other =
            story.stage.plan.data_nodes().find(|n| ![&leader.name, &survivor.name].contains(&&n.name));
        let other = other.unwrap().clone();
        assert_eq!(code(&found(&story.stage.client(), &[&other], false).await), "TAN0654");
        // Everybody has all of it: what is lost below is nobody's.
        let before = story.load.take().unwrap().finish().await;
        assert!(examine(&story.stage, &before).await.unwrap().is_clean());
        let term = story.term().await;
        for node in [&leader, &other] {
            fault::kill_node(&story.stage, node);
        }
        let client = story.stage.client();
        let dead = [&leader, &other];
        wait_until_async(async || found(&client, &dead, true).await.is_ok(), "the founding to be allowed")
            .await;
        assert_eq!(code(&found(&client, &[&other], false).await), "TAN0656");
        let foretold = found(&client, &[], true).await.unwrap().said;
        assert!(dead.iter().all(|n| foretold.contains(n.name.as_str())), "{foretold}");
        let done = found(&client, &dead, false).await.unwrap();
        assert!(done.term > term + 1000, "{done:?}");
        story.wait_until("the survivor to lead alone", |s| s.writable && s.term > term).await;
        let manner = |client| Manner { client: 100 + client, pause: PAUSE, limit: INSERT_LIMIT };
        let manners: Vec<Manner> = (0..CLIENTS).map(manner).collect();
        story.load = Some(Load::start_with(&story.stage.document().direct_url, &manners).unwrap());
        story.writes_flow().await;
        // Both at once: a majority of the old store.
        for node in dead {
            story.stage.start(node).unwrap();
        }
        let whole = story.stage.wait_whole(PATIENCE).await.unwrap();
        assert_eq!(whole.leader.as_deref(), Some(survivor.name.as_str()), "{whole:?}");
        assert_eq!(code(&found(&client, &dead, false).await), "TAN0654", "a second time");
        assert!(examine(&story.stage, &before).await.unwrap().is_clean());
        story.end().await;
    });
}
