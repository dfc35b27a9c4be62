//! Members and replication rows for unit tests.

use cluster::report::StandbyProgress;
use cluster::{Lsn, MemberId, NodeId};

pub fn id(name: &str) -> MemberId {
    MemberId::new(NodeId::new(name).expect("a valid name"), 1)
}

/// A standby that streams and has replayed everything up to `lsn`.
pub fn streaming(member: MemberId, lsn: Lsn, reply_age_ms: u64) -> StandbyProgress {
    let (sent, write, flush, replay) = (lsn, lsn, lsn, lsn);
    StandbyProgress {
        member,
        streaming: true,
        sent,
        write,
        flush,
        replay,
        reply_age_ms,
        replay_lag_ms: 0,
        replay_rate: 0,
    }
}
