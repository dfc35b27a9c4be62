//! The invariants that must hold in every state, named as in docs/internals/protocol.md, section 5.

use crate::bounds::NODES_MAX;
use crate::explorer::Explorer;
use crate::store::{MembershipState, Summary};
use crate::world::{BallotReports, Node, NodeIndex, PackedSyncRule, Report, Server, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// Every primary has all acknowledged writes of earlier terms.
    AckDurable,
    /// At most one server can acknowledge commits.
    OneAcker,
    /// A server is promoted only in a term for which it was elected, and only once.
    TermLeader,
    /// Walsenders use only synchronous replication rules that the cluster state lists as active. Commits skip
    /// waiting for standbys only while the primary-only rule is active.
    Intersect,
    /// A timeline is assigned once and has the same switch point on every disk.
    TliUnique,
    /// The WAL of a streaming standby is a prefix of its primary's WAL.
    Lineage,
    /// In an epoch, the elected member and all voters descend from its base, or have it staged.
    Epoch,
    /// Another election can succeed once all members have reported.
    Electable,
}

/// Whether an invariant holds in a world with this cluster state.
type InvariantCheck = fn(&World, &Summary) -> bool;

impl Explorer {
    /// The first invariant that `world` breaks.
    pub(crate) fn broken(&mut self, world: &World) -> Option<Invariant> {
        let summary = self.store.summary(world.state);
        let invariants: [(Invariant, InvariantCheck); 7] = [
            (Invariant::AckDurable, ack_durable),
            (Invariant::OneAcker, one_acker),
            (Invariant::TermLeader, term_leader),
            (Invariant::Intersect, intersect),
            (Invariant::TliUnique, tli_unique),
            (Invariant::Lineage, lineage),
            (Invariant::Epoch, epoch),
        ];
        if let Some((invariant, _)) = invariants.iter().find(|(_, holds)| !holds(world, summary)) {
            return Some(*invariant);
        }
        (self.bounds.liveness && !self.is_electable(world)).then_some(Invariant::Electable)
    }

    /// Whether an election would succeed if every member reported for the next term.
    fn is_electable(&mut self, world: &World) -> bool {
        let summary = self.store.summary(world.state);
        let mut reports = BallotReports::default();
        for (i, node) in world.nodes.iter().enumerate().take(usize::from(self.bounds.nodes)) {
            let resigned = node.resigned.max(summary.last_elected(i as NodeIndex));
            reports[i][0] =
                Report { promise: summary.term + 1, resigned, log: summary.next_log(world, i as NodeIndex) };
        }
        self.store.can_elect_again(world.state, reports)
    }
}

/// Whether each running primary has all writes acknowledged up to its own term, and the elected member, even
/// if it is down, has those of earlier terms.
fn ack_durable(world: &World, summary: &Summary) -> bool {
    // After a restore, `Invariant::Epoch` says which earlier writes remain.
    let first = summary.epoch.filter(|_| summary.is_restored).map_or(0, usize::from);
    let holds = |node: &Node, before: u8| {
        let acked = world.acked.iter().enumerate().take(usize::from(before)).skip(first);
        acked.filter(|(_, lsn)| **lsn > 0).all(|(t, lsn)| usize::from(node.log.term_at(*lsn)) == t)
    };
    let elected = &world.nodes[summary.leader as usize];
    let leads = |node: &Node| node.leads().is_none_or(|term| holds(node, term + 1));
    (summary.revoking || holds(elected, summary.term)) && world.nodes.iter().all(leads)
}

fn epoch(world: &World, summary: &Summary) -> bool {
    let counts = |i: &NodeIndex| {
        let is_voter =
            summary.standing[*i as usize] == MembershipState::Voter && world.nodes[*i as usize].log.len() > 0;
        is_voter || (*i == summary.leader && !summary.revoking)
    };
    summary.epoch.is_none()
        || (0..NODES_MAX as NodeIndex)
            .filter(counts)
            .all(|i| world.base.is_prefix_of(summary.next_log(world, i)))
}

fn one_acker(world: &World, _: &Summary) -> bool {
    let can = |i: NodeIndex| {
        let leader = &world.nodes[i as usize];
        let Some(term) = leader.leads() else { return false };
        if commits_alone(leader) {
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

/// Whether the primary commits without standbys, now or after its checkpointer reloads.
fn commits_alone(leader: &Node) -> bool {
    leader.skips_wait || leader.rule == PackedSyncRule::LEADER_ONLY
}

fn term_leader(world: &World, summary: &Summary) -> bool {
    world.nodes.iter().enumerate().all(|(i, n)| match n.server {
        Server::Primary => summary.elected[n.term as usize] == Some(i as NodeIndex),
        // If the node already has WAL from this term, this is the term's second promotion.
        Server::Promoting => {
            summary.elected[n.term as usize] == Some(i as NodeIndex) && n.log.last_term() != n.term
        }
        Server::Idle | Server::Following(_) => true,
    })
}

/// Checks `Invariant::Intersect`. A primary with no active synchronous replication rule is exempt, because a
/// later primary has all its acknowledged commits.
fn intersect(world: &World, summary: &Summary) -> bool {
    world.nodes.iter().filter_map(|n| Some((n, n.leads()?))).all(|(node, term)| {
        let active: Vec<_> = summary.rules.iter().filter(|r| r.term == term).map(|r| r.rule).collect();
        let alone = !commits_alone(node) || active.contains(&PackedSyncRule::LEADER_ONLY);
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
