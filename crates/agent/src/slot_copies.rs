//! Asks the leader for its logical slots, so that a standby of PostgreSQL 11 to 16 keeps copies of them,
//! and a newer one tells which it lacks.
//!
//! Asks nobody unless `wal_level` is `logical`, and never restarts a server: what waits for that is told.

use std::sync::Arc;
use std::time::Duration;

use cluster::NodeId;
use cluster::policy::is_logical;
use cluster::state::Phase;
use peers::Peers;
use postgres::perform::Hands;
use tokio::task::JoinSet;

use crate::calls::{Call, Callee, ask};
use crate::shared::{Picture, Shared};

/// Between two questions: about so much of what a subscriber has confirmed comes again after a failover.
const ASK: Duration = Duration::from_secs(2);

/// Runs as long as the agent does.
pub(crate) async fn keep(callee: Callee, shared: Arc<Shared>, me: NodeId) {
    let mut said = None;
    loop {
        shared.chores.rest(ASK).await;
        let trouble = follow(&callee.hands, &callee.certificates.peers, &shared.picture(), &me).await.err();
        if let Some(why) = trouble.as_ref().filter(|_| trouble != said) {
            tracing::warn!(%why, "the copies of logical slots stay as they are for now");
        }
        said = trouble;
    }
}

/// Asks once more: a restart or a switchover may follow a slot that was made a moment ago.
pub(crate) async fn ask_now(hands: &Hands, peers: &Peers, picture: &Picture, me: &NodeId) {
    // Without an answer, what was told before holds.
    let _ = tokio::time::timeout(ASK, follow(hands, peers, picture, me)).await;
}

/// Asks once more for `Call::LacksASlot`.
pub(crate) async fn lacks_one(callee: Callee) -> bool {
    let host = &callee.certificates;
    ask_now(&callee.hands, &host.peers, &host.shared.picture(), &host.config.name).await;
    callee.hands.lacks_a_slot()
}

/// Has every standby ask once more, and waits for the reports of those that lack a slot: a change of
/// leaders that is judged next would lose one that was made a moment ago.
pub(crate) async fn before_switchover(callee: &Callee, shared: &Arc<Shared>) {
    let picture = shared.aged();
    let state = &picture.state;
    if !is_logical(&state.settings.parameters) {
        return;
    }
    let mut asked = JoinSet::new();
    // One that is not heard takes nothing over, and would be waited for.
    let heard = |n| picture.reports.get(n).is_some_and(|(_, age)| *age < failover::forecast::ALIVE_MS);
    for (node, _) in
        state.members.iter().filter(|(n, m)| m.is_data_voter() && !state.is_led_by(n) && heard(*n))
    {
        let (callee, shared, state, node) = (callee.clone(), shared.clone(), state.clone(), node.clone());
        asked.spawn(async move {
            let server = |p: &Picture| p.reports.get(&node).and_then(|(report, _)| report.server.clone());
            let told = |p: &Picture| server(p).is_some_and(|s| s.lacking_slot().is_some());
            if callee.ask_member(&state, &node, &Call::LacksASlot).await == Ok(true) {
                shared.wait_for(ASK, told).await;
            }
        });
    }
    // Without an answer, what was told before holds.
    let _ = tokio::time::timeout(ASK, asked.join_all()).await;
}

async fn follow(hands: &Hands, peers: &Peers, picture: &Picture, me: &NodeId) -> Result<(), String> {
    let state = &picture.state;
    let streams = picture.reports.get(me).and_then(|(report, _)| report.server.as_ref()?.streaming);
    let follows = state.ctl.phase == Phase::Open && streams == Some(state.ctl.term);
    let has_slots = || hands.config().is_logical() || hands.site().dir.shared_slots().next().is_some();
    let Some(leader) =
        state.ctl.leader.as_ref().and_then(|l| state.member(l)).filter(|_| follows && has_slots())
    else {
        hands.forget_uncopied_slots();
        if state.is_led_by(me) || !has_slots() {
            hands.forget_unsynced_slots();
        }
        return Ok(());
    };
    if hands.site().programs.differences.failover_slots {
        let originals: Vec<String> = ask(peers, &leader.addresses.peers, &Call::FailoverSlots).await?;
        return hands.keep_failover_slots(&originals).await.map_err(|e| e.to_string());
    }
    // The feedback of a delayed replica would hold VACUUM back for as long as its delay.
    let originals = match hands.config().delay_s {
        0 => ask(peers, &leader.addresses.peers, &Call::LogicalSlots).await?,
        _ => Vec::new(),
    };
    hands.keep_slot_copies(&originals).await.map_err(|e| e.to_string())
}
