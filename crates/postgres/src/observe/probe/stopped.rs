//! Reports on a server that the guard does not run.

use cluster::Lsn;
use cluster::report::{ServerReport, ServerState};
use guard::tree;
use os::durable;
use wal::control_file::{ControlFile, DbState};
use wal::{WalPosition, commits};

use crate::blocking::off_loop;
use crate::error::Result;
use crate::instance::{Frozen, StoppedEnd};
use crate::observe::probe::{ProbeResult, Prober, failed_probe};

impl Prober {
    /// Identifies the local data by its files. A probe cannot do that while the server is starting or stopping.
    pub async fn identify_data(&self) -> Result<ServerReport> {
        let sysid = ControlFile::read(&self.pg.site.dir.pgdata())?.sysid;
        let WalPosition { lineage, end, .. } = self.parts.scanner.wal_end().await?;
        Ok(ServerReport { state: ServerState::Down, sysid, lineage, end, ..ServerReport::default() })
    }

    /// Reports on a stopped server from its files. The WAL is scanned only once until the next start.
    pub(super) async fn probe_stopped(&self) -> ProbeResult {
        match Frozen::read(&self.pg.site.dir) {
            Ok(None) => {}
            Ok(Some(Frozen { id, at, retraction })) => {
                let (id, at) =
                    retraction.map_or((id, at), |retraction| (retraction.attempt, retraction.base));
                let (state, sysid, lineage, end) = (ServerState::Down, at.sysid, at.lineage, at.end);
                let server = ServerReport {
                    state,
                    sysid,
                    lineage,
                    end,
                    replay: end,
                    frozen: Some(id),
                    ..ServerReport::default()
                };
                return ProbeResult { server, ..ProbeResult::default() };
            }
            Err(why) => return failed_probe(ServerState::Down, 0, why.to_string()),
        }
        if !self.pg.has_data() {
            return failed_probe(ServerState::Empty, 0, String::new());
        }
        let pgdata = self.pg.site.dir.pgdata();
        let control = off_loop(move || Ok(ControlFile::read(&pgdata).ok())).await.ok().flatten();
        if let Some(server) = control.as_ref().and_then(|control| self.unsupervised_primary(control)) {
            return ProbeResult { server, ..ProbeResult::default() };
        }
        let sysid = control.as_ref().map_or(0, |control| control.sysid);
        // A base backup has the control file of its source.
        let is_backup = self.pg.site.dir.pgdata().join("backup_label").exists();
        let left_recovery =
            |control: &ControlFile| matches!(control.state, DbState::InProduction | DbState::ShutDown);
        let ran_as_primary = !is_backup && control.as_ref().is_some_and(left_recovery);
        let stopped = self.stopped_end(control).await;
        // A version mismatch needs an operator: the directory must be neither started nor re-cloned.
        let unfit = self.pg.check_version().err().map(|e| e.to_string());
        let mut probe = failed_probe(ServerState::Down, 0, unfit.clone().unwrap_or_default());
        probe.server.unfit = unfit.is_some();
        (probe.server.sysid, probe.server.ran_as_primary) = (sysid, ran_as_primary);
        if let Some(StoppedEnd { position: end, timeline_has_no_commits, .. }) = stopped {
            probe.server.timeline_has_no_commits = timeline_has_no_commits;
            (probe.server.lineage, probe.server.end, probe.server.replay) = (end.lineage, end.end, end.end);
        }
        probe
    }

    /// Reports a server that an operator has started, if it accepts writes.
    fn unsupervised_primary(&self, control: &ControlFile) -> Option<ServerReport> {
        if control.state != DbState::InProduction || !self.pg.pid_file_says_ready() {
            return None;
        }
        let pgdata = self.pg.site.dir.pgdata();
        let pid_file = durable::text_if_exists(&pgdata.join("postmaster.pid")).ok()?;
        let pid: i32 = pid_file.lines().next()?.parse().ok()?;
        let postmaster_pid = pid.unsigned_abs();
        // A server that was just fenced takes some time to exit.
        let is_fenced = self.parts.last_seen.report().postmaster_pid == postmaster_pid;
        if is_fenced || tree::state_of(pid).is_none() || !tree::pids(&pgdata).contains(&pid) {
            return None;
        }
        let (state, sysid, lineage) = (ServerState::Primary, control.sysid, self.pg.lineage());
        Some(ServerReport { state, sysid, lineage, postmaster_pid, ..ServerReport::default() })
    }

    async fn stopped_end(&self, control: Option<ControlFile>) -> Option<StoppedEnd> {
        let scanner = &self.parts.scanner;
        if let Some(known) = scanner.cached_stopped_end().filter(|known| known.control == control) {
            return Some(known);
        }
        self.parts.failures.look_for_panic().await;
        let position = scanner.wal_end().await.ok()?;
        let (pgdata, scan) = (self.pg.site.dir.pgdata(), position.clone());
        let switch = scan.lineage.ancestors.last().map_or(Lsn::ZERO, |branch| branch.end);
        let has_commits = off_loop(move || Ok(commits::may_exist(&pgdata, &scan.lineage, switch, scan.end)));
        let timeline_has_no_commits = matches!(has_commits.await, Ok(false)) && scanner.damage().is_none();
        let found = StoppedEnd { position, timeline_has_no_commits, control };
        scanner.cache_stopped_end(found.clone());
        Some(found)
    }
}
