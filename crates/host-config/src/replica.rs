//! `[replica]` of a host's configuration: how its copy of the database is made, and how it reads
//! the WAL archive.
//!
//! Never agreed: it names programs, which whoever has only the cluster's token must not choose.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Highest `limit_s`: a month.
const LIMIT_S_MAX: u64 = 30 * 86_400;

/// A way to make a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicaMethod {
    /// `pg_basebackup` from the leader.
    Basebackup,
    /// An older base backup on this host, and from the leader what has changed since (17 and newer).
    Incremental,
    /// The newest backup of a pgBackRest repository.
    Pgbackrest,
    /// A program of the operator's.
    Command,
}

/// The section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReplicaSection {
    /// Tried in this order, until one has made a copy that can follow the leader.
    pub methods: Vec<ReplicaMethod>,
    /// pgBackRest's path, and options for both `restore` and `archive-get`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pgbackrest: Vec<String>,
    /// A program with its path, and arguments; it fills `$PGDATA`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// Folder of a full, plain base backup on which no server was ever started.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub incremental_base: String,
    /// As PostgreSQL's, with `%f` and `%p`; run by the agent.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub restore_command: String,
    /// pgBackRest's restore, or the command, is killed after so many seconds even if it is advancing.
    /// Without it, only a stalled one is killed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_s: Option<u64>,
    /// By name, the folders of tablespaces that lie elsewhere here than on the leader's host.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tablespaces: BTreeMap<String, String>,
}

impl Default for ReplicaSection {
    fn default() -> Self {
        Self {
            methods: [ReplicaMethod::Basebackup].into(),
            pgbackrest: Vec::new(),
            command: Vec::new(),
            incremental_base: String::new(),
            restore_command: String::new(),
            limit_s: None,
            tablespaces: BTreeMap::new(),
        }
    }
}

impl ReplicaSection {
    /// Whether it says nothing but the defaults.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether this host can read a WAL archive.
    #[must_use]
    pub fn has_archive(&self) -> bool {
        !self.pgbackrest.is_empty() || !self.restore_command.is_empty()
    }

    /// Whether it can be used as it stands.
    ///
    /// # Errors
    /// What is wrong, in words.
    pub fn check(&self) -> Result<(), String> {
        if self.methods.is_empty() {
            return Err("methods names none: leave it out for [\"basebackup\"]".into());
        }
        let base = Some(&self.incremental_base).filter(|base| !base.is_empty());
        for (method, key, path) in [
            (ReplicaMethod::Pgbackrest, "pgbackrest", self.pgbackrest.first()),
            (ReplicaMethod::Command, "command", self.command.first()),
            (ReplicaMethod::Incremental, "incremental_base", base),
        ] {
            if path.is_none() && self.methods.contains(&method) {
                return Err(format!("one of its methods needs the key {key}"));
            }
            if path.is_some_and(|path| !path.starts_with('/')) {
                return Err(format!("{key} must begin with an absolute path"));
            }
        }
        if let Some((name, _)) = self.tablespaces.iter().find(|(_, path)| !path.starts_with('/')) {
            return Err(format!("tablespaces.{name} must be an absolute path"));
        }
        let restore = &self.restore_command;
        if !restore.is_empty() && !self.pgbackrest.is_empty() {
            return Err("the archive is read by pgbackrest already: take restore_command out".into());
        }
        if !restore.is_empty() && !["%f", "%p"].iter().all(|mark| restore.contains(mark)) {
            return Err("restore_command must have %f for the file's name and %p for where it goes".into());
        }
        if self.limit_s.is_some_and(|limit| !(1..=LIMIT_S_MAX).contains(&limit)) {
            return Err(format!("limit_s must be from 1 to {LIMIT_S_MAX}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_half_configured_is_refused_by_name() {
        let check = |change: fn(&mut ReplicaSection), word: &str| {
            let mut replica = ReplicaSection::default();
            change(&mut replica);
            assert!(replica.check().unwrap_err().contains(word), "{word}");
        };
        assert_eq!(ReplicaSection::default().check(), Ok(()));
        check(|r| r.methods.clear(), "names none");
        check(|r| r.methods.push(ReplicaMethod::Incremental), "needs the key incremental_base");
        check(|r| r.command.push("wal-g".into()), "absolute path");
        check(|r| r.restore_command.push_str("cp /a/%f ."), "%p");
        check(|r| r.limit_s = Some(0), "limit_s");
    }
}
