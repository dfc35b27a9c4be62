//! What a restore records about itself, so that another process can continue or cancel it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::BufReader;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use cluster::NodeId;
use host_config::RestoreSection;
use os::{RunAs, durable};
use serde::{Deserialize, Serialize};

use crate::host::{HostError, HostLayout, RESTORE_RECORD};

/// The first member of the new cluster.
#[derive(Clone, Serialize, Deserialize)]
pub struct NewHost {
    pub layout: HostLayout,
    pub cluster: String,
    pub name: NodeId,
}

/// The plan and the result of a restore. `tanist restore --json` prints these fields.
#[derive(Default, Serialize, Deserialize)]
pub struct Summary {
    /// The stanza of the source cluster.
    pub stanza: String,
    /// The label of the backup.
    pub backup: String,
    /// When the backup ended.
    pub backup_ended: String,
    /// The timeline that recovery follows.
    pub timeline: u32,
    /// Where recovery is to stop.
    pub target: String,
    /// Whether the target is the name of a restore point.
    pub is_restore_point: bool,
    /// The major version of the backup.
    pub postgres_major: u32,
    /// The directory of each tablespace.
    pub tablespaces: BTreeMap<String, PathBuf>,
    /// Where recovery stopped.
    pub lsn: Option<String>,
    /// When the last replayed transaction ended.
    pub last_commit: Option<String>,
    /// What the operator should know, in sentences.
    pub notices: Vec<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// Files are being copied, or WAL is being replayed.
    #[default]
    Started,
    /// The target was reached.
    Recovered,
    /// The roles and passwords have been reset for the new cluster.
    Reset,
    /// The data belongs to a member, and must no longer be deleted.
    Installing,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Record {
    pub stage: Stage,
    pub source: RestoreSection,
    pub pause: bool,
    /// Whether a restore in stage `Started` can reuse its files. False once their removal has begun.
    #[serde(default)]
    pub is_resumable: bool,
    pub pg_bin: PathBuf,
    /// Whether the restore created the member's directory.
    pub created_directory: bool,
    pub host: Option<NewHost>,
    pub summary: Summary,
}

impl Record {
    pub fn exists(data_dir: &Path) -> bool {
        data_dir.join(RESTORE_RECORD).exists()
    }

    /// Whether `dir` is empty, ignoring the temporary file left by an interrupted write of `record.json`.
    pub fn is_unused_directory(dir: &Path) -> bool {
        fs::read_dir(dir)
            .is_ok_and(|all| all.flatten().all(|entry| entry.file_name() == "record.json.tanist-new"))
    }

    pub fn load(data_dir: &Path) -> Result<Self, HostError> {
        let path = data_dir.join(RESTORE_RECORD);
        let file = File::open(&path).map_err(os::Error::file("open", &path))?;
        let owner = file.metadata().map_err(os::Error::file("read", &path))?.uid();
        // Trust the record only if the current user owns it. It names programs to run and files to write, and
        // the server's user could have replaced it.
        if owner != RunAs::current().uid {
            return Err(HostError::Restore(format!(
                "TAN1056: user ID {owner} began the restore in '{}'. Run this command as that user",
                data_dir.display()
            )));
        }
        Ok(serde_json::from_reader(BufReader::new(file))
            .map_err(|e| os::Error::file("read", &path)(e.into()))?)
    }

    pub fn save(&self, data_dir: &Path) -> os::Result<()> {
        let path = data_dir.join(RESTORE_RECORD);
        let text = serde_json::to_vec(self).map_err(|e| os::Error::file("write", &path)(e.into()))?;
        durable::replace(&path, &text, RunAs::current())
    }

    /// Whether the arguments describe the recorded restore, and that restore can continue from its current
    /// stage.
    pub fn can_continue(&self, source: &RestoreSection, pause: bool) -> bool {
        let is_usable = match self.stage {
            Stage::Started => self.is_resumable,
            Stage::Recovered => true,
            Stage::Reset | Stage::Installing => !pause,
        };
        let disable_jobs =
            if self.stage == Stage::Started { self.source.disable_jobs } else { source.disable_jobs };
        is_usable
            && self.source.is_same_restore(&RestoreSection { disable_jobs, ..source.clone() })
            && self.pause == pause
    }
}
