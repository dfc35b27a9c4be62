//! Estimates what a forced failover could lose: the WAL that only the members declared dead have.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;

use cluster::command::Evidence;
use cluster::{ClusterState, NodeId, Position};

use super::evidence::{expected_evidence, required_position};
use crate::state::ClusterSnapshot;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The reachable members have every acknowledged commit.
    Nothing,
    /// Commits that only these members have may be lost. The list is never empty.
    Of(Vec<WalAtRisk>),
}

/// The WAL that may be lost by declaring one member dead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalAtRisk {
    pub node: NodeId,
    /// How far the member was known to be ahead of the new primary; `None` if unknown.
    pub known_bytes: Option<u64>,
    /// The age of the member's last report. WAL that it wrote since then is not counted.
    pub heard_ms: Option<u64>,
}

impl fmt::Display for WalAtRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = &self.node;
        match (self.known_bytes, self.heard_ms) {
            (Some(bytes), Some(ms)) => write!(
                f,
                "{node}: at least {bytes} bytes of WAL, plus any written since its last heartbeat {}.{} s \
                 ago",
                ms / 1000,
                ms % 1000 / 100
            ),
            (None, Some(_)) => write!(f, "{node}: unknown, no comparable WAL position reported"),
            (_, None) => write!(f, "{node}: unknown, no heartbeat received by this agent"),
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Of(all) = self else { return f.write_str("no acknowledged commits are lost") };
        f.write_str("acknowledged commits that exist only on a dead member or in damaged WAL are lost (")?;
        for (i, one) in all.iter().enumerate() {
            let comma = if i == 0 { "" } else { "; " };
            write!(f, "{comma}{one}")?;
        }
        f.write_str("); a primary and a standby that are only partitioned may still acknowledge commits")
    }
}

/// The possible loss, which is none if the election would be safe without declaring any member dead.
pub(super) fn of(
    snapshot: ClusterSnapshot<'_>,
    after: &ClusterState,
    evidence: &[Evidence],
    best: &Evidence,
    dead: &BTreeSet<NodeId>,
) -> Loss {
    let mut careful = after.clone();
    careful.leadership.written_off.clear();
    careful.leadership.gives_up_damaged_wal = false;
    let base = best.position.unwrap_or_default();
    if required_position(snapshot, &careful, evidence).is_ok_and(|needed| base >= needed) {
        return Loss::Nothing;
    }
    let data = |n: &&NodeId| snapshot.state.members.get(*n).is_some_and(|m| m.kind.keeps_wal());
    let had = |node: &NodeId| {
        let reported = snapshot.reports.get(node);
        let known_bytes = reported.and_then(|(r, _)| {
            let p = expected_evidence(snapshot, r, after.leadership.term).position?;
            let reached = r.server.as_ref().and_then(|s| s.wal_damage).map_or(p.lsn, |damage| damage.reached);
            let p = Position::new(p.term, reached);
            (p.term <= base.term).then(|| if p < base { 0 } else { p.lsn.bytes_past(base.lsn) })
        });
        WalAtRisk { node: node.clone(), known_bytes, heard_ms: snapshot.age(node) }
    };
    let damaged =
        evidence.iter().filter(|e| snapshot.server_of(&e.member).is_some_and(|s| s.wal_damage.is_some()));
    let losers: BTreeSet<&NodeId> = dead.iter().chain(damaged.map(|e| &e.member.node)).collect();
    Loss::Of(losers.into_iter().filter(data).map(had).collect())
}
