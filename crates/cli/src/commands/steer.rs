//! `steer`: updates HAProxy, PgBouncer and DNS as soon as the primary changes.
//!
//! It runs on their hosts, which have no agent, and subscribes to the agents' routes like a standalone proxy.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use api::routers::RouterStatus;
use host_config::ConfigError;
use integrations::{
    Address, IntegrationHandle, MemberEndpoint, Observation, Observations, Reports, Topology, dns, haproxy,
    pgbouncer,
};
use proxy::TopologySubscriber;
use proxy::config::Cluster;
use proxy::file_mode::{NOT_OWNER, OTHERS, open_to};
use proxy::merge::MergedRoutes;
use route::readable::Staleness;
use route::routes::{RouteMember, RouteRole};
use serde::Deserialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

use crate::globals::Globals;
use crate::logging::log_to_stderr;

/// How long shutdown waits for the integrations, so that PgBouncer is not left paused.
const END_LIMIT: Duration = Duration::from_secs(6);
/// How often to check for a renewed certificate.
const CERTIFICATES_EVERY: Duration = Duration::from_secs(5);
/// Lags and the contact with the agents change without a notification, so the routes are also read at this interval.
const ROUTES_EVERY: Duration = Duration::from_millis(250);
/// How often the agents are told where the routers point.
const REPORT_EVERY: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Args {
    /// Configuration file that specifies the cluster and the services to update (TOML).
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
}

/// The cluster to follow and the services to update.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct SteerConfig {
    cluster: ClusterSource,
    haproxy: Option<haproxy::Backend>,
    pgbouncer: Option<pgbouncer::PgBouncer>,
    dns: Option<dns::Dns>,
    dns_update: Option<dns::DnsUpdate>,
}

/// The path of a proxy configuration file, or its `[cluster]` section written inline.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum ClusterSource {
    File(PathBuf),
    Inline(Box<Cluster>),
}

impl ClusterSource {
    fn cluster(self) -> Result<Cluster> {
        let path = match self {
            Self::Inline(cluster) => return Ok(*cluster),
            Self::File(path) => path,
        };
        let why = "the [cluster] section is missing; create a complete file with 'tanist certs proxy'";
        proxy::Config::load(&path)?.cluster.ok_or_else(|| ConfigError::wrong(&path, why).into())
    }
}

impl SteerConfig {
    fn load(path: &Path) -> Result<Self, ConfigError> {
        let unreadable = |e: io::Error| ConfigError::unreadable(path, &e);
        let file = File::open(path).map_err(unreadable)?;
        let text = text_file::read(path).map_err(unreadable)?;
        let wrong = |why: String| ConfigError::wrong(path, why);
        let config: Self = toml::from_str(&text).map_err(|e| wrong(text_file::toml_error(&text, &e)))?;
        let secret = text.contains("password");
        let open = open_to(&file, OTHERS).map_err(unreadable)?;
        if let Some(mode) = open.filter(|_| secret) {
            return Err(wrong(format!(
                "the file contains a password but has mode {mode}; change the mode to 0600"
            )));
        }
        let Self { cluster: _, haproxy, pgbouncer, dns, dns_update } = &config;
        if haproxy.is_none() && pgbouncer.is_none() && dns.is_none() && dns_update.is_none() {
            return Err(wrong(
                "at least one of [haproxy], [pgbouncer], [dns] and [dns_update] is required".to_string(),
            ));
        }
        haproxy.as_ref().map_or(Ok(()), |backend| haproxy::check_name(&backend.section)).map_err(wrong)?;
        pgbouncer.as_ref().map_or(Ok(()), pgbouncer::PgBouncer::check).map_err(wrong)?;
        dns.as_ref().map_or(Ok(()), dns::Dns::check).map_err(wrong)?;
        dns_update.as_ref().map_or(Ok(()), dns::DnsUpdate::check).map_err(wrong)?;
        Ok(config)
    }

    /// Returns the `[dns_update]` section with its TSIG key.
    fn name_server(&self) -> Result<Option<(dns::DnsUpdate, dns::TsigKey)>, ConfigError> {
        let Some(update) = &self.dns_update else { return Ok(None) };
        let path = &update.key_file;
        let unreadable = |e: io::Error| ConfigError::unreadable(path, &e);
        let file = File::open(path).map_err(unreadable)?;
        if let Some(mode) = open_to(&file, NOT_OWNER).map_err(unreadable)? {
            let why = format!("the key file has mode {mode}; change the mode to 0600");
            return Err(ConfigError::wrong(path, why));
        }
        let key = dns::TsigKey::parse(&text_file::read(path).map_err(unreadable)?);
        Ok(Some((update.clone(), key.map_err(|why| ConfigError::wrong(path, why))?)))
    }
}

pub async fn run(args: &Args, _: &Globals) -> Result<ExitCode> {
    log_to_stderr();
    let config = SteerConfig::load(&args.config)?;
    let name_server = config.name_server()?;
    let cluster = config.cluster.cluster()?;
    let sockets = match &config.dns {
        Some(dns) => Some(dns::DnsSockets::bind(dns).await?),
        None => None,
    };
    let identity = peers::Identity::load(&cluster.ca, &cluster.cert, &cluster.key)?;
    let subscriber = TopologySubscriber::start(identity.clone(), &cluster.agents);
    let (tell, topology) = watch::channel(Topology::default());
    let reports = Reports::default();
    let mut told = reports.drained.subscribe();
    let handle = |name| IntegrationHandle::new(name, topology.clone(), &reports);
    let mut tasks = JoinSet::new();
    if let Some(haproxy) = config.haproxy {
        tasks.spawn(haproxy::steer(haproxy, handle("haproxy")));
    }
    if let Some(pgbouncer) = config.pgbouncer {
        tasks.spawn(pgbouncer::steer(pgbouncer, handle("pgbouncer")));
    }
    if let Some((dns, sockets)) = config.dns.zip(sockets) {
        tasks.spawn(dns::serve(dns, sockets, handle("dns")));
    }
    if let Some((to, key)) = name_server {
        tasks.spawn(dns::update(to, key, handle("dns_update")));
    }
    let (mut end, mut routes) = (signal(SignalKind::terminate())?, subscriber.routes());
    // The timer is outside the loop, because frequent route updates would keep resetting it.
    let mut renewal = interval(CERTIFICATES_EVERY);
    let (mut reading, mut reporting) = (interval(ROUTES_EVERY), interval(REPORT_EVERY));
    let mut staleness = Staleness::default();
    loop {
        tokio::select! {
            _ = end.recv() => break,
            _ = tokio::signal::ctrl_c() => break,
            changed = routes.changed() => changed?,
            _ = reading.tick() => {}
            _ = reporting.tick() => subscriber.set_routers(&describe(&reports.observations.borrow())),
            changed = told.changed() => {
                changed?;
                subscriber.set_drained(integrations::all_drained(&told.borrow_and_update()));
            }
            _ = renewal.tick() => drop(identity.refresh()),
        }
        let now = to_topology(&routes.borrow_and_update(), &mut staleness);
        tell.send_if_modified(|topology| std::mem::replace(topology, now.clone()) != now);
    }
    drop(tell);
    let _ = timeout(END_LIMIT, async { while tasks.join_next().await.is_some() {} }).await;
    Ok(ExitCode::SUCCESS)
}

fn describe(observations: &Observations) -> Vec<RouterStatus> {
    let mut all = Vec::new();
    for (kind, observation) in observations {
        let mut router = RouterStatus { kind: kind.to_string(), ..RouterStatus::default() };
        match observation {
            Observation::PointsAt(server) => router.points_at = Some(server.clone()),
            Observation::Failed(why) => router.trouble = Some(why.clone()),
            Observation::Nowhere => {}
        }
        all.push(router.shortened());
    }
    all
}

fn to_topology(merged: &MergedRoutes, staleness: &mut Staleness<Instant>) -> Topology {
    let now = Instant::now();
    let is_informed = merged.is_informed();
    let leader = if is_informed { merged.leader.as_ref() } else { None };
    if is_informed {
        staleness.note(&merged.members, now);
    }
    let data = merged.members.iter().filter(|m| matches!(m.role, RouteRole::Leader | RouteRole::Standby));
    let endpoint = |m: &RouteMember| {
        let readable = staleness.is_readable(m, merged.lag_ms_max, now);
        Some(MemberEndpoint { name: m.name.to_string(), postgres: Address::parse(&m.postgres)?, readable })
    };
    Topology {
        cluster: merged.cluster.clone(),
        term: merged.term,
        leader: leader.and_then(|l| Some((l.name.to_string(), Address::parse(&l.postgres)?))),
        is_switching_over: merged.handing_over,
        is_informed,
        servers: data.filter_map(endpoint).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steer_config_accepts_a_byte_order_mark_and_its_errors_omit_passwords() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let load = |text: &str| {
            std::fs::write(file.path(), format!("\u{feff}cluster = '/proxy.toml'\n{text}")).unwrap();
            SteerConfig::load(file.path()).map_err(|e| e.to_string())
        };
        load("pgbouncer = { file = '/a', console = 'password=hush' }").unwrap();
        for text in ["pgbouncer = 'password=hush'", "pgbouncer.console = 'password=hush"] {
            let said = load(text).unwrap_err();
            assert!(said.contains("line 2: ") && !said.contains("hush"), "{said}");
        }
    }
}
