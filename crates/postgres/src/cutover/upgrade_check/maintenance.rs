//! Updates extensions after a major upgrade.

use std::time::Duration;

use cluster::CodedError;

use super::client::Client;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::quote::identifier;

const UPDATE_LIMIT: Duration = Duration::from_secs(3600);

/// Updates an extension to its default version. It gives up instead of making clients queue behind its locks.
pub async fn update_extension(pg: &Instance, database: &str, name: &str) -> Result<()> {
    let client =
        Client::of_member(pg).await?.set("session_replication_role=origin").set("synchronous_commit=on");
    let statement = format!("ALTER EXTENSION {} UPDATE", identifier(name));
    let task = format!("update extension {name} in database {database}");
    let updated = client.psql(database, &["-c", &statement], UPDATE_LIMIT).await;
    updated.map(drop).map_err(|why| failed(&task, &why, "Correct the cause and repeat the command"))
}

fn failed(task: &str, why: &Error, remedy: &str) -> Error {
    Error::Cutover {
        code: "TAN1134",
        why: format!("could not {task}: {}. {remedy}", CodedError::of(why).message()),
    }
}
