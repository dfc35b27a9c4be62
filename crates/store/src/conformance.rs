//! The conformance tests that every backend must pass.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::command::{Change, Registration};
use cluster::{ClusterState, Command, CommandRefusal, NodeId};

use crate::handle::{Store, SubmitError};

pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The command that creates a cluster of these members, proposed by the first.
#[must_use]
pub fn claim(names: &[&str]) -> Command {
    let node = |n: &&str| NodeId::new(n).expect("tests use valid member names");
    let members: BTreeMap<NodeId, Registration> =
        names.iter().map(|n| (node(n), Registration::default())).collect();
    let change = Change::Claim {
        cluster: "conformance".into(),
        settings: Box::default(),
        members,
        store: 1,
        rds: None,
        adopts: None,
    };
    Command { at_ms: 0, by: node(&names[0]), change }
}

#[must_use]
pub fn by(node: &str, change: Change) -> Command {
    Command { at_ms: 0, by: NodeId::new(node).expect("tests use valid member names"), change }
}

/// Submits a command and waits up to `TIMEOUT` for its result. Submitting it again after a timeout would make a
/// second command, which is refused if the first was applied.
pub async fn settle(store: &Store, command: &Command) -> Result<Arc<ClusterState>, CommandRefusal> {
    let until = Instant::now() + TIMEOUT;
    loop {
        match store.submit_within(command.clone(), TIMEOUT).await {
            Ok(state) => return Ok(state),
            Err(SubmitError::Refused(why)) => return Err(why),
            Err(why) => assert!(why != SubmitError::Unknown && Instant::now() < until, "{why}"),
        }
    }
}

/// A read times out during an election in the store, which a busy machine can cause at any time.
pub async fn wait_until_read(store: &Store) -> Arc<ClusterState> {
    let began = Instant::now();
    loop {
        match store.read().await {
            Ok(state) => return state,
            Err(why) => assert!(began.elapsed() < TIMEOUT, "{why}"),
        }
    }
}

/// Waits until the state in `store` satisfies `holds`.
pub async fn until(store: &Store, what: &str, holds: impl Fn(&ClusterState) -> bool) {
    let mut watch = store.watch();
    let seen = tokio::time::timeout(TIMEOUT, watch.wait_for(|s| holds(s))).await;
    assert!(matches!(seen, Ok(Ok(_))), "timed out waiting for {what}");
}

/// Checks that an accepted command changes the state on every member, that a refused command changes nothing,
/// and that a read sees every command accepted before the read began.
pub async fn agrees(stores: &[Store]) {
    let first = &stores[0];
    let state = settle(first, &claim(&["n1", "n2", "n3"])).await.expect("an empty store takes a claim");
    assert_eq!(state.cluster, "conformance");
    let again = settle(first, &claim(&["n1"])).await;
    assert_eq!(again, Err(CommandRefusal::ClusterExists("conformance".into())));
    for store in stores {
        let read = wait_until_read(store).await;
        assert!(read.revision >= state.revision, "a read sees every earlier command");
        until(store, "the claim", |s| s.exists()).await;
    }
}

/// Commands submitted at once are applied in one order: exactly one wins.
pub async fn orders_concurrent_commands(stores: &[Store]) {
    let pause = by("n1", Change::Pause);
    let mut tasks = Vec::new();
    for _ in 0..8 {
        for store in stores {
            let (store, pause) = (store.clone(), pause.clone());
            tasks.push(tokio::spawn(async move { settle(&store, &pause).await.is_ok() }));
        }
    }
    let mut accepted = 0;
    for task in tasks {
        accepted += usize::from(task.await.expect("submitting does not panic"));
    }
    assert_eq!(accepted, 1, "one pause is accepted, the others find it done");
    settle(&stores[0], &by("n1", Change::Resume)).await.expect("what was paused can be resumed");
}
