//! What the clients of a cell were told, held against what the members hold.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use checker::invariant::one_acker::{Acknowledgement, outlived};
use checker::invariant::{ack_durable, append, no_resurrect, register};
use checker::{CommitOutcome, History, Operation, gap};
use cluster::Durability;
use cluster::policy::Timing;
use drill::load::read_back_of;
use drill::verdict::CATCH_UP_LIMIT;

use crate::harness::{Harness, Workloads};
use crate::loss_report;

/// In async a standby is never further behind than this while all is well.
const BEHIND: Duration = Duration::from_secs(1);
/// What a busy machine adds to a deadline.
const SLACK: Duration = Duration::from_millis(500);
/// Most of what is wrong that is told in words.
const WORDS: usize = 4;

/// What was found.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// Rows that were acknowledged.
    pub acknowledged: usize,
    /// Rows whose fate nobody knows.
    pub unknown: usize,
    /// Deeds on registers and lists that were acknowledged.
    pub deeds: usize,
    /// Acknowledged writes, of either kind, that are gone.
    pub lost: usize,
    /// The longest time without an acknowledged row, from the fault on.
    pub away: Duration,
    /// What must not be, in words.
    pub wrong: Vec<String>,
}

/// Stops the load and checks its results. The fault began at `struck`, after `revision` of the cluster state.
///
/// # Errors
/// When a member can't be read.
pub async fn verify(
    harness: &Harness,
    loads: Workloads,
    struck: Instant,
    revision: u64,
) -> Result<Findings, String> {
    let from = struck.saturating_duration_since(loads.rows.began());
    let to = loads.rows.elapsed();
    let url = harness.url();
    let (rows, keys) = tokio::join!(loads.rows.finish(), loads.keys.finish(&url));
    let (seen, lists) = keys?;
    let active = read_back_of(&url, harness.clients()).await?;
    let mut wrong = Vec::new();
    wrong.extend(members_differ(harness, &rows, &active).await?);
    let back = no_resurrect::resurrected(&rows, &active).len();
    tell(&mut wrong, back, "failed writes are present");
    let answers: Vec<Acknowledgement> =
        seen.touches
            .iter()
            .filter(|t| t.fate == CommitOutcome::Acknowledged)
            .map(|t| Acknowledgement { sent: t.sent, ended: t.ended, timeline: t.timeline })
            .chain(
                seen.appends
                    .iter()
                    .filter(|a| a.fate == CommitOutcome::Acknowledged)
                    .map(|a| Acknowledgement { sent: a.sent, ended: a.ended, timeline: a.timeline }),
            )
            .collect();
    tell(&mut wrong, outlived(&answers).len(), "acknowledgements by a server that had been replaced");
    let lost = ack_durable::lost(&rows, &active);
    let lost_appends = append::lost(&seen.appends, &lists);
    let ends = lost.iter().map(|o| o.ended).chain(lost_appends.iter().map(|a| a.ended));
    if harness.mode == Durability::Async {
        let ends: Vec<Duration> = ends.collect();
        let reported = loss_report::exists(&harness.stage.plan.nodes, revision).await?;
        wrong.extend(beyond_the_bound(&ends, from, reported));
    } else {
        tell(&mut wrong, lost.len(), "acknowledged rows lost");
        tell(&mut wrong, lost_appends.len(), "acknowledged appends lost");
        tell(&mut wrong, register::impossible(&seen.touches).len(), "inconsistent register reads");
        wrong.extend(append::impossible(&seen.appends, &lists).into_iter().take(WORDS));
    }
    Ok(Findings {
        acknowledged: rows.with(CommitOutcome::Acknowledged).count(),
        unknown: rows.with(CommitOutcome::Unknown).count(),
        deeds: answers.len(),
        lost: lost.len() + lost_appends.len(),
        away: gap::longest(&rows, from, to),
        wrong,
    })
}

fn tell(wrong: &mut Vec<String>, count: usize, what: &str) {
    if count > 0 {
        wrong.push(format!("{count} {what}"));
    }
}

/// Every member comes to hold what the leader holds, and nothing else.
async fn members_differ(
    harness: &Harness,
    rows: &History,
    active: &BTreeSet<(u32, u64)>,
) -> Result<Vec<String>, String> {
    let mut wrong = Vec::new();
    for node in harness.stage.plan.data_nodes() {
        let (url, began) = (harness.stage.url_of(node), Instant::now());
        loop {
            let late = began.elapsed() > CATCH_UP_LIMIT;
            match read_back_of(&url, harness.clients()).await {
                Ok(own) if own == *active => break,
                Ok(own) if late => {
                    let lacks = rows.with(CommitOutcome::Acknowledged).map(Operation::key);
                    let lacks = lacks.filter(|k| active.contains(k) && !own.contains(k)).count();
                    let more = own.difference(active).count();
                    wrong.push(format!(
                        "{} lacks {lacks} acknowledged rows and has {more} extra rows",
                        node.name
                    ));
                    break;
                }
                Err(why) if late => return Err(format!("{}: {why}", node.name)),
                Ok(_) | Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    }
    Ok(wrong)
}

/// Async loses at most what a leader acknowledged since its standbys last heard
/// from it, until its lease ran out; and the history says so.
fn beyond_the_bound(ends: &[Duration], struck: Duration, reported: bool) -> Vec<String> {
    let timing = Timing::default();
    let last = struck + Duration::from_millis(timing.async_lease_ms + timing.kill_ms) + SLACK;
    let early = ends.iter().filter(|e| **e + BEHIND < struck).count();
    let late = ends.iter().filter(|e| **e > last).count();
    let mut wrong = Vec::new();
    tell(&mut wrong, early, "lost writes were acknowledged long before the fault");
    tell(&mut wrong, late, "lost writes were acknowledged after the lease had expired");
    if !ends.is_empty() && !reported {
        wrong.push(format!("{} writes were lost, but the history reports no possible loss", ends.len()));
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn async_may_lose_a_lease_and_has_to_say_so() {
        let s = Duration::from_secs;
        assert!(beyond_the_bound(&[], s(10), false).is_empty());
        assert!(beyond_the_bound(&[s(10), s(13)], s(10), true).is_empty());
        assert_eq!(beyond_the_bound(&[s(10)], s(10), false).len(), 1, "not reported");
        assert_eq!(beyond_the_bound(&[s(8)], s(10), true).len(), 1, "long before");
        assert_eq!(beyond_the_bound(&[s(14)], s(10), true).len(), 1, "long after");
    }
}
