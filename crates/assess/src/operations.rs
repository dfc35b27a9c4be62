//! The running operations in `status`, with the progress that the members report.

use std::collections::BTreeMap;

use cluster::operation::OperationKind;
use cluster::report::Report;
use cluster::state::Phase;
use cluster::{ClusterState, NodeId};
use documents::operations::RunningOperation;
use documents::status::REPORT_AGE_MS_MAX;

#[must_use]
pub fn running_operations(
    state: &ClusterState,
    reports: &BTreeMap<NodeId, (Report, u64)>,
) -> Vec<RunningOperation> {
    let is_scheduled = state.leadership.phase == Phase::Open
        && state.leadership.target.as_ref().is_some_and(|switchover| switchover.at_ms.is_some());
    let mut all = Vec::new();
    for kind in OperationKind::ALL {
        let Some(step) = state.current_step(kind) else { continue };
        if kind != OperationKind::Switchover || !is_scheduled {
            all.push(with_progress(kind.to_string(), step, reports));
        }
    }
    let verification =
        with_progress(OperationKind::Verification.to_string(), "comparing the data".into(), reports);
    if verification.detail.is_some() {
        all.push(verification);
    }
    all
}

fn with_progress(kind: String, step: String, reports: &BTreeMap<NodeId, (Report, u64)>) -> RunningOperation {
    let mut details = Vec::new();
    let mut percents = Vec::new();
    for (node, (report, _)) in reports.iter().filter(|(_, (_, age))| *age < REPORT_AGE_MS_MAX) {
        for job in report.jobs.iter().filter(|job| job.what == kind) {
            let done = job.percent.map_or(String::new(), |percent| format!(", {percent}%"));
            details.push(format!("{node}: {}{done}", job.detail));
            percents.extend(job.percent);
        }
    }
    let detail = if details.is_empty() { None } else { Some(details.join("; ")) };
    RunningOperation { kind, step, detail, percent: percents.into_iter().min() }
}
