//! Asks the leader for its logical slots, so that a standby of PostgreSQL 11 to 16 keeps copies of them,
//! and a newer one tells which it lacks.
//!
//! Asks nobody unless `wal_level` is `logical`, and never restarts a server: what waits for that is told.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::NodeId;
use cluster::policy::is_logical;
use cluster::state::Phase;
use failover::forecast::ALIVE_MS;
use peers::Peers;
use postgres::perform::Hands;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::calls::{Call, Callee, ask};
use crate::shared::{Picture, Shared};

/// Between two questions: about so much of what a subscriber has confirmed comes again after a failover.
const ASK: Duration = Duration::from_secs(2);

/// The first `server_version_num` that copies slots by itself.
const FAILOVER_SLOTS_SINCE: u32 = 170_000;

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

/// Asks once more: the restart that follows may be meant for a slot that was made a moment ago.
pub(crate) async fn before_restart(hands: &Hands, peers: &Peers, picture: &Picture, me: &NodeId) {
    // Without an answer, what was told before holds.
    let _ = timeout(ASK, follow(hands, peers, picture, me)).await;
}

/// The picture by which a change of leaders is judged: with the slots that each standby lacks now.
/// Its report may not tell yet of one that was made a moment ago, or while its agent was away.
pub(crate) async fn with_lacking(callee: &Callee, shared: &Shared) -> Picture {
    let state = shared.picture().state.clone();
    let mut has: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
    if is_logical(&state.settings.parameters) {
        let (picture, mut asked) = (shared.aged(), JoinSet::new());
        // One that is not heard takes nothing over, and would be waited for.
        let heard = picture.reports.iter().filter(|(_, (r, age))| r.server.is_some() && *age < ALIVE_MS);
        for (node, _) in heard {
            let (callee, state, node) = (callee.clone(), state.clone(), node.clone());
            asked.spawn(async move {
                let names = timeout(ASK, callee.ask_member(&state, &node, &Call::SlotNames)).await;
                Some((node, names.ok()?.ok()?))
            });
        }
        has.extend(asked.join_all().await.into_iter().flatten());
    }
    let mut picture = Picture::clone(&shared.aged());
    // Without the leader's answer, what was reported holds.
    let Some(originals) = state.ctl.leader.as_ref().and_then(|l| has.get(&l.node)) else { return picture };
    for (node, (report, _)) in &mut picture.reports {
        if let Some(server) = &mut report.server {
            let copies = has.get(node).map_or(&[][..], Vec::as_slice);
            let lacking = originals.iter().filter(|name| !copies.contains(name)).cloned();
            server.set_lacking_slots(lacking, server.version >= FAILOVER_SLOTS_SINCE);
        }
    }
    picture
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
