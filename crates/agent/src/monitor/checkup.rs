//! Periodically runs the inexpensive checks of `tanist doctor` on this member. The findings go into
//! its reports.

mod fitness;
mod ports;
mod virtual_ip;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Status;
use api::diagnostics::{Diagnostics, LIMITS, ServerDiagnostics, ServerSetting};
use cluster::Problem;
use cluster::command::Kind;
use cluster::operation::OperationKind;
use cluster::report::{Checkup, Examination, Progress, Report, ServerState};
use cluster::state::Phase;
use doctor::growth::VolumeGrowth;
use doctor::unattended::{self, Confirmation};
use doctor::{ClusterFacts, HostFacts};
use failover::forecast::ALIVE_MS;
use host_config::HostConfig;
use peers::identity;
use postgres::{LocalServer, diagnostics};
use rustix::fs::Access;
use tokio::task::block_in_place;

use self::fitness::FitnessCheck;
use self::ports::PortCheck;
use super::disk_watch::DiskWatch;
use super::initial_keys::InitialKeys;
use crate::base::periodic::ROUND;
use crate::base::snapshot::{SharedSnapshot, Snapshot};
use crate::base::{clock, environment};
use crate::security::{expiries, server_tls};

const INTERVAL: Duration = Duration::from_secs(6);
/// Queries that have failed for this long are a problem.
const FAILURE_LIMIT: Duration = Duration::from_secs(60);

pub async fn run(
    config: HostConfig,
    local: Arc<LocalServer>,
    shared: Arc<SharedSnapshot>,
    disk: Arc<DiskWatch>,
) {
    let (mut examiner, mut growth) = (Examiner::default(), VolumeGrowth::default());
    let mut own = Diagnostics::default();
    let mut initial_keys = block_in_place(|| InitialKeys::open(&config));
    let mut fitness = FitnessCheck::new(config.name.clone());
    let mut ports = PortCheck::default();
    loop {
        let awaits_server = config.kind == Kind::Data && own.server.is_none();
        wait_until_due(&shared, if awaits_server { ROUND * 2 } else { INTERVAL }, config.kind, &mut fitness)
            .await;
        own.answered_ms = clock::unix_ms();
        block_in_place(|| {
            let ends = [&config.tls.cert, &config.tls.ca].map(|path| identity::ends_ms(path).ok());
            own.certificate_ends_ms = ends.into_iter().flatten().min();
            own.expiries = expiries::read(&config);
            shared.inbox.expiries.lock().clone_from(&own.expiries);
            own.free_bytes = diagnostics::free_bytes(&local.site().dir.pgdata()).ok();
        });
        let state =
            shared.snapshot().reports.get(&config.name).and_then(|(r, _)| Some(r.server.as_ref()?.state));
        own.server = match state.filter(|_| config.kind == Kind::Data) {
            // A server that does not answer keeps its earlier findings.
            Some(ServerState::Primary | ServerState::Standby) => {
                fitness.run(&local, &shared).await;
                examiner.note(query(&local, own.free_bytes).await).or(own.server.take())
            }
            Some(_) | None => {
                examiner.failure = None;
                None
            }
        };
        if let Some(server) = &mut own.server {
            server.databases = fitness.databases_to_reindex();
        }
        let mut checkup = examiner.examine(config.name.as_str(), &own, &shared.snapshot());
        checkup.problems.extend(block_in_place(|| hook_problem(&config, &shared)));
        checkup.problems.extend(block_in_place(|| virtual_ip::problem(&config, &shared.snapshot())));
        let verdict = fitness.conclude(&mut checkup);
        checkup.closed_ports = ports.run(&config.name, &shared.snapshot()).await;
        checkup.problems.extend(initial_keys.check(&config, &shared.state()).await);
        checkup.problems.extend(block_in_place(|| unusable_environment(&config)));
        checkup.problems.extend(block_in_place(|| unusable_file(&config, &shared)));
        if is_copying(&config, &shared.snapshot()) {
            growth = VolumeGrowth::default();
        }
        checkup.problems.extend(growth.observe(config.name.as_str(), disk.free_bytes(), clock::now()));
        checkup.problems.extend_from_slice(&shared.inbox.delivery_problems.lock());
        checkup.problems.extend_from_slice(&shared.inbox.site_problems.lock());
        checkup.examination = newest_examination(&shared);
        *shared.inbox.checkup.lock() = Some(Box::new(checkup));
        *shared.inbox.fitness.lock() = verdict;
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
fn unusable_environment(config: &HostConfig) -> Option<Problem> {
    environment::load(config).err()?;
    let what = format!("{} cannot use its postgres.environment_file", config.name);
    let advice = "correct the file; 'tanist run --check' on that host shows the error";
    Some(Problem::new("TAN0679", what, advice).on(&config.name).about("file", "environment"))
}

/// Reports a `pre_promote` hook that cannot be started, or that has failed since there last was a primary.
fn hook_problem(config: &HostConfig, shared: &SharedSnapshot) -> Option<Problem> {
    let program = config.hooks.pre_promote.first()?;
    if shared.state().leadership.phase == Phase::Open {
        *shared.inbox.hook_failure.lock() = None;
    }
    let why = match rustix::fs::access(program.as_str(), Access::EXEC_OK) {
        Ok(()) => shared.inbox.hook_failure.lock().clone()?,
        Err(why) => format!("cannot be started: '{program}': {why}"),
    };
    let what = format!("{} cannot be promoted, because its pre_promote hook {why}", config.name);
    let advice = "correct the hook, or remove hooks.pre_promote and run 'systemctl reload tanist'";
    Some(Problem::new("TAN0663", what, advice).on(&config.name))
}

/// A revocation or a new certificate has no effect while its file is refused.
fn unusable_file(config: &HostConfig, shared: &SharedSnapshot) -> Option<Problem> {
    let why = server_tls::problem(config).or_else(|| shared.inbox.api_file_problem.lock().clone())?;
    let what = format!("{} cannot use a certificate or token file ({why})", config.name);
    Some(
        Problem::new("TAN0679", what, "correct the file; the agent reloads it within seconds")
            .on(&config.name),
    )
}

/// Whether Tanist itself is filling the volumes, with a copy whose size it has checked.
fn is_copying(config: &HostConfig, snapshot: &Snapshot) -> bool {
    let own = snapshot.reports.get(&config.name);
    let writes = |job: &Progress| job.what != OperationKind::Verification.to_string();
    snapshot.state.cutover_operation().is_some()
        || own.is_some_and(|(report, _)| report.progress.is_some() || report.jobs.iter().any(writes))
}

/// Adopts another member's examination if it is newer.
fn newest_examination(shared: &SharedSnapshot) -> Option<Examination> {
    let snapshot = shared.snapshot();
    let heard =
        snapshot.reports.values().filter_map(|(report, _)| report.checkup.as_ref()?.examination.as_ref());
    let mut own = shared.inbox.examination.lock();
    *own = heard.chain(own.as_ref()).max_by_key(|examination| examination.sequence).cloned();
    own.clone()
}

async fn query(local: &LocalServer, free_bytes: Option<u64>) -> Result<ServerDiagnostics, String> {
    let facts = diagnostics::ask_critical(&local.pg, free_bytes).await.map_err(|why| why.to_string())?;
    let mut server: ServerDiagnostics =
        serde_json::from_value(facts.into()).map_err(|why| why.to_string())?;
    // If a file was corrected but not reloaded, report the value that is still in effect.
    let in_effect = local.prober.synchronous_commit().filter(|value| doctor::weakens_commits(value));
    if let Some((setting, value)) = server.settings.get_mut("synchronous_commit").zip(in_effect)
        && !doctor::weakens_commits(&setting.next)
    {
        (setting.next, setting.file) = (value, "the configuration that it last loaded".into());
    }
    Ok(server)
}

/// What the checks remember from one run to the next.
#[derive(Default)]
struct Examiner {
    last_status: Status,
    confirmation: Confirmation,
    /// Since when the queries have been failing, and the last error.
    failure: Option<(Instant, String)>,
}

impl Examiner {
    fn note(&mut self, answer: Result<ServerDiagnostics, String>) -> Option<ServerDiagnostics> {
        let since = self.failure.take().map_or_else(Instant::now, |(since, _)| since);
        answer.map_err(|why| self.failure = Some((since, why))).ok()
    }

    fn examine(&mut self, me: &str, own: &Diagnostics, snapshot: &Snapshot) -> Checkup {
        let before = std::mem::take(&mut self.last_status);
        let mut facts = ClusterFacts { before, status: snapshot.status(), ..ClusterFacts::default() };
        // Limits such as `max_connections` differ between members during a rolling restart.
        let compares = facts.status.leader.as_deref() == Some(me) && facts.status.restarts.is_empty();
        for (node, (report, age)) in &snapshot.reports {
            let mut checkup = match &report.checkup {
                _ if node.as_str() == me => own.clone(),
                Some(checkup) if compares && *age < ALIVE_MS => with_limits(checkup),
                Some(_) | None => continue,
            };
            note_replay(&mut checkup, report);
            facts.hosts.insert(node.to_string(), HostFacts { checkup, ..HostFacts::default() });
        }
        // Before its first report, this member is not among them.
        facts
            .hosts
            .entry(me.into())
            .or_insert_with(|| HostFacts { checkup: own.clone(), ..HostFacts::default() });
        let mut problems = unattended::regular(&facts);
        // Only the primary's agent knows whether a standby lags because its replay is paused.
        problems.retain(|problem| {
            compares
                || problem.subject == me
                || !snapshot.reports.keys().any(|node| node.as_str() == problem.subject)
        });
        self.confirmation.confirm(&mut problems, &facts.status.problems, clock::now());
        if let Some((_, why)) = self.failure.as_ref().filter(|(since, _)| since.elapsed() >= FAILURE_LIMIT) {
            problems.push(unattended::failed_check(me, "its PostgreSQL", why));
        }
        self.last_status = facts.status;
        let limit = |name: &&str| {
            let setting = own.server.as_ref()?.settings.get(*name)?;
            Some((name.to_string(), (setting.running.parse().ok()?, setting.next.parse().ok()?)))
        };
        let problems = unattended::limited(problems, &snapshot.state.settings.accepted_problems);
        Checkup { problems, limits: LIMITS.iter().filter_map(limit).collect(), ..Checkup::default() }
    }
}

fn note_replay(diagnostics: &mut Diagnostics, report: &Report) {
    if let Some((server, reported)) = diagnostics.server.as_mut().zip(report.server.as_ref()) {
        server.replay_paused = reported.is_paused_by_operator();
        server.replay_backlog_bytes = reported.end.0.saturating_sub(reported.replay.0);
    }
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
