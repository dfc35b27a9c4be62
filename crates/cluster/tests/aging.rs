//! The state of a cluster that has had many primaries and many hosts.

mod common;

use cluster::command::{Addresses, Change, Evidence, Registration, Trigger};
use cluster::lineage::Branch;
use cluster::state::{ELECTIONS_MAX, Phase, TRIM_LEVEL};
use cluster::{ClusterState, Lineage, Lsn, Position, Term};
use common::*;

/// Elects n1 again, with all members at `position` in the history `lineage`.
fn reelect(s: &ClusterState, lineage: &Lineage, position: Position) -> ClusterState {
    let trigger = match s.leadership.phase {
        Phase::Open => resigned("n1", s.leadership.term.0),
        phase @ (Phase::Elected | Phase::Revoking) => Trigger::Stuck { phase, waited_ms: u64::MAX },
    };
    let s = must(s, "n2", begin(s, trigger));
    let evidence = |name| Evidence {
        position: Some(position),
        lineage: lineage.clone(),
        ..evidence_from(name, s.leadership.term.0, 0)
    };
    must(&s, "n2", elect(&s, "n1", ["n1", "n2", "n3"].map(evidence).into(), rule(&["n2", "n3"], 1)))
}

#[test]
fn elections_are_trimmed_and_histories_are_still_validated() {
    let mut s = ClusterState { level: TRIM_LEVEL, ..three() };
    let mut lineage = on_term_1();
    for round in 1..300 {
        let position = Position::new(s.leadership.term, Lsn(round * 1000));
        // Some terms never open, so their timelines are in no history.
        for _ in 0..=round % 3 {
            s = reelect(&s, &lineage, position);
        }
        let timeline = s.election().unwrap().tli;
        s = must(&s, "n1", opened(s.leadership.term.0, timeline.0, position.lsn.0, s.last_rule_number));
        lineage.ancestors.push(Branch { timeline: lineage.timeline, end: position.lsn });
        lineage.timeline = timeline;
        assert!(s.elections.len() <= ELECTIONS_MAX + 2);
        s.history.clear();
    }
    assert_eq!(Term((s.trimmed.elections + s.elections.len()) as u64), s.leadership.term);
    assert!(lineage.is_legal(&s.elections) && !on_term_1().is_legal(&s.elections));
    lineage.ancestors[250].end.0 += 1;
    assert!(!lineage.is_legal(&s.elections));
}

#[test]
fn removed_members_do_not_count_and_their_ids_are_not_reused() {
    let add = |name: &str| Change::AddMember { node: node(name), registration: Registration::default() };
    let mut s = ClusterState { level: TRIM_LEVEL, ..three() };
    let mut ids = std::collections::BTreeSet::new();
    for nonce in 0..300 {
        let name = format!("host{}", nonce % 100);
        s = must(&s, "n1", add(&name));
        s = must(&s, &name, Change::Join { node: node(&name), addresses: Addresses::default(), nonce });
        assert!(ids.insert(s.member_id(&node(&name))));
        s = must(&s, "n1", Change::RemoveMember { node: node(&name) });
    }
    assert_eq!((s.member_count(), s.members_peak(), s.members.len()), (3, 4, 64));
    let older = ClusterState { level: TRIM_LEVEL - 1, ..s.clone() };
    assert!(ask(&older, "n1", add("new")).is_err(), "an earlier release refuses it too");
    for number in 3..64 {
        s = must(&s, "n1", add(&format!("kept{number}")));
    }
    assert!(ask(&s, "n1", add("new")).is_err());
}
