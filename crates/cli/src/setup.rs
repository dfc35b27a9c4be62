//! `init` and `join`: an empty host becomes a member. `adopt`: one whose PostgreSQL runs already.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use agent::host::adopt::{self, Running};
use agent::host::{self, Place, Ports, unit};
use agent::token::Token;
use anyhow::{Context, Result, anyhow};
use api::store_config::{Kind, Store};
use cluster::NodeId;
use cluster::rds::Fleet;
use serde_json::json;

use crate::say;
use crate::verb::change::{confirm, current};
use crate::verb::site::standby::read_link;

/// Longest that an adopted server is waited for.
const WRITES_LIMIT: Duration = Duration::from_secs(60);

/// Where a host's configuration is, unless somebody says otherwise.
pub const CONFIG: &str = "/etc/tanist/tanist.toml";

#[derive(clap::Args)]
pub struct InitArgs {
    /// This host's name in the cluster.
    #[arg(long)]
    pub name: NodeId,
    /// The cluster's name.
    #[arg(long, default_value = "main", value_parser = cluster_name)]
    cluster: String,
    /// A standby cluster, which follows the one on which 'tanist site link' wrote this file.
    #[arg(long, value_name = "FILE")]
    follow: Option<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    place: PlaceArgs,
}

#[derive(clap::Args)]
pub struct AdoptArgs {
    /// This host's name in the cluster.
    #[arg(long)]
    name: NodeId,
    /// The cluster's name.
    #[arg(long, default_value = "main", value_parser = cluster_name)]
    cluster: String,
    /// The running server's data directory; without it the only one of the distribution's.
    #[arg(long, value_name = "DIR")]
    pgdata: Option<PathBuf>,
    /// Adopt even if unlogged tables have rows; they are emptied.
    #[arg(long)]
    discard_unlogged: bool,
    /// Only say what would happen.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    place: PlaceArgs,
}

/// Where the state of a new cluster is to be kept. Files are copied into --dir; hosts that join get them.
#[derive(clap::Args)]
struct StoreArgs {
    /// Where the cluster state is kept: embedded (in the agents), or etcd=URL[,URL…].
    #[arg(long, default_value = "embedded", value_name = "STORE")]
    store: Store,
    /// What the keys of all clusters in that etcd begin with.
    #[arg(long, default_value = api::store_config::PREFIX, value_name = "PREFIX")]
    etcd_prefix: String,
    /// etcd's user.
    #[arg(long, value_name = "NAME", requires = "etcd_password_file")]
    etcd_user: Option<String>,
    /// File with that user's password.
    #[arg(long, value_name = "FILE", requires = "etcd_user")]
    etcd_password_file: Option<PathBuf>,
    /// The authority of etcd's certificates, PEM.
    #[arg(long, value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// A certificate for etcd, PEM, where it asks for one.
    #[arg(long, value_name = "FILE", requires = "etcd_key")]
    etcd_cert: Option<PathBuf>,
    /// Its key.
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
}

impl StoreArgs {
    fn store(&self) -> Result<Option<Store>> {
        let store = Store {
            prefix: self.etcd_prefix.clone(),
            user: self.etcd_user.clone(),
            password_file: self.etcd_password_file.clone(),
            ca: self.etcd_ca.clone(),
            cert: self.etcd_cert.clone(),
            key: self.etcd_key.clone(),
            ..self.store.clone()
        };
        store
            .check()
            .map_err(|why| anyhow!("TAN0002: this store can't be used: {why}. Nothing was changed"))?;
        Ok((store.kind == Kind::Etcd).then_some(store))
    }
}

#[derive(clap::Args)]
pub struct JoinArgs {
    /// What 'tanist member add' printed on a member; '-' reads it from standard input.
    #[arg(long)]
    token: String,
    /// Only a new certificate for this host, which is a member.
    #[arg(long, conflicts_with_all = ["data_dir", "pg_bin", "listen", "zone", "no_proxy", "unit"])]
    renew: bool,
    /// A standby of this cluster's database runs here already, in this data directory: nothing is copied.
    #[arg(long, value_name = "DIR")]
    pgdata: Option<PathBuf>,
    #[command(flatten)]
    place: PlaceArgs,
}

#[derive(clap::Args)]
struct PlaceArgs {
    /// How the others reach this host: a name, or an address of either version.
    #[arg(long, value_name = "HOST")]
    address: Option<String>,
    /// Folder for the configuration, certificates and the API's token.
    #[arg(long, default_value = "/etc/tanist")]
    dir: PathBuf,
    /// Folder for the database and everything else of this host.
    #[arg(long, default_value = "/var/lib/tanist")]
    data_dir: PathBuf,
    /// Folder of PostgreSQL's programs; without it the newest that is installed.
    #[arg(long, value_name = "DIR")]
    pg_bin: Option<PathBuf>,
    /// PostgreSQL runs in this unit of systemd's, such as postgresql@15-main, and not in Tanist's.
    #[arg(long, value_name = "NAME")]
    unit: Option<String>,
    /// Addresses to listen on, separated by commas; without it those that --address means.
    #[arg(long, value_delimiter = ',', value_name = "HOST")]
    listen: Vec<String>,
    /// Where the host stands, for commit rules that name zones.
    #[arg(long, default_value = "")]
    zone: String,
    /// No proxy on this host.
    #[arg(long)]
    no_proxy: bool,
    /// Port of the HTTP API.
    #[arg(long, default_value_t = Ports::default().api, value_parser = clap::value_parser!(u16).range(1..))]
    api_port: u16,
    /// Port for the other agents.
    #[arg(long, default_value_t = Ports::default().peers, value_parser = clap::value_parser!(u16).range(1..))]
    peers_port: u16,
    /// Port of PostgreSQL.
    #[arg(long, default_value_t = Ports::default().postgres, value_parser = clap::value_parser!(u16).range(1..))]
    pg_port: u16,
    /// Port of the proxy for those who write; those who read have the next.
    #[arg(long, default_value_t = Ports::default().write, value_parser = clap::value_parser!(u16).range(1..))]
    proxy_port: u16,
}

/// It stands in certificates, in keys of an etcd and in paths of the API.
fn cluster_name(text: &str) -> Result<String, String> {
    let plain = text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
    let good = plain && text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.len() <= 63;
    good.then(|| text.to_string()).ok_or("up to 63 letters, digits, dashes, dots and underscores".to_string())
}

impl PlaceArgs {
    /// `pgdata`: of the server that is taken over.
    fn place(&self, pgdata: Option<&Path>) -> Result<Place> {
        let unit = self.unit.as_deref().map(|name| name.trim_end_matches(".service"));
        unit.map_or(Ok(()), |name| unit::check(name, pgdata))?;
        let absolute = |path: &Path| std::path::absolute(path).context("TAN0046: the folder has no name");
        let ports = Ports {
            api: self.api_port,
            peers: self.peers_port,
            postgres: self.pg_port,
            write: self.proxy_port,
            read: self.proxy_port.saturating_add(1),
        };
        if let Some(dir) = &self.pg_bin {
            postgres::Programs::find(dir)?;
        }
        let missing = "TAN0037: --address is missing: how the other hosts reach this one, such as db1.example.com or 10.0.0.1. Nothing was changed";
        let address = self.address.as_deref().context(missing)?;
        Ok(Place {
            address: address.trim_start_matches('[').trim_end_matches(']').to_string(),
            dir: absolute(&self.dir)?,
            data_dir: absolute(&self.data_dir)?,
            pg_bin: self.pg_bin.clone().or_else(playground::layout::find_postgres),
            unit: unit.map(String::from),
            listen: self.listen.clone(),
            ports,
            proxy: !self.no_proxy,
            zone: self.zone.clone(),
            store: None,
        })
    }
}

/// Hands the unit that the new configuration at `path` names, if any, to the guard.
fn drive(path: &Path) -> Result<()> {
    let Some(name) = api::HostConfig::load(path)?.postgres.and_then(|p| p.unit) else { return Ok(()) };
    unit::drive(&name, path).map_err(|why| {
        anyhow!("TAN0840: this host is a member, but {name} has no drop-in: {why}. 'tanist export systemd postgres' prints it; then start Tanist")
    })
}

/// How to start a host whose configuration is at `path`; with systemd, if it runs here.
fn start(path: &Path) -> String {
    if path == Path::new(CONFIG) && unit::install(path) {
        format!("systemctl enable --now {}", unit::UNIT)
    } else if path == Path::new(CONFIG) {
        "tanist run".into()
    } else {
        format!("tanist run --config {}", path.display())
    }
}

/// With a `fleet`, this host is its first observer.
pub fn init(args: &InitArgs, fleet: Option<&Fleet>, json: bool) -> Result<ExitCode> {
    let place = Place { store: args.store.store()?, ..args.place.place(None)? };
    let path = match (fleet, &args.follow) {
        (Some(_), Some(_)) => {
            anyhow::bail!("TAN0905: --follow is for servers of our own. Nothing was changed")
        }
        (Some(fleet), None) => host::init_over_rds(&place, &args.cluster, &args.name, fleet)?,
        (None, Some(file)) => host::init_standby(&place, &args.cluster, &args.name, &read_link(file)?)?,
        (None, None) => host::init(&place, &args.cluster, &args.name)?,
    };
    drive(&path)?;
    if json {
        say::out(&json!({ "config": path, "start": start(&path) }).to_string());
        return Ok(ExitCode::SUCCESS);
    }
    say::out(&format!("Cluster '{}' begins on this host, as {}.\n", args.cluster, args.name));
    say::out(&format!("Start it:         {}", start(&path)));
    say::out("Add another host: tanist member add NAME");
    Ok(ExitCode::SUCCESS)
}

fn token(given: &str) -> Result<Token> {
    let mut text = given.to_string();
    if given == "-" {
        text.clear();
        std::io::stdin().take(8 << 10).read_to_string(&mut text)?;
    }
    Ok(text.parse()?)
}

pub async fn join(args: &JoinArgs, yes: bool, json: bool) -> Result<ExitCode> {
    let token = token(&args.token)?;
    if args.renew {
        let name = host::renew(&args.place.dir, &token).await?;
        let said = format!("{name} has a new certificate; its agent takes it within seconds, if it runs");
        say::out(&if json { json!({ "said": said }).to_string() } else { format!("{said}.") });
        return Ok(ExitCode::SUCCESS);
    }
    let place = args.place.place(args.pgdata.as_deref())?;
    let (config, path) = match &args.pgdata {
        Some(pgdata) => {
            let running = Running::look(pgdata)?;
            if !json {
                say::out(&plan(&running, &place).join("\n"));
            }
            if !yes {
                confirm("It is restarted now")?;
            }
            adopt::join(&running, &place, &token).await?
        }
        None => host::join(&place, &token).await?,
    };
    drive(&path)?;
    if json {
        say::out(&json!({ "config": path, "start": start(&path) }).to_string());
        return Ok(ExitCode::SUCCESS);
    }
    say::out(&format!("This host is {} of cluster '{}' now.\n", config.name, config.cluster));
    say::out(&format!("Start it: {}", start(&path)));
    Ok(ExitCode::SUCCESS)
}

/// What would happen to the server, and its users.
fn plan(running: &Running, place: &Place) -> Vec<String> {
    let (pgdata, port) = (running.pgdata.display(), running.port);
    let mut plan = vec![format!(
        "PostgreSQL in {pgdata} is restarted once, on the same port ({port}). Its data is moved to {}, on the same disk.",
        place.data_dir.join("pgdata").display()
    )];
    plan.extend(running.changes(&place.data_dir));
    plan
}

/// Clients are away from when the server stops until somebody has started Tanist, so with systemd we do.
pub async fn adopt(args: &AdoptArgs, yes: bool, json: bool) -> Result<ExitCode> {
    let pgdata = args.pgdata.clone().map_or_else(adopt::find, Ok)?;
    let place = Place { store: args.store.store()?, ..args.place.place(Some(&pgdata))? };
    let running = Running::look(&pgdata)?;
    running.check(&place)?;
    let (first, left) = running.first_settings()?;
    let mut plan = plan(&running, &place);
    let unlogged = running.unlogged_tables(args.discard_unlogged)?;
    plan.extend(unlogged.map(|tables| format!("Adoption discards the rows of {tables}.")));
    let (settings, rules) = (first.parameters.len(), first.hba.len());
    plan.push(format!("{settings} of its settings and {rules} rules of pg_hba.conf become the cluster's."));
    plan.extend(left.iter().map(|what| format!("Left out: {what}")));
    if running.standbys > 0 {
        plan.push(format!(
            "{} standbys go on with what they have until you join them: tanist member add NAME, then tanist join --pgdata DIR there.",
            running.standbys
        ));
    }
    if args.dry_run {
        say::out(&if json { json!({ "plan": plan }).to_string() } else { plan.join("\n") });
        return Ok(ExitCode::SUCCESS);
    }
    if !json {
        say::out(&plan.join("\n"));
    }
    if !yes {
        confirm("It is restarted now")?;
    }
    // While somebody read that, another may have taken over.
    let running = Running::look(&pgdata)?;
    running.unlogged_tables(args.discard_unlogged)?;
    let path = adopt::adopt(&running, &place, &args.cluster, &args.name, &first)?;
    drive(&path)?;
    let start = start(&path);
    let started = start.starts_with("systemctl") && run(&start) && takes_writes().await;
    if json {
        say::out(&json!({ "config": path, "start": start, "started": started, "plan": plan }).to_string());
    } else if started {
        say::out(&format!(
            "\nIt takes writes again, as {} of cluster '{}'. Add another host: tanist member add NAME",
            args.name, args.cluster
        ));
    } else {
        say::out(&format!(
            "\nIt is stopped, and {} of cluster '{}'. Start it now, and see 'tanist status': {start}",
            args.name, args.cluster
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Whether this host's new agent says so before long.
async fn takes_writes() -> bool {
    let began = Instant::now();
    while began.elapsed() < WRITES_LIMIT {
        let client = api::HostConfig::load(Path::new(CONFIG)).map(|host| crate::find::of_host(&host));
        if let Ok(client) = client
            && current(&client).await.is_ok_and(|status| status.writable)
        {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    false
}

fn run(line: &str) -> bool {
    let mut words = line.split(' ');
    let program = words.next().unwrap_or_default();
    std::process::Command::new(program).args(words).status().is_ok_and(|s| s.success())
}
