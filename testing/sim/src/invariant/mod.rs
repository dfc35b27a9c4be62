//! The invariants of docs/internals/protocol.md and those for proxy clients, checked after every event.
//!
//! They examine the true state of the simulation, and do not rely on the checks of the code under test.

mod front;
mod history;
mod i01_ack_durable;
mod i02_one_acker;
mod i03_term_leader;
mod i04_intersect;
mod i05_promise;
mod i06_position_honest;
mod i07_timeline_unique;
mod i08_open_barrier;
mod i09_stale_read;
mod i10_never_empty;
mod i11_lineage;
mod i12_no_resurrection;
mod i13_resolve;
mod i14_progress;
mod i15_slot_safe;
mod i16_epoch;
mod i17_manual_commits;
mod lease;
mod reads;

use crate::state::history::{ObservedEvent, Violation};
use crate::world::World;

type InvariantCheck = fn(&World, &ObservedEvent) -> Option<String>;

/// Every invariant, by the name that docs/internals/protocol.md gives it.
const INVARIANTS: [(&str, InvariantCheck); 26] = [
    ("I1 AckDurable", i01_ack_durable::check),
    ("I2 OneAcker", i02_one_acker::check),
    ("I3 TermLeader", i03_term_leader::check),
    ("I4 Intersect", i04_intersect::check),
    ("I5 Promise", i05_promise::check),
    ("I6 PosHonest", i06_position_honest::check),
    ("I7 TliUnique", i07_timeline_unique::check),
    ("I8 OpenBarrier", i08_open_barrier::check),
    ("I9 StrictRead", i09_stale_read::check),
    ("I10 NeverEmpty", i10_never_empty::check),
    ("I11 Lineage", i11_lineage::check),
    ("I12 NoResurrect", i12_no_resurrection::check),
    ("I13 Resolve", i13_resolve::check),
    ("I14 Progress", i14_progress::check),
    ("I15 SlotSafe", i15_slot_safe::check),
    ("I16 Epoch", i16_epoch::check),
    ("I17 ManualKept", i17_manual_commits::check),
    ("F1 Done", front::done),
    ("F2 Refused", front::refused),
    ("F3 Unknown", front::unknown),
    ("F4 Once", front::once),
    ("F5 Sent", front::sent),
    ("F6 Stays", front::stays),
    ("F7 Held", front::held),
    ("F8 Lease", lease::check),
    ("F9 Reads", reads::check),
];

impl World {
    /// Checks every invariant against an event, and keeps the first violation.
    pub(crate) fn check_invariants(&mut self, event: &ObservedEvent) {
        if self.violation.is_none() {
            self.violation = INVARIANTS
                .iter()
                .find_map(|(invariant, check)| check(self, event).map(|what| Violation { invariant, what }));
            self.remember(event);
        }
    }
}
