//! `backup`: takes backups, lists them and tests a restore.

mod follow;
pub(super) mod list;
mod repository;

use std::process::ExitCode;

use anyhow::Result;
use api::backups::BackupBody;
use api::endpoints;
use cluster::backup::Job;
use host_config::RestoreSection;

use crate::globals::Globals;
use crate::output;

#[derive(clap::Subcommand)]
pub enum Args {
    /// Take a backup of the primary.
    ///
    /// A backup that a failover interrupts is repeated on the new primary. Interrupting this command does not
    /// stop the backup.
    Now {
        /// Take a full backup even if a differential one would suffice.
        #[arg(long)]
        full: bool,
        /// Return without waiting for completion.
        #[arg(long)]
        no_wait: bool,
    },
    /// List the backups, the periods that can be restored, and any gaps.
    List {
        // A string, because clap would repeat an invalid address, which may contain credentials.
        /// Read this directory or object store directly, without a cluster [default: the cluster's
        /// repository].
        #[arg(long)]
        repository: Option<String>,
        #[command(flatten)]
        files: AccessFiles,
        /// Read this pgBackRest stanza [default: the only one in the repository].
        #[arg(long, value_name = "NAME", requires = "repository")]
        stanza: Option<String>,
    },
    /// Keep a backup until it is released, regardless of the retention.
    ///
    /// The WAL after it still expires, so restore it with 'tanist restore --to LABEL'.
    Hold {
        /// Label of the backup, from 'tanist backup list'.
        #[arg(value_parser = label)]
        label: String,
    },
    /// Let a held backup expire again.
    Release {
        /// Label of the backup.
        #[arg(value_parser = label)]
        label: String,
    },
    /// Verify all files in the repository, then restore a backup into a temporary directory and check the result.
    ///
    /// The test runs on a standby if possible. Interrupting this command does not stop it.
    Verify {
        /// Return without waiting for completion.
        #[arg(long)]
        no_wait: bool,
    },
}

/// The private files with which a repository is read without a cluster.
#[derive(clap::Args)]
pub struct AccessFiles {
    /// File with the credentials of the object store [default: the identity of the host or pod].
    #[arg(long, value_name = "FILE", requires = "repository")]
    credentials_file: Option<String>,
    /// File with the passphrase of an encrypted repository.
    #[arg(long, value_name = "FILE", requires = "repository")]
    key_file: Option<String>,
    /// File with further pgBackRest options.
    #[arg(long, value_name = "FILE", requires = "repository")]
    options_file: Option<String>,
}

impl AccessFiles {
    pub fn section(&self) -> RestoreSection {
        RestoreSection {
            credentials_file: self.credentials_file.clone(),
            key_file: self.key_file.clone(),
            options_file: self.options_file.clone(),
            ..RestoreSection::default()
        }
    }
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    match args {
        Args::Now { full, no_wait } => {
            let request = endpoints::start_backup(&BackupBody { full: *full });
            follow::start(Job::Backup, request, *no_wait, globals).await
        }
        Args::Verify { no_wait } => {
            follow::start(Job::Verify, endpoints::start_restore_test(), *no_wait, globals).await
        }
        Args::List { repository: None, .. } => {
            let found = globals.client()?.call(endpoints::list_backups()).await?;
            output::finish(
                globals.json,
                &found,
                &format!("{}\n\n{}", list::contents(&found), list::schedule(&found)),
            )
        }
        Args::Hold { label } => {
            let hold = globals.client()?.call(endpoints::hold_backup(label)).await?;
            output::finish(globals.json, &hold, &format!("Backup {label} is kept until it is released."))
        }
        Args::Release { label } => {
            let hold = globals.client()?.call(endpoints::release_backup(label)).await?;
            output::finish(globals.json, &hold, &format!("Backup {label} can expire after the next backup."))
        }
        Args::List { repository: Some(address), files, stanza } => {
            let section =
                RestoreSection { repository: address.clone(), stanza: stanza.clone(), ..files.section() };
            let found = repository::read(&section).await?;
            output::finish(globals.json, &found, &list::contents(&found))
        }
    }
}

fn label(text: &str) -> Result<String, &'static str> {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    is_plain.then(|| text.into()).ok_or("expected a label such as 20260301-020000F")
}
