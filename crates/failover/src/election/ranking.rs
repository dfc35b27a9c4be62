//! The order of preference among the members that could be promoted.
//!
//! Failovers, switchovers, site promotions and the forecast in `tanist status` all use it. Eligibility is checked
//! before, so the ranking never affects safety.

use core::cmp::Reverse;

use cluster::mutant::{Mutant, on};
use cluster::report::ServerReport;
use cluster::{ClusterState, MemberId};

/// WAL that takes about a tenth of a second to replay.
const BRIEF_REPLAY_BYTES: u64 = 16 * 1024 * 1024;
/// Below this compatibility level, a member that reports no missing extension may only be too old to check.
pub(crate) const EXTENSIONS_LEVEL: u32 = 5;

/// The properties by which candidates are ranked. Callers leave fields that do not apply at their defaults.
#[derive(Clone, Copy, Debug, Default)]
pub struct Candidate<P> {
    /// A failed volume would block writes.
    pub is_impaired: bool,
    /// The result of [`handicap`].
    pub handicap: usize,
    /// Its server has to start first, as that of the failed primary does.
    pub is_failed_primary: bool,
    /// The end of the candidate's WAL. A switchover ignores it, because its target receives all WAL.
    pub wal_end: P,
    pub has_volume_fault: bool,
    /// The WAL that has to be replayed while there is no primary.
    pub backlog_bytes: u64,
    /// Its promotion would lose a logical slot.
    pub lacks_slot: bool,
    /// The number of extensions whose library it lacks. Unlike a lost slot, that can be repaired afterward.
    /// It ranks below `wal_end`, because a standby must restart to fetch WAL, which prolongs the outage.
    pub missing_extensions: usize,
    /// The replay lag behind a primary that is still running.
    pub lag_bytes: u64,
}

/// How unlikely `member` is to serve the applications, in failed promotions since the last open term. The other
/// causes count as a few such failures, so that every member is tried in the end.
#[must_use]
pub fn handicap(state: &ClusterState, member: &MemberId, server: Option<&ServerReport>) -> usize {
    const SORTS_DIFFERENTLY: usize = 3;
    const CANNOT_SERVE: usize = 4;
    let unopened = state.elections.iter().rev().take_while(|election| election.opened.is_none());
    let mut handicap = unopened.filter(|election| election.leader == *member).count();
    if on(Mutant::FailureForgotten) {
        handicap = 0;
    }
    let Some(server) = server.filter(|_| !on(Mutant::HandicapIgnored)) else { return handicap };
    if server.sorts_differently {
        handicap += SORTS_DIFFERENTLY;
    }
    // The data files of a former primary can hold changes from beyond the damage.
    if server.cannot_serve.is_some() || server.cannot_lead || server.wal_damage.is_some() {
        handicap += CANNOT_SERVE;
    }
    handicap
}

impl<P: Ord + Default> Candidate<P> {
    /// The properties that the report about the candidate's `server` shows.
    #[must_use]
    pub fn of(state: &ClusterState, member: &MemberId, server: Option<&ServerReport>) -> Self {
        Self {
            handicap: handicap(state, member, server),
            missing_extensions: server.map_or(0, |server| server.missing_extensions.len()),
            ..Self::default()
        }
    }

    /// A sort key, most significant part first. The best candidate has the greatest.
    pub fn rank(self, state: &ClusterState, member: &MemberId) -> impl Ord + use<P> {
        (
            !self.is_impaired,
            Reverse(self.handicap),
            !self.is_failed_primary,
            self.wal_end,
            !self.has_volume_fault,
            Reverse(self.backlog_bytes / BRIEF_REPLAY_BYTES),
            !self.lacks_slot,
            Reverse(if state.level >= EXTENSIONS_LEVEL { self.missing_extensions } else { 0 }),
            state.member(member).map_or(0, |member| member.tags.priority),
            Reverse((self.backlog_bytes, self.lag_bytes)),
            Reverse(member.clone()),
        )
    }
}
