//! The list of the checks behind `status`. Each is a pure function of what was observed.

mod cluster_wide;
mod damage;
mod hosts;
mod members;
mod proxies;

use cluster::Problem;
use cluster::write_check::WRITE_FAILURE;
use documents::status::{AcceptedProblem, Status};
use failover::forecast::{ClusterSnapshot, obstacles};

use crate::observed::Observed;
use crate::{backups, leftovers, margin, rds, routers, standby};

pub(crate) use cluster_wide::{blocked_commits, no_majority, reduced_durability};
pub use proxies::{is_troubled as is_proxy_troubled, outage as proxy_outage};

/// The codes that explain why the cluster is not writable. They cannot be accepted.
pub const ALWAYS_SHOWN: [&str; 3] = ["TAN0610", "TAN0626", WRITE_FAILURE];

/// The status has the problems of the earlier checks.
type Check = fn(&Observed<'_>, &Status) -> Vec<Problem>;

/// What clients notice comes first, then its causes, then the risks for the next failure.
const CHECKS: &[Check] = &[
    // During an outage, these have the command that ends it.
    |observed, status| if status.writable { Vec::new() } else { copies(observed) },
    cluster_wide::not_writable,
    proxies::failing,
    routers::problems,
    cluster_wide::durability,
    members::absent,
    members::restarting,
    members::links,
    damage::problems,
    hosts::reported,
    standby::not_streaming,
    rds::problems,
    |observed, status| if status.writable { copies(observed) } else { Vec::new() },
    cluster_wide::store,
    cluster_wide::left_by_operator,
    leftovers::lost_slots,
    backups::problems,
    proxies::expiring,
    hosts::examined,
    margin::of_layout,
];

/// Fills in the problems of `status`.
pub(crate) fn run(observed: &Observed<'_>, status: &mut Status) {
    if let Some(cause) = cluster_wide::old_store(observed) {
        // The other problems would wrongly advise waiting or re-cloning.
        status.problems.push(cause);
        return;
    }
    for check in CHECKS {
        let found = check(observed, status);
        status.problems.extend(found);
    }
    for key in &observed.state.settings.accepted_problems {
        let is_accepted = |problem: &mut Problem| {
            !ALWAYS_SHOWN.contains(&problem.code.as_str()) && problem.key().to_string() == *key
        };
        let problem = status.problems.extract_if(.., is_accepted).last();
        status.accepted.push(AcceptedProblem { key: key.clone(), problem });
    }
}

fn copies(observed: &Observed<'_>) -> Vec<Problem> {
    obstacles(ClusterSnapshot { state: observed.state, reports: observed.reports })
}
