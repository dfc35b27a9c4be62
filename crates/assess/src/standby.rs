//! The status of a standby cluster.

use cluster::Problem;
use cluster::report::{FROM_ARCHIVE, Report, ServerReport, ServerState};
use cluster::standby_cluster::{SourceServer, StandbyPhase};
use documents::status::{Activity, MemberStatus, Role, SourceStatus, Status};

use crate::observed::Observed;

/// Corrects the status of a standby cluster, which otherwise looks like a cluster in an election.
pub(crate) fn amend(status: &mut Status, observed: &Observed<'_>) {
    status.promoted = observed.state.promoted.as_ref().map(ToString::to_string);
    status.links = observed.state.links.iter().cloned().collect();
    let Some(follows) = observed.state.standby() else { return };
    let remote = best_source(observed);
    for member in &mut status.members {
        let Some(report) = report_of(observed, member) else { continue };
        let Some(server) = running(report) else { continue };
        member.lag_bytes = remote.map(|s| s.end.bytes_past(s.shared(&server.lineage, server.end)));
        member.replay_lag_ms = server.streaming.map(|_| server.replay_lag_ms);
        if server.streaming.is_none() && report.progress.as_ref().is_none_or(|p| p.what != FROM_ARCHIVE) {
            member.state = Activity::Waiting;
        }
    }
    status.phase = "following".to_string();
    status.source = Some(SourceStatus {
        cluster: follows.source.cluster.clone(),
        state: state_of(remote, observed.all_fresh().any(|r| r.source.is_some())).to_string(),
        address: remote.map(|s| s.address.clone()),
        promoting: follows.stage != StandbyPhase::Following,
    });
}

pub(crate) fn not_streaming(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    let Some(source) = &status.source else { return Vec::new() };
    if observed.state.standby().is_some_and(|follows| !follows.source.has_address()) {
        return vec![yielded(&source.cluster)];
    }
    let mut all = Vec::new();
    for member in &status.members {
        let Some(report) = report_of(observed, member) else { continue };
        let why = match (running(report), &member.state) {
            (None, Activity::Stopped | Activity::Quarantined) => continue,
            (None, activity) => format!("it is {activity}"),
            (Some(server), Activity::Waiting) => why_waiting(observed, server).to_string(),
            (Some(_), _) => continue,
        };
        all.push(no_wal(report, &source.cluster, &why).on(&member.name));
    }
    all
}

fn yielded(other: &str) -> Problem {
    let what = format!("this cluster accepts no writes, because '{other}' was promoted while it was down");
    let advice = format!(
        "if the applications use '{other}', run 'tanist site link' there and 'tanist site follow' here; if they \
         are to use this cluster, run 'tanist site promote' here"
    );
    Problem::new("TAN1303", what, advice)
}

fn why_waiting(observed: &Observed<'_>, server: &ServerReport) -> &'static str {
    match best_source(observed) {
        Some(s) if !s.primary => "the source cluster has no primary",
        Some(s) if observed.state.must_rewind_to(s, &server.lineage, server.end) => "it has to be rewound",
        Some(s) if s.shared(&server.lineage, server.end) < server.end => "it is ahead of the source cluster",
        Some(s) if server.end < s.oldest => "the source cluster has removed the WAL that it needs",
        Some(_) | None => "it is connecting",
    }
}

fn best_source<'a>(observed: &Observed<'a>) -> Option<&'a SourceServer> {
    let remotes = observed.all_fresh().filter_map(|r| r.source.as_ref()?.as_ref().ok());
    remotes.max_by_key(|s| (s.primary, s.lineage.timeline, s.end))
}

fn report_of<'a>(observed: &Observed<'a>, member: &MemberStatus) -> Option<&'a Report> {
    observed.all_fresh().find(|r| member.role == Role::Standby && r.member.node.as_str() == member.name)
}

fn running(report: &Report) -> Option<&ServerReport> {
    report.server.as_ref().filter(|server| server.state == ServerState::Standby)
}

fn state_of(remote: Option<&SourceServer>, asked: bool) -> &'static str {
    match remote {
        None if asked => "unreachable",
        None => "not asked yet",
        Some(s) if s.primary => "writable",
        Some(s) if s.notice.is_some() => "demoted",
        Some(_) => "leaderless",
    }
}

fn no_wal(report: &Report, source: &str, why: &str) -> Problem {
    let why = report.source.as_ref().and_then(|look| look.as_ref().err()).map_or(why, String::as_str);
    let advice = "check the source cluster and the network connection to it; 'tanist site promote --dry-run' shows the possible data loss of a promotion";
    Problem::new("TAN0690", format!("{} is not streaming from '{source}': {why}", report.member.node), advice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_unreachable_only_after_a_failed_probe() {
        assert_eq!([state_of(None, false), state_of(None, true)], ["not asked yet", "unreachable"]);
    }
}
