//! Turns heartbeats and the local server's statistics into samples for the history.
//!
//! No other member is queried. Every agent derives availability, WAL rate and lag from the heartbeats that it
//! receives anyway, so these series outlive the primary's host.

use std::collections::BTreeMap;

use api::Status;
use api::node_stats::ServerStats;
use api::status::Role;
use api::status::{MemberStatus, REPORT_AGE_MS_MAX, SyncStatus};
use cluster::report::Report;
use cluster::{Lsn, NodeId};

use super::history::{Sample, Series};

pub(super) struct SampleInput<'a> {
    pub me: &'a str,
    /// The current time on a monotonic clock.
    pub now_ms: u64,
    pub status: &'a Status,
    /// The last heartbeat of each member, and its age in milliseconds.
    pub reports: &'a BTreeMap<NodeId, (Report, u64)>,
    pub server: Option<&'a ServerStats>,
}

/// The previous readings, from which rates are computed.
#[derive(Default)]
pub(super) struct Sampler {
    /// The newest term sampled; 0 before the first.
    term: u64,
    reported_wal: Counter,
    wal: Counter,
    commits: Counter,
    rows_read: Counter,
}

/// The last reading of a counter: its epoch (the term or the server's start time), the time in milliseconds,
/// and the value.
#[derive(Default)]
struct Counter(Option<(u64, u64, u64)>);

impl Counter {
    /// Growth per second since the last reading; `None` after a reset or a change of `epoch`.
    fn rate(&mut self, epoch: u64, at_ms: u64, value: u64) -> Option<f32> {
        let (last_epoch, last_ms, last) = self.0.replace((epoch, at_ms, value))?;
        let growth = value.checked_sub(last)?;
        (epoch == last_epoch && at_ms > last_ms).then(|| growth as f32 * 1000.0 / (at_ms - last_ms) as f32)
    }
}

impl Sampler {
    pub(super) fn sample(&mut self, input: &SampleInput<'_>) -> Sample {
        let mut values = self.heartbeat_values(input);
        if let Some(server) = input.server {
            values.extend(self.server_values(input, server));
        }
        // The server's values come last and replace the estimates from heartbeats.
        let mut sample = Sample::new();
        sample.extend(values.into_iter().filter_map(|(series, value)| Some((series, value?))));
        sample
    }

    fn heartbeat_values(&mut self, input: &SampleInput<'_>) -> Vec<(Series, Option<f32>)> {
        let status = input.status;
        let report = |name: &str| {
            input.reports.get(&NodeId::new(name).ok()?).filter(|(_, age_ms)| *age_ms < REPORT_AGE_MS_MAX)
        };
        let wal = status.leader.as_deref().and_then(report).and_then(|(primary, age_ms)| {
            let end = primary.leading.as_ref().map(|l| l.end).filter(|end| *end > Lsn::ZERO)?;
            self.reported_wal.rate(
                status.term,
                input.now_ms.saturating_sub(*age_ms),
                end.bytes_past(Lsn::ZERO),
            )
        });
        let unobserved =
            status.rds.is_none() && status.members.iter().any(MemberStatus::is_unobserved_primary);
        // A standby cluster is read-only by design.
        let known = status.writable || (status.source.is_none() && !unobserved);
        // Count a new term as an outage, because most failovers begin and end between two samples.
        let new_term = status.source.is_none() && (1..status.term).contains(&self.term);
        self.term = self.term.max(status.term);
        let down = (known || new_term).then_some(f32::from(new_term || !status.writable));
        let mut values = vec![(Series::Wal, wal), (Series::NotWritable, down)];
        for member in status.members.iter().filter(|m| m.role == Role::Standby) {
            let server = report(&member.name).and_then(|(standby, _)| standby.server.as_ref());
            let unreplayed =
                server.filter(|s| s.replay > Lsn::ZERO).map_or(0, |s| s.end.bytes_past(s.replay));
            let lag = member.lag_bytes.map(|unreceived| unreceived.saturating_add(unreplayed) as f32);
            values.push((Series::Lag(member.name.clone()), lag));
        }
        values
    }

    fn server_values(&mut self, input: &SampleInput<'_>, server: &ServerStats) -> Vec<(Series, Option<f32>)> {
        let rate = |counter: &mut Counter, value| counter.rate(server.started_ms, input.now_ms, value);
        let (commits, wal) = (rate(&mut self.commits, server.commits), rate(&mut self.wal, server.wal_bytes));
        let mut values = vec![
            (Series::RowsRead, rate(&mut self.rows_read, server.rows_read)),
            (Series::Sessions, Some(server.sessions as f32)),
        ];
        if input.status.leader.as_deref() == Some(input.me) {
            let wait = commit_wait_ms(server, &input.status.sync);
            values.extend([(Series::Commits, commits), (Series::Wal, wal), (Series::CommitWait, wait)]);
            let members =
                server.streams.iter().filter(|s| input.status.members.iter().any(|m| m.name == s.name));
            values.extend(members.map(|s| (Series::Lag(s.name.clone()), Some(s.replay_lag_bytes as f32))));
        }
        values
    }
}

/// The flush lag of the standby that completes the quorum.
fn commit_wait_ms(server: &ServerStats, sync: &SyncStatus) -> Option<f32> {
    let synchronous = server.streams.iter().filter(|s| sync.names.contains(&s.name));
    let mut lags: Vec<f64> = synchronous.filter_map(|s| s.flush_lag_ms).collect();
    lags.sort_by(f64::total_cmp);
    lags.get(sync.acks.checked_sub(1)? as usize).map(|ms| *ms as f32)
}

#[cfg(test)]
mod tests {
    use api::node_stats::ReplicationStats;
    use cluster::MemberId;
    use cluster::report::LeaderReport;

    use super::*;

    /// n1 is the primary, and n2 its synchronous standby.
    fn status(writable: bool) -> Status {
        let standby = MemberStatus {
            name: "n2".into(),
            role: Role::Standby,
            lag_bytes: Some(70),
            ..Default::default()
        };
        let sync = SyncStatus { names: vec!["n2".into()], acks: 1 };
        Status { leader: Some("n1".into()), writable, sync, members: vec![standby], ..Status::default() }
    }

    #[test]
    fn a_failover_between_samples_is_recorded_once() {
        let (mut sampler, reports) = (Sampler::default(), &BTreeMap::new());
        let recorded = [0, 7, 7, 8, 8].map(|term| {
            let status = &Status { term, ..status(true) };
            let input = SampleInput { me: "w", now_ms: 0, status, reports, server: None };
            sampler.sample(&input).get(&Series::NotWritable).copied()
        });
        assert_eq!(recorded, [0.0, 0.0, 0.0, 1.0, 0.0].map(Some));
    }

    #[test]
    fn counter_yields_no_rate_across_a_reset_or_restart() {
        let mut counter = Counter::default();
        let readings = [(1, 0, 10), (1, 5000, 60), (1, 6000, 5), (2, 7000, 900), (2, 7000, 901)];
        let rates = readings.map(|(epoch, at_ms, value)| counter.rate(epoch, at_ms, value));
        assert_eq!(rates, [None, Some(10.0), None, None, None]);
    }

    #[test]
    fn a_witness_records_outages_wal_and_lag_from_heartbeats() {
        let (mut sampler, status, n1) = (Sampler::default(), &status(false), NodeId::new("n1").unwrap());
        let [_, sample] = [5000, 10_000].map(|now_ms| {
            let leading = Some(LeaderReport { end: Lsn(now_ms), ..LeaderReport::default() });
            let report = Report { leading, ..Report::first(MemberId::new(n1.clone(), 1)) };
            let reports = &BTreeMap::from([(n1.clone(), (report, 0))]);
            sampler.sample(&SampleInput { me: "w", now_ms, status, reports, server: None })
        });
        let expected = [(Series::NotWritable, 1.0), (Series::Wal, 1000.0), (Series::Lag("n2".into()), 70.0)];
        assert_eq!(sample, Sample::from(expected));
    }

    #[test]
    fn only_the_primary_samples_commit_rate_and_member_stream_lag() {
        let streams = [("n2", 2.0), ("backup", 1.0)].map(|(name, ms)| ReplicationStats {
            name: name.into(),
            replay_lag_bytes: 8,
            flush_lag_ms: Some(ms),
            ..ReplicationStats::default()
        });
        let values = |me| {
            let (mut sampler, status, reports) = (Sampler::default(), &status(true), &BTreeMap::new());
            let [_, sample] = [0, 5000].map(|now_ms| {
                let server = ServerStats { commits: now_ms, streams: streams.to_vec(), ..Default::default() };
                sampler.sample(&SampleInput { me, now_ms, status, reports, server: Some(&server) })
            });
            [Series::Commits, Series::CommitWait, Series::Lag("n2".into()), Series::Lag("backup".into())]
                .map(|series| sample.get(&series).copied())
        };
        assert_eq!(values("n1"), [Some(1000.0), Some(2.0), Some(8.0), None]);
        assert_eq!(values("n2"), [None, None, Some(70.0), None]);
    }
}
