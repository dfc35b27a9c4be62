//! From whose server ours streams: the leader's, or that of the standby it is tagged with.
//!
//! ```text
//!            the upstream streams, for STEADY
//!   leader ─────────────────────────────────────▶ upstream
//!          ◀─────────────────────────────────────
//!            it does not, or we get nothing from it, for PATIENCE; a new term; a rule names us
//! ```
//! A standby that passes WAL on is heard by nobody's commit: whoever streams from it
//! acknowledges to nobody. So a member moves there only when it is out of every rule, and its
//! credential is of the leader's term there as well (C-5): a term ends all streams at once.

use core::time::Duration;

use cluster::command::MemberState;
use cluster::report::{ServerReport, ServerState};
use cluster::state::Phase;
use cluster::{MemberId, Time};

use crate::state::{UpstreamHealth, View};

/// An upstream is taken once it has streamed for so long.
pub const STEADY: Duration = Duration::from_secs(5);
/// It is left when it has not streamed, or has given us nothing, for so long.
pub const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(3);
/// One that gave us nothing is not tried again before this has passed.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The course, one look later.
#[must_use]
pub(crate) fn observe(view: &View<'_>) -> UpstreamHealth {
    let old = view.timers.upstream;
    let Some(up) = tagged(view) else { return UpstreamHealth::default() };
    let well = is_healthy(view, &up);
    let starved = view.me.not_streaming_since.is_some_and(|t| view.now.since(t) >= UPSTREAM_TIMEOUT);
    let useless = starved && is_told(view, &up) && !is_replaying(view);
    UpstreamHealth {
        well_since: well.then(|| old.well_since.unwrap_or(view.now)),
        well_at: if well { Some(view.now) } else { old.well_at },
        useless_at: if useless { Some(view.now) } else { old.useless_at },
    }
}

/// Whom our server should stream from now.
#[must_use]
pub fn choose(view: &View<'_>, leader: &MemberId) -> MemberId {
    let Some(up) = tagged(view).filter(|up| up != leader) else { return leader.clone() };
    let within = |at: Option<Time>, span| at.is_some_and(|t| view.now.since(t) < span);
    let health = view.timers.upstream;
    let there = is_told(view, &up) || view.server().is_some_and(|s| streams_from(view, s, &up));
    let steady = health.well_since.is_some_and(|t| view.now.since(t) >= STEADY);
    let good = if there { within(health.well_at, UPSTREAM_TIMEOUT) } else { steady };
    let bound = view.my_id().is_some_and(|me| view.state.is_in_rules(&me));
    if good && !bound && !within(health.useless_at, RETRY_INTERVAL) { up } else { leader.clone() }
}

/// Whether our server streams in this term, from `from` as far as that can be told.
pub(crate) fn streams_from(view: &View<'_>, server: &ServerReport, from: &MemberId) -> bool {
    server.streaming == Some(view.term()) && server.upstream.as_ref().is_none_or(|n| *n == from.node)
}

/// Whether our server gets no WAL because it is delayed and has not replayed what it has:
/// PostgreSQL begins to stream only where its own log ends.
pub(crate) fn is_replaying(view: &View<'_>) -> bool {
    let delayed = view.my_member().is_some_and(|m| m.tags.delay_s > 0);
    delayed && view.server().is_some_and(|s| s.state == ServerState::Standby && s.replay < s.end)
}

fn tagged(view: &View<'_>) -> Option<MemberId> {
    let node = view.my_member()?.tags.upstream.as_ref().filter(|_| view.phase() == Phase::Open)?;
    view.state.member_id(node).filter(|id| id.incarnation > 0 && id.node != view.me.node)
}

fn is_told(view: &View<'_>, up: &MemberId) -> bool {
    view.me.following.as_ref().is_some_and(|(term, from, _)| *term == view.term() && from == up)
}

/// Whether it is here to stay, heard, and streams in this term.
fn is_healthy(view: &View<'_>, up: &MemberId) -> bool {
    let Some(record) = view.state.member(up) else { return false };
    let stays =
        record.state == MemberState::Voter && !record.leaving && !record.reinit && !record.maintenance;
    let server = view.fresh(up, view.timing().suspicion_ms).and_then(|r| r.server.as_ref());
    let streams = |s: &ServerReport| s.state == ServerState::Standby && s.streaming == Some(view.term());
    stays && record.restart.is_none() && server.is_some_and(streams)
}
