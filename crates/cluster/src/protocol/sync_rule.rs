//! Synchronous replication rules, which say which standbys a commit waits for.
//!
//! A rule is PostgreSQL's `synchronous_standby_names = 'ANY k (S)'`. `FIRST` is not used, because elections
//! would gain nothing from it. Under the primary-only rule, commits wait for no standby.
//!
//! An *ack set* is any `k` of the standbys. A *blocking set* is large enough that the remaining standbys
//! contain no ack set. Every blocking set therefore overlaps every ack set.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::mutant::{Mutant, on};
use crate::policy::Durability;
use crate::types::{MemberId, Term};

/// `ANY acks (standbys)`. The constructor ensures that `acks` is 0 exactly when `standbys` is empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Debug)]
#[serde(try_from = "RawRule")]
#[debug("{}", self)]
pub struct SyncRule {
    standbys: BTreeSet<MemberId>,
    acks: u32,
}

#[derive(Deserialize)]
struct RawRule {
    standbys: BTreeSet<MemberId>,
    acks: u32,
}

impl TryFrom<RawRule> for SyncRule {
    type Error = UnsatisfiableRule;
    fn try_from(raw: RawRule) -> Result<Self, UnsatisfiableRule> {
        Self::new(raw.standbys, raw.acks)
    }
}

/// A rule that asks for more acknowledgements than it names standbys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot require {acks} acknowledgments from {standbys} synchronous standbys")]
pub struct UnsatisfiableRule {
    acks: u32,
    standbys: usize,
}

impl SyncRule {
    /// Fails if `acks` exceeds the number of standbys. With `acks == 0`, returns the primary-only rule.
    pub fn new(standbys: BTreeSet<MemberId>, acks: u32) -> Result<Self, UnsatisfiableRule> {
        if acks == 0 {
            return Ok(Self::leader_only());
        }
        if acks as usize > standbys.len() {
            return Err(UnsatisfiableRule { acks, standbys: standbys.len() });
        }
        Ok(Self { standbys, acks })
    }

    #[must_use]
    pub fn leader_only() -> Self {
        Self { standbys: BTreeSet::new(), acks: 0 }
    }

    /// Whether commits wait for no standby.
    #[must_use]
    pub fn is_leader_only(&self) -> bool {
        self.acks == 0
    }

    #[must_use]
    pub fn standbys(&self) -> &BTreeSet<MemberId> {
        &self.standbys
    }

    /// The number of standbys that must acknowledge a commit.
    #[must_use]
    pub fn acks(&self) -> u32 {
        self.acks
    }

    /// Whether `member` is one of the rule's standbys.
    #[must_use]
    pub fn names(&self, member: &MemberId) -> bool {
        self.standbys.contains(member)
    }

    /// Whether acknowledgements from exactly these members satisfy the rule.
    #[must_use]
    pub fn is_acked_by<'a>(&self, members: impl IntoIterator<Item = &'a MemberId>) -> bool {
        self.counted(members) >= self.acks as usize
    }

    /// Whether no commit can be acknowledged under this rule once these members stop acknowledging.
    #[must_use]
    pub fn is_blocked_by<'a>(&self, members: impl IntoIterator<Item = &'a MemberId>) -> bool {
        if on(Mutant::AnyoneBlocks) {
            return !self.is_leader_only() && self.counted(members) > 0;
        }
        !self.is_leader_only() && self.standbys.len() - self.counted(members) < self.acks as usize
    }

    fn counted<'a>(&self, members: impl IntoIterator<Item = &'a MemberId>) -> usize {
        members.into_iter().filter(|m| self.names(m)).collect::<BTreeSet<_>>().len()
    }

    /// Whether PostgreSQL can safely change from this rule to the rule `to` in one reload.
    ///
    /// Walsenders reload at different times, so PostgreSQL briefly acts as if it used the union of both
    /// standby lists with the lower `acks`. That combination must equal the old or the new rule, because
    /// elections account only for those two.
    #[must_use]
    pub fn is_elementary_to(&self, to: &Self) -> bool {
        let union = self.union(to);
        union == *self || union == *to || on(Mutant::AnyStep)
    }

    /// The rule with the standbys of both rules and the lower `acks`. Whatever satisfies either rule satisfies it.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let standbys = self.standbys.union(&other.standbys).cloned().collect();
        Self::new(standbys, self.acks.min(other.acks)).unwrap_or_else(|_| Self::leader_only())
    }

    /// The value of `synchronous_standby_names`. Names are quoted, because a hyphen or keyword would
    /// otherwise be a syntax error, and a reload would not apply the rule.
    #[must_use]
    pub fn to_setting(&self) -> String {
        if self.is_leader_only() {
            return String::new();
        }
        let names: alloc::vec::Vec<String> =
            self.standbys.iter().map(|m| alloc::format!("\"{m}\"")).collect();
        alloc::format!("ANY {} ({})", self.acks, names.join(","))
    }
}

impl fmt::Display for SyncRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_leader_only() {
            return f.write_str("primary only");
        }
        let names: alloc::vec::Vec<String> = self.standbys.iter().map(|m| m.node.to_string()).collect();
        write!(f, "ANY {} ({})", self.acks, names.join(", "))
    }
}

/// A synchronous replication rule under which the primary of `term` might have acknowledged commits, so
/// elections must account for it. A stable cluster has one active rule. There are more while the rule or the
/// term changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveRule {
    pub term: Term,
    pub leader: MemberId,
    /// Unique over the lifetime of the cluster.
    #[serde(rename = "sub")]
    pub rule_number: u64,
    pub rule: SyncRule,
    /// The durability mode when the rule was added. Elections use this mode, not the current setting.
    pub mode: Durability,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(names: &[&str], acks: u32) -> SyncRule {
        let members = names.iter().map(|n| alloc::format!("{n}_1").parse().unwrap()).collect();
        SyncRule::new(members, acks).unwrap()
    }

    #[test]
    fn any_standby_set_that_blocks_commits_overlaps_every_commit_quorum() {
        let all = ["a", "b", "c", "d"];
        for k in 1..=4u32 {
            let r = rule(&all, k);
            let members: alloc::vec::Vec<MemberId> = r.standbys().iter().cloned().collect();
            let subset = |bits: u32| {
                members.iter().enumerate().filter(move |(i, _)| bits >> i & 1 == 1).map(|(_, m)| m)
            };
            for a in 0..16u32 {
                for b in 0..16u32 {
                    if r.is_acked_by(subset(a)) && r.is_blocked_by(subset(b)) {
                        assert_ne!(a & b, 0, "ack set {a:b} and blocking set {b:b} of {r} don't meet");
                    }
                }
            }
        }
        assert!(!SyncRule::leader_only().is_blocked_by([]), "only the leader can block its own rule");
    }

    #[test]
    fn one_reload_may_add_standbys_remove_standbys_or_change_acks_but_not_combine_these() {
        let ok = [
            (rule(&["b"], 1), rule(&["b", "c"], 1)),
            (rule(&["b", "c"], 1), rule(&["c"], 1)),
            (rule(&["b", "c"], 1), rule(&["b", "c"], 2)),
            (rule(&["b", "c"], 2), rule(&["b", "c"], 1)),
            (rule(&["b"], 1), SyncRule::leader_only()),
            (SyncRule::leader_only(), rule(&["b", "c"], 1)),
        ];
        for (from, to) in ok {
            assert!(from.is_elementary_to(&to), "{from} to {to}");
        }
        let bad = [
            (rule(&["b", "c"], 2), rule(&["b"], 1)),
            (rule(&["b"], 1), rule(&["c"], 1)),
            (rule(&["b"], 1), rule(&["b", "c"], 2)),
        ];
        for (from, to) in bad {
            assert!(!from.is_elementary_to(&to), "{from} to {to}");
        }
    }

    #[test]
    fn synchronous_standby_names_are_quoted() {
        assert_eq!(rule(&["any", "n-2"], 1).to_setting(), r#"ANY 1 ("any_1","n-2_1")"#);
        assert_eq!(SyncRule::leader_only().to_setting(), "");
    }
}
