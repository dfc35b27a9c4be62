//! What the server that we are to follow has: its history, and which WAL.
//!
//! Asked by `psql` as the role of `pg_rewind`, so by the same way and with the same rights.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use cluster::{Lineage, Timeline};
use os::RunAs;
use os::durable;
use serde::de::DeserializeOwned;
use wal::control_file::ControlFile;
use wal::history;
use wal::page::Form;
use wal::segment::Segment;

use super::CopyOrder;
use super::archive::{FETCHED, file_name};
use crate::command::run;
use crate::error::{Error, Result};
use crate::perform::Hands;
use crate::roles::{REPLICATION, REWIND};

/// Longest that another server may take to answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(15);

/// Most histories that are asked of an archive in one go.
const HISTORIES_MAX: u32 = 1000;

/// The answer to `FILES`: names, and the texts of histories.
pub(super) type Files = Vec<(String, Option<String>)>;

pub(super) const FILES: &str = "SELECT json_agg(json_build_array(f, CASE WHEN f LIKE '%.history' \
    THEN convert_from(pg_read_binary_file('pg_wal/' || f), getdatabaseencoding()) END) ORDER BY f DESC) \
    FROM pg_ls_dir('pg_wal', false, false) AS f";

/// Another server's `pg_wal`.
pub struct RemoteWal {
    /// The past of the current term's timeline.
    pub lineage: Lineage,
    /// Number of the oldest segment that it can still send.
    pub oldest: u64,
    /// No segment beyond this one had been written.
    pub newest: u64,
    /// Highest first, so that a server finds all or none.
    histories: Vec<(Timeline, String)>,
}

impl RemoteWal {
    /// Of the server at `address`, which is on `timeline` and has these files.
    pub(super) fn of(files: Files, address: &str, timeline: Timeline, form: &Form) -> Result<RemoteWal> {
        let names: Vec<String> = files.iter().map(|(name, _)| name.clone()).collect();
        let history = |(name, text): (String, Option<String>)| {
            Some((Timeline(u32::from_str_radix(name.strip_suffix(".history")?, 16).ok()?), text?))
        };
        let histories: Vec<_> =
            files.into_iter().filter_map(history).filter(|(t, _)| *t <= timeline).collect();
        let Some((_, text)) = histories.iter().find(|(t, _)| *t == timeline) else {
            return Err(Error::CalledOff(format!("{address} is not on timeline {timeline} yet")));
        };
        let lineage = history::parse(timeline, text.as_bytes())?;
        let (oldest, newest) = unbroken(&names, &lineage, form);
        Ok(RemoteWal { lineage, oldest, newest, histories })
    }

    /// Gives `pgdata` the history files that it lacks, as a walreceiver would.
    pub fn install_histories(&self, pgdata: &Path, owner: RunAs) -> Result<()> {
        let pg_wal = pgdata.join("pg_wal");
        for (timeline, text) in &self.histories {
            if history::read(&pg_wal, *timeline)?.is_none() {
                history::install(&pg_wal, *timeline, text.as_bytes(), owner)?;
            }
        }
        Ok(())
    }
}

impl Hands {
    pub(super) async fn remote_wal(
        &self,
        order: CopyOrder<'_>,
        pgdata: &Path,
        form: &Form,
    ) -> Result<RemoteWal> {
        if self.is_by_archive(order) {
            return self.archived_wal(order, pgdata).await;
        }
        let files = self.ask_remote(order.address, FILES).await?;
        RemoteWal::of(files, order.address, order.timeline, form)
    }

    /// Whether the archive is all that can be had of the cluster that ours follows.
    pub(super) fn is_by_archive(&self, order: CopyOrder<'_>) -> bool {
        order.timeline == Timeline(0) && self.access_to(order.address).is_some()
    }

    /// The newest timeline that was opened, of those whose histories follow that of `pgdata` without a gap,
    /// as PostgreSQL looks for them. Where its WAL ends is found by asking for it.
    async fn archived_wal(&self, order: CopyOrder<'_>, pgdata: &Path) -> Result<RemoteWal> {
        let (own, pg_wal) = (ControlFile::read(pgdata)?.timeline, pgdata.join("pg_wal"));
        let (mut lineage, mut histories) = (history::lineage(&pg_wal, own)?, Vec::new());
        for timeline in (own.0..own.0.saturating_add(HISTORIES_MAX)).map(Timeline) {
            let name = history::file_name(timeline);
            let mut path = pg_wal.join(&name);
            if !path.exists() {
                let Ok(fetched) = self.fetch(order.replica, pgdata, &name, FETCHED).await else { break };
                path = fetched;
            }
            let text = durable::text_if_there(&path)?;
            if text.trim_end().ends_with(history::PROMOTED) {
                lineage = history::parse(timeline, text.as_bytes())?;
            }
            histories.insert(0, (timeline, text));
        }
        histories.retain(|(timeline, _)| *timeline <= lineage.timeline);
        Ok(RemoteWal { lineage, oldest: u64::MAX, newest: u64::MAX, histories })
    }

    /// The answer to a query that gives one JSON value.
    pub(super) async fn ask_remote<T: DeserializeOwned>(&self, address: &str, query: &str) -> Result<T> {
        let source = self.source(address, REWIND, &self.site.secrets.shown().rewind.passfile_line(REWIND))?;
        let args = ["-XqAtw", "-d", &source, "-c", query].map(String::from);
        let asked = tokio::time::timeout(ANSWER_LIMIT, run("psql", self.program("psql", &args))).await;
        let failed = |why: String| Error::ProgramFailed { program: "psql", why };
        let output = asked.map_err(|_| failed(format!("{address} did not answer in {ANSWER_LIMIT:?}")))??;
        serde_json::from_slice(&output.stdout).map_err(|e| failed(e.to_string()))
    }

    /// Fails unless the server at `address` admits a replication connection, as a base backup needs one.
    pub(super) async fn try_replication(&self, address: &str) -> Result<()> {
        let credential = self.site.secrets.shown().replication.passfile_line(REPLICATION);
        let source = format!("{} replication=true", self.source(address, REPLICATION, &credential)?);
        let args = ["-XqAtw", "-d", &source, "-c", "IDENTIFY_SYSTEM"].map(String::from);
        let asked = tokio::time::timeout(ANSWER_LIMIT, run("psql", self.program("psql", &args))).await;
        asked
            .map_err(|_| Error::Hung { what: "accept a replication connection", limit: ANSWER_LIMIT })?
            .map(drop)
    }
}

/// First and last number of the newest segments of `lineage` that follow each other. Single
/// older ones linger while they wait to be archived, and are of no use to a stream.
fn unbroken(names: &[String], lineage: &Lineage, form: &Form) -> (u64, u64) {
    let number = |name: &String| {
        let number = Segment::from_file_name(name, form.segment_bytes)?.number;
        (*name == file_name(lineage, form, number)).then_some(number)
    };
    let numbers: BTreeSet<u64> = names.iter().filter_map(number).collect();
    let newest = numbers.last().copied().unwrap_or(0);
    ((0..newest).rev().take_while(|n| numbers.contains(n)).last().unwrap_or(newest), newest)
}
