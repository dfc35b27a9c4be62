//! The problems that the members' agents have found on their own hosts.

use cluster::Problem;
use cluster::report::{Damage, ReplayConflict, Report, ServerState, VolumeCondition, VolumeFault};
use documents::status::Status;
use route::routes::sorts_unlike_primary;

use crate::observed::Observed;

pub(super) fn reported(observed: &Observed<'_>, _: &Status) -> Vec<Problem> {
    let mut all: Vec<Problem> = Vec::new();
    for report in observed.all_fresh() {
        let node = &report.member.node;
        if !observed.state.members.get(node).is_some_and(|member| member.has_membership()) {
            continue;
        }
        let mut own = warnings(report);
        own.extend(report.volumes.iter().map(|fault| of_volume(report, fault)));
        for check in [of_overload, of_logins, of_replay_conflict, of_sort_order, of_extensions] {
            own.extend(check(report));
        }
        all.extend(own.into_iter().map(|problem| problem.on(node)));
        // The last checks may precede a demotion, and their advice would then point at the other cluster.
        let is_current =
            |found: &&Problem| observed.state.follows.is_none() || !found.code.starts_with("TAN130");
        for found in report.checkup.iter().flat_map(|checkup| &checkup.problems).filter(is_current) {
            // The primary also finds some of the standbys' problems. An earlier release names no subject.
            if !all.iter().any(|listed| listed.key() == found.key() && (found.from_doctor || listed == found))
            {
                all.push(found.clone());
            }
        }
    }
    all
}

/// The findings of the last examination that no other check has.
pub(super) fn examined(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    let all = observed.all_fresh().filter_map(|report| report.checkup.as_ref()?.examination.as_ref());
    let Some(newest) = all.max_by_key(|examination| examination.sequence) else { return Vec::new() };
    let is_new = |found: &&Problem| status.problems.iter().all(|listed| listed.key() != found.key());
    let has_subject =
        |found: &&Problem| found.subject.is_empty() || status.members.iter().any(|m| m.name == found.subject);
    newest.problems.iter().filter(is_new).filter(has_subject).cloned().collect()
}

/// A server's warnings, which released agents send as text.
fn warnings(report: &Report) -> Vec<Problem> {
    let mut all: Vec<Problem> = Vec::new();
    for warning in report.server.iter().flat_map(|server| &server.warnings) {
        let (fact, remedy) = warning.fact_and_remedy("read its agent's log");
        let code = warning.code().unwrap_or("TAN0675");
        let mut problem = Problem::new(code, format!("on {}, {fact}", report.member.node), remedy);
        // Backups do not affect a failover.
        if ("TAN1070"..="TAN1083").contains(&code) {
            problem = problem.warning();
        }
        if let earlier @ 1.. = all.iter().filter(|other| other.code == code).count() {
            problem = problem.about("number", earlier + 1);
        }
        all.push(problem);
    }
    all
}

fn of_volume(report: &Report, fault: &VolumeFault) -> Problem {
    let advice = match fault.condition {
        VolumeCondition::NearlyFull | VolumeCondition::Full => {
            "enlarge the volume, or free space and inodes on it; never remove files from pg_wal"
        }
        VolumeCondition::Missing => "mount the volume",
        VolumeCondition::ReadOnly | VolumeCondition::Hung | VolumeCondition::Failing(_) => {
            "check the volume's device, mount options and permissions, and read the kernel log of that host"
        }
    };
    let problem = Problem::new("TAN0681", format!("on {}, {fault}", report.member.node), advice);
    // An accepted or reported warning must not hide the failure that follows it.
    problem.about(if fault.is_failure() { "volume" } else { "space" }, &fault.path)
}

fn of_overload(report: &Report) -> Option<Problem> {
    if !report.server.as_ref()?.overloaded {
        return None;
    }
    let node = &report.member.node;
    let what = format!("on {node}, PostgreSQL responds slowly because its processes are waiting for a CPU");
    Some(Problem::new("TAN0511", what, "run fewer queries at a time, add CPUs or raise the CPU limit"))
}

fn of_logins(report: &Report) -> Option<Problem> {
    let server = report.server.as_ref()?;
    let why = server.cannot_serve.as_ref().filter(|why| *why != Damage::CANNOT_SERVE)?;
    let node = &report.member.node;
    let repair = format!(
        "install the locale on {node} if one is missing; if files are damaged, check its disk and run 'tanist reinit {node}'"
    );
    if server.state == ServerState::Primary {
        let what = format!("primary {node} cannot serve all clients ({why})");
        return Some(Problem::new("TAN0685", what, format!("run 'tanist switchover'; then {repair}")));
    }
    let what = format!(
        "{node} cannot serve clients ({why}), so it gets no reads and other members are promoted first"
    );
    Some(Problem::new("TAN0685", what, repair))
}

fn of_replay_conflict(report: &Report) -> Option<Problem> {
    let conflict =
        report.server.as_ref()?.replay_conflict.as_deref().filter(|conflict| conflict.is_lasting)?;
    let ReplayConflict { pid, user, database, application, age_s, .. } = conflict;
    let node = &report.member.node;
    let what = format!(
        "a query holds up WAL replay on {node}: process {pid} of user {user:?} in database {database:?}, application {application:?}, in a transaction for {age_s} s"
    );
    let advice = format!(
        "wait for it, or connect to {node}, find its text in pg_stat_activity and run 'SELECT pg_terminate_backend({pid})'"
    );
    let impact = format!(
        "Other readers avoid {node}. PostgreSQL cancels the query after max_standby_streaming_delay."
    );
    Some(Problem::new("TAN0764", what, advice).with_impact(impact).warning())
}

/// The primary's own mismatch is among the findings of its checkup, with the indexes to rebuild.
fn of_sort_order(report: &Report) -> Option<Problem> {
    if !sorts_unlike_primary(report) {
        return None;
    }
    let node = &report.member.node;
    let what = format!(
        "{node} has a collation version mismatch and may sort text differently, so it gets no reads and other \
         members are promoted first"
    );
    let advice = format!(
        "give {node} the same versions of the C library and ICU as the primary, and restart it; during an operating \
         system upgrade, upgrade the remaining hosts and rebuild the indexes after the switchover"
    );
    Some(Problem::new("TAN0767", what, advice))
}

fn of_extensions(report: &Report) -> Option<Problem> {
    let lacked = match report.missing_extensions() {
        [] => return None,
        [name] => format!("the library of extension {name}"),
        names => format!("the libraries of extensions {}", names.join(", ")),
    };
    let effect =
        if report.leading.is_some() { "some statements fail" } else { "it is not preferred for promotion" };
    let node = &report.member.node;
    let advice = format!("install the same extension packages on {node} as on the other members");
    Some(Problem::new("TAN0687", format!("{node} lacks {lacked}, so {effect}"), advice))
}
