//! The agreed level: what every member's build understands, and so may be used.
//!
//! Say n1 and n2 run a Tanist of level 2 and n3 one of level 1. Nothing of level 2
//! is agreed on meanwhile, and any of them may go back. Once n3 has followed, the
//! leader raises the level, and there is no way back.
//!
//! A member that is away holds the level down: its build, when it comes back, might
//! be the old one, and would then be shut out. Only what is new has to wait.

use core::time::Duration;

use cluster::command::{Change, MemberState};
use cluster::state::FIRST_LEVEL;
use cluster::{MemberId, NodeId};

use crate::state::View;

/// How long all of them have to be there and of that level before it is agreed: an
/// agent that does not stay up is one that is gone back to the build before.
pub const STEADY: Duration = Duration::from_secs(10);

/// The level that every member could take, if that is more than what is agreed.
#[must_use]
pub fn common(view: &View<'_>) -> Option<u32> {
    let counts = |s: &MemberState| !matches!(s, MemberState::WrittenOff);
    let members = view.state.members.iter().filter(|(_, m)| m.has_membership() && counts(&m.state));
    let all = members.map(|(node, m)| level_of(view, node, m.incarnation));
    all.min().filter(|level| *level > view.state.level.max(FIRST_LEVEL))
}

fn level_of(view: &View<'_>, node: &NodeId, incarnation: u32) -> u32 {
    if *node == view.me.node {
        return view.me.level;
    }
    let id = MemberId::new(node.clone(), incarnation);
    view.fresh(&id, view.timing().patience_ms).map_or(0, |r| r.level)
}

/// As leader: raises the level once all have been ready for it for a while.
#[must_use]
pub fn raise(view: &View<'_>) -> Option<Change> {
    let (level, since) = view.timers.ready_since?;
    (view.now.since(since) >= STEADY).then_some(Change::Raise { level })
}
