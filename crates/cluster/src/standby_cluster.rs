//! A standby cluster: one that follows another cluster, its source, and has no primary
//! (docs/concepts/standby-cluster.md).
//!
//! ```text
//!   ordinary ──Follow──▶ Demoting ──Demoted──▶ Following ──Promote──▶ Promoting ──TakeOver──▶ ordinary
//!                              Begin or Yield ──▶
//! ```
//! The cluster state holds only a digest of the source's password.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::lineage::Lineage;
use crate::types::{Lsn, Term, Timeline};

/// The compatibility level from which a cluster remembers its standby clusters and its former source.
pub const OTHER_SITE_LEVEL: u32 = 7;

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

impl Source {
    /// False in a cluster that has yielded to its promoted standby cluster, and has no link to it yet.
    #[must_use]
    pub fn has_address(&self) -> bool {
        !self.proxies.is_empty() || !self.servers.is_empty()
    }
}

/// The cluster that this one followed until its promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerSource {
    pub source: Source,
    /// In Unix milliseconds.
    pub promoted_ms: u64,
}

/// What a promoted cluster tells its former source, as the `application_name` of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("promoted {age_s} s ago: {cluster}")]
pub struct Announcement {
    pub cluster: String,
    /// An age does not depend on the clocks of the two sites being equal.
    pub age_s: u64,
}

impl Announcement {
    #[must_use]
    pub fn parse(application_name: &str) -> Option<Self> {
        let (age, cluster) = application_name.strip_prefix("promoted ")?.split_once(" s ago: ")?;
        Some(Self { cluster: cluster.into(), age_s: age.parse().ok()? })
    }
}

/// The sessions that other clusters have on a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkSessions {
    /// The roles of the links that stream WAL.
    pub streaming: BTreeSet<String>,
    pub announcement: Option<Announcement>,
}

/// The commits in a range of WAL. Times are Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommitCount {
    pub count: u64,
    pub first_ms: u64,
    pub last_ms: u64,
    /// False if part of the range was not read.
    pub is_complete: bool,
}

/// The state of a cluster that follows another, or is being demoted to do so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follows {
    pub source: Source,
    pub stage: StandbyPhase,
    /// Where the WAL of this cluster's last primary ended, if it ever had one.
    pub last_write: Option<WalPoint>,
    /// An operator has agreed to discard WAL that the source lacks, on timelines below this one.
    pub rewinds_below: Timeline,
    /// An operator has agreed to discard this cluster's own timelines, although the source is on an earlier one.
    #[serde(default)]
    #[cfg_attr(not(feature = "positional"), serde(skip_serializing_if = "core::ops::Not::not"))]
    pub abandons_own: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StandbyPhase {
    /// The cluster still has a primary, which must shut down.
    Demoting,
    /// The cluster has no primary and holds no elections.
    Following,
    /// The members stop streaming and report their WAL positions.
    Promoting(PromotionOrder),
}

/// The conditions that an operator confirmed for the promotion of a standby cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotionOrder {
    /// The minimum WAL position that the new primary must have.
    pub least: WalPoint,
    /// Where the source's WAL ended.
    pub end: SourceEnd,
    /// The point at which this cluster's history diverged from the source's, if it has.
    pub fork: Option<Lsn>,
}

/// What is known of the end of the source's WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SourceEnd {
    /// The source could not be queried.
    Unknown,
    /// The source had reached this position and may still be writing.
    Moving(Lsn),
    /// The source was demoted at this position.
    Final(Lsn),
}

/// A WAL position that is comparable between clusters, which do not share terms. It is ordered by timeline
/// first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WalPoint {
    pub timeline: Timeline,
    pub lsn: Lsn,
}

/// What a member does to its server in order to follow the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowAction {
    /// Stream, and fetch from the WAL archive what the source cannot send.
    Stream,
    /// Restart the server, then stream.
    Restart,
    Rewind,
    Clone,
}

/// The result of probing the source cluster, or why no server answered.
pub type SourceProbe = Result<SourceServer, String>;

/// The state of one server of the source cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceServer {
    pub address: String,
    pub sysid: u64,
    pub primary: bool,
    /// The server has completed a checkpoint on its timeline, which `pg_rewind` needs.
    pub checkpointed: bool,
    pub lineage: Lineage,
    /// The oldest WAL that the server can send.
    pub oldest: Lsn,
    pub end: Lsn,
    /// Present if the source is itself a standby cluster.
    pub notice: Option<StandbyNotice>,
    /// Every server of the source returned the same `notice`.
    pub unanimous: bool,
    /// The server has a connected walreceiver.
    pub streams: bool,
}

/// The description of a standby cluster that its servers expose through SQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyNotice {
    /// The name of the source cluster.
    pub source: String,
    /// See `Follows::last_write`.
    pub last_write: Option<WalPoint>,
    /// The number of servers in the standby cluster.
    pub servers: usize,
}

impl Follows {
    /// The last write of this cluster, unless its timeline was abandoned.
    #[must_use]
    pub fn kept_write(&self) -> Option<WalPoint> {
        self.last_write.filter(|_| !self.abandons_own)
    }

    /// Whether a promotion from `timeline` undoes the cluster's own demotion.
    #[must_use]
    pub fn reopens(&self, timeline: Timeline) -> bool {
        self.last_write.is_some_and(|last| last.timeline == timeline)
    }
}

impl SourceServer {
    /// The last LSN that the source's WAL has in common with another WAL, which has timeline history
    /// `lineage` and ends at `end`.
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

    /// Whether the given WAL has diverged from the source, which is on a later timeline.
    #[must_use]
    pub fn has_left(&self, lineage: &Lineage, end: Lsn) -> bool {
        let later = Timeline(0) < lineage.timeline && lineage.timeline < self.lineage.timeline;
        later && !lineage.can_follow(end, &self.lineage)
    }

    /// Whether the source has all WAL up to `point`.
    #[must_use]
    pub fn has(&self, point: WalPoint) -> bool {
        self.lineage.contains(point.timeline)
            && point.lsn <= self.lineage.end_of(point.timeline).unwrap_or(self.end)
    }
}

/// The outcome of promoting a standby cluster. `Display` describes the data loss.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promoted {
    pub term: Term,
    /// Name of the cluster that was followed.
    pub source: String,
    /// This cluster has the source's WAL up to this position.
    pub shared: Lsn,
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

/// A history entry about a demotion or promotion of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "kebab-case")]
pub enum StandbyEvent {
    #[display("this cluster was configured as a standby cluster of '{_0}'")]
    Follows(String),
    #[display("this cluster was demoted: its writes ended at {_0}")]
    Demoted(Lsn),
    #[display("an operator requested promotion of this cluster")]
    Asked,
    #[display("this cluster no longer follows '{}'; {_0}", _0.source)]
    Promoted(Promoted),
    #[display("this cluster accepts no writes, because '{_0}' was promoted while it was down")]
    Yielded(String),
}
