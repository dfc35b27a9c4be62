//! `export systemd`: prints a packaged unit with the path of this binary. It needs no cluster.

use std::path::PathBuf;

use anyhow::Result;
use host_setup::host::unit;

#[derive(clap::Args)]
pub struct Args {
    /// Service to print the unit for.
    #[arg(default_value = "member", value_name = "SERVICE")]
    what: Service,
    /// Configuration file of the service [default: the standard file in /etc/tanist].
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Service {
    /// tanist.service, for a database member or a witness.
    Member,
    /// tanist-proxy.service, for a standalone proxy.
    Proxy,
    /// tanist-steer.service, for 'tanist steer'.
    Steer,
    /// A drop-in for running PostgreSQL in its own unit.
    Postgres,
}

pub fn text(args: &Args, json: bool) -> Result<String> {
    let packaged = match args.what {
        Service::Member => unit::MEMBER,
        Service::Proxy => unit::PROXY,
        Service::Steer => unit::STEER,
        Service::Postgres => unit::POSTGRES,
    };
    let config = args.config.as_ref().map(std::path::absolute).transpose()?;
    let text = unit::text(packaged, config.as_deref())?;
    Ok(if json { serde_json::json!({ "text": text }).to_string() } else { text })
}
