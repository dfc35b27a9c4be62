//! Computes `/v1/status` from what one agent has [`Observed`]. Every agent does so in the same way, and so does the
//! simulator.
//!
//! [`status`] first describes the cluster, and then runs the list in `checks`. Notifications, metrics, the dashboard and
//! `tanist doctor` show the resulting problems, and add none of this kind.

#![forbid(unsafe_code)]

mod backups;
mod checks;
mod leftovers;
mod lost_proxies;
pub mod margin;
mod member;
pub mod notable;
mod notes;
mod observed;
mod operations;
mod rds;
mod readiness;
mod restarts;
mod routers;
mod standby;
mod term;
mod unchecked_rewind;

use cluster::command::MemberState;
use cluster::rds::Observers;
use cluster::state::Switchover;
use documents::operations::planned;
use documents::status::{ANY_STANDBY, Role, Status, SyncStatus};

pub use backups::{broken_chain, damage_advice};
pub use checks::{ALWAYS_SHOWN, is_proxy_troubled, proxy_outage};
pub use lost_proxies::LostProxies;
pub use observed::Observed;
pub use operations::running_operations;
pub use restarts::Restarts;
pub use routers::RouterWatch;
pub use term::why;
pub use unchecked_rewind::unchecked_rewind;

#[must_use]
pub fn status(observed: &Observed<'_>) -> Status {
    let mut status = describe(observed);
    standby::amend(&mut status, observed);
    if let Some(observers) = Observers::of(observed.state, observed.reports) {
        rds::complete(&mut status, &observers);
    }
    status.remaining_work = leftovers::remaining_work(observed);
    backups::describe(&mut status, observed);
    checks::run(observed, &mut status);
    status
}

fn describe(observed: &Observed<'_>) -> Status {
    let state = observed.state;
    let present = state.members.iter().filter(|(_, m)| m.state != MemberState::Removed);
    let rule = observed.weakest_rule();
    let names = rule.iter().flat_map(|r| r.standbys()).map(|m| m.node.to_string()).collect();
    let mut status = Status {
        cluster: state.cluster.clone(),
        term: state.leadership.term.0,
        revision: state.revision,
        phase: state.leadership.phase.to_string(),
        leader: observed.leader().map(|l| l.node.to_string()),
        since_ms: state.leadership.since_ms,
        why: why(state),
        after_failover: state.term_began_with_failover(),
        writable: observed.open().is_some() && checks::blocked_commits(observed).is_none(),
        durability: state.settings.durability.to_string(),
        sync: SyncStatus { names, acks: rule.map_or(0, cluster::SyncRule::acks) },
        degraded: checks::reduced_durability(observed).is_some(),
        paused: state.leadership.paused,
        switchover: state.leadership.target.as_ref().map(successor),
        waiting: observed.waiting.map(String::from),
        members: present.map(|(node, m)| member::describe(observed, node, m)).collect(),
        proxies: observed.proxies.to_vec(),
        routers: observed.routers.to_vec(),
        restarts: state.restarts().into_iter().map(ToString::to_string).collect(),
        operations: running_operations(state, observed.reports),
        plans: planned(state),
        etcd: observed.etcd.cloned(),
        ..Status::default()
    };
    if let Some(leading) = observed.open().filter(|_| status.writable) {
        let is_troubled = status.members.iter().any(|m| m.role == Role::Leader && m.trouble.is_some());
        status.outlook =
            if is_troubled { readiness::unknown() } else { readiness::outlook(observed, leading) };
    }
    status
}

fn successor(switchover: &Switchover) -> String {
    switchover.to.as_ref().map_or(ANY_STANDBY.to_string(), ToString::to_string)
}

#[cfg(test)]
pub(crate) mod fixtures;
#[cfg(test)]
mod tests;
