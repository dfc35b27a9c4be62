//! Measures an outage that ends with a failover, from the last time that any member saw writes.
//!
//! The history alone cannot tell, because nothing is written to it while the store has no majority. Each member
//! therefore measures for itself. One that was isolated overestimates, so the shortest measurement counts.

use alloc::format;
use alloc::string::{String, ToString};

use cluster::NodeId;
use cluster::health::{Stalls, missing_acknowledgements, write_failure};
use cluster::incident::{Incident, IncidentSubject};
use cluster::report::Outage;
use cluster::state::Phase;

use crate::state::ClusterSnapshot;

/// The entries of the failover itself describe a shorter outage well enough.
const RECORDED_MS_MIN: u64 = 5_000;
/// After an outage, the other members need this long to report their measurements.
const SETTLE_MS: u64 = 2_500;
/// An outage stays in the reports for this long after its end.
const REPORTED_MS: u64 = 30_000;

/// All times are Unix milliseconds by this host's clock.
#[derive(Debug, Default)]
pub struct OutageClock {
    has_seen_writes: bool,
    outage: Option<Outage>,
    ended_ms: Option<u64>,
}

impl OutageClock {
    /// `writable_ms` is the value that the last call returned, even before a restart; 0 means never. A member
    /// that never saw a write thus reports the longest possible outage, and the other members' measurements count.
    pub fn observe(
        &mut self,
        snapshot: ClusterSnapshot<'_>,
        stalls: &Stalls,
        writable_ms: u64,
        now_ms: u64,
    ) -> u64 {
        if snapshot.state.rds.is_some() || snapshot.state.standby().is_some() {
            *self = Self::default();
            return 0;
        }
        let lasted_ms = now_ms.saturating_sub(writable_ms);
        match age_of_writes(snapshot, stalls) {
            Ok(age_ms) => {
                let was_down = !core::mem::replace(&mut self.has_seen_writes, true);
                if writable_ms == 0 {
                    self.outage = None;
                } else if was_down || (self.outage.is_some() && self.ended_ms.is_none()) {
                    self.outage.get_or_insert_default().lasted_ms = lasted_ms;
                    self.ended_ms = Some(now_ms);
                }
                if self.ended_ms.is_some_and(|ended_ms| now_ms.abs_diff(ended_ms) > REPORTED_MS) {
                    (self.outage, self.ended_ms) = (None, None);
                }
                now_ms.saturating_sub(age_ms)
            }
            Err(cause) => {
                let earlier = self.outage.take().filter(|_| self.ended_ms.take().is_none());
                let why = earlier.map_or(self.has_seen_writes.then_some(cause), |outage| outage.why);
                self.outage = Some(Outage { lasted_ms, why });
                writable_ms
            }
        }
    }

    /// For this member's reports.
    #[must_use]
    pub fn outage(&self) -> Option<&Outage> {
        self.outage.as_ref()
    }

    /// The entry that the history lacks, if `me` is the primary.
    #[must_use]
    pub fn unrecorded(&self, me: &NodeId, snapshot: ClusterSnapshot<'_>, now_ms: u64) -> Option<Incident> {
        let state = snapshot.state;
        let ended_ms = self.ended_ms.filter(|ms| now_ms.saturating_sub(*ms) >= SETTLE_MS)?;
        let Outage { mut lasted_ms, mut why } = self.outage.clone().filter(|_| state.is_led_by(me))?;
        for report in state.members.keys().filter(|node| *node != me).filter_map(|node| snapshot.alive(node))
        {
            match &report.outage {
                Some(theirs) => {
                    lasted_ms = lasted_ms.min(theirs.lasted_ms);
                    why = why.or_else(|| theirs.why.clone());
                }
                None if report.up_ms > now_ms - ended_ms + RECORDED_MS_MIN => return None,
                None => {}
            }
        }
        let began_ms = ended_ms.saturating_sub(lasted_ms);
        let last = state.incidents().find(|incident| incident.subject == IncidentSubject::Writes);
        let is_recorded = last.is_some_and(|last| last.ended_ms.is_none_or(|ms| ms > began_ms));
        let has_failed_over = state.term_began_with_failover() && state.leadership.since_ms >= began_ms;
        if lasted_ms < RECORDED_MS_MIN || is_recorded || !has_failed_over {
            return None;
        }
        let why = why.unwrap_or_else(|| "the members were down".to_string());
        Some(Incident {
            subject: IncidentSubject::Writes,
            why,
            began_ms,
            ended_ms: Some(ended_ms),
            relapses: 0,
        })
    }
}

/// The age of the evidence that the primary accepts writes, or why there is none.
fn age_of_writes(snapshot: ClusterSnapshot<'_>, stalls: &Stalls) -> Result<u64, String> {
    let leadership = &snapshot.state.leadership;
    let Some(primary) = leadership.leader.as_ref().map(|leader| &leader.node) else {
        return Err("there was no primary".into());
    };
    let report = snapshot.alive(primary).ok_or_else(|| format!("the primary {primary} was unreachable"))?;
    let leading = report.leading.as_ref().filter(|l| l.writable && leadership.phase == Phase::Open);
    let leading = leading.ok_or_else(|| format!("the primary {primary} accepted no writes"))?;
    let stall = stalls.of_commits().map(|_| "the synchronous standbys acknowledged no commits".into());
    let fault = missing_acknowledgements(snapshot.state, leading).or(stall);
    match fault.or_else(|| Some(write_failure(report)?.what)) {
        Some(why) => Err(why),
        None => Ok(snapshot.reports.get(primary).map_or(0, |(_, age_ms)| *age_ms)),
    }
}
