//! Reports the logical slots that were lost in a change of primary, unless a cutover has announced that.
//!
//! Any data member may become the next primary, so each keeps the names of the primary's slots.

use std::sync::Arc;
use std::time::Duration;

use cluster::state::Phase;
use cluster::{ClusterState, Term};
use os::durable;
use postgres::blocking::off_loop;
use serde::{Deserialize, Serialize};

use crate::base::context::AgentContext;
use crate::rpc::{PeerCall, call_other_member};

const INTERVAL: Duration = Duration::from_secs(2);
/// In the member's directory. The operator removes it to accept a loss.
const FILE: &str = "lost-slots.json";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    before: Option<SlotsBefore>,
    lost: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SlotsBefore {
    /// The ID of the cutover that was running, or 0.
    operation: u64,
    term: Term,
    names: Vec<String>,
}

pub(crate) async fn run(context: Arc<AgentContext>) {
    loop {
        if let Err(why) = observe(&context).await {
            tracing::debug!(%why, "could not record the primary's logical slots");
        }
        context.shared.periodic.rest(INTERVAL).await;
    }
}

async fn observe(context: &AgentContext) -> postgres::Result<()> {
    let file = context.local.site().dir.dir().join(FILE);
    let known: Record = serde_json::from_str(&durable::text_if_exists(&file)?).unwrap_or_default();
    let state = context.store.state();
    let mut record = known.clone();
    let may_have_slots = context.local.pg.is_logical()? || context.local.site().dir.slot_sync_mark().exists();
    let is_needed = may_have_slots || state.cutover.is_some() || record != Record::default();
    if is_needed && let Some(names) = primary_slots(context, &state).await {
        record.update(&state, state.is_led_by(&context.config.name), names);
    }
    context.local.prober.update_leftovers(|all| all.lost_slots.clone_from(&record.lost));
    if record == known {
        return Ok(());
    }
    let owner = context.local.site().run_as;
    off_loop(move || {
        if record == Record::default() {
            durable::remove(&file)?;
        } else {
            durable::replace(&file, &serde_json::to_vec(&record).expect("names are plain values"), owner)?;
        }
        Ok(())
    })
    .await
}

async fn primary_slots(context: &AgentContext, state: &ClusterState) -> Option<Vec<String>> {
    let primary = &state.leadership.leader.as_ref()?.node;
    if state.leadership.phase != Phase::Open {
        None
    } else if *primary == context.config.name {
        context.local.slot_copies.slot_names().await.ok()
    } else {
        call_other_member(context, primary, &PeerCall::SlotNames, INTERVAL).await.ok()
    }
}

impl Record {
    /// `names` are the slots that the primary of `state` has.
    fn update(&mut self, state: &ClusterState, is_primary: bool, names: Vec<String>) {
        let term = state.leadership.term;
        // A restarted agent may see an earlier state.
        if self.before.as_ref().is_some_and(|before| (before.term, before.operation) > (term, state.revision))
        {
            return;
        }
        if let Some(before) = self.before.take() {
            // An operation that takes effect loses only what its plan has announced.
            let took_effect = state.epochs.iter().any(|epoch| epoch.term > before.term);
            let has_followed = state.promoted.as_ref().is_some_and(|promoted| promoted.term > before.term);
            if is_primary && before.term < term && !took_effect && !has_followed {
                self.lost.extend(before.names);
            }
        }
        self.lost.retain(|name| !names.contains(name));
        if !names.is_empty() {
            let operation = state.cutover.as_ref().map_or(0, |cutover| cutover.id);
            self.before = Some(SlotsBefore { operation, term, names });
        }
    }
}
