//! Backups and restore tests. `failover::backup` decides, and the crate `backup` drives pgBackRest.
//!
//! All work runs on a thread of its own, and no failover waits for it. `server` derives what PostgreSQL and the
//! actions need. `periodic`, `backlog` and `jobs` are the tasks, and `calls` answers other agents. They use
//! `restore_test`, `retention` and `proposal`, and share `service`. `epoch`, `restore_plan` and `way_back` answer
//! what major upgrades and restores in place ask of the repository.

pub mod backlog;
pub mod calls;
pub(crate) mod epoch;
mod jobs;
mod long_listing;
mod periodic;
mod proposal;
pub mod restore_plan;
mod restore_test;
mod retention;
pub mod server;
pub(crate) mod service;
pub(crate) mod way_back;

use std::sync::Arc;

use cluster::backup::Job;

use service::{BackupService, runtime};

/// Starts the tasks of a data member, once backups have been enabled for the first time.
pub(crate) async fn start(service: Arc<BackupService>) {
    service.wait_until_stored(|state| !state.backups.stanza.is_empty()).await;
    runtime().spawn(periodic::keep_configured(service.clone()));
    runtime().spawn(periodic::watch_repository(service.clone()));
    runtime().spawn(periodic::watch_access(service.clone()));
    runtime().spawn(backlog::limit(service.clone()));
    runtime().spawn(backlog::stop_uploads(service.clone()));
    runtime().spawn(backlog::archive_kept(service.clone()));
    for job in [Job::Backup, Job::Verify] {
        runtime().spawn(jobs::run(service.clone(), job));
    }
}
