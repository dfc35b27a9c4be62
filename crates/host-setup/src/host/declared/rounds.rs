//! The I/O for `failover::founding`: queries the seed hosts, answers their queries, and stores this host's
//! promise to let only the first seed create the cluster.

use std::time::{Duration, Instant};

use bytes::Bytes;
use failover::founding::{Applicant, Founding, FoundingRecord, FoundingStep, PledgeRequest, SeedReply};
use host_config::HostConfig;
use os::{RunAs, durable};
use peers::{PendingJoin, certs, unverified};
use postgres::Programs;
use postgres::layout::is_vacant;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use wal::control_file::ControlFile;

use super::objection::OBJECTION_PERIOD;
use super::wait_log::WaitLog;
use super::{HostError, check, credentials, from_backup, liveness, major, record_file};
use crate::host::bind_free_ports;
use agent::base::paths;
use agent::base::random::random_number;
use agent::membership::admit::AdmitRequest;
use agent::membership::admit::shared_secret::{AskError, ProvenRequest, SeedRequest, declaration};
use agent::membership::retired_store::was_retired;

const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// A seed that takes longer counts as unreachable in this round.
const QUERY_LIMIT: Duration = Duration::from_secs(3);

/// Contacts the seeds until this host is admitted or is allowed to create the cluster. Releases the peer port
/// before returning.
pub(super) async fn run(config: HostConfig) -> Result<(), HostError> {
    check(&config)?;
    let me = applicant(&config)?;
    let (mut listeners, requests) = unverified::listen(&config.listen.peers).await?;
    tracing::info!(name = %me.name, is_seed = me.seed.is_some(), seeds = %config.seeds.join(","), "contacting the seeds");
    if config.restore.is_some() {
        tracing::info!(
            "unless the cluster exists, the first seed restores it from a backup and the others wait"
        );
    }
    listeners.spawn(respond(config.clone(), me.clone(), requests));
    let ended = take_rounds(&config, &me).await;
    listeners.shutdown().await;
    ended
}

fn applicant(config: &HostConfig) -> Result<Applicant, HostError> {
    let file = record_file(config);
    let damaged = |_| {
        let file = file.display();
        HostError::Declared(format!(
            "TAN0069: the pledge in '{file}' is damaged. If no cluster exists, remove the file"
        ))
    };
    let record = match durable::read_if_exists(&file)? {
        Some(bytes) => serde_json::from_slice(&bytes).map_err(damaged)?,
        None => FoundingRecord { disk: random_number(), pledged_to: None },
    };
    // Flush an existing record too, because the previous process may have crashed before flushing it.
    flush(config, record)?;
    let has_files = [paths::pgdata(config), paths::wal_dir(config)].iter().any(|dir| !is_vacant(dir));
    Ok(Applicant {
        name: config.name.clone(),
        kind: config.kind,
        seed: config.seed_position(),
        declaration: declaration(config, major(config)?),
        has_data: has_files || was_retired(&paths::store_dir(config)),
        objector: None,
        record,
    })
}

fn flush(config: &HostConfig, record: FoundingRecord) -> os::Result<()> {
    durable::replace(&record_file(config), &serde_json::to_vec(&record).unwrap_or_default(), RunAs::current())
}

/// Answers other hosts' requests one at a time, so that this host cannot agree to two hosts creating the
/// cluster.
async fn respond(config: HostConfig, mut me: Applicant, mut requests: mpsc::Receiver<PendingJoin>) {
    while let Some(PendingJoin { question, binding, answer }) = requests.recv().await {
        let proven = binding.and_then(|binding| ProvenRequest::verify(&config, binding, &question));
        let response = proven
            .map_or_else(Bytes::new, |proven| proven.respond(&reply(&config, &mut me, &proven.request)));
        let _ = answer.send(response);
    }
}

fn reply(config: &HostConfig, me: &mut Applicant, request: &SeedRequest) -> Result<Applicant, String> {
    if let SeedRequest::Objection { cluster, name } = request
        && *cluster == config.cluster
    {
        // A member's objection to creating a new cluster never expires, because the member keeps its data
        // even if it becomes unreachable.
        me.objector.get_or_insert_with(|| name.clone());
        return Ok(me.clone());
    }
    let SeedRequest::Query(pledge) = request else {
        return Err("TAN0063: it is not a member of a cluster yet; see the log of the first seed".into());
    };
    if let Some(record) = pledge.as_ref().and_then(|request| me.pledge(request)) {
        flush(config, record).map_err(|why| why.to_string())?;
        me.record = record;
        tracing::info!("pledged to the first seed");
    }
    Ok(me.clone())
}

async fn take_rounds(config: &HostConfig, me: &Applicant) -> Result<(), HostError> {
    let (mut founding, mut log) = (Founding::default(), WaitLog::default());
    let started = Instant::now();
    let (mut staged, mut pause) = (None::<from_backup::Staged>, Duration::ZERO);
    loop {
        let is_second_round = founding.request().is_some();
        let replies = query_all(config, founding.request()).await;
        liveness::observe(me, &replies);
        match founding.next(me, &replies) {
            FoundingStep::Wait(obstacles) => {
                if obstacles.is_empty() && config.restore.is_some() && me.seed != Some(0) {
                    let why =
                        "TAN0063: it must first restore the database; see its log for progress and errors";
                    log.warn(&config.seeds[0], why.into());
                }
                for (at, obstacle) in obstacles {
                    log.obstacle(&config.seeds[at], &obstacle);
                }
            }
            FoundingStep::RequestPledges if started.elapsed() < OBJECTION_PERIOD => {
                founding = Founding::default()
            }
            FoundingStep::RequestPledges if is_second_round => {}
            FoundingStep::RequestPledges => continue,
            FoundingStep::Found(standbys) => {
                check_configured_programs(config)?;
                match &config.restore {
                    Some(section) if staged.is_none() => {
                        staged = Box::pin(from_backup::attempt(config, section, &mut pause)).await;
                        // A restore can take hours, so query the seeds again before creating the cluster.
                        continue;
                    }
                    Some(_) => {}
                    None => from_backup::discard(config).await?,
                }
                tracing::info!("all seeds have pledged; creating the cluster");
                return credentials::create(config, standbys, staged);
            }
            FoundingStep::Join(members) => {
                staged = None;
                from_backup::discard(config).await?;
                let (key, request) = admission_request(config, me)?;
                // Listen on the PostgreSQL port, because the admitting member checks that it is reachable.
                let _ports = bind_free_ports(&HostConfig { proxy: None, ..config.clone() });
                for at in members {
                    match request.send(config, &config.seeds[at]).await {
                        Ok(grant) => return credentials::store(config, grant, &key),
                        Err(why) => log.failure(&config.seeds[at], why),
                    }
                }
            }
        }
        sleep(ROUND_INTERVAL).await;
    }
}

async fn query_all(config: &HostConfig, pledge: Option<&PledgeRequest>) -> Vec<SeedReply> {
    let (mut queries, mut replies) = (Vec::new(), Vec::new());
    for seed in &config.seeds {
        queries.push(tokio::spawn(query(config.clone(), seed.clone(), SeedRequest::Query(pledge.cloned()))));
    }
    for query in queries {
        replies.push(query.await.unwrap_or_else(|why| SeedReply::Unreachable(why.to_string())));
    }
    replies
}

async fn query(config: HostConfig, seed: String, request: SeedRequest) -> SeedReply {
    match timeout(QUERY_LIMIT, request.send::<Option<Applicant>>(&config, &seed)).await {
        Ok(Ok(applicant)) => applicant.map_or(SeedReply::Member, SeedReply::Waiting),
        Ok(Err(AskError::WrongSecret)) => SeedReply::WrongSecret,
        Ok(Err(AskError::Unreachable(why) | AskError::Refused(why))) => SeedReply::Unreachable(why),
        Err(_) => SeedReply::Unreachable("timed out".into()),
    }
}

/// A host may join with another version than `postgres.bin_dir` names, but must not create a cluster with it.
fn check_configured_programs(config: &HostConfig) -> Result<(), HostError> {
    Ok(config.postgres.iter().try_for_each(|server| Programs::find(&server.bin_dir).map(drop))?)
}

/// A new private key, and the request to be admitted with it.
fn admission_request(config: &HostConfig, me: &Applicant) -> Result<(String, SeedRequest), HostError> {
    let (key, request) = certs::request(&config.name)?;
    let request = AdmitRequest {
        cluster: config.cluster.clone(),
        name: config.name.clone(),
        secret: Vec::new(),
        server_cas: None,
        request,
        addresses: config.addresses(),
        renews: false,
        zone: config.zone.clone(),
        sysid: ControlFile::read(&paths::pgdata(config)).map_or(0, |found| found.sysid),
    };
    let majors = config
        .postgres
        .iter()
        .flat_map(|server| Programs::installed_majors(&config.data_dir, &server.bin_dir))
        .collect();
    Ok((key, SeedRequest::Admit { applicant: Box::new(me.clone()), request: Box::new(request), majors }))
}
