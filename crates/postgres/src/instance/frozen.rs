//! The durable mark that reserves the data directory for a cutover.

use cluster::epoch::ShutdownPoint;
use os::{RunAs, durable};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::layout::NodeDir;

const FILE: &str = "frozen.json";

#[derive(Debug, Serialize, Deserialize)]
pub struct Frozen {
    pub id: u64,
    /// What probes report, because the files are being changed.
    pub at: ShutdownPoint,
    #[serde(default)]
    pub retraction: Option<Retraction>,
}

/// An attempt to revert an upgrade. Probes report it instead of the cutover and the old database.
#[derive(Debug, Serialize, Deserialize)]
pub struct Retraction {
    pub attempt: u64,
    pub base: ShutdownPoint,
}

impl Frozen {
    pub fn read(dir: &NodeDir) -> Result<Option<Self>> {
        let Some(bytes) = durable::read_if_exists(&dir.dir().join(FILE))? else { return Ok(None) };
        serde_json::from_slice(&bytes).map_err(|why| Error::BadAnswer(format!("invalid {FILE}: {why}")))
    }

    pub fn is_for(dir: &NodeDir, id: u64) -> Result<bool> {
        Ok(Self::read(dir)?.is_some_and(|frozen| frozen.id == id))
    }

    pub fn write(&self, dir: &NodeDir, owner: RunAs) -> Result<()> {
        Ok(durable::replace(&dir.dir().join(FILE), &serde_json::to_vec(self).unwrap_or_default(), owner)?)
    }

    pub fn clear(dir: &NodeDir) -> Result<()> {
        Ok(durable::remove(&dir.dir().join(FILE)).map(drop)?)
    }

    /// The error for any other use of the directory.
    pub fn refusal() -> Error {
        let why =
            "the data directory is reserved for a major upgrade or a restore in place. Wait for it to end";
        Error::Cutover { code: "TAN1101", why: why.into() }
    }
}
