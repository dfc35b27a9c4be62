//! Describes one member for `status`.

use cluster::command::{Kind, Member, MemberState};
use cluster::health::missing_wal;
use cluster::report::{Report, ServerReport, ServerState};
use cluster::state::Phase;
use cluster::{Lsn, MemberId, NodeId};
use documents::status::{Activity, MemberStatus, Role, Standing};

use crate::notes;
use crate::observed::Observed;

/// A standby's reported replay lag of 0 is trusted only if it is at most this far behind the primary.
const CURRENT_BYTES_MAX: u64 = 16 * 1024 * 1024;

pub(crate) fn describe(observed: &Observed<'_>, node: &NodeId, m: &Member) -> MemberStatus {
    let Observed { state, stalls, raft_voters, .. } = *observed;
    let report = observed.fresh(node);
    let id = MemberId::new(node.clone(), m.incarnation);
    let leads = state.leadership.leader.as_ref() == Some(&id) && state.leadership.phase != Phase::Revoking;
    let server = report.and_then(|r| r.server.as_ref());
    let role = match m.kind {
        Kind::Witness => Role::Witness,
        Kind::WalWitness => Role::WalWitness,
        Kind::Data if leads => Role::Leader,
        Kind::Data => Role::Standby,
    };
    let progress = report.and_then(|r| r.progress.as_ref());
    let description = progress.map(|p| match p.percent {
        Some(percent) => format!("{} {percent} %: {}", p.what, p.detail),
        None => format!("{}: {}", p.what, p.detail),
    });
    let lag_bytes = server.zip(observed.primary()).and_then(|(server, primary)| lag_bytes(server, primary));
    let receiving = report.is_some_and(|r| missing_wal(state, r, stalls).is_none());
    let replay_lag_ms = server.zip(lag_bytes).and_then(|(s, lag)| replay_lag_ms(s, lag, receiving));
    let upstream = server.and_then(|s| s.upstream.as_ref()).filter(|up| !state.is_led_by(up));
    let tags = m.tags.named().into_iter().map(|(name, value)| (name.to_string(), value)).collect();
    MemberStatus {
        rds_instance: None,
        name: node.to_string(),
        role,
        state: activity(m, report, leads),
        timeline: server.map_or(0, |s| s.lineage.timeline.0),
        lsn: server.map_or(Lsn::ZERO, |s| s.end).to_string(),
        lag_bytes: if leads { Some(0) } else { lag_bytes },
        replay_lag_ms: if leads { Some(0) } else { replay_lag_ms },
        sync: state.current_term_rules().all(|r| r.rule.names(&id))
            && state.current_term_rules().next().is_some(),
        api: m.addresses.api.clone(),
        postgres: m.addresses.postgres.clone(),
        progress: description,
        standing: standing(&m.state),
        trouble: server.and_then(|s| s.trouble.clone()).or_else(|| match &m.state {
            MemberState::Quarantined { why } => Some(why.clone()),
            _ if report.is_none() => observed.start_errors.get(node).cloned(),
            _ => None,
        }),
        tags,
        build: report.map(|r| r.build.clone()).unwrap_or_default(),
        maintenance: m.maintenance,
        store_voter: (!raft_voters.is_empty()).then(|| raft_voters.contains(&m.raft_id)),
        verified_ms: server.and_then(|s| s.copy.as_ref()?.verified_ms),
        note: notes::description(m, server, upstream),
    }
}

/// Bytes of the primary's WAL that the standby has not received. `None` if either position is unknown, or if
/// the standby's WAL has diverged.
fn lag_bytes(standby: &ServerReport, primary: &Report) -> Option<u64> {
    let end = primary.leading.as_ref()?.end;
    let follows = standby.streaming.is_some()
        || primary.server.as_ref().is_some_and(|p| standby.lineage.can_follow(standby.end, &p.lineage));
    (follows && end > Lsn::ZERO && standby.end > Lsn::ZERO).then(|| end.bytes_past(standby.end))
}

/// The standby's replay lag, if known. A standby reports 0 when it has replayed all it received, or no commit
/// yet, so 0 is trusted only while it keeps up with the primary.
fn replay_lag_ms(standby: &ServerReport, lag_bytes: u64, receiving: bool) -> Option<u64> {
    let lacks = lag_bytes.saturating_add(standby.end.bytes_past(standby.replay));
    let current = receiving && lacks <= CURRENT_BYTES_MAX;
    (standby.replay_lag_ms > 0 || current).then_some(standby.replay_lag_ms)
}

fn standing(state: &MemberState) -> Standing {
    match state {
        MemberState::Registered => Standing::Registered,
        MemberState::Clone => Standing::Rebuild,
        MemberState::Catchup => Standing::CatchUp,
        MemberState::Voter => Standing::Voter,
        MemberState::Removed => Standing::Removed,
        MemberState::Quarantined { .. } => Standing::Quarantined,
        MemberState::WrittenOff => Standing::WrittenOff,
    }
}

fn activity(m: &Member, report: Option<&Report>, leads: bool) -> Activity {
    if matches!(m.state, MemberState::Quarantined { .. } | MemberState::WrittenOff) {
        return Activity::Quarantined;
    }
    let Some(report) = report else { return Activity::Unreachable };
    match report.progress.as_ref().map(|p| p.what.as_str()) {
        Some("clone") => return Activity::Cloning,
        Some("rewind") => return Activity::Rewinding,
        Some(_) | None => {}
    }
    let Some(server) = &report.server else { return Activity::Running };
    match server.state {
        ServerState::Empty if m.state == MemberState::Clone && server.trouble.is_none() => Activity::Cloning,
        ServerState::Empty | ServerState::Down => Activity::Stopped,
        ServerState::Primary if leads => Activity::Running,
        ServerState::Starting => Activity::Starting,
        ServerState::Primary | ServerState::Promoting => Activity::CatchingUp,
        ServerState::Standby if server.streaming.is_some() && m.state == MemberState::Voter => {
            Activity::Streaming
        }
        ServerState::Standby => Activity::CatchingUp,
    }
}
