//! Writes each new event of the cluster's history to this agent's log.

use store::Store;

use crate::base::clock;

pub(crate) async fn run(store: Store) {
    let started_ms = clock::unix_ms();
    let mut states = store.watch();
    let mut logged = states.borrow_and_update().revision;
    while states.changed().await.is_ok() {
        let state = states.borrow_and_update().clone();
        // A member that joins or returns receives old events too.
        for (_, entry) in
            api::history::entries(&state.history, logged).filter(|(event, _)| event.at_ms >= started_ms)
        {
            let sentence = entry.summary.unwrap_or(entry.what).replace(char::is_control, " ");
            tracing::info!(target: "agent::history", term = entry.term, "{sentence}");
        }
        logged = state.revision;
    }
}
