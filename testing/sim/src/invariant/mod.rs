//! The laws: I1 to I15 of docs/protocol.md, one file each, and F1 to F8 for those who
//! come through a proxy, looked at in every moment of a world.
//!
//! A law sees what really happened, not what agents believe. It never looks into
//! the thinking code's own checks: a mistake there must show in the world.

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
mod lease;

use crate::state::history::{Broken, Moment};
use crate::world::World;

type Judge = fn(&World, &Moment) -> Option<String>;

/// Every law, by the name that docs/protocol.md gives it.
const LAWS: [(&str, Judge); 23] = [
    ("I1 AckDurable", i01_ack_durable::judge),
    ("I2 OneAcker", i02_one_acker::judge),
    ("I3 TermLeader", i03_term_leader::judge),
    ("I4 Intersect", i04_intersect::judge),
    ("I5 Promise", i05_promise::judge),
    ("I6 PosHonest", i06_position_honest::judge),
    ("I7 TliUnique", i07_timeline_unique::judge),
    ("I8 OpenBarrier", i08_open_barrier::judge),
    ("I9 StrictRead", i09_stale_read::judge),
    ("I10 NeverEmpty", i10_never_empty::judge),
    ("I11 Lineage", i11_lineage::judge),
    ("I12 NoResurrect", i12_no_resurrection::judge),
    ("I13 Resolve", i13_resolve::judge),
    ("I14 Progress", i14_progress::judge),
    ("I15 SlotSafe", i15_slot_safe::judge),
    ("F1 Done", front::done),
    ("F2 Refused", front::refused),
    ("F3 Unknown", front::unknown),
    ("F4 Once", front::once),
    ("F5 Sent", front::sent),
    ("F6 Stays", front::stays),
    ("F7 Held", front::held),
    ("F8 Lease", lease::judge),
];

impl World {
    /// A moment that laws look at.
    pub(crate) fn judge(&mut self, moment: &Moment) {
        if self.broken.is_none() {
            self.broken =
                LAWS.iter().find_map(|(law, judge)| judge(self, moment).map(|what| Broken { law, what }));
            self.remember(moment);
        }
    }
}
