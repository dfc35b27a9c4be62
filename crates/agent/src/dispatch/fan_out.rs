//! Calls that go to all members concurrently.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::backup::BackupSettings;
use cluster::command::Kind;
use cluster::postgres_version::Version;
use cluster::{ClusterState, CodedError, NodeId, Settings};
use failover::forecast::ALIVE_MS;
use postgres::Validation;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::calls::Dispatcher;
use crate::actions::slot_copies::SLOT_FETCH_INTERVAL;
use crate::backups::calls::check_on_members;
use crate::base::snapshot::{SharedSnapshot, Snapshot};
use crate::rpc::PeerCall;

/// A member's validation must end before the API client times out.
const VALIDATION_TIMEOUT: Duration = Duration::from_millis(4200);

/// The members' combined verdicts on proposed settings.
#[derive(Clone, Debug, Default)]
pub struct SettingsValidation {
    /// Each objection, with the members that raised it.
    pub refused: BTreeMap<CodedError, Vec<NodeId>>,
    /// The parameters that would need a restart, with their current and new values.
    pub restart: BTreeMap<String, (String, String)>,
    /// The members that did not answer, with the error.
    pub unasked: BTreeMap<NodeId, String>,
    /// A sentence for each changed parameter that ALTER SYSTEM overrides on a member.
    pub overrides: Vec<String>,
    pub answered: usize,
}

/// Validates `settings` on all data members concurrently.
pub async fn validate_on_members(
    dispatcher: &Dispatcher,
    state: &Arc<ClusterState>,
    settings: &Settings,
) -> SettingsValidation {
    let mut asked = JoinSet::new();
    let call = PeerCall::Settings(Box::new(settings.clone()));
    for (node, _) in state.members.iter().filter(|(_, m)| m.kind == Kind::Data && m.has_membership()) {
        let (dispatcher, state, node, call) = (dispatcher.clone(), state.clone(), node.clone(), call.clone());
        asked.spawn(async move {
            let answer = timeout(VALIDATION_TIMEOUT, dispatcher.call_member(&state, &node, &call)).await;
            let late = |_| Err(format!("timed out after {VALIDATION_TIMEOUT:?}"));
            (node, answer.unwrap_or_else(late))
        });
    }
    let mut all = SettingsValidation::default();
    while let Some(answer) = asked.join_next().await {
        match answer {
            Ok((node, Ok(said))) => all.add(&node, said),
            Ok((node, Err(why))) => drop(all.unasked.insert(node, why)),
            Err(why) => tracing::error!(%why, "settings validation task failed"),
        }
    }
    all
}

impl SettingsValidation {
    /// Adds the members' verdicts on the repository of `settings`. Returns whether any member gave one.
    pub async fn check_repository(&mut self, dispatcher: &Dispatcher, settings: &BackupSettings) -> bool {
        // Run the repository check in a separate task, so that its probe file is removed even if the client
        // disconnects.
        let checking = tokio::spawn(check_on_members(dispatcher.backups.clone(), settings.clone()));
        let verdicts = checking.await.unwrap_or_default();
        let answered = verdicts.values().any(Result::is_ok);
        for (node, verdict) in verdicts {
            match verdict {
                Ok(None) => {}
                Ok(Some(why)) => self.refused.entry(why.into()).or_default().push(node),
                Err(why) => drop(self.unasked.insert(node, why)),
            }
        }
        answered
    }

    fn add(&mut self, node: &NodeId, said: Validation) {
        self.answered += 1;
        for why in said.refused {
            self.refused.entry(why.into()).or_default().push(node.clone());
        }
        for name in said.overridden {
            self.overrides.push(format!("On {node}, postgresql.auto.conf overrides {name}. Remove it there, as with ALTER SYSTEM RESET, and run 'tanist reload'."));
        }
        for waits in said.restart {
            self.restart.entry(waits.name).or_insert((waits.from, waits.to));
        }
    }
}

/// The snapshot for checking a switchover, updated with the logical slots that each standby lacks. A report
/// may omit a slot that was just created, or created while the agent was down.
pub async fn snapshot_with_missing_slots(dispatcher: &Dispatcher, shared: &SharedSnapshot) -> Snapshot {
    let state = shared.state();
    // The cluster's settings do not show a `wal_level` from ALTER SYSTEM, so the servers are always asked.
    let (snapshot, mut asked) = (shared.aged(), JoinSet::new());
    // An unreachable member cannot be promoted, and calling it would only cause a timeout.
    let heard = snapshot.reports.iter().filter(|(_, (r, age))| r.server.is_some() && *age < ALIVE_MS);
    for (node, _) in heard {
        let (dispatcher, state, node) = (dispatcher.clone(), state.clone(), node.clone());
        asked.spawn(async move {
            let names =
                timeout(SLOT_FETCH_INTERVAL, dispatcher.call_member(&state, &node, &PeerCall::SlotNames))
                    .await;
            Some((node, names.ok()?.ok()?))
        });
    }
    let has: BTreeMap<NodeId, Vec<String>> = asked.join_all().await.into_iter().flatten().collect();
    let mut snapshot = Snapshot::clone(&shared.aged());
    // If the primary did not answer, the reported slots are used.
    let Some(originals) = state.leadership.leader.as_ref().and_then(|l| has.get(&l.node)) else {
        return snapshot;
    };
    for (node, (report, _)) in &mut snapshot.reports {
        if let Some(server) = &mut report.server {
            let copies = has.get(node).map_or(&[][..], Vec::as_slice);
            let lacking = originals.iter().filter(|name| !copies.contains(name)).cloned();
            server.set_lacking_slots(lacking, Version(server.version).features().failover_slots);
        }
    }
    snapshot
}
