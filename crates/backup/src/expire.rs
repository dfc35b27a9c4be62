//! Removes expired backups and WAL, and exempts backups from that. Only the primary may call these functions.

use std::time::Duration;

use cluster::CodedError;
use failover::backup::{Coverage, Expiry};
use os::sync::Mutex;
use postgres::command::watchdog::Watchdog;
use postgres::command::watched;

use crate::catalog::HOLD_ANNOTATION;
use crate::error::{Error, Result};
use crate::pgbackrest::{ERROR_BYTES_MAX, Pgbackrest};
use crate::process;

/// Longer than usual, because removing files from a directory shows little progress.
const STALL_LIMIT: Duration = Duration::from_secs(3600);
/// The lines of pgBackRest's warning about the oldest backup that remains. It does not mean that the expiry failed.
const INVALID_PAGES_WARNING: [&str; 2] = ["contains invalid page checksum", "HINT: use info --set"];

impl Pgbackrest {
    /// The full backups that `expiry` removes. They include older ones that `coverage` does not know, such as those
    /// of an earlier major version.
    pub async fn expired_sets(&self, coverage: &Coverage, expiry: &Expiry) -> Result<Vec<String>> {
        let info = self.info(&[]).await?;
        let is_unknown = |set: &str| coverage.backups.iter().all(|(backup, _)| backup.label != set);
        let expires = |set: &str| {
            expiry.sets.iter().any(|label| label == set)
                || is_unknown(set) && Some(set) < expiry.wal_before.as_deref()
        };
        let is_exempt = |set: &str| info.is_held(set) || expiry.ways_back.iter().any(|label| label == set);
        Ok(info.sets().filter(|set| expires(set) && !is_exempt(set)).map(String::from).collect())
    }

    /// Carries out an `expiry` that was derived from `coverage`.
    ///
    /// # Errors
    /// `Failed`, also after a warning; `Repository`. The next expiry continues the work.
    pub async fn expire(&self, coverage: &Coverage, expiry: &Expiry) -> Result<()> {
        let mut warnings = String::new();
        for set in self.expired_sets(coverage, expiry).await? {
            warnings += &self.run_expire(&format!("--set={set}")).await?;
        }
        if let Some(first) = expiry.wal_before.as_deref() {
            let count = self.info(&[]).await?.sets().filter(|set| *set >= first).count();
            warnings += &self.run_expire(&format!("--repo1-retention-archive={count}")).await?;
        }
        if warnings.is_empty() { Ok(()) } else { Err(Error::Failed("expire", process::summary(&warnings))) }
    }

    /// Whether the backup `label` exists, in any major version.
    pub async fn has_backup(&self, label: &str) -> Result<bool> {
        Ok(self.info(&[]).await?.database_of(label).is_some())
    }

    /// Exempts the backup `label` from expiry, or ends the exemption.
    pub async fn set_hold(&self, label: &str, is_held: bool) -> Result<()> {
        // An empty value removes the annotation.
        let annotation = format!("--annotation={HOLD_ANNOTATION}={}", if is_held { "y" } else { "" });
        self.change("annotate", &[&format!("--set={label}"), &annotation]).await.map(drop)
    }

    /// Removes what the option `selection` names, and returns the warnings.
    async fn run_expire(&self, selection: &str) -> Result<String> {
        let mut options = vec![selection];
        options.extend(self.option_to_accept_invalid_pages().await?);
        let output = self.change("expire", &options).await?;
        let is_expected = |line: &str| INVALID_PAGES_WARNING.iter().any(|part| line.contains(part));
        Ok(output.split_inclusive('\n').filter(|line| !is_expected(line)).collect())
    }

    /// Runs a pgBackRest command that changes the repository, and returns its warnings.
    async fn change(&self, name: &'static str, options: &[&str]) -> Result<String> {
        let command =
            self.command(&[&[name, "--log-level-console=warn", "--log-level-stderr=off"], options].concat());
        let output = Mutex::new(String::new());
        let collect = |line: &str| {
            let mut output = output.lock();
            if line.contains("ERROR: ") {
                output.clear();
            }
            if output.len() < ERROR_BYTES_MAX {
                output.extend([line, "\n"]);
            }
            true
        };
        let ended =
            watched::run("pgbackrest", command, &Watchdog::counting_reads(STALL_LIMIT), collect).await;
        let output = output.lock().clone();
        match ended {
            Ok(()) => Ok(output),
            Err(_) if output.contains("ERROR: ") => Err(Error::Failed(name, process::summary(&output))),
            Err(why) => Err(Error::Failed(name, CodedError::of(why).message().to_string())),
        }
    }
}
