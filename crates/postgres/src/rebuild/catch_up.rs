//! WAL from the archive, for a server whose upstream has it no more.
//!
//! PostgreSQL never gets a `restore_command`: it would follow the newest timeline that the archive
//! has, also one that was given up, would go on after its position was told to an election, and
//! would wait for the archive at a promotion. We ask for exactly the segments of the leader's
//! history and put them into `pg_wal`, where a standby looks whenever its stream fails.
//!
//! Never takes a history file from the archive, but in a standby cluster that has no leader to ask.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster::report::{FROM_ARCHIVE, Progress};
use cluster::{Lineage, Lsn, Term, Timeline};
use os::durable;
use wal::control_file::ControlFile;
use wal::page::WalFormat;
use wal::{WalPosition, history, page};

use crate::archive::fetch::{fetch, file_name};
use crate::blocking::off_loop;
use crate::command::watched::progress;
use crate::config::replica::ReplicaMethods;
use crate::error::{Error, Result};
use crate::rebuild::{CloneParams, Rebuilder};
use crate::replication::remote_wal::{FILES, RemoteWal};

/// So much is fetched, then replay is waited for: a week of WAL need not fit on the disk.
const AHEAD_BYTES_MAX: u64 = 128 << 20;
/// Replay that stands still for so long is not waited for.
const REPLAY_STILL_LIMIT: Duration = Duration::from_secs(20);
/// Between two looks at replay.
const POLL: Duration = Duration::from_millis(100);
/// Where a segment lies until it is checked. PostgreSQL knows no such name.
const FETCHED: &str = "pg_wal/tanist.fetched";

/// Most histories that are asked of an archive in one go.
const HISTORIES_MAX: u32 = 1000;

impl Rebuilder {
    /// Feeds our running standby until its upstream can; does nothing where that can already.
    ///
    /// # Errors
    /// `Archive`; why one of the two servers could not be asked.
    pub async fn catch_up(&self, term: Term, params: CloneParams<'_>, tell: impl Fn(Progress)) -> Result<()> {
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
                Err(why) if self.is_by_archive(params) => {
                    tracing::debug!(%why, "reached the current end of the WAL archive");
                    return Ok(());
                }
                fetched => fetched?,
            };
            if number == first {
                continues(&pgdata, &form, &own, &name)?;
            }
            self.follower.while_following(term, || put(&pgdata, &name))?;
            self.mark_archived(&pgdata, &name)?;
            // Progress puts a new copy off, so it is only told of a log that grows: not of a
            // damaged segment that is fetched again and again.
            let before = own.end;
            own = self.scanner.wal_end_from(Some(before)).await?;
            if own.end > before {
                let percent = u8::try_from((number - first) * 100 / (remote.oldest - first)).ok();
                let percent = percent.filter(|_| !self.is_by_archive(params));
                tell(progress(FROM_ARCHIVE, percent, &format!("{name} fetched")));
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

    /// Gives a restored backup all WAL from `from` on that the leader can't send.
    pub(super) async fn fetch_for_copy(
        &self,
        fresh: &Path,
        from: Lsn,
        remote: &RemoteWal,
        params: CloneParams<'_>,
        tell: &impl Fn(Progress),
    ) -> Result<()> {
        let form = ControlFile::read(fresh)?.form()?;
        let mut next = form.segment_of(from.0);
        let mut ended = Error::BadCopy(format!("the primary has already removed the WAL at {from}"));
        // Also what the leader has still: its next checkpoint may remove that.
        while params.replica.has_archive() && next <= remote.newest {
            match self.fetch_segment(params.replica, fresh, &remote.lineage, &form, next).await {
                Ok(name) => {
                    put(fresh, &name)?;
                    self.mark_archived(fresh, &name)?;
                    tell(progress("clone", None, &format!("{name} fetched from the archive")));
                    next += 1;
                }
                Err(why) => {
                    ended = why;
                    break;
                }
            }
        }
        let oldest = if self.is_by_archive(params) {
            // With no server to go on from, any WAL is a beginning.
            form.segment_of(from.0) + 1
        } else {
            self.remote_wal(params, fresh, &form).await?.oldest
        };
        if next < oldest { Err(ended) } else { Ok(()) }
    }

    /// Leaves a segment of `lineage` at `FETCHED`, checked and durable; gives its name.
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

    /// Or this server would archive it again, should it ever lead.
    fn mark_archived(&self, pgdata: &Path, name: &str) -> Result<()> {
        durable::sync_dir(&pgdata.join("pg_wal"))?;
        let done = pgdata.join(format!("pg_wal/archive_status/{name}.done"));
        Ok(durable::replace(&done, b"", self.pg.site.run_as)?)
    }

    async fn wait_until_replayed(&self, needed: Lsn) -> Result<()> {
        let (mut seen, mut since) = (Lsn::ZERO, Instant::now());
        loop {
            let replayed = self.pg.replayed().await?;
            if replayed >= needed {
                return Ok(());
            }
            if replayed > seen {
                (seen, since) = (replayed, Instant::now());
            } else if since.elapsed() > REPLAY_STILL_LIMIT {
                return Err(Error::ReplayBehind { replayed, needed, limit: REPLAY_STILL_LIMIT });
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
        if self.is_by_archive(params) {
            return self.archived_wal(params, pgdata).await;
        }
        let files = self.sources.query_remote(params.address, FILES).await?;
        RemoteWal::of(files, params.address, params.timeline, form)
    }

    /// Whether the archive is all that can be had of the cluster that ours follows.
    fn is_by_archive(&self, params: CloneParams<'_>) -> bool {
        params.timeline == Timeline(0) && self.sources.access_to(params.address).is_some()
    }

    /// The newest timeline that was opened, of those whose histories follow that of `pgdata` without a gap,
    /// as PostgreSQL looks for them. Where its WAL ends is found by asking for it.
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
            let text = durable::text_if_there(&path)?;
            if text.trim_end().ends_with(history::PROMOTED) {
                lineage = history::parse(timeline, text.as_bytes())?;
            }
            histories.insert(0, (timeline, text));
        }
        histories.retain(|(timeline, _)| *timeline <= lineage.timeline);
        Ok(RemoteWal { lineage, oldest: u64::MAX, newest: u64::MAX, histories })
    }
}

/// What was fetched takes the place of bytes that we may have acknowledged: it must begin with them.
fn continues(pgdata: &Path, form: &WalFormat, own: &WalPosition, name: &str) -> Result<()> {
    let number = form.segment_of(own.end.0);
    let bytes = own.end.0 - form.segment_start(number);
    let ours = pgdata.join("pg_wal").join(file_name(&own.lineage, form, number));
    if bytes == 0 || head(&ours, bytes)? == head(&pgdata.join(FETCHED), bytes)? {
        return Ok(());
    }
    Err(Error::Archive { file: name.to_string(), why: "the file differs from the local WAL".to_string() })
}

fn head(path: &Path, bytes: u64) -> Result<Vec<u8>> {
    let mut head = Vec::new();
    File::open(path).and_then(|f| f.take(bytes).read_to_end(&mut head)).map_err(Error::file("read", path))?;
    Ok(head)
}

fn put(pgdata: &Path, name: &str) -> Result<()> {
    let fetched = pgdata.join(FETCHED);
    fs::rename(&fetched, pgdata.join("pg_wal").join(name)).map_err(Error::file("rename", &fetched))
}
