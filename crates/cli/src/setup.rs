//! The flags and steps that `init`, `adopt`, `restore` and `join` share to set up a host.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use cluster::NodeId;
pub use host_config::cluster_name;
use host_config::store::{StoreKind, StoreSection};
use host_setup::host::adopt::RunningServer;
use host_setup::host::existing::{self, Origin};
use host_setup::host::{HostLayout, Ports, unit};
use serde_json::{Value, json};

use crate::client::CONFIG;

/// The state store of a new cluster. Its files are copied into --dir and sent to joining hosts.
#[derive(clap::Args)]
pub struct StoreArgs {
    /// State store: embedded (in the agents), or etcd=URL[,URL…].
    #[arg(long, default_value = "embedded", value_name = "STORE")]
    store: StoreSection,
    /// Key prefix shared by all Tanist clusters in etcd.
    #[arg(long, default_value = host_config::store::PREFIX, value_name = "PREFIX")]
    etcd_prefix: String,
    /// User name for etcd authentication.
    #[arg(long, value_name = "NAME", requires = "etcd_password_file")]
    etcd_user: Option<String>,
    /// File containing the password of --etcd-user.
    #[arg(long, value_name = "FILE", requires = "etcd_user")]
    etcd_password_file: Option<PathBuf>,
    /// CA certificate for verifying etcd (PEM).
    #[arg(long, value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// Client certificate for etcd (PEM).
    #[arg(long, value_name = "FILE", requires = "etcd_key")]
    etcd_cert: Option<PathBuf>,
    /// Private key of --etcd-cert (PEM).
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
}

impl StoreArgs {
    pub fn store(&self) -> Result<Option<StoreSection>> {
        let store = StoreSection {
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
            .map_err(|why| anyhow!("TAN0002: invalid state store options: {why}. Nothing was changed"))?;
        Ok((store.kind == StoreKind::Etcd).then_some(store))
    }
}

#[derive(clap::Args)]
pub struct HostArgs {
    /// Host name, IPv4 or IPv6 address that other members connect to; required for a new member.
    #[arg(long, value_name = "HOST")]
    pub address: Option<String>,
    /// Directory for the configuration, certificates and API token.
    #[arg(long, default_value = "/etc/tanist")]
    pub dir: PathBuf,
    /// Directory for the PostgreSQL data and the state of this member.
    #[arg(long, default_value = "/var/lib/tanist")]
    data_dir: PathBuf,
    /// Directory of the PostgreSQL binaries [default: the version of the data, or the newest supported].
    #[arg(long, value_name = "DIR")]
    pub pg_bin: Option<PathBuf>,
    /// Run PostgreSQL in this systemd unit, such as postgresql@15-main [default: Tanist's unit].
    #[arg(long, value_name = "NAME")]
    unit: Option<String>,
    /// Addresses to listen on, separated by commas [default: derived from --address].
    #[arg(long, value_delimiter = ',', value_name = "HOST")]
    listen: Vec<String>,
    /// Zone of this host, such as a data center or rack; used by the across_zones setting.
    #[arg(long, default_value = "", hide_default_value = true)]
    zone: String,
    /// Do not run a proxy on this host.
    #[arg(long)]
    no_proxy: bool,
    /// Port of the HTTP API.
    #[arg(long, default_value_t = Ports::default().api, value_parser = clap::value_parser!(u16).range(1..))]
    api_port: u16,
    /// Port for connections between agents.
    #[arg(long, default_value_t = Ports::default().peers, value_parser = clap::value_parser!(u16).range(1..))]
    peers_port: u16,
    /// Port of PostgreSQL.
    #[arg(long, default_value_t = Ports::default().postgres, value_parser = clap::value_parser!(u16).range(1..))]
    pg_port: u16,
    /// Read-write port of the proxy; the read-only port is one higher.
    #[arg(long, default_value_t = Ports::default().write, value_parser = clap::value_parser!(u16).range(1..))]
    proxy_port: u16,
}

/// Says so if the default of `--pg-bin` is not the newest version that is installed.
pub fn note_default_postgres(given: Option<&Path>) {
    if given.is_none()
        && let Some(note) = host_config::note_on_newer_postgres()
    {
        eprintln!("note: {note}");
    }
}

impl HostArgs {
    pub fn data_dir(&self) -> Result<PathBuf> {
        let path = std::path::absolute(&self.data_dir).context("TAN0046: invalid path in --data-dir")?;
        Ok(path.components().collect())
    }

    /// Builds the host layout from the flags. `pgdata` is the data directory of the server being adopted, if
    /// any.
    pub fn layout(&self, pgdata: Option<&Path>) -> Result<HostLayout> {
        let mut layout = self.requested()?;
        layout.unit.as_deref().map_or(Ok(()), |name| unit::check(name, pgdata))?;
        note_default_postgres(layout.pg_bin.as_deref());
        layout.pg_bin = layout.pg_bin.or_else(playground::layout::find_postgres);
        Ok(layout)
    }

    /// The result to print, as JSON and as text, if an earlier run set up this host in the same way.
    pub fn repeated(
        &self,
        cluster: &str,
        name: &NodeId,
        store: Option<StoreSection>,
        origin: Origin<'_>,
    ) -> Result<Option<(Value, String)>> {
        let layout = HostLayout { store, ..self.requested()? };
        let Some(host) = existing::find(&layout, cluster, name, origin)? else { return Ok(None) };
        let path = layout.dir.join(host_setup::host::CONFIG);
        if let Some(unit) = host.postgres.and_then(|server| server.unit)
            && !guard::unit::drop_in(&unit).exists()
        {
            return Err(no_drop_in(&unit, "the file is missing"));
        }
        let start = start_command(&path);
        let text = format!(
            "This host is already member {name} of cluster '{cluster}'.\n\nIf it is not running, start it: {start}"
        );
        Ok(Some((json!({ "config": path, "start": start, "changed": false }), text)))
    }

    /// The layout as the flags give it, without a default for `pg_bin`.
    fn requested(&self) -> Result<HostLayout> {
        let unit = self.unit.as_deref().map(|name| name.trim_end_matches(".service"));
        let absolute =
            |path: &Path| std::path::absolute(path).context("TAN0046: invalid path in --dir or --data-dir");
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
        let missing = "TAN0037: --address is required. Specify the address that other members connect to, such as db1.example.com or 10.0.0.1. Nothing was changed";
        let address = self.address.as_deref().context(missing)?;
        Ok(HostLayout {
            address: address.trim_start_matches('[').trim_end_matches(']').to_string(),
            dir: absolute(&self.dir)?,
            data_dir: absolute(&self.data_dir)?,
            pg_bin: self.pg_bin.clone(),
            unit: unit.map(String::from),
            listen: self.listen.clone(),
            ports,
            proxy: !self.no_proxy,
            zone: self.zone.clone(),
            store: None,
        })
    }
}

/// Puts PostgreSQL's systemd unit under the guard's control, if the configuration at `path` names one.
pub fn hand_over_unit(path: &Path) -> Result<()> {
    let Some(name) = host_config::HostConfig::load(path)?.postgres.and_then(|p| p.unit) else {
        return Ok(());
    };
    unit::drive(&name, path).map_err(|why| no_drop_in(&name, &why))
}

fn no_drop_in(name: &str, why: &str) -> anyhow::Error {
    anyhow!(
        "TAN0840: this host is now a member, but the drop-in for unit {name} could not be installed: {why}. Install the output of 'tanist export systemd postgres', then start Tanist"
    )
}

/// The command that starts Tanist with the configuration at `path`. For the default path, installs and uses
/// the systemd unit if possible.
pub fn start_command(path: &Path) -> String {
    if path == Path::new(CONFIG) && unit::install(path) {
        format!("systemctl enable --now {}", unit::UNIT)
    } else if path == Path::new(CONFIG) {
        "tanist run".into()
    } else {
        format!("tanist run --config {}", path.display())
    }
}

/// Tells the user how applications connect so that they survive the loss of a host.
pub fn connect_hint(has_proxy: bool) -> String {
    format!(
        "An application that connects to one host stops when that host fails. When all hosts have joined,\n\
         run a proxy on the application's host (recommended): tanist certs proxy NAME --to DIR\n\
         or use a connection string that lists every host:    tanist export libpq{}",
        if has_proxy { " --proxy" } else { " --short-timeouts" }
    )
}

/// Describes how adoption will affect the server and its clients.
pub fn takeover_plan(running: &RunningServer, layout: &HostLayout) -> Vec<String> {
    let (pgdata, port) = (running.pgdata.display(), running.port);
    let mut plan = vec![format!(
        "PostgreSQL in {pgdata} will be restarted once, on the same port ({port}). Its data directory will be moved to {}, on the same file system.",
        layout.data_dir.join("pgdata").display()
    )];
    plan.extend(running.changes(&layout.data_dir));
    plan
}
