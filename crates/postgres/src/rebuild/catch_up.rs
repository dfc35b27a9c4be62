//! Restores WAL from the archive for a standby whose upstream has already removed it.
//!
//! PostgreSQL never gets a `restore_command`: it could follow an abandoned timeline, advance after its
//! position was reported to an election, and delay a promotion. Instead, the agent fetches exactly the
//! segments of the primary's history into `pg_wal`, where a standby looks whenever streaming fails.
//!
//! History files come from the archive only in a standby cluster that cannot query its source's primary.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster::report::{FROM_ARCHIVE, Progress};
use cluster::{Lineage, Lsn, Term, Timeline};
use os::durable;
use wal::control_file::ControlFile;
use wal::page::WalFormat;
use wal::segment::Segment;
use wal::{WalPosition, history, page};

use crate::archive::fetch::{fetch, file_name};
use crate::blocking::off_loop;
use crate::command::watched::progress;
use crate::config::replica::ReplicaMethods;
use crate::error::{Error, Result};
use crate::rebuild::{CloneParams, Rebuilder};
use crate::replication::remote_wal::{RemoteWal, RemoteWalFiles, files_query};

/// Fetching stays at most this far ahead of replay, so that a large backlog need not fit on the disk.
const AHEAD_BYTES_MAX: u64 = 128 << 20;
/// Catching up fails if replay stalls for this long.
const REPLAY_STALL_LIMIT: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(100);
/// Holds a segment until it is validated. PostgreSQL ignores this name.
const FETCHED: &str = "pg_wal/tanist.fetched";

/// The limit on history files fetched in one search.
const HISTORIES_MAX: u32 = 1000;

/// The time for listing the upstream's WAL. Most other actions wait meanwhile.
const LISTING_LIMIT: Duration = Duration::from_secs(2);

impl Rebuilder {
    /// The name of the segment that this standby needs next, if the server at `address` has only later ones.
    pub async fn segment_missing_on(&self, address: &str) -> Result<Option<String>> {
        let form = ControlFile::read(&self.pg.site.dir.pgdata())?.form()?;
        let files: RemoteWalFiles =
            self.sources.query_remote_within(address, &files_query(0), LISTING_LIMIT).await?;
        let segments = files.iter().filter_map(|(name, _)| Segment::from_file_name(name, form.segment_bytes));
        let oldest = segments.map(|segment| segment.number).min().unwrap_or(0);
        // This avoids reading the local WAL in the usual case.
        if form.segment_of(self.pg.replayed().await?.0) >= oldest {
            return Ok(None);
        }
        let own = self.scanner.wal_end().await?;
        let needed = form.segment_of(own.end.0);
        Ok((needed < oldest).then(|| file_name(&own.lineage, &form, needed)))
    }

    /// Supplies the running standby with archived WAL until it reaches the oldest segment that its upstream
    /// has.
    pub async fn catch_up(
        &self,
        term: Term,
        params: CloneParams<'_>,
        report_progress: impl Fn(Progress),
    ) -> Result<()> {
        let pgdata = self.pg.site.dir.pgdata();
        let form = ControlFile::read(&pgdata)?.form()?;
        let remote = self.remote_wal(params, &pgdata, &form).await?;
        let mut own = self.scanner.wal_end().await?;
        let first = form.segment_of(own.end.0);
        let far_ahead = own.end.bytes_past(own.replay) >= AHEAD_BYTES_MAX;
        if first >= remote.oldest || far_ahead || !own.lineage.can_follow(own.end, &remote.lineage) {
            return Ok(());
        }
        self.follower.while_following(term, || remote.install_histories(&pgdata, self.pg.site.run_as))?;
        for number in first..remote.oldest {
            let name = match self.fetch_segment(params.replica, &pgdata, &remote.lineage, &form, number).await
            {
                Err(why) if self.is_archive_only(params) => {
                    tracing::debug!(%why, "reached the current end of the WAL archive");
                    return Ok(());
                }
                fetched => fetched?,
            };
            if number == first {
                check_extends_local_wal(&pgdata, &form, &own, &name)?;
            }
            self.follower.while_following(term, || install_segment(&pgdata, &name))?;
            self.mark_archived(&pgdata, &name)?;
            // Progress postpones a re-clone, so report it only if the WAL grew, not for refetching a corrupt
            // segment.
            let before = own.end;
            own = self.scanner.wal_end_from(Some(before)).await?;
            if own.end > before {
                let percent = u8::try_from((number - first) * 100 / (remote.oldest - first)).ok();
                let percent = percent.filter(|_| !self.is_archive_only(params));
                report_progress(progress(FROM_ARCHIVE, percent, &format!("{name} fetched")));
            } else if form.segment_start(number).saturating_sub(before.0) > AHEAD_BYTES_MAX {
                return Err(Error::Archive {
                    file: name,
                    why: format!("no complete WAL record follows {before}"),
                });
            }
            self.wait_until_replayed(Lsn(own.end.0.saturating_sub(AHEAD_BYTES_MAX))).await?;
        }
        tracing::info!(
            segments = remote.oldest - first,
            "restored WAL from the archive that the primary has already removed"
        );
        self.wait_until_replayed(own.end).await
    }

    /// Supplies a restored backup with archived WAL starting at `from`, until streaming can take over.
    pub(super) async fn fetch_for_copy(
        &self,
        fresh: &Path,
        from: Lsn,
        remote: &RemoteWal,
        params: CloneParams<'_>,
        report_progress: &impl Fn(Progress),
    ) -> Result<()> {
        let form = ControlFile::read(fresh)?.form()?;
        let mut next = form.segment_of(from.0);
        let mut ended = Error::BadCopy(format!("the primary has already removed the WAL at {from}"));
        // Also fetch segments that the primary still has, because its next checkpoint may remove them.
        while params.replica.has_archive() && next <= remote.newest {
            match self.fetch_segment(params.replica, fresh, &remote.lineage, &form, next).await {
                Ok(name) => {
                    install_segment(fresh, &name)?;
                    self.mark_archived(fresh, &name)?;
                    report_progress(progress("clone", None, &format!("{name} fetched from the archive")));
                    next += 1;
                }
                Err(why) => {
                    ended = why;
                    break;
                }
            }
        }
        let oldest = if self.is_archive_only(params) {
            // The archive is the only source of WAL, so one fetched segment is enough to start the server.
            form.segment_of(from.0) + 1
        } else {
            self.remote_wal(params, fresh, &form).await?.oldest
        };
        if next < oldest { Err(ended) } else { Ok(()) }
    }

    /// Fetches a WAL segment of `lineage` into the temporary file `FETCHED`, then validates and flushes it.
    /// Returns the segment's file name.
    async fn fetch_segment(
        &self,
        replica: &ReplicaMethods,
        pgdata: &Path,
        lineage: &Lineage,
        form: &WalFormat,
        number: u64,
    ) -> Result<String> {
        let name = file_name(lineage, form, number);
        let path = fetch(&self.pg, replica, pgdata, &name, FETCHED).await?;
        let size = fs::metadata(&path).map_err(Error::file("read", &path))?.len();
        let whole = size == u64::from(form.segment_bytes);
        let first_page = head(&path, form.page_bytes.into())?;
        if !whole || page::validate_header(&first_page, form.segment_start(number), form, lineage).is_err() {
            let why = "the file is truncated or is not the requested segment of this cluster".to_string();
            return Err(Error::Archive { file: name, why });
        }
        off_loop(move || File::open(&path).and_then(|f| f.sync_all()).map_err(Error::file("fsync", &path)))
            .await?;
        Ok(name)
    }

    /// Keeps this server from archiving the segment again after a promotion.
    fn mark_archived(&self, pgdata: &Path, name: &str) -> Result<()> {
        durable::sync_dir(&pgdata.join("pg_wal"))?;
        let done = pgdata.join(format!("pg_wal/archive_status/{name}.done"));
        Ok(durable::replace(&done, b"", self.pg.site.run_as)?)
    }

    pub(crate) async fn wait_until_replayed(&self, needed: Lsn) -> Result<()> {
        let (mut seen, mut since) = (Lsn::ZERO, Instant::now());
        loop {
            let replayed = self.pg.replayed().await?;
            if replayed >= needed {
                return Ok(());
            }
            if replayed > seen {
                (seen, since) = (replayed, Instant::now());
            } else if since.elapsed() > REPLAY_STALL_LIMIT {
                return Err(Error::ReplayBehind { replayed, needed, limit: REPLAY_STALL_LIMIT });
            }
            tokio::time::sleep(POLL).await;
        }
    }

    pub(super) async fn remote_wal(
        &self,
        params: CloneParams<'_>,
        pgdata: &Path,
        form: &WalFormat,
    ) -> Result<RemoteWal> {
        if self.is_archive_only(params) {
            return self.archived_wal(params, pgdata).await;
        }
        let files = self.sources.query_remote(params.address, &files_query(u32::MAX)).await?;
        RemoteWal::of(files, params.address, params.timeline, form)
    }

    /// Whether the archive is this standby cluster's only source of WAL.
    fn is_archive_only(&self, params: CloneParams<'_>) -> bool {
        params.timeline == Timeline(0) && self.sources.access_to(params.address).is_some()
    }

    /// Finds the newest timeline in the archive that a promotion created. Like PostgreSQL, reads consecutive
    /// history files, starting at the data directory's timeline. The end of the archived WAL is unknown until
    /// a fetch fails.
    async fn archived_wal(&self, params: CloneParams<'_>, pgdata: &Path) -> Result<RemoteWal> {
        let (own, pg_wal) = (ControlFile::read(pgdata)?.timeline, pgdata.join("pg_wal"));
        let (mut lineage, mut histories) = (history::lineage(&pg_wal, own)?, Vec::new());
        for timeline in (own.0..own.0.saturating_add(HISTORIES_MAX)).map(Timeline) {
            let name = history::file_name(timeline);
            let mut path = pg_wal.join(&name);
            if !path.exists() {
                let Ok(fetched) = fetch(&self.pg, params.replica, pgdata, &name, FETCHED).await else {
                    break;
                };
                path = fetched;
            }
            let text = durable::text_if_exists(&path)?;
            if text.trim_end().ends_with(history::PROMOTED) {
                lineage = history::parse(timeline, text.as_bytes())?;
            }
            histories.insert(0, (timeline, text));
        }
        histories.retain(|(timeline, _)| *timeline <= lineage.timeline);
        Ok(RemoteWal { lineage, oldest: u64::MAX, newest: u64::MAX, histories })
    }
}

/// Checks that the fetched segment begins with the local bytes that it replaces, which may have been
/// acknowledged.
fn check_extends_local_wal(pgdata: &Path, form: &WalFormat, own: &WalPosition, name: &str) -> Result<()> {
    let number = form.segment_of(own.end.0);
    let bytes = own.end.0 - form.segment_start(number);
    let local_path = pgdata.join("pg_wal").join(file_name(&own.lineage, form, number));
    if bytes == 0 || head(&local_path, bytes)? == head(&pgdata.join(FETCHED), bytes)? {
        return Ok(());
    }
    Err(Error::Archive { file: name.to_string(), why: "the file differs from the local WAL".to_string() })
}

fn head(path: &Path, bytes: u64) -> Result<Vec<u8>> {
    let mut head = Vec::new();
    File::open(path).and_then(|f| f.take(bytes).read_to_end(&mut head)).map_err(Error::file("read", path))?;
    Ok(head)
}

fn install_segment(pgdata: &Path, name: &str) -> Result<()> {
    let fetched = pgdata.join(FETCHED);
    fs::rename(&fetched, pgdata.join("pg_wal").join(name)).map_err(Error::file("rename", &fetched))
}
