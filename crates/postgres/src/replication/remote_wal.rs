//! Determines the timeline history and the available WAL of an upstream server.

use std::collections::BTreeSet;
use std::path::Path;

use cluster::{Lineage, Timeline};
use os::RunAs;
use wal::history;
use wal::page::WalFormat;
use wal::segment::Segment;

use crate::archive::fetch::file_name;
use crate::error::{Error, Result};

/// The result of `files_query`: each file name, with the contents if it is a history file.
pub type RemoteWalFiles = Vec<(String, Option<String>)>;

/// The query that lists `pg_wal`, and reads only the newest `histories` history files. Each repeats all earlier ones.
pub fn files_query(histories: u32) -> String {
    format!(
        "SELECT json_agg(json_build_array(f, CASE WHEN f LIKE '%.history' AND place <= {histories} \
         THEN convert_from(pg_read_binary_file('pg_wal/' || f), getdatabaseencoding()) END) ORDER BY f DESC) \
         FROM (SELECT f, rank() OVER (PARTITION BY f LIKE '%.history' ORDER BY f COLLATE \"C\" DESC) AS place \
         FROM pg_ls_dir('pg_wal', false, false) AS f) AS files"
    )
}

/// Another server's `pg_wal`.
pub struct RemoteWal {
    /// The history of the current term's timeline.
    pub lineage: Lineage,
    /// The number of the oldest segment that the remote server can still send.
    pub oldest: u64,
    /// The number of the newest segment file on the remote server when it was queried.
    pub newest: u64,
    /// The timeline history files, newest first. Installed in this order, they become visible all at once to
    /// PostgreSQL, which searches upward.
    pub histories: Vec<(Timeline, String)>,
}

impl RemoteWal {
    pub fn of(files: RemoteWalFiles, address: &str, timeline: Timeline, form: &WalFormat) -> Result<Self> {
        let names: Vec<String> = files.iter().map(|(name, _)| name.clone()).collect();
        let history = |(name, text): (String, Option<String>)| {
            Some((Timeline(u32::from_str_radix(name.strip_suffix(".history")?, 16).ok()?), text?))
        };
        let histories: Vec<_> =
            files.into_iter().filter_map(history).filter(|(t, _)| *t <= timeline).collect();
        let Some((_, text)) = histories.iter().find(|(t, _)| *t == timeline) else {
            return Err(Error::Canceled(format!("{address} is not on timeline {timeline} yet")));
        };
        let lineage = history::parse(timeline, text.as_bytes())?;
        let (oldest, newest) = newest_consecutive_segments(&names, &lineage, form);
        Ok(Self { lineage, oldest, newest, histories })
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

/// The first and last number of the newest consecutive segments of `lineage`. Isolated older segments may be
/// waiting for the archiver, but cannot be streamed from.
fn newest_consecutive_segments(names: &[String], lineage: &Lineage, form: &WalFormat) -> (u64, u64) {
    let number = |name: &String| {
        let number = Segment::from_file_name(name, form.segment_bytes)?.number;
        (*name == file_name(lineage, form, number)).then_some(number)
    };
    let numbers: BTreeSet<u64> = names.iter().filter_map(number).collect();
    let newest = numbers.last().copied().unwrap_or(0);
    ((0..newest).rev().take_while(|n| numbers.contains(n)).last().unwrap_or(newest), newest)
}
