//! The checks for members that are absent, keep restarting or cannot reach each other.

use cluster::health::missing_wal;
use cluster::report::{Report, ServerReport, ServerState, VolumeCondition};
use cluster::{ClusterState, CodedError, Problem};
use documents::status::{Activity, MemberStatus, Role, Standing, Status};
use itertools::Itertools;

use crate::observed::Observed;
use crate::restarts::Process;

/// The error code for a server that exits before it accepts connections.
const DID_NOT_START: &str = "TAN0411";

/// Reports the members that are unreachable, stopped or not replicating.
pub(super) fn absent(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    let state = observed.state;
    let mut all = Vec::new();
    for node in state.members.keys() {
        let Some(m) = status.members.iter().find(|m| m.name == node.as_str()) else { continue };
        let report = observed.fresh(node);
        // The cluster-wide problem explains why these servers are stopped.
        let is_frozen = report.and_then(|r| r.server.as_ref()).is_some_and(|server| server.frozen.is_some());
        let is_expected =
            (m.maintenance && m.state != Activity::Quarantined) || (is_frozen && state.is_cutting_over());
        // A WAL witness has nothing to store in a standby cluster.
        let is_idle = m.role == Role::WalWitness && m.state == Activity::Stopped && state.standby().is_some();
        // The observers of RDS have their own check.
        if is_expected || is_idle || (state.rds.is_some() && m.standing != Standing::Registered) {
            continue;
        }
        all.extend(of_member(observed, m, report).map(|problem| problem.warning().on(node)));
    }
    all
}

pub(super) fn restarting(observed: &Observed<'_>, _: &Status) -> Vec<Problem> {
    let mut all = Vec::new();
    for (node, process) in observed.restarts.iter().flat_map(|restarts| restarts.frequent()) {
        let (name, advice) = match process {
            Process::Agent => {
                ("agent", "read its log, and check whether the kernel kills it for lack of memory")
            }
            Process::Server => ("server", "read its PostgreSQL log, and the kernel log of that host"),
        };
        let problem = Problem::new("TAN0797", format!("the {name} of {node} keeps restarting"), advice);
        all.push(problem.warning().on(node).about("process", name));
    }
    all
}

pub(super) fn links(observed: &Observed<'_>, _: &Status) -> Vec<Problem> {
    let mut all = Vec::new();
    for (receiver, links) in &observed.broken_links().into_iter().chunk_by(|(receiver, _)| *receiver) {
        let senders = links.map(|(_, sender)| sender).join(", ");
        let what = format!(
            "{receiver} receives no heartbeats from {senders}, so an election cannot count on all of them"
        );
        let advice = "check the network and the firewalls between these hosts, on the port of listen.peers";
        all.push(Problem::new("TAN0798", what, advice).on(receiver));
    }
    for (from, to) in observed.closed_ports() {
        let what = format!(
            "{from} cannot connect to PostgreSQL on {to}, so it could not follow {to} after a failover"
        );
        let advice = format!("check the firewalls between these hosts, and postgres.listen on {to}");
        all.push(Problem::new("TAN0798", what, advice).on(from).about("server", to));
    }
    all
}

fn of_member(observed: &Observed<'_>, m: &MemberStatus, report: Option<&Report>) -> Option<Problem> {
    let name = &m.name;
    let is_away = match m.state {
        Activity::Unreachable | Activity::Quarantined => true,
        Activity::Stopped => m.progress.is_none(),
        _ => false,
    };
    if m.trouble.is_none() && !is_away {
        // Without a primary there is no WAL to receive.
        observed.open()?;
        let follower = report.filter(|report| m.role.receives_wal() && !awaits_delay(m, report))?;
        let why = missing_wal(observed.state, follower, observed.stalls)?;
        return Some(match &m.progress {
            Some(work) => absence(
                format!("{name} is not streaming yet ({work})"),
                "no action is needed while this makes progress",
            ),
            None => absence(format!("{name} receives no WAL: {why}"), no_wal_advice(m)),
        });
    }
    Some(match (&m.standing, &m.state, &m.trouble) {
        (Standing::Registered, ..) => Problem::new(
            "TAN0621",
            format!("{name} was added but has not joined yet"),
            "run 'tanist join' on its host with the token from 'tanist member add', then start Tanist there",
        )
        .with_impact("The member cannot take part in a failover until it has joined."),
        (Standing::WrittenOff, ..) => absence(
            format!("{name} was declared permanently lost"),
            "it rejoins automatically if its host returns; otherwise run 'tanist member remove NODE'",
        ),
        (_, Activity::Unreachable, Some(why)) => absence(
            format!("{name} is unreachable because its agent cannot start ({why})"),
            "fix that error; its guard keeps restarting the agent",
        ),
        (_, activity, trouble) => {
            let why = trouble.as_ref().map_or(String::new(), |t| format!(" ({t})"));
            absence(format!("{name} is {activity}{why}"), &advice(observed.state, m, report))
        }
    })
}

fn absence(what: String, advice: &str) -> Problem {
    Problem::new("TAN0612", what, advice).with_impact("The member cannot be promoted or acknowledge commits.")
}

/// Whether a delayed standby has yet to replay its own WAL. After a restart or a change of primary, PostgreSQL streams
/// only when it has.
fn awaits_delay(member: &MemberStatus, report: &Report) -> bool {
    let replays =
        |s: &ServerReport| s.state == ServerState::Standby && s.streaming.is_none() && s.replay < s.end;
    member.is_delayed() && report.server.as_ref().is_some_and(replays)
}

fn no_wal_advice(m: &MemberStatus) -> &'static str {
    match m.state {
        Activity::Starting | Activity::Cloning => {
            "streaming begins once its agent has started PostgreSQL; if the problem persists, read the agent's log"
        }
        _ if m.is_delayed() && m.state == Activity::CatchingUp => {
            "a delayed standby streams again once it has replayed the WAL that it has; otherwise read its PostgreSQL log"
        }
        _ => "check its disk, its connection to the primary's PostgreSQL port, and its PostgreSQL log",
    }
}

fn advice(state: &ClusterState, m: &MemberStatus, report: Option<&Report>) -> String {
    if m.state == Activity::Quarantined {
        return format!(
            "copy its data directory if you need what only it has; 'tanist reinit {}' discards that and re-clones it",
            m.name
        );
    }
    let is_full =
        report.is_some_and(|r| r.volumes.iter().any(|fault| fault.condition == VolumeCondition::Full));
    let advice = match &m.trouble {
        None if m.state == Activity::Unreachable => {
            "check that its host is up, that Tanist runs there, and that other members can reach it"
        }
        None if m.role.is_witness() => "it resumes automatically; otherwise read its agent's log",
        None => "its agent starts PostgreSQL automatically; if PostgreSQL stays down, read the agent's log",
        Some(_) if is_full => "free disk space on its host; its agent keeps retrying",
        Some(why) if CodedError::of(why).code() == Some(DID_NOT_START) && !state.old_settings.is_empty() => {
            "read its PostgreSQL log; if a setting is the cause, revert the last change with 'tanist settings undo'"
        }
        Some(_) if m.standing == Standing::Rebuild => {
            "fix that error, whose cause may be on the primary; every copy fails the same way until then"
        }
        Some(_) => "fix that error; its agent's log and its PostgreSQL log have the details",
    };
    advice.into()
}
