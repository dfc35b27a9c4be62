//! An in-memory store, for tests and as the simplest example of a backend.

use std::sync::Arc;

use cluster::ClusterState;
use tokio::sync::{mpsc, watch};

use crate::handle::{Store, StoreRequest, StoreStatus, SubmitError};

/// A store that lives as long as its handles.
#[must_use]
pub fn open() -> Store {
    let (requests, mut rx) = mpsc::unbounded_channel();
    let (state_tx, state) = watch::channel(Arc::new(ClusterState::default()));
    let (_, health) =
        watch::channel(StoreStatus { id: 1, leader: 1, voters: vec![1], ..StoreStatus::default() });
    tokio::spawn(async move {
        while let Some(request) = rx.recv().await {
            let now = state_tx.borrow().clone();
            match request {
                StoreRequest::Submit(command, _, answer) => {
                    let result = now.apply(&command).map(Arc::new).map_err(SubmitError::Refused);
                    if let Ok(next) = &result {
                        state_tx.send_replace(next.clone());
                    }
                    let _ = answer.send(result);
                }
                StoreRequest::Read(answer) => {
                    let _ = answer.send(now);
                }
                StoreRequest::ForceNewStore(..) | StoreRequest::NoteRevision(_) => {}
            }
        }
    });
    Store { requests, state, health, external: false }
}
