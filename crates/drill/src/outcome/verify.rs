//! Compares the outcomes that the clients saw with the rows on every member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use api::Status;
use api::times::millis;
use checker::History;
use checker::invariant::{ack_durable, no_resurrect};
use serde::Serialize;

use crate::cluster::{POLL_INTERVAL, TargetCluster};
use crate::load::row_key;
use crate::server::ConnectTarget;
use crate::traffic::request::{RequestKind, RequestRecord};
use crate::traffic::transport::error_message;
use crate::traffic::writes;
use crate::verdict::CATCH_UP_LIMIT;

/// The client number and the sequence number of a row.
type RowKey = (u32, u64);

/// The differences between a member's rows and the outcomes that the clients saw.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct MemberFindings {
    pub member: String,
    /// Rows of this drill.
    pub rows: usize,
    /// Acknowledged writes that are missing.
    pub lost: usize,
    /// Extra copies of rows.
    pub duplicated: usize,
    /// Rows stored after a later row of the same client.
    pub reordered: usize,
    /// Writes that were reported as failed but are present.
    pub resurrected: usize,
    /// The error, if the member could not be queried.
    pub unread: Option<String>,
}

impl MemberFindings {
    /// Whether every invariant held here.
    #[cfg(test)]
    pub fn is_clean(&self) -> bool {
        self.unread.is_none() && self.lost + self.duplicated + self.reordered + self.resurrected == 0
    }
}

/// Statistics of reads that missed their client's acknowledged writes, as a read from a standby may.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct StaleReads {
    /// The number of successful reads.
    pub reads: usize,
    /// The number of stale reads.
    pub behind: usize,
    /// How far the stalest read was behind, in milliseconds.
    pub worst_ms: u64,
}

/// Verifies the rows that `query` returns on every data member, giving each time to catch up.
pub async fn read_back(
    cluster: &TargetCluster,
    status: &Status,
    query: &str,
    requests: &[RequestRecord],
) -> Vec<MemberFindings> {
    let history = writes(requests);
    let mut all = Vec::new();
    for member in status.members.iter().filter(|m| !m.role.is_witness()) {
        let (url, began) = (cluster.server_of(member), Instant::now());
        let findings = loop {
            let late = began.elapsed() > CATCH_UP_LIMIT;
            match rows(&url, query).await.map(|rows| compare(&history, &rows)) {
                Ok(findings) if findings.lost == 0 || late => break findings,
                Err(why) if late => break MemberFindings { unread: Some(why), ..MemberFindings::default() },
                Ok(_) | Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        all.push(MemberFindings { member: member.name.clone(), ..findings });
    }
    all
}

/// Reads a server's rows in insertion order.
async fn rows(url: &str, query: &str) -> Result<Vec<RowKey>, String> {
    let client = ConnectTarget::new(url)?.connect().await.ok_or("the server is unreachable")?;
    let rows = client.query(query, &[]).await.map_err(|e| error_message(&e))?;
    Ok(rows.iter().filter_map(row_key).collect())
}

fn compare(history: &History, rows: &[RowKey]) -> MemberFindings {
    let held: BTreeSet<RowKey> = rows.iter().copied().collect();
    let mut last: BTreeMap<u32, u64> = BTreeMap::new();
    let mut reordered = 0;
    for (client, seq) in rows {
        let newest = last.entry(*client).or_default();
        reordered += usize::from(*seq < *newest);
        *newest = (*newest).max(*seq);
    }
    MemberFindings {
        rows: rows.len(),
        lost: ack_durable::lost(history, &held).len(),
        duplicated: rows.len() - held.len(),
        reordered,
        resurrected: no_resurrect::resurrected(history, &held).len(),
        ..MemberFindings::default()
    }
}

/// Counts the stale reads. A read's staleness is the time since the acknowledgment of the first write that it
/// missed.
pub fn stale(requests: &[RequestRecord]) -> StaleReads {
    let written = |r: &RequestRecord| match r.kind {
        RequestKind::Write(seq) if r.is_acknowledged() => Some(((r.client, seq), r.ended)),
        RequestKind::Write(_) | RequestKind::Read { .. } | RequestKind::Connect => None,
    };
    let acknowledged: BTreeMap<RowKey, Duration> = requests.iter().filter_map(written).collect();
    let mut found = StaleReads::default();
    for r in requests.iter().filter(|r| r.is_acknowledged()) {
        let RequestKind::Read { known, seen } = r.kind else { continue };
        found.reads += 1;
        if seen >= known {
            continue;
        }
        found.behind += 1;
        let first = acknowledged.range((r.client, seen + 1)..=(r.client, known)).next();
        let age = first.map_or(Duration::ZERO, |(_, at)| r.sent.saturating_sub(*at));
        found.worst_ms = found.worst_ms.max(millis(age));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use checker::CommitOutcome;

    fn request(kind: RequestKind, at: u64, fate: CommitOutcome) -> RequestRecord {
        let ms = Duration::from_millis;
        RequestRecord { client: 1, kind, sent: ms(at), ended: ms(at + 1), fate, code: *b"00000" }
    }

    #[test]
    fn lost_duplicate_reordered_and_failed_rows_are_counted() {
        let all = [
            request(RequestKind::Write(1), 0, CommitOutcome::Acknowledged),
            request(RequestKind::Write(2), 10, CommitOutcome::Acknowledged),
            request(RequestKind::Write(3), 20, CommitOutcome::Failed),
            request(RequestKind::Write(4), 30, CommitOutcome::Unknown),
        ];
        let history = writes(&all);
        let clean = compare(&history, &[(1, 1), (1, 2)]);
        assert!(clean.is_clean() && clean.rows == 2, "{clean:?}");
        assert!(compare(&history, &[(1, 1), (1, 2), (1, 4)]).is_clean(), "its outcome was unknown");
        assert_eq!(compare(&history, &[(1, 2)]).lost, 1);
        assert_eq!(compare(&history, &[(1, 1), (1, 2), (1, 2)]).duplicated, 1);
        assert_eq!(compare(&history, &[(1, 2), (1, 1)]).reordered, 1);
        assert_eq!(compare(&history, &[(1, 1), (1, 2), (1, 3)]).resurrected, 1);
    }

    #[test]
    fn staleness_is_measured_from_the_first_missed_write() {
        let read =
            |known, seen, at| request(RequestKind::Read { known, seen }, at, CommitOutcome::Acknowledged);
        let all = [
            request(RequestKind::Write(1), 0, CommitOutcome::Acknowledged),
            request(RequestKind::Write(2), 10, CommitOutcome::Acknowledged),
            read(2, 2, 20),
            read(2, 1, 31),
            read(2, 0, 41),
        ];
        assert_eq!(stale(&all), StaleReads { reads: 3, behind: 2, worst_ms: 40 });
    }
}
