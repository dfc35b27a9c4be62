//! What the checks look at: the cluster as one agent sees it, twice, and what each
//! member found when it examined itself.

use std::collections::BTreeMap;

use api::backups::BackupList;
use api::diagnostics::{Diagnostics, ServerDiagnostics, ServerSetting, SkippedCheck, shell_word};
use api::status::{MemberStatus, Status};

/// All of it.
#[derive(Clone, Debug, Default)]
pub struct ClusterFacts {
    /// The status before the members were examined.
    pub before: Status,
    /// And after.
    pub status: Status,
    /// The members that answered, by name.
    pub hosts: BTreeMap<String, HostFacts>,
    /// Those that did not, and why.
    pub silent: BTreeMap<String, String>,
}

/// One member's answer.
#[derive(Clone, Debug, Default)]
pub struct HostFacts {
    /// What it found.
    pub checkup: Diagnostics,
    /// When it was asked, Unix milliseconds by the clock of whoever asked.
    pub sent_ms: u64,
    /// When its answer came, by the same clock.
    pub received_ms: u64,
    /// What it read in the backup repository, or its error; `None` if it was not asked or did not answer.
    pub repository: Option<Result<BackupList, String>>,
}

/// A member whose server answered.
#[derive(Clone, Copy, Debug)]
pub struct MemberFacts<'a> {
    pub name: &'a str,
    /// What its agent found.
    pub checkup: &'a Diagnostics,
    /// What its server said.
    pub server: &'a ServerDiagnostics,
}

impl MemberFacts<'_> {
    pub fn setting(&self, name: &str) -> Option<&ServerSetting> {
        self.server.settings.get(name)
    }

    /// The value that the next start takes, in lower case.
    pub fn next(&self, name: &str) -> Option<String> {
        self.setting(name).map(|s| s.next.to_ascii_lowercase())
    }

    /// Whether ALTER SYSTEM set it here.
    pub fn has_own(&self, name: &str) -> bool {
        self.setting(name).is_some_and(|s| s.file.ends_with("postgresql.auto.conf"))
    }

    /// A command for a shell on this host that runs each statement by itself.
    pub fn sql(&self, database: &str, statements: &[String]) -> String {
        let each = statements.iter().map(|s| format!(" -c {}", shell_word(s)));
        format!("{} -d {}{}", self.checkup.psql, shell_word(database), each.collect::<String>())
    }

    /// The command that takes back what ALTER SYSTEM set.
    pub fn reset(&self, setting: &str) -> String {
        self.set(&format!("RESET {setting}"))
    }

    /// `ALTER SYSTEM` and a reload.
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

    /// The leader, if its server answered.
    pub(crate) fn leader(&self) -> Option<MemberFacts<'_>> {
        self.members().find(|m| self.leads(m.name))
    }

    /// The others with a server that answered.
    pub(crate) fn standbys(&self) -> impl Iterator<Item = MemberFacts<'_>> {
        self.members().filter(|m| !self.leads(m.name))
    }

    pub(crate) fn leads(&self, name: &str) -> bool {
        self.status.leader.as_deref() == Some(name)
    }

    /// The standbys in the status, whether they answered or not.
    pub(crate) fn followers(&self) -> impl Iterator<Item = &MemberStatus> {
        self.status.members.iter().filter(|m| m.role == "standby")
    }

    /// Whether a backup had succeeded before the members read the repository.
    pub(crate) fn has_backup(&self) -> bool {
        self.before.backups.as_ref().is_some_and(|backups| backups.last_backup_ms.is_some())
    }

    /// The primary's reading of the repository, or else the fullest one, with the member's name. `None` before the
    /// first backup.
    pub(crate) fn repository(&self) -> Option<(&str, &BackupList)> {
        let hosts = self.hosts.iter().filter(|_| self.has_backup());
        let readings =
            hosts.filter_map(|(name, host)| Some((name.as_str(), host.repository.as_ref()?.as_ref().ok()?)));
        readings.max_by_key(|(name, list)| (self.leads(name), list.backups.len()))
    }

    /// What members could not find out, and who did not answer at all.
    pub(crate) fn unchecked(&self) -> Vec<SkippedCheck> {
        let silent = self.silent.iter().map(|(n, why)| SkippedCheck { what: n.clone(), why: why.clone() });
        let parts = self.hosts.iter().flat_map(|(name, host)| {
            let named = move |u: &SkippedCheck| SkippedCheck {
                what: format!("{name}: {}", u.what),
                why: u.why.clone(),
            };
            host.checkup.unchecked.iter().map(named)
        });
        silent.chain(parts).collect()
    }
}

/// `n1`, `n1 and n2`, `n1, n2 and n3`.
pub fn names<S: AsRef<str>>(all: &[S]) -> String {
    match all {
        [] => String::new(),
        [one] => one.as_ref().to_string(),
        [first @ .., last] => {
            let first: Vec<&str> = first.iter().map(AsRef::as_ref).collect();
            format!("{} and {}", first.join(", "), last.as_ref())
        }
    }
}
