//! The election condition, which ensures that a new primary has every acknowledged commit.
//!
//! Every active rule must be *blocked*: no more commits can be acknowledged under it. It must also be
//! *discovered*: a known WAL position includes every commit that was. Any row can prove either part:
//!
//! | Evidence | Blocked if | Discovered if |
//! |---|---|---|
//! | The rule's standbys | a blocking set has promised the new term | a blocking set has valid positions |
//! | The rule's primary | it has resigned | it has resigned and reported its position |
//! | A later term | a member has that term's WAL, or won its election | the same |
//!
//! Section 2 of docs/internals/protocol.md has the proof, and the exceptions for `async` and `--accept-loss`.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::history::reason::{MissingEvidence, UnprovenCondition};
use crate::member::{Member, MemberState};
use crate::mutant::{Mutant, on};
use crate::policy::Durability;
use crate::protocol::ballot::Evidence;
use crate::protocol::sync_rule::ActiveRule;
use crate::state::{ClusterState, SALVAGE_LEVEL};
use crate::types::{Lsn, MemberId, NodeId, Position, Term};

/// Checks that an election is safe under every active synchronous replication rule. Returns the position that
/// a candidate must reach to have every acknowledged commit, or the first condition that is not proven.
pub fn recruited(
    state: &ClusterState,
    term: Term,
    evidence: &[Evidence],
) -> Result<Position, MissingEvidence> {
    // No rule covers the WAL with which an epoch began, or which a promoted standby cluster inherited from its
    // source.
    let inherits =
        (state.promoted.is_some() || state.epoch().is_some()) && state.leadership.written_off.is_empty();
    let mut needed = state.own_elections().first().filter(|_| inherits).map(|e| e.base).unwrap_or_default();
    let skipped = if on(Mutant::NewestRuleOnly) { state.rules.len().saturating_sub(1) } else { 0 };
    for rule in state.rules.iter().skip(skipped) {
        let for_rule = RuleEvidence { state, term, evidence, rule };
        if !for_rule.is_blocked() {
            return Err(for_rule.missing(UnprovenCondition::Blocked));
        }
        let least = for_rule.discovered().ok_or_else(|| for_rule.missing(UnprovenCondition::Discovered))?;
        needed = needed.max(least);
    }
    Ok(needed)
}

/// Whether `evidence` has a trusted WAL position for the election of `term`. It must have been read after the
/// member stopped acknowledging WAL to earlier primaries.
#[must_use]
pub fn is_valid(state: &ClusterState, term: Term, evidence: &Evidence) -> bool {
    (evidence.promise == term || on(Mutant::StalePosition)) && is_trusted(state, term, evidence)
}

/// Whether `evidence` has the WAL position of a caught-up member with a legal timeline history, or
/// the position at which such a member was promoted manually.
///
/// Unlike `is_valid`, this ignores the member's promise. A primary that has stepped down needs no promise,
/// because its server is stopped and acknowledges nothing.
fn is_trusted(state: &ClusterState, term: Term, evidence: &Evidence) -> bool {
    let voter = state.member(&evidence.member).is_some_and(|m| m.state == MemberState::Voter);
    voter
        && evidence.position.is_some_and(|p| p.term < term)
        && (evidence.lineage.is_legal(state.own_elections()) || ends_at_manual_promotion(state, evidence))
}

fn ends_at_manual_promotion(state: &ClusterState, evidence: &Evidence) -> bool {
    state.level >= SALVAGE_LEVEL
        && state.manual_promotion(&evidence.lineage).is_some_and(|m| Some(m.position) == evidence.position)
}

/// The members whose reports justify an election at WAL position `base`. These are all members that reported
/// for this term, plus any former primary that has stepped down and whose report the election needs.
pub(crate) fn relied_upon(
    state: &ClusterState,
    term: Term,
    base: Position,
    evidence: &[Evidence],
) -> Vec<NodeId> {
    let needed_for_it = |e: &Evidence| {
        let others: Vec<Evidence> = evidence.iter().filter(|o| o.member != e.member).cloned().collect();
        recruited(state, term, &others).map_or(true, |needed| base < needed)
    };
    let counts = |e: &&Evidence| e.promise == term || needed_for_it(e);
    evidence.iter().filter(counts).map(|e| e.member.node.clone()).collect()
}

/// The asynchronous primary, if any, whose end of WAL is unknown. It is replaced once its lease expires, so
/// its commits may be lost.
pub(crate) fn primary_with_unknown_wal_end(
    state: &ClusterState,
    term: Term,
    evidence: &[Evidence],
) -> Option<MemberId> {
    let mut rules = state.rules.iter().rev().map(|rule| RuleEvidence { state, term, evidence, rule });
    rules.find(|c| c.time_fenced() && c.shown().is_none()).map(|c| c.rule.leader.clone())
}

struct RuleEvidence<'a> {
    state: &'a ClusterState,
    term: Term,
    evidence: &'a [Evidence],
    rule: &'a ActiveRule,
}

impl RuleEvidence<'_> {
    fn is_blocked(&self) -> bool {
        let promised = self.evidence.iter().filter(|e| e.promise == self.term).map(|e| &e.member);
        let gone = self.state.leadership.written_off.iter();
        self.rule.rule.is_blocked_by(promised.chain(gone))
            || self.primary_is_fenced()
            || self.later().is_some()
            || self.time_fenced()
    }

    /// The lowest position known to include every commit acknowledged under this rule.
    fn discovered(&self) -> Option<Position> {
        if self.time_fenced() {
            return Some(Position::default());
        }
        self.shown()
    }

    fn shown(&self) -> Option<Position> {
        [self.by_standbys(), self.by_leader(), self.later(), self.by_operator()].into_iter().flatten().min()
    }

    fn by_standbys(&self) -> Option<Position> {
        let valid = self.valid().filter(|e| self.rule.rule.names(&e.member));
        let found: Vec<(&MemberId, Position)> =
            valid.filter_map(|e| e.position.map(|p| (&e.member, p))).collect();
        if !self.rule.rule.is_blocked_by(found.iter().map(|(m, _)| *m)) {
            return None;
        }
        found.into_iter().map(|(_, p)| p).max()
    }

    fn by_leader(&self) -> Option<Position> {
        let resigned = |e: &&Evidence| {
            e.member == self.rule.leader && (e.resigned >= self.rule.term || on(Mutant::TailUnresigned))
        };
        let trusted = |e: &&Evidence| is_trusted(self.state, self.term, e);
        self.evidence.iter().filter(trusted).find(resigned).and_then(|e| e.position)
    }

    /// The lowest valid WAL position that is known, from a later election, to include every commit under this
    /// `SyncRule`.
    ///
    /// A position qualifies if it is from a later term, or if its member won a later election and still has
    /// the WAL that it was elected with.
    fn later(&self) -> Option<Position> {
        let grown = |e: &&Evidence| e.position.is_some_and(|p| p.term > self.rule.term);
        let elected = |e: &&Evidence| {
            let mut won = self.state.elections.iter().filter(|x| x.leader == e.member);
            won.any(|x| x.term > self.rule.term && e.position.is_some_and(|p| p >= x.base))
        };
        self.valid().filter(|e| grown(e) || elected(e)).filter_map(|e| e.position).min()
    }

    /// The WAL position that a candidate must reach after an operator has declared members dead. No commit
    /// that a survivor has is allowed to be lost. Every survivor named in this `SyncRule` must therefore
    /// report its position, and so must all other voters that store WAL, because they might have received
    /// more.
    fn by_operator(&self) -> Option<Position> {
        let dead = &self.state.leadership.written_off;
        if dead.is_empty() {
            return None;
        }
        let named = self.rule.rule.standbys().iter().chain([&self.rule.leader]).cloned();
        let voters =
            self.state.members.iter().filter(|(_, m)| m.kind.keeps_wal() && m.state == MemberState::Voter);
        let mut left = named
            .chain(voters.map(|(n, m)| MemberId::new(n.clone(), m.incarnation)))
            .filter(|m| !dead.contains(m));
        let heard = |m: MemberId| self.valid().any(|e| e.member == m);
        if !left.all(heard) && !on(Mutant::LossUnheard) {
            return None;
        }
        let known = || self.valid().filter_map(|e| e.position);
        if on(Mutant::LossLeast) { known().min() } else { known().max() }
    }

    fn primary_is_fenced(&self) -> bool {
        let resigned = |e: &Evidence| e.member == self.rule.leader && e.resigned >= self.rule.term;
        self.evidence.iter().any(resigned) || self.state.leadership.written_off.contains(&self.rule.leader)
    }

    /// Whether the rule is asynchronous and a majority of voting members report that the old primary's lease
    /// has expired. The election then does not need to know where that primary's WAL ends.
    fn time_fenced(&self) -> bool {
        if self.rule.mode != Durability::Async || !self.rule.rule.is_leader_only() {
            return false;
        }
        let counts = |e: &&Evidence| {
            let votes = self.state.member(&e.member).is_some_and(Member::votes);
            votes && e.time_fenced && e.promise == self.term
        };
        let reported: BTreeSet<&MemberId> = self.evidence.iter().filter(counts).map(|e| &e.member).collect();
        let all = self.state.members.values().filter(|m| m.votes()).count();
        reported.len() * 2 > all && self.valid().next().is_some()
    }

    fn valid(&self) -> impl Iterator<Item = &Evidence> {
        self.evidence.iter().filter(|e| is_valid(self.state, self.term, e))
    }

    fn missing(&self, what: UnprovenCondition) -> MissingEvidence {
        MissingEvidence {
            term: self.rule.term,
            rule: self.rule.rule.clone(),
            leader: self.rule.leader.node.clone(),
            what,
        }
    }
}

/// A member that has announced fetched WAL beyond `base`, and whose position in `evidence` does not include it yet.
///
/// It could not follow a primary that starts at `base`, although the opening rule would count on it. Writes would then
/// wait until it had been cloned again.
#[must_use]
pub fn fetcher_beyond<'a>(state: &'a ClusterState, base: Lsn, evidence: &[Evidence]) -> Option<&'a NodeId> {
    if on(Mutant::FetchOvertaken) {
        return None;
    }
    for (node, to) in &state.leadership.fetched {
        let reported = evidence.iter().find(|e| e.member.node == *node).and_then(|e| e.position);
        if *to > base && reported.is_none_or(|position| position.lsn < *to) {
            return Some(node);
        }
    }
    None
}
