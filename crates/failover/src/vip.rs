//! When this host may have the cluster's virtual addresses: while it leads, and never beside another.
//!
//! ```text
//!   n1 leads term 4   read shows 4 ──── LEASE ────▶ gone   (no later read shows it any more)
//!   term 5 is agreed        └─▶ n2 sees it ──── LEASE ──── LATE ──▶ may have them
//!                                 └─▶ or at once, when n1 says that it resigned
//! ```
//! Say n1 is cut off from all others but not from clients. Its last read of the store began before
//! term 5 was agreed, and n2 heard of term 5 after that: so n2's wait ends after n1's lease, whatever
//! their clocks show. Whoever says that it has resigned has seen the addresses gone first.
//!
//! Says nothing of the server: that is `fencing`'s.

use core::time::Duration;

use cluster::report::ServerState;
use cluster::state::Phase;
use cluster::{MemberId, Term, Time};

use crate::state::View;

/// How long a leader may have them after a read of the store began that showed its term. Long enough
/// for the store to elect a leader of its own.
pub const LEASE: Duration = Duration::from_secs(3);
/// How much later they may be gone where nobody is left to take them off but the kernel; with it, the
/// drift of clocks.
pub const LATE: Duration = Duration::from_secs(1);

/// That we may have them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VipClaim {
    /// Until when.
    pub until: Time,
    /// Nobody who led before can have them still. An agent that was restarted may not know that yet:
    /// until it does, its host keeps them if it has them, and takes none.
    pub are_free: bool,
}

/// Whether this host may have the virtual IPs now.
pub(crate) fn claim(view: &View<'_>) -> Option<VipClaim> {
    let leads = view.i_lead() && view.phase() == Phase::Open && view.server_state() == ServerState::Primary;
    let until = view.timers.store_read_at + LEASE;
    (leads && until > view.now).then(|| VipClaim { until, are_free: are_free(view) })
}

/// Whether nobody who led before can have them still.
fn are_free(view: &View<'_>) -> bool {
    let mut others = view.state.elections.iter().filter(|e| e.leader.node != view.me.node);
    others.all(|e| has_resigned(view, &e.leader, e.term) || is_past(view, e.term))
}

fn has_resigned(view: &View<'_>, leader: &MemberId, term: Term) -> bool {
    let said = view.peers.get(&leader.node).map(|heard| &heard.report);
    said.is_some_and(|r| r.member == *leader && r.vows.resigned >= term)
}

fn is_past(view: &View<'_>, term: Term) -> bool {
    view.timers.terms.over_since(term).is_some_and(|since| view.now >= since + LEASE + LATE)
}
