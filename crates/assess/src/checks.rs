//! The problems that the members' own checks have found: test commits, volumes and critical settings.

use api::requests::Problem;
use api::routes::sorts_unlike_primary;
use cluster::health::write_failure;
use cluster::report::{Report, ReportedProblem, ServerState, VolumeCondition, VolumeFault};

use super::problems::problem;

/// Why clients cannot write to the primary that sent `report`.
pub(super) fn of_writes(report: &Report) -> Option<Problem> {
    write_failure(report).as_ref().map(listed)
}

/// The faults of a member's volumes, its overload, and the critical checks that fail there.
pub(super) fn of_host(report: &Report) -> impl Iterator<Item = Problem> {
    let of_volume = |fault: &VolumeFault| {
        let advice = match fault.condition {
            VolumeCondition::NearlyFull | VolumeCondition::Full => {
                "enlarge the volume, or free space and inodes on it; never remove files from pg_wal"
            }
            VolumeCondition::Missing => "mount the volume",
            VolumeCondition::ReadOnly | VolumeCondition::Hung | VolumeCondition::Failing(_) => {
                "check the volume's device, mount options and permissions, and read the kernel log of that host"
            }
        };
        problem("TAN0681", format!("on {}, {fault}", report.member.node), advice)
    };
    let overload = report.server.as_ref().filter(|server| server.overloaded).map(|_| {
        let what = format!(
            "on {}, PostgreSQL responds slowly because its processes are waiting for a CPU",
            report.member.node
        );
        problem("TAN0511", what, "run fewer queries at a time, add CPUs or raise the CPU limit")
    });
    let findings = report.checkup.iter().flat_map(|checkup| &checkup.problems);
    report
        .volumes
        .iter()
        .map(of_volume)
        .chain(overload)
        .chain(of_logins(report))
        .chain(of_sort_order(report))
        .chain(of_extensions(report))
        .chain(findings.map(listed))
}

fn of_logins(report: &Report) -> Option<Problem> {
    let server = report.server.as_ref()?;
    let why = server.cannot_serve.as_ref()?;
    let node = &report.member.node;
    let repair = format!(
        "install the locale on {node} if one is missing; if files are damaged, check its disk and run 'tanist reinit {node}'"
    );
    if server.state == ServerState::Primary {
        let what = format!("primary {node} cannot serve all clients ({why})");
        return Some(problem("TAN0685", what, &format!("run 'tanist switchover'; then {repair}")));
    }
    let what = format!(
        "{node} cannot serve clients ({why}), so it gets no reads and other members are promoted first"
    );
    Some(problem("TAN0685", what, &repair))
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
    Some(problem("TAN0767", what, &advice))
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
    Some(problem("TAN0687", format!("{node} lacks {lacked}, so {effect}"), &advice))
}

fn listed(found: &ReportedProblem) -> Problem {
    problem(&found.code, found.what.clone(), &found.advice)
}
