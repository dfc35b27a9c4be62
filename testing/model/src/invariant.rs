//! What must hold in every state, named as in docs/internals/protocol.md, section 5.

use crate::bounds::NODES_MAX;
use crate::explorer::Explorer;
use crate::store::Summary;
use crate::world::{BallotReports, Node, NodeIndex, PackedSyncRule, Report, Server, World};

/// An invariant that was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// I1: whoever leads has every acknowledged write of the terms before.
    AckDurable,
    /// I2: at most one server can acknowledge.
    OneAcker,
    /// I3: whoever leads or promotes in a term was elected in it, and promotes once.
    TermLeader,
    /// I4: a walsender that counts has a rule that is active; and nobody is waited for only where
    /// that rule is.
    Intersect,
    /// I7: a timeline is left and begun at one place on every disk, and given out once.
    TliUnique,
    /// I11: a standby that streams has the beginning of its leader's log.
    Lineage,
    /// When everybody has spoken, one more term can be given a leader.
    Electable,
}

/// Whether an invariant holds in a world with this agreed state.
type InvariantCheck = fn(&World, &Summary) -> bool;

impl Explorer {
    /// The first invariant that `world` breaks.
    pub(crate) fn broken(&mut self, world: &World) -> Option<Invariant> {
        let summary = self.store.summary(world.state);
        let invariants: [(Invariant, InvariantCheck); 6] = [
            (Invariant::AckDurable, ack_durable),
            (Invariant::OneAcker, one_acker),
            (Invariant::TermLeader, term_leader),
            (Invariant::Intersect, intersect),
            (Invariant::TliUnique, tli_unique),
            (Invariant::Lineage, lineage),
        ];
        if let Some((invariant, _)) = invariants.iter().find(|(_, holds)| !holds(world, summary)) {
            return Some(*invariant);
        }
        (self.bounds.liveness && !self.is_electable(world)).then_some(Invariant::Electable)
    }

    /// Everybody is up, is recruited and speaks.
    fn is_electable(&mut self, world: &World) -> bool {
        let summary = self.store.summary(world.state);
        let mut reports = BallotReports::default();
        for (i, node) in world.nodes.iter().enumerate().take(usize::from(self.bounds.nodes)) {
            let resigned = node.resigned.max(summary.last_elected(i as NodeIndex));
            reports[i][0] = Report { promise: summary.term + 1, resigned, log: node.log };
        }
        self.store.can_elect_again(world.state, reports)
    }
}

/// Everything acknowledged lies, by term and LSN, in the log of whoever leads later: a server
/// that writes, and the one that is elected, be it up or not.
fn ack_durable(world: &World, summary: &Summary) -> bool {
    let holds = |node: &Node, before: u8| {
        let acked = world.acked.iter().enumerate().take(usize::from(before));
        acked.filter(|(_, lsn)| **lsn > 0).all(|(t, lsn)| usize::from(node.log.term_at(*lsn)) == t)
    };
    let elected = &world.nodes[summary.leader as usize];
    let leads = |node: &Node| node.leads().is_none_or(|term| holds(node, term + 1));
    (summary.revoking || holds(elected, summary.term)) && world.nodes.iter().all(leads)
}

fn one_acker(world: &World, _: &Summary) -> bool {
    let can = |i: NodeIndex| {
        let leader = &world.nodes[i as usize];
        let Some(term) = leader.leads() else { return false };
        if is_unwaited(leader) {
            return true;
        }
        let speaks = |s: NodeIndex| {
            let standby = &world.nodes[s as usize];
            standby.server == Server::Following(i) && standby.term == term
        };
        let count = leader.counted().filter(|(s, _)| speaks(*s)).count();
        leader.counted().any(|(_, w)| count >= usize::from(w.rule.acks()))
    };
    (0..NODES_MAX as NodeIndex).filter(|i| can(*i)).count() <= 1
}

/// It acknowledges by itself, now or once its checkpointer has read the settings.
fn is_unwaited(leader: &Node) -> bool {
    leader.unwaited || leader.rule == PackedSyncRule::LEADER_ONLY
}

fn term_leader(world: &World, summary: &Summary) -> bool {
    world.nodes.iter().enumerate().all(|(i, n)| match n.server {
        Server::Primary => summary.elected[n.term as usize] == Some(i as NodeIndex),
        // What it wrote in that term it wrote after an earlier promotion.
        Server::Promoting => {
            summary.elected[n.term as usize] == Some(i as NodeIndex) && n.log.last_term() != n.term
        }
        Server::Idle | Server::Following(_) => true,
    })
}

/// Once all rules of its term were dropped, a later leader has what it acknowledged.
fn intersect(world: &World, summary: &Summary) -> bool {
    world.nodes.iter().filter_map(|n| Some((n, n.leads()?))).all(|(node, term)| {
        let active: Vec<_> = summary.rules.iter().filter(|r| r.term == term).map(|r| r.rule).collect();
        let alone = !is_unwaited(node) || active.contains(&PackedSyncRule::LEADER_ONLY);
        active.is_empty() || alone && node.counted().all(|(_, w)| active.contains(&w.rule))
    })
}

fn tli_unique(world: &World, summary: &Summary) -> bool {
    let same = |a: &Node, b: &Node| {
        let both = a.log.len().min(b.log.len());
        let shared = (1..=both).rev().find(|lsn| a.log.term_at(*lsn) == b.log.term_at(*lsn));
        shared.is_none_or(|lsn| a.log.prefix(lsn) == b.log.prefix(lsn))
    };
    let nodes = &world.nodes;
    summary.timelines_differ
        && nodes.iter().enumerate().all(|(i, a)| nodes[i + 1..].iter().all(|b| same(a, b)))
}

fn lineage(world: &World, _: &Summary) -> bool {
    world.nodes.iter().all(|node| match node.server {
        Server::Following(leader) => node.log.is_prefix_of(world.nodes[leader as usize].log),
        Server::Idle | Server::Promoting | Server::Primary => true,
    })
}
