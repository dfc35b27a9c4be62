//! Checks that allowing arbitrary changes of the synchronous standbys loses a write.
//!
//! This test has its own binary, because the mutation affects the whole process.

use std::time::Duration;

use cluster::mutant::{Mutant, set};
use model::{Bounds, Explorer, Invariant, Limits, search};

#[test]
fn arbitrary_sync_rule_changes_lose_a_write() {
    let bounds = Bounds {
        nodes: 3,
        terms: 2,
        writes: 1,
        changes: 1,
        crashes: 0,
        rebuilds: 0,
        switchovers: 0,
        cutover: None,
        acks: 2,
        relaxed: false,
        any_opening: false,
        plain: false,
        liveness: false,
    };
    let limits = Limits { worlds: 3_000_000, time: Duration::from_secs(1_800) };
    let run = || search(&mut Explorer::new(bounds.clone(), None), limits, |_, _, _| {});
    let well = run();
    assert!(well.complete && well.violation.is_none(), "{:?}", well.violation);
    set(Some(Mutant::AnyStep));
    let (invariant, trace) = run().violation.expect("it is found");
    assert_eq!(invariant, Invariant::AckDurable, "{}", trace.join("\n"));
}
