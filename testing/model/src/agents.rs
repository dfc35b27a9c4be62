//! The steps that agents take on their own servers. They can be arbitrarily late, but their reports are true.
//!
//! A standby's crash is not a separate step: flushed WAL survives, and a stopped standby behaves like one
//! without an upstream (`Server::Idle`). It matters only under the mutation that loses promises.

use crate::bounds::{CutoverKind, Mutation};
use crate::explorer::Explorer;
use crate::log::Log;
use crate::step::Step;
use crate::store::MembershipState;
use crate::world::{NodeIndex, Report, Server, World, walsender};

impl Explorer {
    /// Generates every possible next step of node `i`'s agent, including a crash.
    pub fn agent(&mut self, world: &World, i: NodeIndex) {
        self.recruit(world, i);
        self.resign(world, i);
        self.die(world, i);
        self.promote(world, i);
        self.rebuild(world, i);
        for leader in (0..self.bounds.nodes).filter(|l| *l != i) {
            self.attach(world, leader, i);
        }
    }

    /// The agent promises to reject primaries of older terms, stops replication or its own primary, and then
    /// reports its WAL position.
    fn recruit(&mut self, world: &World, i: NodeIndex) {
        let summary = self.store.summary(world.state);
        let (term, revoking, open, elected) =
            (summary.term, summary.revoking, summary.open, summary.last_elected(i));
        let node = world.nodes[i as usize];
        if matches!(node.server, Server::Following(_)) && node.promise > node.term {
            let mut next = *world;
            next.nodes[i as usize].stop();
            self.push(Step::Cut(i), next);
        }
        // A switchover's target makes its election promise for the next term before that term begins.
        let ahead = open && world.switchovers < self.bounds.switchovers;
        let term = if ahead { term + 1 } else { term };
        if !(revoking || ahead) || node.promise >= term || term > self.bounds.terms {
            return;
        }
        let mut next = *world;
        let it = &mut next.nodes[i as usize];
        let survives = match (self.mutation, it.server) {
            (Some(Mutation::ReportBeforeCut), Server::Following(_)) => true,
            (Some(Mutation::PromotingSurvives), Server::Promoting) => true,
            (_, Server::Idle | Server::Following(_) | Server::Promoting | Server::Primary) => false,
        };
        if !survives {
            it.stop();
        }
        (it.promise, it.resigned) = (term, it.resigned.max(elected));
        it.report(Report { promise: term, resigned: it.resigned, log: it.log });
        next.switchovers += u8::from(ahead);
        self.push(Step::Recruit(i), next);
    }

    /// The primary steps down: its agent kills the server, persists that it has stepped down, and then
    /// reports it.
    fn resign(&mut self, world: &World, i: NodeIndex) {
        let summary = self.store.summary(world.state);
        let elected = summary.last_elected(i);
        let acts = matches!(world.nodes[i as usize].server, Server::Promoting | Server::Primary);
        // Stepping down affects elections only while one of this primary's synchronous replication rules is
        // active.
        let counts = summary.rules.iter().any(|r| r.leader == i);
        if world.nodes[i as usize].resigned >= elected || !(acts || counts) {
            return;
        }
        let mut next = *world;
        let it = &mut next.nodes[i as usize];
        if self.mutation != Some(Mutation::ResignBeforeKill) {
            it.stop();
        }
        it.resigned = elected;
        it.report(Report { promise: 0, resigned: elected, log: it.log });
        self.push(Step::Resign(i), next);
    }

    fn die(&mut self, world: &World, i: NodeIndex) {
        let mut next = *world;
        let it = &mut next.nodes[i as usize];
        let leads = matches!(it.server, Server::Primary | Server::Promoting);
        let forgets = self.mutation == Some(Mutation::PromiseNotDurable) && it.promise > it.attached;
        if world.crashes == self.bounds.crashes || !(leads || forgets) {
            return;
        }
        it.stop();
        if forgets {
            it.promise = it.attached;
        }
        if self.mutation == Some(Mutation::PromotesTwice) {
            it.promoting = 0;
        }
        next.crashes += 1;
        self.push(Step::Die(i), next);
    }

    /// Promotion takes two steps, because the term can end between confirming the election and promoting.
    fn promote(&mut self, world: &World, i: NodeIndex) {
        let summary = self.store.summary(world.state);
        let (term, elected) = (summary.term, summary.leader == i && !summary.revoking && !summary.open);
        let own: Vec<_> = summary.current_term_rules().copied().collect();
        let mut next = *world;
        let it = &mut next.nodes[i as usize];
        let idle = it.server == Server::Idle && it.promise == term && it.promoting < term;
        if elected && idle && it.resigned < term {
            (it.server, it.term, it.promoting) = (Server::Promoting, term, term);
            (it.rule, it.rule_number) = (own[0].rule, own[0].rule_number);
            if let Some(newer) = own.get(1) {
                (it.agreed, it.agreed_sub) = (newer.rule, newer.rule_number);
            }
            self.push(Step::Validate(i), next);
        } else if it.server == Server::Promoting {
            it.server = Server::Primary;
            it.log = it.log.with(it.term, false);
            it.opening = it.log.len();
            next.prove(i, self);
            self.push(Step::Promote(i), next);
        }
    }

    /// A standby starts streaming from a primary, unless it has promised a later term or its timeline history
    /// has diverged.
    fn attach(&mut self, world: &World, leader: NodeIndex, i: NodeIndex) {
        let (to, it) = (world.nodes[leader as usize], world.nodes[i as usize]);
        let Some(term) = to.leads() else { return };
        let free = match it.server {
            Server::Idle => true,
            Server::Following(other) => other != leader,
            Server::Promoting | Server::Primary => false,
        };
        let is_other_version =
            self.bounds.cutover == Some(CutoverKind::Upgrade) && it.log.has_base() != to.log.has_base();
        if !free || is_other_version || it.rebuilding || it.promise > term || !it.log.can_follow(to.log) {
            return;
        }
        let mut next = *world;
        let it = &mut next.nodes[i as usize];
        (it.server, it.term) = (Server::Following(leader), term);
        it.attached = it.attached.max(term);
        if self.mutation != Some(Mutation::AttachKeepsPromise) {
            it.promise = term;
        }
        let log = it.log;
        let rule = next.nodes[leader as usize].rule;
        next.nodes[leader as usize].walsenders[i as usize] = walsender(rule, log);
        self.push(Step::Attach(leader, i), next);
    }

    /// A member requests a re-clone, and discards its data only after the store has accepted the request.
    fn rebuild(&mut self, world: &World, i: NodeIndex) {
        let it = world.nodes[i as usize];
        let acts = matches!(it.server, Server::Promoting | Server::Primary);
        let unasked = self.mutation == Some(Mutation::RebuildUnasked);
        let cloned =
            unasked || self.store.summary(world.state).standing[i as usize] == MembershipState::Clone;
        if world.rebuilds < self.bounds.rebuilds && !acts && it.asked == 0 {
            let mut next = World { rebuilds: world.rebuilds + 1, ..*world };
            next.nodes[i as usize].asked = 1 + it.attached;
            self.push(Step::Ask(i), next);
        }
        for leader in (0..self.bounds.nodes).filter(|l| *l != i) {
            let from = world.nodes[leader as usize];
            let Some(term) = from.leads() else { continue };
            let mut next = *world;
            let node = &mut next.nodes[i as usize];
            if it.rebuilding {
                (node.rebuilding, node.log) = (false, from.log);
                self.push(Step::Rebuilt(leader, i), next);
            } else if cloned && it.asked > 0 && it.promise <= term && !acts {
                node.stop();
                (node.rebuilding, node.log) = (true, Log::default());
                self.push(Step::Rebuild(i), next);
            }
        }
    }
}
