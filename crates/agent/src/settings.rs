//! Cluster-wide settings on their way: judged by every member's own PostgreSQL before they are
//! agreed, and put into the own server's files once they are.
//!
//! Never restarts anything: what waits for a restart is told.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::command::Kind;
use cluster::report::ServerState;
use cluster::{ClusterState, NodeId, Settings};
use postgres::Error;
use postgres::perform::{Hands, Judgement};
use store::Store;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::calls::{Call, Callee};
use crate::shared::Shared;

pub(crate) mod hba;
pub mod proxy;

/// Between two looks whether the server has what is agreed.
const LOOK: Duration = Duration::from_millis(300);
/// The same while it has, and nothing new is agreed.
const LOOK_AT_REST: Duration = Duration::from_secs(3);
/// Longest that a member may take to judge: before whoever asked us gives up.
const JUDGE_LIMIT: Duration = Duration::from_millis(4200);

/// Keeps the files of a running server, and what it has read of them, as agreed.
pub async fn keep(hands: Arc<Hands>, shared: Arc<Shared>, store: Store, me: NodeId) {
    let (mut done, mut said) = (None, String::new());
    let mut agreed = store.watch();
    let mut rested = false;
    loop {
        if !std::mem::take(&mut rested) {
            tokio::time::sleep(LOOK).await;
        }
        let picture = shared.picture();
        let server = picture.reports.get(&me).and_then(|(r, _)| r.server.as_ref());
        let Some(pid) = server.map(|s| s.postmaster_pid).filter(|pid| *pid > 0) else { continue };
        // Some settings are forced on a standby only, so a promotion changes the files too.
        let primary = server.is_some_and(|s| s.state == ServerState::Primary);
        let now = (hands.config(), picture.state.reloads, pid, primary);
        if !picture.state.exists() || done.as_ref() == Some(&now) && !hands.owes_access() {
            if agreed.borrow().revision == picture.state.revision {
                tokio::select! {
                    () = shared.chores.rest(LOOK_AT_REST) => rested = true,
                    _ = agreed.changed() => {}
                }
            }
            continue;
        }
        let reloads = done.as_ref().is_some_and(|(_, reloads, ..)| *reloads != now.1);
        match hands.keep_configured(reloads).await {
            Ok(()) => (done, said) = (Some(now), String::new()),
            Err(Error::NotReady(_)) => {}
            Err(why) if why.to_string() == said => {}
            Err(why) => {
                said = why.to_string();
                tracing::warn!(%why, "the server has not got the cluster's settings yet");
            }
        }
    }
}

/// What every member says of settings that are not agreed yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Judged {
    /// Each objection, and who has it.
    pub refused: BTreeMap<String, Vec<NodeId>>,
    /// What would wait for a restart: name, value, value to come.
    pub restart: BTreeMap<String, (String, String)>,
    /// Who could not be asked, and why.
    pub unasked: BTreeMap<NodeId, String>,
    /// How many answered.
    pub answered: usize,
}

/// Asks every member with a database at once.
pub(crate) async fn judge(callee: &Callee, state: &Arc<ClusterState>, settings: &Settings) -> Judged {
    let mut asked = JoinSet::new();
    let call = Call::Settings(Box::new(settings.clone()));
    for (node, _) in state.members.iter().filter(|(_, m)| m.kind == Kind::Data && m.has_seat()) {
        let (callee, state, node, call) = (callee.clone(), state.clone(), node.clone(), call.clone());
        asked.spawn(async move {
            let answer = timeout(JUDGE_LIMIT, callee.ask_member(&state, &node, &call)).await;
            let late = |_| Err(format!("it took longer than {JUDGE_LIMIT:?}"));
            (node, answer.unwrap_or_else(late))
        });
    }
    let mut all = Judged::default();
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok((node, Ok(said))) => all.add(&node, said),
            Ok((node, Err(why))) => drop(all.unasked.insert(node, why)),
            Err(why) => tracing::error!(%why, "a question about settings ended badly"),
        }
    }
    all
}

impl Judged {
    fn add(&mut self, node: &NodeId, said: Judgement) {
        self.answered += 1;
        for why in said.refused {
            self.refused.entry(why).or_default().push(node.clone());
        }
        for waits in said.restart {
            self.restart.entry(waits.name).or_insert((waits.from, waits.to));
        }
    }
}
