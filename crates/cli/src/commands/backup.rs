//! `backup`: takes backups, lists them and tests a restore.

mod follow;
mod list;
mod repository;

use std::process::ExitCode;

use anyhow::{Result, anyhow};
use api::backups::BackupBody;
use api::endpoints;
use cluster::backup::{Job, Repository};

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
        /// Read this directory or s3://BUCKET/PREFIX directly, without a cluster [default: the cluster's
        /// repository].
        #[arg(long)]
        repository: Option<String>,
        /// Private file that sets AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY [default: the instance role].
        #[arg(long, value_name = "FILE", requires = "repository")]
        credentials_file: Option<String>,
        /// Read this pgBackRest stanza [default: the only one in the repository].
        #[arg(long, value_name = "NAME", requires = "repository")]
        stanza: Option<String>,
    },
    /// Restore the newest backup into a temporary directory and check the result.
    ///
    /// The test runs on a standby if possible. Interrupting this command does not stop it.
    Verify {
        /// Return without waiting for completion.
        #[arg(long)]
        no_wait: bool,
    },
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
        Args::List { repository: Some(address), credentials_file, stanza } => {
            let address = address.parse::<Repository>().map_err(|bad| anyhow!("{}: {bad}", bad.code()))?;
            let credentials_file = credentials_file.as_deref().unwrap_or_default();
            let found = repository::read(&address, credentials_file, stanza.as_deref()).await?;
            output::finish(globals.json, &found, &list::contents(&found))
        }
    }
}
