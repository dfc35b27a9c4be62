//! Actions that attach a standby to the primary: follow, rewind, clone and fast-forward.

use cluster::command::Change;
use cluster::election_state::RebuildMethod;
use cluster::report::ServerState;
use cluster::state::FETCH_LEVEL;
use cluster::{Lsn, MemberId, Term};
use failover::ActionOutcome;

use super::{POLL_INTERVAL, StepResult, done, failed};
use crate::actor::store::SUBMIT_LIMIT;
use crate::base::clock::{Micros, ms};
use crate::base::mutation::Env;
use crate::base::network::HostIndex;
use crate::base::server::{Obstacle, Process, SyncStandbyNames};
use crate::base::wal::Wal;
use crate::state::history::ObservedEvent;
use crate::world::World;

impl World {
    /// Starts streaming from `leader`. First records `term` on disk as this member's promise and as the term
    /// whose primary it follows.
    pub(super) fn follow(
        &mut self,
        at: HostIndex,
        step: u8,
        term: Term,
        leader: &MemberId,
        restart: bool,
    ) -> StepResult {
        match step {
            0 => {
                if restart {
                    self.kill_server(at);
                    // While the server is down, discard an incomplete last record and the history files of
                    // timelines without records.
                    let wal = &mut self.hosts[at].server.wal;
                    wal.torn = false;
                    wal.lineage = wal.log_lineage();
                }
                if self.hosts[at].promises.promise > term {
                    return failed("a later term is promised", false);
                }
                StepResult::Step(self.fsync(at))
            }
            1 => {
                let v = &mut self.hosts[at].promises;
                if v.promise > term {
                    return failed("a later term is promised", false);
                }
                v.promise = v.promise.max(term);
                v.attached = v.attached.max(term);
                StepResult::Step(self.random_duration(ms(1), ms(6)))
            }
            2 => {
                let Some(up) = self.host_indexes.get(&leader.node).copied() else {
                    return failed("its leader has no address", false);
                };
                let s = &mut self.hosts[at].server;
                if s.state == ServerState::Empty {
                    return failed("there is no data directory", true);
                }
                let is_repeated = s.credential == Some(term);
                (s.credential, s.upstream) = (Some(term), Some((up, term)));
                if self.hosts[at].server.runs() {
                    self.sighup(at);
                    self.replay(at);
                    if is_repeated && self.finds_wal_missing(at, up) {
                        return StepResult::Done(Ok(ActionOutcome::WalMissing));
                    }
                    return done();
                }
                StepResult::Step(0)
            }
            _ => self.start(at, step > 3),
        }
    }

    fn finds_wal_missing(&self, at: HostIndex, up: HostIndex) -> bool {
        self.hosts[at].server.has_any(&[Obstacle::Gap])
            && self.hosts[up].server.works(Process::Postmaster)
            && self.network.connects(at, up)
    }

    pub(super) fn check_clone(&self, at: HostIndex, leader: &MemberId) -> StepResult {
        let host = &self.hosts[at];
        let reached = self.host_indexes.get(&leader.node).is_some_and(|up| self.network.connects(at, *up));
        let obstructed = host.disk.full || host.server.has_any(&[Obstacle::Directory, Obstacle::Login]);
        if reached && !obstructed { done() } else { failed("a clone cannot begin", false) }
    }

    /// Rewinds or re-clones. The `rebuilding` flag is flushed before the data directory changes.
    pub(super) fn rebuild(
        &mut self,
        at: HostIndex,
        step: u8,
        leader: &MemberId,
        how: RebuildMethod,
    ) -> StepResult {
        let Some(up) = self.host_indexes.get(&leader.node).copied().filter(|up| *up != at) else {
            return failed("its leader has no address", false);
        };
        let source = &self.hosts[up];
        let there = source.server.is_primary()
            && source.up
            && !source.paused
            && source.server.works(Process::Postmaster)
            && self.network.connects(at, up);
        let begun = step > 1;
        if !there {
            // An interrupted rewind leaves the data directory unusable.
            return failed("the source is gone", begun && how == RebuildMethod::Rewind);
        }
        if self.hosts[at].disk.full {
            return failed("no room", false);
        }
        let obstructed =
            self.hosts[at].server.has_any(&[Obstacle::Directory, Obstacle::Login, Obstacle::Copy]);
        match step {
            0 => StepResult::Step(self.fsync(at)),
            3 if obstructed && how == RebuildMethod::Clone => {
                // The old directory is intact.
                self.hosts[at].promises.rebuilding = None;
                failed("the base backup failed", false)
            }
            1 => {
                self.hosts[at].promises.rebuilding = Some(how);
                let generation = self.hosts[at].agent.generation;
                self.deliver_election_state(at, generation);
                StepResult::Step(0)
            }
            2 => {
                self.kill_server(at);
                let (low, high) =
                    if how == RebuildMethod::Clone { (ms(500), ms(2500)) } else { (ms(200), ms(900)) };
                StepResult::Step(self.random_duration(low, high) + self.hosts[at].server.backlog.copy)
            }
            3 => {
                self.copy(at, up, how);
                StepResult::Step(self.fsync(at))
            }
            _ => {
                self.hosts[at].promises.rebuilding = None;
                self.hosts[at].promises.sysid = self.hosts[at].server.sysid;
                done()
            }
        }
    }

    fn copy(&mut self, at: HostIndex, up: HostIndex, how: RebuildMethod) {
        let source = &self.hosts[up].server;
        let (wal, sysid, checkpointed) = (source.wal.clone(), source.sysid, source.checkpointed);
        let s = &mut self.hosts[at].server;
        // `pg_rewind` reads the timeline from the source's control file. Until the first checkpoint after a
        // promotion, that is the old timeline, so it wrongly finds nothing to rewind.
        let blind = how == RebuildMethod::Rewind && checkpointed == s.wal.lineage.timeline;
        let is_idle = how == RebuildMethod::Rewind && s.obstacles.contains(&Obstacle::Rewind);
        if !blind && !is_idle {
            s.wal.written = None;
            s.wal.records = wal.records;
            s.wal.records.truncate(wal.flushed);
            s.wal.lineage = wal.lineage;
            (s.wal.torn, s.wal.half_streamed) = (false, None);
            s.wal.sync();
            s.replayed = s.wal.records.len();
        }
        (s.sysid, s.backlog.copy, s.backlog.redo) = (sysid, 0, 0);
        if how == RebuildMethod::Clone {
            s.obstacles.clear();
            (s.staging.directory, s.staging.replaced) = (None, None);
        }
        (s.checkpointed, s.recovery_failed) = (checkpointed, false);
        s.state = ServerState::Down;
        (s.names, s.upstream, s.credential) = (SyncStandbyNames::Placeholder, None, None);
        s.signal_file = true;
        self.hosts[at].ghost.acked = None;
        if !is_idle {
            self.check_invariants(&ObservedEvent::Rebuilt { at, from: up });
        }
    }

    /// Copies the missing WAL from `holder`, if the local WAL is a prefix of it, and reports the new
    /// position.
    pub(super) fn fast_forward(
        &mut self,
        at: HostIndex,
        step: u8,
        waited: Micros,
        term: Term,
        holder: &MemberId,
        to: Lsn,
    ) -> StepResult {
        let Some(from) = self.host_indexes.get(&holder.node).copied() else {
            return failed("the holder has no address", false);
        };
        if !self.network.both(at, from) || !self.hosts[from].is_awake() {
            return failed("the holder can't be reached", false);
        }
        if step == 0 {
            return StepResult::Step(self.random_duration(ms(20), ms(300)) + self.fsync(at));
        }
        let announces = self.seen_by(at).level >= FETCH_LEVEL && !self.has_mutation(Env::FetchUnannounced);
        let node = self.hosts[at].name.clone();
        if announces && step == 1 {
            if !self.reaches_store(at) {
                return failed("the store did not answer in time", false);
            }
            return match self.ask(&node, Change::Fetched { term, node: node.clone(), to: Some(to) }) {
                Ok(()) => StepResult::Step(self.random_duration(ms(2), ms(50))),
                Err(refused) => failed(&refused.to_string(), false),
            };
        }
        // A Raft group commits the announcement later, if at all.
        if announces && self.truth.leadership.fetched.get(&node) != Some(&to) {
            if waited < SUBMIT_LIMIT {
                return StepResult::Again(POLL_INTERVAL);
            }
            return failed("the store did not answer in time", false);
        }
        let mut theirs = self.hosts[from].server.wal.clone();
        if theirs.end() < to {
            return failed("the holder's log ends early", false);
        }
        theirs.truncate(Wal::count(to));
        let host = &mut self.hosts[at];
        if !host.server.wal.is_prefix_of(&theirs) {
            return failed("the holder's log does not go on where ours ends", false);
        }
        let wal = &mut host.server.wal;
        wal.repair_from(&theirs);
        if wal.is_prefix_of(&theirs) && wal.end() < theirs.end() {
            wal.records.clone_from(&theirs.records);
            (wal.lineage, wal.written) = (theirs.log_lineage(), None);
        }
        (wal.torn, wal.half_streamed) = (false, None);
        wal.sync();
        self.replay(at);
        StepResult::Done(Ok(failover::ActionOutcome::Recruited(self.hosts[at].position(term))))
    }
}
