//! A replication connection.

use cluster::{MemberId, Term};

use crate::base::clock::Micros;
use crate::base::network::HostIndex;
use crate::base::server::SyncStandbyNames;

/// One connection.
#[derive(Clone, Debug)]
pub struct ReplicationStream {
    /// Who sends.
    pub up: HostIndex,
    /// Who receives.
    pub down: HostIndex,
    /// Of which lives of the two servers.
    pub lives: (u32, u32),
    /// The term of the credential by which it came about.
    pub term: Term,
    /// Who acknowledges, as its `application_name` says.
    pub member: MemberId,
    /// Records sent.
    pub sent: usize,
    /// Something is on its way.
    pub busy: bool,
    /// Records that the receiver acknowledged, as the walsender knows.
    pub flush: usize,
    /// `synchronous_standby_names` as this walsender last read it.
    pub names: SyncStandbyNames,
    /// It was signalled to read it again, and has not yet.
    pub reload: bool,
    /// It was signalled between its look at the settings and its reading of replies, and
    /// stands still until then: what has come in is read under the old settings, and the
    /// new ones before anything is sent (`WalSndLoop` in walsender.c).
    pub still_until: Option<Micros>,
    /// When its last reply came in.
    pub replied_at: Micros,
    /// When it came about.
    pub since: Micros,
}
