//! Clears fields that can no longer affect any step or invariant, so that equivalent worlds become equal.
//!
//! `--plain` applies only the first two reductions, and must give the same result.

use crate::bounds::{Mutation, NODES_MAX};
use crate::explorer::Explorer;
use crate::step::Step;
use crate::store::Summary;
use crate::world::{Node, NodeIndex, PackedSyncRule, REPORTS_MAX, Report, Server, Walsender, World};

impl Explorer {
    pub(crate) fn normalise(&self, world: &mut World) {
        let summary = self.store.summary(world.state);
        clear_dead_streams(world);
        tidy_reports(world, summary);
        if self.bounds.plain {
            return;
        }
        let forgets = self.mutation == Some(Mutation::PromiseNotDurable);
        let live: Vec<u8> = world.nodes.iter().filter(|n| acts(n)).map(|n| n.term).collect();
        for i in 0..NODES_MAX {
            let alone = !forgets && is_alone(world, i, summary);
            let node = &mut world.nodes[i];
            clear_old_election_state(node, i as NodeIndex, summary);
            if !forgets {
                // A promise matters only in comparison with the current term and the terms of running
                // primaries.
                if node.promise < summary.term && live.iter().all(|term| *term >= node.promise) {
                    node.promise = 0;
                }
                // Only re-clone requests and epochs read `attached`.
                if self.bounds.rebuilds == 0 && self.bounds.cutover.is_none() {
                    node.attached = 0;
                }
            }
            // The term is already open or has ended.
            if node.leads().is_some_and(|term| term < summary.term || summary.open) {
                node.opening = 0;
            }
            // The store rejects `Opened` and `RuleEnd` commands from an earlier term.
            if node.term < summary.term {
                (node.rule_number, node.agreed_sub) = (0, 0);
            }
            if alone {
                (node.rule, node.before) = Default::default();
                (node.barrier, node.data_barrier) = (0, 0);
                node.walsenders = Default::default();
            }
        }
    }

    pub(crate) fn push(&mut self, step: Step, mut world: World) {
        self.normalise(&mut world);
        self.found.push((step, world));
    }
}

fn acts(node: &Node) -> bool {
    matches!(node.server, Server::Promoting | Server::Primary)
}

/// Makes a standby idle if its primary or walsender is gone. Also clears a walsender's synchronous
/// replication rule if its standby is not listed in it.
fn clear_dead_streams(world: &mut World) {
    for i in 0..NODES_MAX {
        let node = world.nodes[i];
        if let Server::Following(leader) = node.server {
            let leader = &world.nodes[leader as usize];
            if leader.leads() != Some(node.term) || !leader.walsenders[i].up {
                (world.nodes[i].server, world.nodes[i].term) = (Server::Idle, 0);
            }
        }
        for (standby, walsender) in world.nodes[i].walsenders.iter_mut().enumerate() {
            if !walsender.rule.names(standby as NodeIndex) {
                walsender.rule = PackedSyncRule::default();
            }
        }
    }
}

/// Removes duplicate and obsolete reports. `promise` matters only for a current or future election.
/// `resigned` (the term in which a primary stepped down) matters only while one of that primary's synchronous
/// replication rules is active.
fn tidy_reports(world: &mut World, summary: &Summary) {
    for (i, node) in world.nodes.iter_mut().enumerate() {
        for report in &mut node.reports {
            if !summary.rules.iter().any(|r| r.leader == i as NodeIndex && r.term <= report.resigned) {
                report.resigned = 0;
            }
            let ahead = report.promise > summary.term;
            if !(ahead || summary.revoking && report.promise == summary.term) {
                report.promise = 0;
            }
            if (report.promise, report.resigned) == (0, 0) {
                *report = Report::default();
            }
        }
        node.reports.sort_unstable_by(|a, b| b.cmp(a));
        for again in 1..REPORTS_MAX {
            if node.reports[again] == node.reports[again - 1] {
                node.reports[again] = Report::default();
            }
        }
        node.reports.sort_unstable_by(|a, b| b.cmp(a));
    }
}

/// Clears election state that no longer matters. `promoting` is cleared if it is from an earlier term.
/// `resigned` is kept only if the node has stepped down since it was last elected, and one of its synchronous
/// replication rules is still active.
fn clear_old_election_state(node: &mut Node, i: NodeIndex, summary: &Summary) {
    if node.promoting < summary.term {
        node.promoting = 0;
    }
    let led = summary.rules.iter().any(|r| r.leader == i);
    if !led || node.resigned < summary.last_elected(i) {
        node.resigned = 0;
    }
}

/// Whether a replaced primary can never acknowledge another write, because no standby can attach and no
/// useful reply is in flight. The state of its walsenders is then irrelevant.
fn is_alone(world: &World, i: usize, summary: &Summary) -> bool {
    let node = &world.nodes[i];
    let Some(term) = node.leads().filter(|term| *term < summary.term) else { return false };
    let may_come = |(j, other): (usize, &Node)| {
        let exists = other.log.len() > 0 || other.rebuilding;
        j != i && exists && (other.promise <= term || other.server == Server::Following(i as NodeIndex))
    };
    let waits = node.rule != PackedSyncRule::LEADER_ONLY && !node.skips_wait;
    if !waits || node.agreed != PackedSyncRule::default() || world.nodes.iter().enumerate().any(may_come) {
        return false;
    }
    let up = node.walsenders.iter().filter(|w| w.up);
    let rules = up.clone().map(|w| w.rule).chain([node.rule]);
    let least = rules.filter(|r| *r != PackedSyncRule::default()).map(PackedSyncRule::acks).min();
    let mut sent: Vec<u8> = up.map(|w: &Walsender| w.sent).collect();
    sent.sort_unstable_by(|a, b| b.cmp(a));
    let most = least.and_then(|k| sent.get(usize::from(k) - 1)).copied().unwrap_or(0);
    node.log.last_write(term, most) <= world.acked[term as usize]
}
