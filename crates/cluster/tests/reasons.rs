//! What the history says is true: who is named, and what is said to have happened.

mod common;

use cluster::command::{Ballot, Change, Evidence, MemberState};
use cluster::{ClusterState, Durability, NodeId, Reason, Term, Timeline};
use common::*;

/// Whom the newest election names.
fn election_participants(s: &ClusterState) -> Vec<NodeId> {
    let named = s.history.iter().rev().find_map(|e| match &e.reason {
        Reason::Elected { evidence, .. } => Some(evidence.clone()),
        _ => None,
    });
    named.expect("there was an election")
}

/// What an agent that is silent since it resigned term 1 left behind: no promise to term 2.
fn resigned_and_silent() -> Evidence {
    Evidence { resigned: Term(1), ..evidence_from("n1", 0, 250) }
}

#[test]
fn an_election_names_those_whose_word_counted() {
    let s = three();
    let s = must(&s, "n2", begin(&s, resigned("n1", 1)));
    let check = |evidence: Vec<Evidence>, names: &[&str]| {
        let s = must(&s, "n2", elect(&s, "n2", evidence, rule(&["n3"], 1)));
        assert_eq!(election_participants(&s), names.iter().map(|n| node(n)).collect::<Vec<_>>());
    };
    // n1 died after it resigned, and the two know all there is.
    check(
        vec![evidence_from("n2", 2, 300), resigned_and_silent(), evidence_from("n3", 2, 300)],
        &["n2", "n3"],
    );
    // n3 is dead, too: only that n1 resigned shows that nothing more is acknowledged.
    let stale = evidence_from("n3", 1, 300);
    check(vec![evidence_from("n2", 2, 300), resigned_and_silent(), stale], &["n2", "n1"]);
    // n1 answered this term, so it is alive.
    let alive = Evidence { resigned: Term(1), ..evidence_from("n1", 2, 250) };
    check(vec![evidence_from("n2", 2, 300), evidence_from("n3", 2, 300), alive], &["n2", "n3", "n1"]);
}

#[test]
fn a_planned_change_names_who_handed_over() {
    // n2 alone would satisfy C-3; what it was asked on is n1's word.
    let s = cluster(&["n1", "n2"], Durability::Quorum);
    let s = must(&s, "n1", Change::Switchover { to: Some(node("n2")), at_ms: None, grace_ms: None });
    let ballot = Ballot {
        term: Term(2),
        leader: member("n2"),
        evidence: vec![
            evidence_from("n2", 2, 300),
            Evidence { resigned: Term(1), ..evidence_from("n1", 0, 300) },
        ],
        rule: rule(&["n1"], 1),
        parent_tli: Timeline(2),
        tli: Timeline(s.tli_next),
    };
    let s = must(&s, "n2", Change::BeginAndElect(ballot));
    assert_eq!(election_participants(&s), vec![node("n2"), node("n1")]);
}

/// A fence resigns as a crash does: the guard's deadline, a user's `pg_promote()`, a hang.
#[test]
fn a_resignation_says_no_more_than_is_known() {
    let s = three();
    let s = must(&s, "n1", begin(&s, resigned("n1", 1)));
    let reason = &s.history.back().expect("it is noted").reason;
    assert_eq!(*reason, Reason::TermBegan { trigger: resigned("n1", 1), old_leader: Some(node("n1")) });
}

/// The same standing stands for a rewind and for a new copy.
#[test]
fn a_member_that_may_be_rewound_is_not_said_to_be_cloned() {
    let s = cluster(&["n1", "n2"], Durability::Async);
    let s = must(&s, "n2", set_state("n2", MemberState::Clone, 1));
    let reason = &s.history.back().expect("it is noted").reason;
    assert_eq!(
        *reason,
        Reason::MemberNow { member: member("n2"), state: "being rebuilt".into(), rebuilt: None }
    );
}
