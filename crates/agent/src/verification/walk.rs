//! Leads the members through their files, one batch of pages at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster::report::Damage;
use cluster::{Lsn, NodeId, Term};
use futures_util::future::{join_all, try_join_all};
use postgres::blocking::off_loop;
use postgres::copy::{DataFiles, Lock, identify};
use serde::de::DeserializeOwned;
use verify::Page;
use verify::commit_status::Finished;
use verify::compare::{self, Blame, Reading, Rereading};
use verify::files::{Directory, Extent, Listing, Sizes, parse_path};
use verify::run::{Batches, Cursor, Run, Scope};

use super::calls::ask;
use crate::base::context::AgentContext;
use crate::rpc::{PeerCall, SLOW_CALL_LIMIT, StorageCall, VerifyCall, call_other_member};

/// Why a step must be repeated, and the standby that has caused it, if any.
pub(super) struct Failure {
    pub standby: Option<NodeId>,
    pub why: String,
}

impl From<postgres::Error> for Failure {
    fn from(why: postgres::Error) -> Self {
        Self { standby: None, why: why.to_string() }
    }
}

pub(super) enum Step {
    /// This many bytes were read on each member.
    Read(u64),
    End,
}

/// Make a new one after a failure.
pub(super) struct Walk {
    context: Arc<AgentContext>,
    term: Term,
    /// The primary comes first.
    members: Vec<NodeId>,
    files: DataFiles,
    directories: BTreeSet<Directory>,
    batches: Batches,
    has_checkpointed: bool,
}

impl Walk {
    pub async fn new(
        context: &Arc<AgentContext>,
        term: Term,
        members: Vec<NodeId>,
        scope: &Scope,
    ) -> Result<Self, Failure> {
        let pgdata = context.local.site().dir.pgdata();
        let files = off_loop(move || DataFiles::open(&pgdata)).await?;
        let (directories, batches) = Default::default();
        let mut walk = Self {
            context: context.clone(),
            term,
            members,
            files,
            directories,
            batches,
            has_checkpointed: false,
        };
        let lists: Vec<Vec<Directory>> = walk.ask_all(&walk.members, VerifyCall::Directories).await?;
        walk.directories =
            lists.into_iter().flatten().filter(|directory| scope.has_directory(directory)).collect();
        Ok(walk)
    }

    /// Makes every member write its shared buffers, so that the disks have the latest changes.
    pub async fn checkpoint(&mut self) -> Result<(), Failure> {
        let call =
            PeerCall::Storage(StorageCall::Restartpoint(self.context.local.pg.checkpoint_position().await?));
        let state = self.context.shared.state();
        let is_current =
            |node: &&NodeId| state.members.get(node).is_some_and(|member| member.tags.delay_s == 0);
        let complete = async |node: &NodeId| {
            let answer = call_other_member::<()>(&self.context, node, &call, SLOW_CALL_LIMIT).await;
            answer.map_err(|why| Failure { standby: Some(node.clone()), why })
        };
        try_join_all(self.members.iter().skip(1).filter(is_current).map(complete)).await?;
        self.has_checkpointed = true;
        Ok(())
    }

    /// Compares the next batch, and advances `run`.
    pub async fn step(&mut self, run: &mut Run) -> Result<Step, Failure> {
        let Some(cursor) =
            run.cursor.clone().or_else(|| self.directories.first().cloned().map(Cursor::start_of))
        else {
            return Ok(Step::End);
        };
        let directory = &cursor.directory;
        if self.batches.is_empty() {
            let call = VerifyCall::List { directory: directory.clone(), from: cursor.file };
            let listings: Vec<Listing> = self.ask_all(&self.members, call).await?;
            self.batches = Batches::new(&run.scope, &cursor, &Sizes::merge(&listings));
        }
        let extents = self.batches.take();
        let pages: u64 = extents.iter().map(|extent| u64::from(extent.count)).sum();
        if pages > 0 {
            run.pages_equal += self.compare(run, directory, &extents).await?;
            run.pages_read += pages;
        }
        match self.batches.position() {
            Some((file, block)) => run.cursor = Some(Cursor { directory: directory.clone(), file, block }),
            None if self.leave_directory(run) => {}
            None => return Ok(Step::End),
        }
        Ok(Step::Read(pages * u64::from(self.files.block_bytes())))
    }

    /// Moves on to the next directory, and returns whether there is one.
    pub fn leave_directory(&mut self, run: &mut Run) -> bool {
        let current = run.cursor.as_ref().map(|cursor| &cursor.directory).or(self.directories.first());
        let Some(next) = self.directories.iter().find(|next| Some(*next) > current) else { return false };
        run.cursor = Some(Cursor::start_of(next.clone()));
        self.batches = Batches::default();
        true
    }

    /// Ends the verdicts on the files of relations that were dropped or rewritten, as by REINDEX.
    pub async fn forget_dropped(&self) -> Result<(), Failure> {
        let all: Vec<Vec<Damage>> = self.ask_all(&self.members, VerifyCall::Damage).await?;
        for path in all.into_iter().flatten().map(|damage| damage.file).collect::<BTreeSet<_>>() {
            if let Some((directory, file)) = parse_path(&path)
                && identify(&self.context.local.pg, &directory, &[file.number], Lock::None).await?.is_empty()
            {
                self.ask_all::<()>(&self.members, VerifyCall::Forget(path)).await?;
            }
        }
        Ok(())
    }

    /// Returns the number of pages that were found equal.
    async fn compare(
        &mut self,
        run: &Run,
        directory: &Directory,
        extents: &[Extent],
    ) -> Result<u64, Failure> {
        let mut readers = self.readers(directory).await?;
        let may_checkpoint = !self.has_checkpointed && run.scope != Scope::Sizes;
        if may_checkpoint && readers.as_ref().is_none_or(|(able, _)| *able != self.members) {
            self.checkpoint().await?;
            readers = self.readers(directory).await?;
        }
        let Some((members, finished)) = readers else { return Ok(0) };
        let call = VerifyCall::Read {
            directory: directory.clone(),
            extents: extents.to_vec(),
            finished,
            after: None,
        };
        let readings: Vec<Reading> = self.ask_all(&members, call).await?;
        let mut offset = 0;
        for extent in extents {
            let range = offset..offset + extent.count as usize;
            offset = range.end;
            let path = || directory.path(extent.file);
            let mut suspects = range.clone().flat_map(|at| compare::blame(&readings, at));
            // The sizes are compared often, so known damage is not examined each time.
            let is_known =
                |blame: Blame| self.has_damage(&members[blame.member], &path(), |one| one.is_certain);
            if suspects.any(|blame| run.scope != Scope::Sizes || !is_known(blame)) {
                let first: Vec<&[Page]> =
                    readings.iter().map(|one| one.pages.get(range.clone()).unwrap_or_default()).collect();
                let is_torn = |(pages, one): (&&[Page], &Reading)| {
                    one.is_young && pages.iter().any(|page| matches!(page, Page::Invalid(_)))
                };
                let may_be_torn = first.iter().zip(&readings).any(is_torn);
                let found = self
                    .examine(run, (directory, *extent), (&members, finished), &first, may_be_torn)
                    .await?;
                // A member has no vote until it has written the page. A known tie causes no more checkpoints.
                let is_new_tie = |(member, damage): (&usize, &Damage)| {
                    !damage.is_certain && !self.has_damage(&members[*member], &damage.file, |_| true)
                };
                if !self.has_checkpointed && found.len() < members.len() && found.iter().any(is_new_tie) {
                    self.checkpoint().await?;
                    return Box::pin(self.compare(run, directory, extents)).await;
                }
                self.record(&members, path(), found).await?;
            }
        }
        Ok(if directory.is_commit_status() { 0 } else { compare::count_equal(&readings) as u64 })
    }

    /// The members that can read `directory` now, and the transactions to compare there.
    async fn readers(&self, directory: &Directory) -> Result<Option<(Vec<NodeId>, Finished)>, Failure> {
        if !directory.is_commit_status() {
            return Ok(Some((self.members.clone(), Finished::default())));
        }
        let answers: Vec<Option<Finished>> = self.ask_all(&self.members, VerifyCall::Finished).await?;
        let Some(Some(on_primary)) = answers.first() else { return Ok(None) };
        let members = self.members.iter().zip(&answers).filter(|(_, answer)| answer.is_some());
        let finished = answers.iter().flatten().fold(*on_primary, |all, one| all.intersection(*one));
        Ok(Some((members.map(|(node, _)| node.clone()).collect(), finished)))
    }

    fn has_damage(&self, node: &NodeId, path: &str, filter: impl Fn(&Damage) -> bool) -> bool {
        let snapshot = self.context.shared.snapshot();
        let copy = snapshot.reports.get(node).and_then(|(report, _)| report.server.as_ref()?.copy.as_ref());
        copy.is_some_and(|copy| copy.damage.iter().any(|damage| damage.file == path && filter(damage)))
    }

    /// Reads a suspect extent again, in an order that rules out a change in progress. Returns the damage by the
    /// index of its member.
    async fn examine(
        &mut self,
        run: &Run,
        (directory, extent): (&Directory, Extent),
        (members, finished): (&[NodeId], Finished),
        first: &[&[Page]],
        may_be_torn: bool,
    ) -> Result<BTreeMap<usize, Damage>, Failure> {
        let mut found = BTreeMap::new();
        let (pg, number) = (self.context.local.pg.clone(), extent.file.number);
        if identify(&pg, directory, &[number], Lock::None).await?.is_empty() {
            return Ok(found);
        }
        if may_be_torn && !self.has_checkpointed {
            self.checkpoint().await?;
        }
        let read = |after: Option<Lsn>| VerifyCall::Read {
            directory: directory.clone(),
            extents: vec![extent],
            finished,
            after,
        };
        let (primary, standbys) = members.split_at(1);
        let mut second: Vec<Reading> = self.ask_all(primary, read(None)).await?;
        second.extend(self.ask_all(standbys, read(Some(pg.flush_wal().await?))).await?);
        let Some(relation) = identify(&pg, directory, &[number], Lock::Share).await?.remove(&number) else {
            return Ok(found);
        };
        let last: Vec<Reading> = self.ask_all(primary, read(None)).await?;
        // A commit that replaces the file reaches the standbys before it is visible here.
        if identify(&pg, directory, &[number], Lock::None).await?.is_empty() {
            return Ok(found);
        }
        // VACUUM may have removed old files of `pg_xact` meanwhile.
        let is_unchanged = self.readers(directory).await?.is_some_and(|(_, now)| now.from == finished.from);
        if !is_unchanged || self.context.shared.state().leadership.term != self.term {
            return Err(Failure {
                standby: None,
                why: "the cluster has changed during the comparison".into(),
            });
        }
        for (at, blame) in (Rereading { first, second: &second, primary_last: &last[0].pages }).confirmed() {
            let damage = Damage {
                file: directory.path(extent.file),
                relation: relation.name.clone(),
                block: Some(self.files.block_number(extent.file, extent.first + at)),
                kind: blame.kind,
                is_certain: blame.is_certain,
                found_ms: run.began_ms,
            };
            let known = found.entry(blame.member).or_insert_with(|| damage.clone());
            if damage.is_certain && !known.is_certain {
                *known = damage;
            }
        }
        Ok(found)
    }

    async fn record(
        &self,
        members: &[NodeId],
        path: String,
        found: BTreeMap<usize, Damage>,
    ) -> Result<(), Failure> {
        if !found.is_empty() && found.values().all(|damage| damage.is_certain) {
            self.ask_all::<()>(members, VerifyCall::Decided(path)).await?;
        }
        for (member, damage) in found {
            self.ask_all::<()>(&members[member..=member], VerifyCall::Record(damage)).await?;
        }
        Ok(())
    }

    async fn ask_all<T: DeserializeOwned>(
        &self,
        members: &[NodeId],
        call: VerifyCall,
    ) -> Result<Vec<T>, Failure> {
        let ask_one = async |node: &NodeId| {
            let standby = Some(node.clone()).filter(|node| *node != self.context.config.name);
            ask(&self.context, node, call.clone()).await.map_err(|why| Failure { standby, why })
        };
        join_all(members.iter().map(ask_one)).await.into_iter().collect()
    }
}
