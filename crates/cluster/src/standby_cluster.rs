//! A standby cluster: one that follows another cluster, its source, and has no leader
//! (docs/concepts/standby-cluster.md).
//!
//! ```text
//!   ordinary ──Follow──▶ Demoting ──Demoted──▶ Following ──Promote──▶ Promoting ──TakeOver──▶ ordinary
//!                                     Begin ──▶
//! ```
//! Never holds a secret: of the source's password only a digest is agreed.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::lineage::Lineage;
use crate::types::{Lsn, Term, Timeline};

/// Connection details of the source cluster that a standby cluster follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Source {
    /// Name of the source cluster.
    pub cluster: String,
    /// PostgreSQL system identifier of the source cluster.
    pub sysid: u64,
    /// Write endpoints of its proxies, as `host:port`.
    pub proxies: Vec<String>,
    /// Addresses of its PostgreSQL servers, used when no proxy reaches a primary.
    pub servers: Vec<String>,
    /// CA certificates of the source cluster, in PEM format; empty on loopback, where TLS is not used.
    pub authority: String,
    /// Role that the standby cluster logs in as.
    pub role: String,
    /// SHA-256 of that role's random password.
    pub password_sha256: String,
}

/// What is agreed while a cluster follows another, or is about to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follows {
    /// Whom.
    pub source: Source,
    /// How far it is.
    pub stage: StandbyPhase,
    /// Where its own last leader stopped, if it ever had one.
    pub last_write: Option<WalPoint>,
    /// An operator has given up what the source lacks of the timelines below this one.
    pub rewinds_below: Timeline,
}

/// See the drawing above.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StandbyPhase {
    /// Still an ordinary cluster, whose leader is to shut down.
    Demoting,
    /// Nobody leads, and nobody is elected.
    Following,
    /// Members cut their streams and say how far they have come.
    Promoting(PromotionOrder),
}

/// What an operator was told of a promotion, and agreed to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotionOrder {
    /// Nobody leads who has less.
    pub least: WalPoint,
    /// Where the source's WAL ended.
    pub end: SourceEnd,
    /// Where our history left the source's, if it has.
    pub fork: Option<Lsn>,
}

/// What is known of the end of the source's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SourceEnd {
    /// It could not be asked.
    Unknown,
    /// It was there, and may go on.
    Moving(Lsn),
    /// It was demoted there.
    Final(Lsn),
}

/// A place in WAL that two clusters share; terms mean nothing between them. A later timeline comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WalPoint {
    /// Whose the last record is.
    pub timeline: Timeline,
    /// Its end.
    pub lsn: Lsn,
}

/// What a member does to its server on behalf of the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowAction {
    /// Stream; take from the WAL archive what does not come that way.
    Stream,
    /// The same, after a restart.
    Restart,
    /// `pg_rewind`.
    Rewind,
    /// A new copy.
    Clone,
}

/// What a server of the source said, or why none did.
pub type SourceProbe = Result<SourceServer, String>;

/// What a server of the source said of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceServer {
    /// Where it was asked.
    pub address: String,
    /// Its system identifier.
    pub sysid: u64,
    /// It is out of recovery.
    pub primary: bool,
    /// It has a checkpoint on its timeline, so `pg_rewind` may read it.
    pub checkpointed: bool,
    /// Its history.
    pub lineage: Lineage,
    /// The oldest WAL that it can send.
    pub oldest: Lsn,
    /// The end of its WAL.
    pub end: Lsn,
    /// Its cluster is a standby cluster.
    pub notice: Option<StandbyNotice>,
    /// Every server of its cluster showed that same notice.
    pub unanimous: bool,
    /// It has a walreceiver that has logged in.
    pub streams: bool,
}

/// What the servers of a standby cluster tell whoever asks by SQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyNotice {
    /// Name of the cluster that it follows.
    pub source: String,
    /// See `Follows::last_write`.
    pub last_write: Option<WalPoint>,
    /// How many servers its own cluster has.
    pub servers: usize,
}

impl Follows {
    /// Whether a promotion from `timeline` takes the cluster's own demotion back.
    #[must_use]
    pub fn reopens(&self, timeline: Timeline) -> bool {
        self.last_write.is_some_and(|last| last.timeline == timeline)
    }
}

impl SourceServer {
    /// Up to where a log with this past and this end is the source's as well.
    #[must_use]
    pub fn shared(&self, lineage: &Lineage, end: Lsn) -> Lsn {
        let steps = |l: &Lineage, end| -> Vec<(Timeline, Lsn)> {
            l.ancestors.iter().map(|b| (b.timeline, b.end)).chain([(l.timeline, end)]).collect()
        };
        let mut shared = Lsn::ZERO;
        for (ours, theirs) in steps(lineage, end).into_iter().zip(steps(&self.lineage, self.end)) {
            if ours.0 == theirs.0 {
                shared = ours.1.min(theirs.1);
            }
            if ours != theirs {
                break;
            }
        }
        shared
    }

    /// Whether the source has gone on without the end of that log, on a later timeline.
    #[must_use]
    pub fn has_left(&self, lineage: &Lineage, end: Lsn) -> bool {
        let later = Timeline(0) < lineage.timeline && lineage.timeline < self.lineage.timeline;
        later && !lineage.can_follow(end, &self.lineage)
    }

    /// Whether the source has all up to `point`.
    #[must_use]
    pub fn has(&self, point: WalPoint) -> bool {
        self.lineage.contains(point.timeline)
            && point.lsn <= self.lineage.end_of(point.timeline).unwrap_or(self.end)
    }
}

/// A promotion, as it came out. Its words say what was lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promoted {
    /// The term of its election.
    pub term: Term,
    /// Name of the cluster that was followed.
    pub source: String,
    /// Up to here its WAL is ours.
    pub shared: Lsn,
    /// Where its WAL ended.
    pub end: SourceEnd,
}

impl fmt::Display for Promoted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { source, shared, .. } = self;
        match self.end {
            SourceEnd::Unknown => {
                write!(
                    f,
                    "data loss after {shared} is unknown: the final WAL position of '{source}' could not be \
                     determined"
                )
            }
            SourceEnd::Final(end) if end <= *shared => {
                write!(
                    f,
                    "no data is lost: writes ended at {end} and this cluster has all WAL up to that position"
                )
            }
            SourceEnd::Final(end) => {
                write!(f, "{} bytes of WAL are lost, from {shared} to {end}", end.bytes_past(*shared))
            }
            SourceEnd::Moving(end) => write!(
                f,
                "everything that '{source}' writes after {shared} is lost: {} bytes of WAL so far, and it \
                 may still accept writes",
                end.bytes_past(*shared)
            ),
        }
    }
}

/// What happened, for the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum StandbyEvent {
    /// It is to follow the cluster of this name.
    #[display("this cluster was configured as a standby cluster of '{_0}'")]
    Follows(String),
    /// Its leader has stopped there.
    #[display("this cluster was demoted: its writes ended at {_0}")]
    Demoted(Lsn),
    /// An operator asked for its promotion.
    #[display("an operator requested promotion of this cluster")]
    Asked,
    /// Somebody was elected.
    #[display("this cluster no longer follows '{}'; {_0}", _0.source)]
    Promoted(Promoted),
}
