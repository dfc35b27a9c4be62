//! What one agent asks another about the data that it stores.

use std::sync::Arc;
use std::time::Duration;

use postgres::unlogged;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::calls::{Call, Callee};

/// Longest that a search for unlogged tables may take: the client of a dry run is waiting.
const UNLOGGED_LIMIT: Duration = Duration::from_secs(2);

/// A question about stored data.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Question {
    /// How far the WAL is known to be archived: a `postgres::perform::Archived`, or `null`.
    Archived,
    /// Why a new copy of the database could not be stored, with the error code; or `null`.
    CheckCopy {
        /// The primary's `host:port`; empty if there is none to ask.
        primary: String,
        /// The old copy may be deleted first.
        may_discard: bool,
    },
    /// Of the primary: a `postgres::unlogged::Unlogged`.
    UnloggedTables,
}

impl Question {
    /// The call that carries this question.
    pub(crate) fn call(self) -> Call {
        Call::Storage(self)
    }

    /// Answers on the runtime of the actions, where waiting for a disk delays no heartbeat.
    pub(crate) async fn answer(self, callee: &Callee) -> Result<Value, String> {
        let (hands, replica) = (Arc::clone(&callee.hands), super::means(&callee.certificates.config.replica));
        let answer = callee.deeds.spawn(async move {
            postgres::Result::Ok(match self {
                Question::Archived => json!(hands.archived().await),
                Question::CheckCopy { primary, may_discard } => {
                    json!(
                        hands
                            .copy_obstacle(&primary, &replica, may_discard)
                            .await?
                            .map(|why| why.to_string())
                    )
                }
                Question::UnloggedTables => {
                    json!(unlogged::find(&hands.site().dir, hands.config().port, UNLOGGED_LIMIT).await?)
                }
            })
        });
        answer.await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
    }
}
