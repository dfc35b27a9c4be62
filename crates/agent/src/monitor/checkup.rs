//! Periodically runs the inexpensive critical checks of `tanist doctor` on this member. The findings go into
//! its reports.

mod fitness;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::diagnostics::{Diagnostics, LIMITS, ServerDiagnostics, ServerSetting};
use cluster::command::Kind;
use cluster::report::{Checkup, ReportedProblem, ServerState};
use doctor::{ClusterFacts, HostFacts};
use failover::forecast::ALIVE_MS;
use host_config::HostConfig;
use peers::identity;
use postgres::{LocalServer, diagnostics};
use tokio::task::block_in_place;

use self::fitness::FitnessCheck;
use super::initial_keys::InitialKeys;
use crate::base::periodic::ROUND;
use crate::base::snapshot::{SharedSnapshot, Snapshot};
use crate::base::{clock, environment};
use crate::security::{expiries, server_tls};

const INTERVAL: Duration = Duration::from_secs(6);
/// Limits the findings per error code, because every heartbeat includes them. `tanist doctor` lists them all.
const PROBLEMS_PER_CODE_MAX: usize = 2;

pub async fn run(config: HostConfig, local: Arc<LocalServer>, shared: Arc<SharedSnapshot>) {
    let mut own = Diagnostics::default();
    let mut initial_keys = block_in_place(|| InitialKeys::open(&config));
    let mut fitness = FitnessCheck::new(config.name.clone());
    loop {
        let awaits_server = config.kind == Kind::Data && own.server.is_none();
        wait_until_due(&shared, if awaits_server { ROUND * 2 } else { INTERVAL }, config.kind, &mut fitness)
            .await;
        own.answered_ms = clock::unix_ms();
        block_in_place(|| {
            let ends = [&config.tls.cert, &config.tls.ca].map(|path| identity::ends_ms(path).ok());
            own.certificate_ends_ms = ends.into_iter().flatten().min();
            own.expiries = expiries::read(&config);
            shared.expiries.lock().clone_from(&own.expiries);
            own.free_bytes = diagnostics::free_bytes(&local.site().dir.pgdata()).ok();
        });
        let state =
            shared.snapshot().reports.get(&config.name).and_then(|(r, _)| Some(r.server.as_ref()?.state));
        own.server = match state.filter(|_| config.kind == Kind::Data) {
            // A server that does not answer keeps its earlier findings.
            Some(ServerState::Primary | ServerState::Standby) => {
                fitness.run(&local, &shared).await;
                query(&local, own.free_bytes).await.or(own.server.take())
            }
            Some(_) | None => None,
        };
        if let Some(server) = &mut own.server {
            server.databases = fitness.databases_to_reindex();
        }
        let mut checkup = examine(config.name.as_str(), &own, &shared.snapshot());
        let verdict = fitness.conclude(&mut checkup);
        checkup.problems.extend(initial_keys.check(&config, &shared.state()).await);
        checkup.problems.extend(block_in_place(|| unusable_environment(&config)));
        checkup.problems.extend(block_in_place(|| unusable_file(&config, &shared)));
        *shared.checkup.lock() = Some(Box::new(checkup));
        *shared.fitness.lock() = verdict;
    }
}

/// Waits for about `interval`, or until the databases must be checked at once.
async fn wait_until_due(shared: &SharedSnapshot, interval: Duration, kind: Kind, fitness: &mut FitnessCheck) {
    let began = Instant::now();
    loop {
        shared.periodic.rest(ROUND).await;
        let is_urgent = kind == Kind::Data && fitness.observe(&shared.snapshot());
        if is_urgent || began.elapsed() + ROUND / 2 >= interval {
            return;
        }
    }
}

/// The error is left out, because it may quote a secret.
fn unusable_environment(config: &HostConfig) -> Option<ReportedProblem> {
    environment::load(config).is_err().then(|| ReportedProblem {
        code: "TAN0679".into(),
        what: format!("{} cannot use its postgres.environment_file", config.name),
        advice: "Correct the file; 'tanist run --check' on that host shows the error".into(),
    })
}

/// A revocation or a new certificate has no effect while its file is refused.
fn unusable_file(config: &HostConfig, shared: &SharedSnapshot) -> Option<ReportedProblem> {
    let why = server_tls::problem(config).or_else(|| shared.api_file_problem.lock().clone())?;
    Some(ReportedProblem {
        code: "TAN0679".into(),
        what: format!("{} cannot use a certificate or token file ({why})", config.name),
        advice: "Correct the file; the agent reloads it within seconds".into(),
    })
}

async fn query(local: &LocalServer, free_bytes: Option<u64>) -> Option<ServerDiagnostics> {
    let facts = diagnostics::ask_critical(&local.pg, free_bytes).await;
    let facts = facts.inspect_err(|why| tracing::debug!(%why, "could not run the periodic checks")).ok()?;
    let mut server: ServerDiagnostics = serde_json::from_value(facts.into()).ok()?;
    // If a file was corrected but not reloaded, report the value that is still in effect.
    let in_effect = local.prober.synchronous_commit().filter(|value| doctor::weakens_commits(value));
    if let Some((setting, value)) = server.settings.get_mut("synchronous_commit").zip(in_effect)
        && !doctor::weakens_commits(&setting.next)
    {
        (setting.next, setting.file) = (value, "the configuration that it last loaded".into());
    }
    Some(server)
}

fn examine(me: &str, own: &Diagnostics, snapshot: &Snapshot) -> Checkup {
    let mut facts = ClusterFacts { status: snapshot.status(), ..ClusterFacts::default() };
    let host = |checkup| HostFacts { checkup, ..HostFacts::default() };
    // Limits such as `max_connections` differ between members during a rolling restart.
    if facts.status.leader.as_deref() == Some(me) && facts.status.restarts.is_empty() {
        for (node, (report, _)) in snapshot.reports.iter().filter(|(_, (_, age))| *age < ALIVE_MS) {
            facts.hosts.extend(report.checkup.as_ref().map(|c| (node.to_string(), host(with_limits(c)))));
        }
    }
    facts.hosts.insert(me.to_string(), host(own.clone()));
    let mut problems: Vec<ReportedProblem> = Vec::new();
    for finding in doctor::examine_hosts(&facts) {
        if problems.iter().filter(|p| p.code == finding.code).count() < PROBLEMS_PER_CODE_MAX {
            let api::requests::Problem { code, what, advice } = finding.into();
            problems.push(ReportedProblem { code, what, advice });
        }
    }
    let limit = |name: &&str| {
        let setting = own.server.as_ref()?.settings.get(*name)?;
        Some((name.to_string(), (setting.running.parse().ok()?, setting.next.parse().ok()?)))
    };
    Checkup { problems, limits: LIMITS.iter().filter_map(limit).collect(), ..Checkup::default() }
}

/// Another member's diagnostics, containing only its limits such as `max_connections`.
fn with_limits(checkup: &Checkup) -> Diagnostics {
    let setting = |(running, next): &(u32, u32)| ServerSetting {
        running: running.to_string(),
        next: next.to_string(),
        ..ServerSetting::default()
    };
    let settings = checkup.limits.iter().map(|(name, values)| (name.clone(), setting(values))).collect();
    Diagnostics { server: Some(ServerDiagnostics { settings, ..Default::default() }), ..Default::default() }
}
