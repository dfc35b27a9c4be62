//! The tasks of a major upgrade or a restore in place, as `CutoverTask` specifies them.

use cluster::MemberId;
use cluster::epoch::CutoverTask;
use cluster::report::ServerState;
use failover::ActionOutcome;

use super::{POLL_INTERVAL, StepResult, done, failed};
use crate::base::clock::{Micros, ms};
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::base::server::SyncStandbyNames;
use crate::base::staging::{StagedDirectory, Staging};
use crate::base::wal::{Record, Wal};
use crate::state::host::Host;
use crate::world::World;

/// How long `Freeze` lets a standby replay.
const REPLAY_LIMIT: Micros = ms(500);

/// The name of a task in injection points and coverage marks.
pub(super) fn name_of(task: &CutoverTask) -> &'static str {
    match task {
        CutoverTask::Archive => "archive",
        CutoverTask::Freeze => "freeze",
        CutoverTask::Convert => "convert",
        CutoverTask::Receive { .. } => "receive",
        CutoverTask::Install => "install",
        CutoverTask::Thaw => "thaw",
        CutoverTask::Retract => "retract",
        CutoverTask::Uninstall => "uninstall",
    }
}

/// Makes `new` the data directory, and returns the former one under the same ID.
fn exchange(host: &mut Host, new: StagedDirectory) -> StagedDirectory {
    let server = &mut host.server;
    let old = StagedDirectory {
        id: new.id,
        sysid: std::mem::replace(&mut server.sysid, new.sysid),
        wal: std::mem::replace(&mut server.wal, new.wal),
    };
    (server.replayed, server.checkpointed) = (server.wal.flushed, server.wal.lineage.timeline);
    (server.names, server.upstream, server.credential) = (SyncStandbyNames::Placeholder, None, None);
    (host.promises.sysid, host.ghost.acked) = (server.sysid, None);
    old
}

impl World {
    pub(super) fn cutover_task(
        &mut self,
        at: HostIndex,
        step: u8,
        waited: Micros,
        id: u64,
        task: &CutoverTask,
    ) -> StepResult {
        let host = &self.hosts[at];
        let is_frozen = host.server.staging.frozen == Some(id);
        match task {
            CutoverTask::Archive if step == 0 => StepResult::Step(self.random_duration(ms(50), ms(400))),
            CutoverTask::Archive => {
                self.repository.abandoned = Some((host.server.sysid, host.server.wal.clone()));
                done()
            }
            CutoverTask::Freeze => self.freeze_directory(at, step, waited, id),
            CutoverTask::Install | CutoverTask::Uninstall | CutoverTask::Thaw if !is_frozen => done(),
            CutoverTask::Retract => self.retract(at, step, id),
            CutoverTask::Uninstall => self.end_retraction(at, step, true),
            CutoverTask::Thaw if host.server.staging.retracted().is_some() => {
                self.end_retraction(at, step, false)
            }
            CutoverTask::Thaw => self.thaw_directory(at, step),
            _ if !is_frozen => failed("the directory is not frozen", false),
            _ if host.disk.full => failed("no room", false),
            CutoverTask::Convert => self.convert(at, step, id),
            CutoverTask::Receive { from } => self.receive_catalogs(at, step, id, from),
            CutoverTask::Install => self.install(at, step, id),
        }
    }

    fn freeze_directory(&mut self, at: HostIndex, step: u8, waited: Micros, id: u64) -> StepResult {
        let server = &self.hosts[at].server;
        match step {
            0 if server.runs() && server.replayed < server.wal.records.len() && waited < REPLAY_LIMIT => {
                StepResult::Again(POLL_INTERVAL)
            }
            0 => StepResult::Step(self.random_duration(ms(10), ms(100))),
            1 => {
                self.kill_server(at);
                self.hosts[at].server.wal.sync();
                if self.hosts[at].server.staging.of(id).is_none() && !self.can_link(at, id) {
                    return failed("the directory is neither staged nor at the last checkpoint", false);
                }
                self.hosts[at].server.staging.frozen = Some(id);
                StepResult::Step(self.fsync(at))
            }
            _ => done(),
        }
    }

    /// Whether the cutover `id` is an upgrade, and the data files are those of the old primary's last checkpoint.
    fn can_link(&self, at: HostIndex, id: u64) -> bool {
        let (state, server) = (self.seen_by(at), &self.hosts[at].server);
        let running = state.cutover.iter().filter_map(|c| Some((c.id, &c.plan, c.previous.as_ref()?)));
        running.chain(state.epoch().map(|e| (e.id, &e.plan, &e.previous))).any(|(of, plan, previous)| {
            let has_replayed =
                Wal::lsn(server.replayed) == previous.end || self.has_mutation(Env::LinkUnchecked);
            let has_history =
                (server.sysid, server.wal.owner()) == (previous.sysid, previous.lineage.timeline);
            of == id && plan.purpose.is_upgrade() && has_history && has_replayed
        })
    }

    fn convert(&mut self, at: HostIndex, step: u8, id: u64) -> StepResult {
        let server = &mut self.hosts[at].server;
        if let Some(staged) = server.staging.of(id) {
            return StepResult::Done(Ok(ActionOutcome::Converted(staged.point())));
        }
        if step > 0 {
            server.staging.directory =
                Some(StagedDirectory::upgraded(id, server.wal.records.iter().copied()));
            return StepResult::Step(self.fsync(at));
        }
        if std::mem::replace(&mut server.staging.is_converting, true) {
            return failed("pg_upgrade was interrupted", false);
        }
        // `pg_upgrade` starts the old server, which writes WAL that no standby receives.
        self.next_record += 1;
        server.wal.append(self.next_record, None);
        server.wal.sync();
        server.replayed = server.wal.flushed;
        let slowness = std::mem::take(&mut server.backlog.copy);
        StepResult::Step(self.random_duration(ms(300), ms(2500)) + slowness)
    }

    fn receive_catalogs(&mut self, at: HostIndex, step: u8, id: u64, from: &MemberId) -> StepResult {
        if step == 0 && self.has_mutation(Env::StagedAgain) {
            self.hosts[at].server.staging.directory = None;
        }
        let server = &self.hosts[at].server;
        if server.staging.of(id).is_some() {
            return done();
        }
        if step == 0 {
            return StepResult::Step(self.random_duration(ms(50), ms(500)));
        }
        let Some(theirs) = self.fetch_staged(at, from, id) else {
            return failed("the catalogs are unavailable", false);
        };
        // Only the last record is transferred. Changes that this standby has not replayed are silently missing.
        let last = *theirs.wal.records.last().expect("a staged directory has a checkpoint");
        let own = server.wal.records.iter().take(server.replayed).copied();
        let linked =
            own.chain(std::iter::repeat(Record { id: 0, ..last })).take(theirs.wal.records.len() - 1);
        self.hosts[at].server.staging.directory = Some(StagedDirectory::upgraded(id, linked.chain([last])));
        StepResult::Step(self.fsync(at))
    }

    /// The directory that `from` has staged, if the host `at` can reach its agent.
    pub(crate) fn fetch_staged(&self, at: HostIndex, from: &MemberId, id: u64) -> Option<StagedDirectory> {
        let from = *self.host_indexes.get(&from.node)?;
        let is_reachable = self.network.both(at, from) && self.hosts[from].is_awake();
        self.hosts[from].server.staging.of(id).filter(|_| is_reachable).cloned()
    }

    fn install(&mut self, at: HostIndex, step: u8, id: u64) -> StepResult {
        let host = &mut self.hosts[at];
        let server = &mut host.server;
        let Some(staged) = server.staging.of(id).cloned() else { return failed("nothing is staged", false) };
        if step == 0 {
            server.staging.is_installing = true;
        } else {
            let (directory, kept) = (server.staging.directory.take(), server.staging.replaced.take());
            let old = exchange(host, staged.clone());
            let replaced =
                if old.sysid == staged.sysid { kept.filter(|kept| kept.id == id) } else { Some(old) };
            host.server.staging = Staging { directory, replaced, ..Staging::default() };
        }
        StepResult::Step(self.random_duration(ms(2), ms(30)) + self.fsync(at))
    }

    fn retract(&mut self, at: HostIndex, step: u8, attempt: u64) -> StepResult {
        match step {
            0 => self.kill_server(at),
            1 => {
                let Some(id) = self.seen_by(at).epoch().map(|epoch| epoch.id) else {
                    return failed("that step has ended", false);
                };
                let host = &mut self.hosts[at];
                let (staging, records) = (&mut host.server.staging, &host.server.wal.records);
                let is_untouched = |base: &StagedDirectory| {
                    let has_old = staging.replaced.as_ref().is_some_and(|old| old.id == id);
                    staging.frozen.is_some() || (has_old && base.wal.records == *records)
                };
                if host.disk.full || !staging.of(id).is_some_and(is_untouched) {
                    return failed("the directory has changed, or the disk is full", false);
                }
                (staging.frozen, staging.retraction) = (Some(attempt), Some(attempt));
            }
            _ => return done(),
        }
        StepResult::Step(self.random_duration(ms(2), ms(30)) + self.fsync(at))
    }

    fn end_retraction(&mut self, at: HostIndex, step: u8, is_withdrawn: bool) -> StepResult {
        let host = &mut self.hosts[at];
        let Some(id) = host.server.staging.retracted().map(|base| base.id) else { return done() };
        if step > 0 {
            if is_withdrawn {
                if let Some(old) = host.server.staging.replaced.take().filter(|old| old.id == id) {
                    exchange(host, old);
                }
                host.server.staging = Staging::default();
            }
            host.server.staging.frozen = Some(id);
        }
        StepResult::Step(self.random_duration(ms(2), ms(30)) + self.fsync(at))
    }

    fn thaw_directory(&mut self, at: HostIndex, step: u8) -> StepResult {
        let host = &mut self.hosts[at];
        let server = &mut host.server;
        if step > 0 && std::mem::take(&mut server.staging).is_installing {
            (server.state, server.sysid, server.wal, server.replayed) =
                (ServerState::Empty, 0, Wal::default(), 0);
            host.ghost.acked = None;
        }
        StepResult::Step(self.random_duration(ms(2), ms(30)) + self.fsync(at))
    }
}
