//! `export`: what a neighbour must know of the cluster, in the neighbour's own words.
//!
//! Printed, never put anywhere: where it belongs is the operator's to say.

mod patroni_yaml;
mod prometheus;
mod routers;
mod systemd;

use std::process::ExitCode;

use anyhow::Result;

use crate::globals::Globals;
use crate::output;

#[derive(clap::Subcommand)]
pub enum Args {
    /// A scrape configuration for every agent; with --json, targets for file_sd_configs.
    Prometheus(prometheus::Args),
    /// HAProxy's configuration: a port for those who write, another for those who read.
    Haproxy(routers::HaproxyArgs),
    /// A patroni.yml for this host, with the cluster's settings and without passwords.
    PatroniYaml(patroni_yaml::Args),
    /// Where PgBouncer's databases are, for '%include' in its pgbouncer.ini.
    Pgbouncer,
    /// Connection strings that name every server: for psql, JDBC, .NET and Go.
    Libpq(routers::LibpqArgs),
    /// A unit for systemd, as the package has it.
    Systemd(systemd::Args),
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let client = &globals.client()?;
    let text = match args {
        Args::Prometheus(args) => prometheus::text(client, args, globals.json).await?,
        Args::Haproxy(args) => routers::haproxy(client, args, globals.json).await?,
        Args::PatroniYaml(args) => patroni_yaml::text(client, args, globals.json).await?,
        Args::Pgbouncer => routers::pgbouncer(client, globals.json).await?,
        Args::Libpq(args) => routers::libpq(client, args, globals.json).await?,
        Args::Systemd(args) => systemd::text(args, globals.json)?,
    };
    output::print(text.trim_end());
    Ok(ExitCode::SUCCESS)
}
