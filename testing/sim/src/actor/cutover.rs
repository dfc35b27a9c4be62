//! Plans a major upgrade or a restore in place, and models the agents' background work for it.

use cluster::command::Change;
use cluster::epoch::{Cutover, CutoverChange, CutoverPlan, CutoverUpdate, Purpose, RestorePlan, UpgradePlan};
use cluster::operation::CutoverStep;
use failover::forecast::ClusterSnapshot;

use crate::base::network::HostIndex;
use crate::base::staging::StagedDirectory;
use crate::base::syntax::ScenarioLine;
use crate::base::wal::Wal;
use crate::world::World;

const PAUSE_LIMIT_MS: u64 = 15_000;

impl World {
    /// The command for `upgrade`, or for `restore-in-place` with `to WRITE`, `back WRITES` or `undo`.
    pub(super) fn plan_cutover(
        &mut self,
        snapshot: ClusterSnapshot<'_>,
        line: &ScenarioLine,
    ) -> Result<Change, String> {
        let purpose = if line.word(0) == "upgrade" {
            Purpose::Upgrade(UpgradePlan::default())
        } else {
            let target = self.repository.targets.len().to_string();
            let wal = self.wal_up_to_target(line).ok_or("the target is not in the repository")?;
            self.repository.targets.push(wal);
            Purpose::Restore(RestorePlan { target, ..RestorePlan::default() })
        };
        let leadership = &snapshot.state.leadership;
        let source = leadership.leader.clone().ok_or("there is no primary")?;
        let partners = failover::cutover::partners(snapshot);
        let plan = Box::new(CutoverPlan { purpose, source, partners, pause_limit_ms: PAUSE_LIMIT_MS });
        Ok(Change::Cutover(CutoverChange::Start { term: leadership.term, plan }))
    }

    fn wal_up_to_target(&self, line: &ScenarioLine) -> Option<Wal> {
        let write = match line.word(1) {
            "undo" => {
                let (sysid, wal) = self.repository.abandoned.clone()?;
                return (sysid == self.truth.sysid).then_some(wal);
            }
            "back" => self.observed.acked.iter().nth_back(line.word(2).parse().ok()?)?,
            _ => self.named.get(line.word(2))?,
        };
        let mut wal = self.hosts[self.open_leader()?.1].server.wal.clone();
        wal.truncate(wal.records.iter().position(|record| record.commits() == Some(*write))? + 1);
        // Commits on timeline 1 precede an upgrade, and their backups need the old version.
        (wal.owner() != cluster::lineage::INITDB_TIMELINE).then_some(wal)
    }

    /// Advances the steps `Prepare` and `Finish`, according to the state that this agent has seen.
    pub(super) fn work_on_cutover(&mut self, at: HostIndex) {
        let state = self.seen_by(at);
        let Some(operation) = state.cutover_operation() else { return };
        let (id, name) = (operation.id, self.hosts[at].name.clone());
        let update = match (operation.cutover_step(), state.cutover.clone()) {
            (Some(CutoverStep::Prepare), Some(cutover)) => self.prepare_cutover(at, &cutover),
            (Some(CutoverStep::Finish), _) if state.is_led_by(&name) => {
                Some(CutoverUpdate::Finished { problem: None })
            }
            _ => None,
        };
        if let Some(update) = update.filter(|_| self.reaches_store(at)) {
            // A refusal means that the step has ended.
            let _ = self.ask(&name, Change::Cutover(CutoverChange::Update { id, update }));
        }
    }

    fn prepare_cutover(&mut self, at: HostIndex, cutover: &Cutover) -> Option<CutoverUpdate> {
        let (host, id, plan) = (&self.hosts[at], cutover.id, &cutover.plan);
        let member =
            host.promises.member.clone().filter(|me| plan.includes(me) && !cutover.ready.contains(me))?;
        let base = host.server.staging.of(id).map(StagedDirectory::point);
        if plan.purpose.is_upgrade() || base.is_some() {
            return Some(CutoverUpdate::Prepared { member, base });
        }
        if host.disk.full {
            return Some(CutoverUpdate::RollBack { why: "no room".into() });
        }
        if host.server.staging.frozen.is_some() {
            return None;
        }
        let staged = if member == plan.source {
            let mut wal = self.repository.target_of(&plan.purpose)?.clone();
            self.next_record += 1;
            wal.switch(cutover.timeline);
            wal.append(self.next_record, None);
            wal.sync();
            StagedDirectory { id, sysid: self.seen_by(at).sysid, wal }
        } else {
            cutover.base.as_ref()?;
            let Some(copy) = self.fetch_staged(at, &plan.source, id) else {
                return Some(CutoverUpdate::RollBack { why: "the restored directory is unavailable".into() });
            };
            copy
        };
        self.hosts[at].server.staging.directory = Some(staged);
        None
    }
}
