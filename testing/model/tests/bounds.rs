//! Searches small bounds exhaustively, and checks that the mutations are detected.
//!
//! The numbers of worlds are pinned. A different number means that the behavior of the product or the model
//! has changed, and needs an explanation.

use std::time::Duration;

use model::{Bounds, CutoverKind, Explorer, Invariant, Limits, Mutation, SearchResult, search};

/// Far above what these tests need. The limits only stop a search in a broken model.
const LIMITS: Limits = Limits { worlds: 3_000_000, time: Duration::from_secs(1_800) };

/// The base bounds: three nodes, two terms and one write, without crashes or other changes.
const LEAST: Bounds = Bounds {
    nodes: 3,
    terms: 2,
    writes: 1,
    changes: 0,
    crashes: 0,
    rebuilds: 0,
    switchovers: 0,
    cutover: None,
    acks: 1,
    relaxed: false,
    any_opening: false,
    plain: false,
    liveness: false,
};

fn run(bounds: Bounds, mutation: Option<Mutation>) -> SearchResult {
    bounds.check().expect("tests ask for bounds that there is room for");
    search(&mut Explorer::new(bounds, mutation), LIMITS, |_, _, _| {})
}

fn holds(bounds: Bounds) -> SearchResult {
    let found = run(bounds.clone(), None);
    assert!(found.complete, "{bounds:?}: not complete");
    assert_eq!(found.violation, None, "{bounds:?}");
    found
}

fn breaks(mutation: Mutation, invariant: Invariant, bounds: Bounds) {
    let found = run(bounds, Some(mutation));
    let (broken, trace) = found.violation.unwrap_or_else(|| panic!("{mutation:?} is not found"));
    assert_eq!(broken, invariant, "{mutation:?}:\n{}", trace.join("\n"));
    assert!(trace.len() > 1 && trace.len() == found.depth, "{mutation:?}: {} lines", trace.len());
}

#[test]
fn three_terms_preserve_invariants_and_allow_another_election() {
    let found = holds(Bounds { terms: 3, liveness: true, ..LEAST });
    assert_eq!((found.worlds, found.states), (37_959, 191));
}

#[test]
fn concurrent_sync_rule_change_and_failover_preserve_invariants() {
    let found = holds(Bounds { changes: 1, liveness: true, ..LEAST });
    assert_eq!((found.worlds, found.states), (119_427, 152));
}

#[test]
fn dropping_and_adding_the_only_standby_preserves_invariants() {
    let relaxed = Bounds { nodes: 2, changes: 2, crashes: 1, relaxed: true, any_opening: true, ..LEAST };
    let found = holds(Bounds { liveness: true, ..relaxed });
    assert_eq!((found.worlds, found.states), (86_947, 214));
}

#[test]
fn switchovers_and_crashes_preserve_invariants() {
    let found = holds(Bounds { crashes: 1, switchovers: 2, liveness: true, ..LEAST });
    assert_eq!((found.worlds, found.states), (14_304, 22));
}

#[test]
fn cutover_and_failover_preserve_invariants() {
    for (kind, nodes, terms, counts) in [
        (CutoverKind::Upgrade, 3, 3, (235_929, 801)),
        (CutoverKind::Restore, 3, 2, (10_129, 104)),
        (CutoverKind::Restore, 2, 3, (17_063, 348)),
    ] {
        let found = holds(Bounds { nodes, terms, cutover: Some(kind), liveness: true, ..LEAST });
        assert_eq!((found.worlds, found.states), counts, "{kind:?}");
    }
}

#[test]
fn linking_a_lagging_standby_or_thawing_early_leaves_a_voter_outside_the_epoch() {
    breaks(
        Mutation::LinkUnchecked,
        Invariant::Epoch,
        Bounds { cutover: Some(CutoverKind::Upgrade), ..LEAST },
    );
    breaks(Mutation::ThawsEarly, Invariant::Epoch, Bounds { cutover: Some(CutoverKind::Restore), ..LEAST });
}

#[test]
fn state_reduction_does_not_change_the_result() {
    let each = [
        Bounds { crashes: 1, writes: 2, any_opening: true, ..LEAST },
        Bounds { crashes: 1, rebuilds: 1, ..LEAST },
        Bounds { nodes: 2, terms: 3, crashes: 1, changes: 1, ..LEAST },
    ];
    for bounds in each {
        let (small, plain) = (holds(bounds.clone()), holds(Bounds { plain: true, ..bounds.clone() }));
        assert!(small.worlds < plain.worlds, "{bounds:?}");
        // The reduced search must reach as many cluster states, and need no more steps.
        assert_eq!(small.states, plain.states, "{bounds:?}");
        assert!(small.depth <= plain.depth, "{bounds:?}: {} and {}", small.depth, plain.depth);
    }
}

#[test]
fn reporting_the_wal_position_before_replication_stops_loses_a_write() {
    breaks(Mutation::ReportBeforeCut, Invariant::AckDurable, LEAST);
}

#[test]
fn forgetting_the_promised_term_in_a_crash_loses_a_write() {
    breaks(Mutation::PromiseNotDurable, Invariant::AckDurable, Bounds { crashes: 1, ..LEAST });
}

#[test]
fn reporting_step_down_before_killing_the_server_loses_a_write() {
    breaks(Mutation::ResignBeforeKill, Invariant::AckDurable, LEAST);
}

#[test]
fn promoting_after_reporting_for_a_later_term_loses_a_write() {
    breaks(Mutation::PromotingSurvives, Invariant::AckDurable, Bounds { terms: 3, ..LEAST });
}

#[test]
fn forgetting_a_promotion_in_a_crash_promotes_twice_in_one_term() {
    breaks(Mutation::PromotesTwice, Invariant::TermLeader, Bounds { crashes: 1, ..LEAST });
}

#[test]
fn comparing_lsns_without_terms_loses_a_write() {
    breaks(Mutation::LsnOnly, Invariant::AckDurable, Bounds { terms: 3, writes: 3, ..LEAST });
}

#[test]
fn ending_sync_rule_change_before_standbys_catch_up_loses_a_write() {
    breaks(Mutation::NoDataBarrier, Invariant::AckDurable, Bounds { changes: 1, ..LEAST });
}

#[test]
fn choosing_catch_up_lsn_before_walsenders_reload_loses_a_write() {
    breaks(Mutation::EarlyDataBarrier, Invariant::AckDurable, Bounds { changes: 1, ..LEAST });
}

#[test]
fn not_awaiting_walsender_reload_leaves_the_old_sync_rule_in_use() {
    breaks(Mutation::NoConfigBarrier, Invariant::Intersect, Bounds { changes: 1, ..LEAST });
}

#[test]
fn commits_ignore_the_first_standby_until_the_checkpointer_reloads() {
    let bounds = Bounds { nodes: 2, changes: 2, relaxed: true, ..LEAST };
    breaks(Mutation::NoCheckpointerProof, Invariant::Intersect, bounds);
}

#[test]
fn opening_a_term_before_standbys_acknowledge_it_loses_a_write() {
    let bounds = Bounds { terms: 3, any_opening: true, ..LEAST };
    breaks(Mutation::OpenedWithoutBarrier, Invariant::AckDurable, bounds);
}

#[test]
fn recloning_without_store_approval_loses_a_write() {
    breaks(Mutation::RebuildUnasked, Invariant::AckDurable, Bounds { terms: 3, rebuilds: 1, ..LEAST });
}

#[test]
fn clone_that_votes_before_catching_up_loses_a_write() {
    breaks(Mutation::VotesEarly, Invariant::AckDurable, Bounds { terms: 3, rebuilds: 1, ..LEAST });
}
