//! Waits for a switchover or failover, and fails if a member other than the requested one became the primary.

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use api::requests::CommandOutcome;
use api::status::Activity;
use api::{Client, Status};
use cluster::NodeId;

/// How long to wait for a new primary while no member reports progress.
const SETTLED_LIMIT: Duration = Duration::from_secs(60);
/// A member that begins a clone more often than this is repeating one that fails.
const CLONES_MAX: u32 = 5;
/// After this time, a terminal shows what the change is waiting for.
const EXPLAIN_AFTER: Duration = Duration::from_secs(3);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
const POLL_ALL_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// How long a requested switchover may be missing from the status before it counts as canceled.
const REQUEST_DELAY_MAX: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum LeaderChange {
    Switchover,
    Failover,
}

/// Waits until the primary of a later term accepts writes, or the switchover is canceled.
pub async fn wait_for_leader(
    client: &Client,
    before: &Status,
    change: LeaderChange,
    to: Option<&NodeId>,
) -> Result<CommandOutcome> {
    let began = Instant::now();
    let limit =
        before.rds.as_ref().map_or(SETTLED_LIMIT, |policy| Duration::from_millis(policy.work_limit_ms()));
    let (mut waited, mut advanced, mut asked_all) = (None, began, began);
    let mut work = MemberWork::default();
    while advanced.elapsed() < limit {
        // Polls become less frequent, because each costs a TLS handshake on a busy host.
        let interval = (began.elapsed() / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        tokio::time::sleep(interval).await;
        // The first agent might be partitioned, so all are asked now and then, and before giving up.
        let asks_all = asked_all.elapsed() >= POLL_ALL_INTERVAL_MIN.max(interval * 4);
        if !asks_all && is_in_progress(client, interval * 2).await && advanced.elapsed() < limit {
            continue;
        }
        asked_all = Instant::now();
        // Requests can fail briefly while the primary changes.
        let Ok(now) = client.current_status().await else { continue };
        if now.rds.is_none() && work.record(&now) {
            advanced = Instant::now();
        }
        // An RDS promotion always takes minutes.
        let explains =
            now.rds.is_some() || began.elapsed() >= EXPLAIN_AFTER && std::io::stderr().is_terminal();
        if explains
            && let Some(line) = describe_wait(&now)
            && waited.as_ref() != Some(&line)
        {
            eprintln!("{:>6} s  {line}", began.elapsed().as_secs());
            waited = Some(line);
        }
        if now.term > before.term && now.has_open_primary() {
            let leader = check_new_primary(before, &now, change, to)?;
            let writes =
                now.write_failure().map_or(" and accepts writes".into(), |p| format!(", but {}", p.what));
            let said = format!(
                "{leader} is the primary{writes} (term {}); completed in {} ms",
                now.term,
                began.elapsed().as_millis()
            );
            return Ok(CommandOutcome { said, term: now.term, dry_run: false, changed: true, warning: None });
        }
        if change == LeaderChange::Switchover
            && now.term == before.term
            && now.switchover.is_none()
            && now.has_open_primary()
            && began.elapsed() > REQUEST_DELAY_MAX
        {
            let events = client.history_since(0).await.unwrap_or_default();
            let why = events.last().map_or(String::new(), |e| format!(": {}", e.what));
            bail!("TAN0007: the {change} was not performed{why}. No data was lost; check 'tanist status'");
        }
    }
    bail!(
        "TAN0007: the {change} did not complete within {limit:?}. It may still be in progress; check 'tanist status'"
    )
}

/// Distinguishes long work on a member from a clone that keeps failing and beginning again.
#[derive(Default)]
struct MemberWork {
    cloning: BTreeSet<String>,
    clones_begun: BTreeMap<String, u32>,
}

impl MemberWork {
    /// Counts the clones that have begun, and returns whether any member is advancing.
    fn record(&mut self, status: &Status) -> bool {
        let mut advances = false;
        for member in &status.members {
            let begun = self.clones_begun.entry(member.name.clone()).or_default();
            if member.state != Activity::Cloning || member.progress.is_none() {
                self.cloning.remove(&member.name);
            } else if self.cloning.insert(member.name.clone()) {
                *begun += 1;
            }
            advances |= member.progress.is_some() && *begun <= CLONES_MAX;
        }
        advances
    }
}

fn describe_wait(status: &Status) -> Option<String> {
    if let Some(why) = &status.waiting {
        return Some(format!("waiting {why}"));
    }
    if status.rds.is_some() {
        return None;
    }
    let writes = if status.writable { "accepted" } else { "not accepted" };
    Some(format!("still in progress, and writes are {writes}; 'tanist status' shows the details"))
}

/// Whether the first of several agents answers within `limit` that a change is in progress. Only a poll
/// of all agents decides the outcome.
async fn is_in_progress(client: &Client, limit: Duration) -> bool {
    let [first, _, ..] = client.urls.as_slice() else { return false };
    let first = client.only(first.clone());
    let answer = tokio::time::timeout(limit, first.current_status()).await;
    matches!(answer, Ok(Ok(status)) if !status.has_open_primary() || status.switchover.is_some())
}

/// Returns the current primary, or an error if it is not the requested one.
fn check_new_primary(
    before: &Status,
    now: &Status,
    change: LeaderChange,
    to: Option<&NodeId>,
) -> Result<String> {
    let leader = now.leader.clone().unwrap_or_default();
    // A forced failover may re-elect the same primary, except on RDS, where it must promote a replica.
    if before.leader == now.leader && (change == LeaderChange::Switchover || now.rds.is_some()) {
        bail!(
            "TAN0008: {leader} is the primary again after the {change} (term {}): {}. See 'tanist history'",
            now.term,
            now.why
        );
    }
    if let Some(to) = to.filter(|to| to.as_str() != leader) {
        bail!(
            "TAN0010: the {change} to {to} promoted {leader} instead, which accepts writes (term {}): {}. Run 'tanist switchover --to {to}' once 'tanist status' shows {to} streaming",
            now.term,
            now.why
        );
    }
    if change == LeaderChange::Switchover && now.after_failover {
        bail!(
            "TAN0014: the switchover became a {}. {leader} is the primary (term {}); check the former primary with 'tanist status'",
            now.why,
            now.term
        );
    }
    Ok(leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_primary(leader: &str, term: u64) -> Status {
        let why = "failover from n2".to_string();
        Status { leader: Some(leader.to_string()), term, writable: true, why, ..Status::default() }
    }

    #[test]
    fn a_clone_that_keeps_beginning_again_does_not_extend_the_wait() {
        let with_progress = |progress: Option<&str>| {
            let member = api::status::MemberStatus {
                state: Activity::Cloning,
                progress: progress.map(String::from),
                ..Default::default()
            };
            Status { members: vec![member], ..Status::default() }
        };
        let (cloning, idle) = (with_progress(Some("clone")), with_progress(None));
        let mut work = MemberWork::default();
        for _ in 0..CLONES_MAX {
            assert!((0..100).all(|_| work.record(&cloning)));
            assert!(!work.record(&idle));
        }
        assert!(!work.record(&cloning));
    }

    #[test]
    fn promotion_of_a_member_other_than_the_requested_one_is_an_error() {
        let n1 = NodeId::new("n1").expect("a valid name");
        let end = |change, to, leader| {
            check_new_primary(&with_primary("n2", 4), &with_primary(leader, 5), change, to)
        };
        for change in [LeaderChange::Switchover, LeaderChange::Failover] {
            assert_eq!(end(change, Some(&n1), "n1").expect("n1 was requested"), "n1");
            assert_eq!(end(change, None, "n3").expect("no target was given"), "n3");
            let why = end(change, Some(&n1), "n3").expect_err("n3 was not requested").to_string();
            assert!(why.starts_with("TAN0010: ") && why.contains("n3"), "{why}");
        }
        let failed_over = Status { after_failover: true, ..with_primary("n1", 5) };
        let check = |change| check_new_primary(&with_primary("n2", 4), &failed_over, change, None);
        assert!(check(LeaderChange::Switchover).unwrap_err().to_string().starts_with("TAN0014: "));
        assert_eq!(check(LeaderChange::Failover).unwrap(), "n1");
        let again =
            end(LeaderChange::Switchover, Some(&n1), "n2").expect_err("the primary is unchanged").to_string();
        assert!(again.starts_with("TAN0008: "), "{again}");
        assert_eq!(end(LeaderChange::Failover, None, "n2").expect("re-election is allowed"), "n2");
    }
}
