//! The steps of one major upgrade or restore in place. The store can roll it back at any time before the epoch.

use cluster::operation::CutoverStep;

use crate::bounds::{CutoverKind, Mutation};
use crate::explorer::Explorer;
use crate::log::Log;
use crate::step::Step;
use crate::store::{CutoverRequest, MembershipState, StoreRequest};
use crate::world::{InFlightCommands, NodeIndex, World};

impl Explorer {
    pub fn cutover(&mut self, world: &World) {
        let Some(kind) = self.bounds.cutover else { return };
        let summary = self.store.summary(world.state);
        let (term, source, step) = (summary.term, summary.leader, summary.cutover_step);
        let primary = world.nodes[source as usize];
        if world.base == Log::default() && primary.leads() == Some(term) && term < self.bounds.terms {
            // An upgrade has no target, and gets its base at the shutdown.
            let last_target = if kind == CutoverKind::Restore { primary.log.len() } else { 1 };
            for base in (1..=last_target).map(|target| primary.log.prefix(target).staged()) {
                for partners in (1..1 << self.bounds.nodes).filter(|set| set >> source & 1 == 0) {
                    self.submit(&World { base, ..*world }, CutoverRequest::Start { partners });
                }
            }
        }
        if step == Some(CutoverStep::Stop) && primary.resigned == term {
            let base = if kind == CutoverKind::Upgrade { primary.log.staged() } else { world.base };
            self.submit(&World { base, ..*world }, CutoverRequest::Stopped(primary.log));
        }
        self.submit(world, CutoverRequest::RollBack);
        for i in 0..self.bounds.nodes {
            self.cutover_task(world, i, kind);
        }
    }

    fn cutover_task(&mut self, world: &World, i: NodeIndex, kind: CutoverKind) {
        let summary = self.store.summary(world.state);
        let stages = summary.cutover_step == Some(CutoverStep::Stage) && summary.participants >> i & 1 == 1;
        let mut next = *world;
        let node = &mut next.nodes[i as usize];
        node.frozen = !node.frozen;
        if node.frozen {
            let is_checked = kind == CutoverKind::Upgrade && self.mutation != Some(Mutation::LinkUnchecked);
            if stages && (!is_checked || node.log.staged() == world.base) {
                node.stop();
                self.push(Step::Freeze(i), next);
            }
        } else if let Some(epoch) = summary.epoch {
            (node.log, node.promise) = (summary.next_log(world, i), node.promise.max(epoch));
            self.push(Step::Install(i), next);
        } else {
            self.submit(world, CutoverRequest::Staged(i, world.base));
            if !stages || self.mutation == Some(Mutation::ThawsEarly) {
                self.push(Step::Thaw(i), next);
            }
        }
    }

    fn submit(&mut self, world: &World, request: CutoverRequest) {
        let Some(state) = self.store.apply(world.state, StoreRequest::Cutover(request)) else { return };
        let (summary, mut next) = (self.store.summary(state), World { state, ..*world });
        if summary.epoch.is_some() {
            next.sent = InFlightCommands::default();
            // The members that staged nothing may be rebuilt without a request of their own.
            for (node, standing) in next.nodes.iter_mut().zip(summary.standing) {
                node.asked = node.asked.max(u8::from(standing == MembershipState::Clone));
            }
        }
        self.push(Step::Cutover(request), next);
    }
}
