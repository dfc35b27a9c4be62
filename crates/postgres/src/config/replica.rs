//! What a host has to make copies with, and to read the WAL archive.

use std::collections::BTreeMap;
use std::time::Duration;

/// A way to make a copy.
#[derive(Clone, Debug, strum::AsRefStr)]
#[strum(serialize_all = "lowercase")]
pub enum CloneMethod {
    /// `pg_basebackup` from the leader.
    Basebackup,
    /// The base backup in this folder, and from the leader what has changed since.
    Incremental(String),
    /// The newest backup of a repository: pgBackRest's path and options.
    Pgbackrest(Vec<String>),
    /// A program of the operator's, and its arguments.
    Command(Vec<String>),
}

/// All of it.
#[derive(Clone, Debug)]
pub struct ReplicaMethods {
    /// Tried in this order.
    pub methods: Vec<CloneMethod>,
    /// The operator's deadline for pgBackRest's restore or the custom command, if there is one.
    pub limit: Option<Duration>,
    /// By name, the folders of tablespaces that lie elsewhere here than on the leader's host.
    pub tablespaces: BTreeMap<String, String>,
    /// Path and options of the pgBackRest that reads the archive; or empty.
    pub pgbackrest: Vec<String>,
    /// Whether that pgBackRest has a spool directory, into which it can download the following segments in parallel.
    pub prefetches: bool,
    /// Else a line for the shell, with `%f` and `%p`; or empty.
    pub restore_command: String,
}

impl ReplicaMethods {
    /// Whether this host can read a WAL archive.
    #[must_use]
    pub fn has_archive(&self) -> bool {
        !self.pgbackrest.is_empty() || !self.restore_command.is_empty()
    }

    /// `restore_command` for the file `name`, which is to go to `path`.
    pub(crate) fn restore_line(&self, name: &str, path: &str) -> String {
        let filled = |part: &str| part.replace("%f", name).replace("%p", path);
        self.restore_command.split("%%").map(filled).collect::<Vec<_>>().join("%")
    }
}
