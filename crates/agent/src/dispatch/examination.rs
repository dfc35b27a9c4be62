//! Runs the costly checks of `tanist doctor` now and then, on the diagnostics of all members.

use std::time::{Duration, Instant};

use api::Status;
use api::diagnostics::{DatabaseDiagnostics, Diagnostics};
use api::status::{Activity, Role};
use cluster::Problem;
use cluster::operation::OperationKind;
use cluster::report::Examination;
use doctor::unattended::{self, Confirmation};
use doctor::{ClusterFacts, HostFacts};

use super::calls::Dispatcher;
use crate::base::clock;
use crate::rpc::PeerCall;

/// The interval while there are no findings.
const INTERVAL: Duration = Duration::from_secs(600);
/// The delay of the first examination, and the interval while findings are shown.
const SHORT_INTERVAL: Duration = Duration::from_secs(60);
/// How often the agent looks whether an examination is due. A new finding is confirmed after this long.
const PAUSE: Duration = Duration::from_secs(20);

pub(crate) async fn run(dispatcher: Dispatcher) {
    let (me, shared) = (&dispatcher.context.config.name, &dispatcher.context.shared);
    let mut confirmation = Confirmation::default();
    let (mut examined, mut interval) = (Instant::now(), SHORT_INTERVAL);
    loop {
        shared.periodic.rest(PAUSE).await;
        // The findings may be those of a former primary.
        let accepted = shared.state().settings.accepted_problems.clone();
        let is_open = |problem: &Problem| !accepted.contains(&problem.key().to_string());
        if shared.inbox.examination.lock().iter().flat_map(|last| &last.problems).any(is_open) {
            interval = SHORT_INTERVAL;
        }
        if examined.elapsed() < interval {
            continue;
        }
        let status = shared.status(&shared.aged());
        if examiner(&status) != Some(me.as_str()) {
            continue;
        }
        let Some(facts) = gather(&dispatcher, status).await else { continue };
        let mut problems = unattended::rare(&facts);
        let found = problems.len();
        // A critical finding is confirmed too, because the members were not examined at the same moment.
        confirmation.confirm_all(&mut problems, &facts.status.problems, clock::now());
        if problems.len() == found {
            (examined, interval) = (Instant::now(), INTERVAL);
        }
        let problems = unattended::limited(problems, &accepted);
        let mut last = shared.inbox.examination.lock();
        if last.as_ref().map_or(&[][..], |last| &last.problems) != problems {
            // The time keeps the order after all members have restarted.
            let sequence = last.as_ref().map_or(0, |last| last.sequence + 1).max(clock::unix_ms());
            *last = Some(Examination { sequence, problems });
        }
    }
}

/// The member that runs the checks. None does while an operation or an outage would distort the result.
fn examiner(status: &Status) -> Option<&str> {
    let harmless = [OperationKind::Backup, OperationKind::RestoreTest].map(|kind| kind.to_string());
    let is_changing = status.operations.iter().any(|operation| !harmless.contains(&operation.kind));
    if status.rds.is_some() || !status.restarts.is_empty() || is_changing {
        return None;
    }
    if status.source.is_none() {
        return status.leader.as_deref().filter(|_| status.writable);
    }
    let running = status.members.iter().find(|m| m.role == Role::Standby && m.state == Activity::Streaming);
    running.map(|member| member.name.as_str())
}

/// Returns `None` if the cluster has changed meanwhile.
async fn gather(dispatcher: &Dispatcher, before: Status) -> Option<ClusterFacts> {
    let shared = &dispatcher.context.shared;
    let (mut facts, snapshot) = (ClusterFacts::default(), shared.aged());
    for (node, (report, _)) in &snapshot.reports {
        let is_reachable =
            before.members.iter().any(|m| m.name == node.as_str() && m.state != Activity::Unreachable);
        if !is_reachable || report.level < cluster::policy::ACCEPTANCE_LEVEL {
            continue;
        }
        let sent_ms = clock::unix_ms();
        match dispatcher.call_member::<Diagnostics>(&snapshot.state, node, &PeerCall::Diagnostics).await {
            Ok(checkup) => {
                let host = HostFacts { checkup, sent_ms, received_ms: clock::unix_ms(), repository: None };
                facts.hosts.insert(node.to_string(), host);
            }
            Err(why) => drop(facts.silent.insert(node.to_string(), why)),
        }
    }
    facts.status = shared.status(&shared.aged());
    copy_databases_to_primary(&mut facts);
    let is_unchanged = facts.status.term == before.term && examiner(&facts.status) == examiner(&before);
    is_unchanged.then_some(ClusterFacts { before, ..facts })
}

/// A standby's catalogs list the same unlogged tables.
fn copy_databases_to_primary(facts: &mut ClusterFacts) -> Option<()> {
    let current = facts.status.members.iter().filter(|member| !member.is_delayed());
    let servers = current.filter_map(|member| facts.hosts.get(&member.name)?.checkup.server.as_ref());
    let databases = servers.map(|server| &server.databases).max_by_key(|databases| databases.len())?;
    let tables = |database: &DatabaseDiagnostics| DatabaseDiagnostics {
        name: database.name.clone(),
        unlogged: database.unlogged.clone(),
        ..DatabaseDiagnostics::default()
    };
    let databases = databases.iter().map(tables).collect();
    facts.hosts.get_mut(facts.status.leader.as_ref()?)?.checkup.server.as_mut()?.databases = databases;
    Some(())
}
