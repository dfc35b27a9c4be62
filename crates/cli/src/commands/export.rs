//! `export`: what a neighbour must know of the cluster, in the neighbour's own words.
//!
//! Printed, never put anywhere: where it belongs is the operator's to say.

mod prometheus;
mod routers;
mod systemd;

use std::process::ExitCode;

use anyhow::Result;
use api::Client;

use crate::say;

#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    neighbour: Neighbour,
}

#[derive(clap::Subcommand)]
enum Neighbour {
    /// A scrape configuration for every agent; with --json, targets for file_sd_configs.
    Prometheus(prometheus::Args),
    /// HAProxy's configuration: a port for those who write, another for those who read.
    Haproxy(routers::HaproxyArgs),
    /// A patroni.yml for this host, with the cluster's settings and without passwords.
    PatroniYaml(crate::patroni::export::Args),
    /// Where PgBouncer's databases are, for '%include' in its pgbouncer.ini.
    Pgbouncer(routers::PgbouncerArgs),
    /// Connection strings that name every server: for psql, JDBC, .NET and Go.
    Libpq(routers::LibpqArgs),
    /// A unit for systemd, as the package has it.
    Systemd(systemd::Args),
}

pub async fn run(client: &Client, args: &Args, json: bool) -> Result<ExitCode> {
    let text = match &args.neighbour {
        Neighbour::Prometheus(args) => prometheus::text(client, args, json).await?,
        Neighbour::Haproxy(args) => routers::haproxy(client, args, json).await?,
        Neighbour::PatroniYaml(args) => crate::patroni::export::text(client, args, json).await?,
        Neighbour::Pgbouncer(args) => routers::pgbouncer(client, args, json).await?,
        Neighbour::Libpq(args) => routers::libpq(client, args, json).await?,
        Neighbour::Systemd(args) => systemd::text(args, json)?,
    };
    say::out(text.trim_end());
    Ok(ExitCode::SUCCESS)
}
