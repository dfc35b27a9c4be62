//! Who we stream from, and ending that.

use std::path::Path;
use std::time::{Duration, Instant};

use cluster::{Lineage, Lsn, Term};
use guard::tree;
use os::RunAs;
use os::durable;
use wal::ScanStart;
use wal::control_file::ControlFile;
use wal::timelines;

use crate::config::{Upstream, upstream};
use crate::error::{Error, Result};
use crate::layout::term_of_passfile;
use crate::perform::life::LOOK;
use crate::perform::{Hands, split_address};
use crate::roles::REPLICATION;
use crate::salvage::Stage;

/// Longest that a cut ack path may take to be gone.
pub const CUT_LIMIT: Duration = Duration::from_secs(5);

const SIGHUP: i32 = 1;

impl Hands {
    /// C-5: cuts the ack path for good. The credential goes first, so that a
    /// walreceiver which starts from an older reading of the configuration can't
    /// authenticate; then the settings; then every walreceiver process. On 11 and 12
    /// a standby that had an upstream is stopped for it.
    ///
    /// # Errors
    /// `AckPathStays`, `File`, `Guard`.
    pub async fn cut(&self) -> Result<()> {
        if !self.has_data() {
            return self.remove_credentials(None);
        }
        self.remove_credentials(None)?;
        // Without the credential nothing more comes from the archive; what is under way is waited for.
        drop(self.feeding.lock());
        self.set_upstream(None).await?;
        // A promotion that was broken off left its rule there, which may wait for nobody (I10).
        self.write_names(&self.site.dir, None)?;
        if self.site.guard.status().await?.postmaster.is_none() {
            return Ok(());
        }
        // A server that ended meanwhile acknowledges nothing.
        let _ = self.site.guard.signal(SIGHUP).await;
        let began = Instant::now();
        let mut quiet = 0;
        loop {
            let receivers = self.walreceivers();
            quiet = if receivers.is_empty() { quiet + 1 } else { 0 };
            // Twice in a row: a new one may have been forked between two looks.
            if quiet >= 2 {
                return Ok(());
            }
            for pid in &receivers {
                let _ = nix::sys::signal::kill(
                    nix::unistd::Pid::from_raw(*pid),
                    nix::sys::signal::Signal::SIGTERM,
                );
            }
            if let Some(pid) = receivers.first().filter(|_| began.elapsed() > CUT_LIMIT) {
                return Err(Error::AckPathStays { pid: pid.unsigned_abs(), limit: CUT_LIMIT });
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Puts an upstream (`None`: cut) on disk. A server that reads it only when it starts is stopped
    /// *before* the file changes: so the file always tells what a running one streams from, also
    /// to the successor of an agent that died in between, and asking twice stops nothing.
    pub(super) async fn set_upstream(&self, to: Option<&Upstream>) -> Result<()> {
        let (dir, differences) = (&self.site.dir, self.site.programs.differences);
        if !differences.upstream_reloads && !upstream::is_on_disk(dir, to, differences)? {
            self.stop().await?;
        }
        upstream::write(dir, to, differences, self.site.run_as).map(drop)
    }

    /// Walreceiver processes of our server, by process title: the view is empty
    /// while one is still connecting.
    pub(super) fn walreceivers(&self) -> Vec<i32> {
        self.titled("walreceiver")
    }

    /// Processes of our server with that word in their title.
    pub(super) fn titled(&self, word: &str) -> Vec<i32> {
        let title = |pid: &i32| guard::activity::title(*pid).is_some_and(|title| title.contains(word));
        tree::pids(&self.site.dir.pgdata()).into_iter().filter(title).collect()
    }

    /// Removes the credentials of every term but `keep`.
    pub(super) fn remove_credentials(&self, keep: Option<Term>) -> Result<()> {
        let secrets = self.site.dir.secrets();
        let Ok(entries) = std::fs::read_dir(&secrets) else { return Ok(()) };
        let mut removed = false;
        for entry in entries.flatten() {
            let term = term_of_passfile(&entry.path().display().to_string());
            if term.is_some() && term != keep {
                removed |= durable::remove(&entry.path())?;
            }
        }
        if removed { Ok(durable::sync_dir(&secrets)?) } else { Ok(()) }
    }

    /// Streams from the leader of `term` at `address`; starts the server if it is down.
    ///
    /// # Errors
    /// `StartFailed`, `File`, `Guard`.
    pub async fn follow(&self, term: Term, address: &str) -> Result<()> {
        let (dir, owner) = (&self.site.dir, self.site.run_as);
        if !self.has_data() {
            return Err(Error::StartFailed("there is no data directory".to_string()));
        }
        self.come_with_no_hole(term).await?;
        let (host, port) = split_address(address)?;
        let (password, link_role, transport) = match self.access_to(address) {
            Some(access) => (access.password, Some(access.source.role), access.transport),
            None => (self.site.secrets.shown().replication, None, self.site.transport.clone()),
        };
        let credential = password.passfile_line(link_role.as_deref().unwrap_or(REPLICATION));
        durable::replace_if_other(&dir.passfile(term), credential.as_bytes(), owner)?;
        self.remove_credentials(Some(term))?;
        let (me, delay_s) = (self.me()?, self.config().delay_s);
        let syncs_slots = link_role.is_none() && self.copies_slots().await;
        let up = Upstream { term, host, port, me, link_role, transport, syncs_slots, delay_s };
        self.set_upstream(Some(&up)).await?;
        if self.site.guard.status().await?.postmaster.is_none() {
            return self.start().await;
        }
        // Also when the file says so already: whoever wrote it may have died before it signalled.
        self.site.guard.signal(SIGHUP).await?;
        self.resume_replay().await
    }

    /// Whether our server is to keep copies of the leader's logical slots. One that runs below
    /// `wal_level = logical` is not told to, as early releases of 17 end over it.
    async fn copies_slots(&self) -> bool {
        if !self.config().has_copied_slots(self.site.programs.differences) {
            return false;
        }
        // One that is down, or has just been started, has the level that is configured.
        let Ok(sql) = self.sql().await else { return true };
        sql.value("show its wal_level", "SHOW wal_level").await.is_ok_and(|level| level == "logical")
    }

    /// Before the first connection to the leader of a term: where our log ends within a
    /// record that goes on in a later segment, that is cut off. PostgreSQL would stream
    /// from there on, and acknowledge what it has not got all of.
    async fn come_with_no_hole(&self, term: Term) -> Result<()> {
        let known = upstream::term_on_disk(&self.site.dir, self.site.programs.differences)?;
        if known == Some(term) {
            return Ok(());
        }
        if known.is_some() {
            // Of a term from which nobody recruited us: it must not go on while we look.
            self.cut().await?;
        }
        if !self.leads_behind_a_hole().await {
            return Ok(());
        }
        self.stop_and_cut_off().await?;
        if self.leads_behind_a_hole().await {
            return Err(Error::StartFailed("its log ends within a record that can't be cut off".to_string()));
        }
        Ok(())
    }

    async fn leads_behind_a_hole(&self) -> bool {
        let replayed = self.replayed_at_least().await;
        let (pgdata, from) = (self.site.dir.pgdata(), self.scan_start(replayed));
        let looked = crate::blocking::off_loop(move || {
            let look = |from| wal::unfinished::leads_behind_a_hole(&pgdata, from);
            Ok(look(from).or_else(|_| look(ScanStart::Redo))?)
        });
        looked.await.unwrap_or_else(|why| {
            // A rewound directory, say, ends before the point at which it is consistent.
            tracing::info!(%why, "whether the log ends within a record can't be told");
            false
        })
    }

    /// A server whose replay is paused looks at its settings no more (finding 1),
    /// so it would never come to the new leader: a pause ends with its term.
    async fn resume_replay(&self) -> Result<()> {
        // One that takes no connections yet has just started, and pauses do not survive that.
        let Ok(sql) = self.sql().await else { return Ok(()) };
        if sql.value("tell whether replay is paused", "SELECT pg_is_wal_replay_paused()").await? == "t" {
            tracing::warn!("replay was paused by hand and is resumed, to follow the new leader");
            sql.rows("resume replay", "SELECT pg_wal_replay_resume()").await?;
        }
        Ok(())
    }

    /// Stops the server for a new leader that it can't come to, and cuts off what it
    /// would wait for: the record that its old leader never finished. The next start forgets
    /// the timelines of which it has no record.
    ///
    /// # Errors
    /// `Guard`, `File`.
    pub async fn stop_and_cut_off(&self) -> Result<()> {
        self.stop().await?;
        let pgdata = self.site.dir.pgdata();
        let keep = self.site.dir.dir().join("lost").join("unfinished");
        let held = self.cutting.clone().lock_owned().await;
        let cut = crate::blocking::off_loop(move || {
            let _held = held;
            if tree::is_alive(&pgdata) {
                return Err(Error::Orphans { count: tree::pids(&pgdata).len(), pgdata });
            }
            Ok(wal::unfinished::cut_off(&pgdata, &keep)?)
        });
        match cut.await {
            Ok(true) => tracing::warn!("what followed the last whole record was cut off"),
            Ok(false) => {}
            // The server itself judges what is there.
            Err(why) => tracing::warn!(%why, "what follows the last whole record could not be cut off"),
        }
        Ok(())
    }

    /// Puts WAL that was fetched into its place, up to `to` on `lineage`. Also where nobody
    /// waits for it any more, nothing starts or replaces the directory meanwhile.
    ///
    /// # Errors
    /// As `Stage::finish`.
    pub async fn put_in_place(&self, stage: Stage, lineage: Lineage, to: Lsn) -> Result<()> {
        let held = self.cutting.clone().lock_owned().await;
        let put = crate::blocking::off_loop(move || {
            let _held = held;
            stage.finish(&lineage, to)
        });
        let put = put.await;
        // Also after a failure: part of it may be there.
        self.forget_still();
        put
    }

    /// Prepares `pg_wal` for a start: PostgreSQL must find exactly the timeline on which the log
    /// ends to be the latest. The server must be down.
    pub(super) async fn settle_timelines(&self) -> Result<()> {
        let (pgdata, owner) = (self.site.dir.pgdata(), self.site.run_as);
        let scan = self.wal_end_from(None).await;
        crate::blocking::off_loop(move || {
            let pg_wal = pgdata.join("pg_wal");
            let settled = scan.and_then(|scan| keep_only(&pgdata, &scan.lineage, owner));
            timelines::remove_dangling(&pg_wal)?;
            settled
        })
        .await
    }
}

/// Completes the histories of `lineage`, and removes those of newer timelines.
fn keep_only(pgdata: &Path, lineage: &Lineage, owner: RunAs) -> Result<()> {
    let (control, pg_wal) = (ControlFile::read(pgdata)?, pgdata.join("pg_wal"));
    timelines::complete(&pg_wal, lineage, lineage.timeline, owner)?;
    if !timelines::has_strays(&pg_wal, lineage.timeline)? {
        return Ok(());
    }
    wal::half_streamed::set_aside(pgdata)?;
    let newest = lineage.timeline.max(control.timeline).max(control.min_recovery_timeline);
    let removed = timelines::forget_newer(&pg_wal, newest)?;
    tracing::warn!(removed, "removed the history files of timelines of which the WAL has no record");
    Ok(())
}
