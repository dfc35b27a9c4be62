//! The input of the checks: two samples of the cluster's status, and each member's diagnostics.

use std::collections::BTreeMap;

use api::backups::BackupList;
use api::diagnostics::{Diagnostics, ServerDiagnostics, ServerSetting, SkippedCheck, shell_word};
use api::status::Role;
use api::status::{MemberStatus, Status};

#[derive(Clone, Debug, Default)]
pub struct ClusterFacts {
    /// The status before the members were examined.
    pub before: Status,
    /// The status after the members were examined.
    pub status: Status,
    /// The members that answered, by name.
    pub hosts: BTreeMap<String, HostFacts>,
    /// The members that did not respond, each with the error.
    pub silent: BTreeMap<String, String>,
}

/// One member's diagnostics.
#[derive(Clone, Debug, Default)]
pub struct HostFacts {
    pub checkup: Diagnostics,
    /// When the request was sent, in Unix milliseconds by the caller's clock.
    pub sent_ms: u64,
    /// When the response arrived, by the same clock.
    pub received_ms: u64,
    /// The member's listing of the backup repository, or its error; `None` if it was not requested or not
    /// received.
    pub repository: Option<Result<BackupList, String>>,
}

/// A member whose server answered.
#[derive(Clone, Copy, Debug)]
pub struct MemberFacts<'a> {
    pub name: &'a str,
    pub checkup: &'a Diagnostics,
    pub server: &'a ServerDiagnostics,
}

impl MemberFacts<'_> {
    pub fn setting(&self, name: &str) -> Option<&ServerSetting> {
        self.server.settings.get(name)
    }

    /// The parameter's value after the next start, in lowercase.
    pub fn next(&self, name: &str) -> Option<String> {
        self.setting(name).map(|s| s.next.to_ascii_lowercase())
    }

    /// Whether the parameter was set with ALTER SYSTEM on this member.
    pub fn has_override(&self, name: &str) -> bool {
        self.setting(name).is_some_and(|s| s.file.ends_with("postgresql.auto.conf"))
    }

    /// A psql command for this host that runs each statement in its own transaction.
    pub fn sql(&self, database: &str, statements: &[String]) -> String {
        let each = statements.iter().map(|s| format!(" -c {}", shell_word(s)));
        format!("{} -d {}{}", self.checkup.psql, shell_word(database), each.collect::<String>())
    }

    /// A shell command that runs `ALTER SYSTEM RESET` and reloads the configuration.
    pub fn reset(&self, setting: &str) -> String {
        self.set(&format!("RESET {setting}"))
    }

    /// A shell command that runs `ALTER SYSTEM` and reloads the configuration.
    pub fn set(&self, what: &str) -> String {
        self.sql("postgres", &[format!("ALTER SYSTEM {what}"), "SELECT pg_reload_conf()".to_string()])
    }
}

impl ClusterFacts {
    /// Members whose server answered.
    pub(crate) fn members(&self) -> impl Iterator<Item = MemberFacts<'_>> {
        self.hosts.iter().filter_map(|(name, host)| {
            let server = host.checkup.server.as_ref()?;
            Some(MemberFacts { name, checkup: &host.checkup, server })
        })
    }

    /// The primary, if its server responded.
    pub(crate) fn leader(&self) -> Option<MemberFacts<'_>> {
        self.members().find(|m| self.is_primary(m.name))
    }

    /// The standbys whose servers responded.
    pub(crate) fn standbys(&self) -> impl Iterator<Item = MemberFacts<'_>> {
        self.members().filter(|m| !self.is_primary(m.name))
    }

    pub(crate) fn is_primary(&self, name: &str) -> bool {
        self.status.leader.as_deref() == Some(name)
    }

    pub(crate) fn is_delayed(&self, name: &str) -> bool {
        self.followers().any(|member| member.name == name && member.is_delayed())
    }

    /// The standbys in the status, whether they answered or not.
    pub(crate) fn followers(&self) -> impl Iterator<Item = &MemberStatus> {
        self.status.members.iter().filter(|m| m.role == Role::Standby)
    }

    /// Whether a backup had succeeded before the members read the repository.
    pub(crate) fn has_backup(&self) -> bool {
        self.before.backups.as_ref().is_some_and(|backups| backups.last_backup_ms.is_some())
    }

    /// The primary's listing of the backup repository, or else the listing with the most backups, with the
    /// member's name. `None` before the first backup.
    pub(crate) fn repository(&self) -> Option<(&str, &BackupList)> {
        let hosts = self.hosts.iter().filter(|_| self.has_backup());
        let readings =
            hosts.filter_map(|(name, host)| Some((name.as_str(), host.repository.as_ref()?.as_ref().ok()?)));
        readings.max_by_key(|(name, list)| (self.is_primary(name), list.backups.len()))
    }

    /// The members that did not respond, and the checks that members had to skip.
    pub(crate) fn unchecked(&self) -> Vec<SkippedCheck> {
        let silent = self.silent.iter().map(|(n, why)| SkippedCheck::failed(n, why));
        let parts = self.hosts.iter().flat_map(|(name, host)| {
            let named =
                move |u: &SkippedCheck| SkippedCheck { what: format!("{name}: {}", u.what), ..u.clone() };
            host.checkup.unchecked.iter().map(named)
        });
        silent.chain(parts).collect()
    }
}
