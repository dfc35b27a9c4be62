//! `export systemd`: the package's units, for wherever this program is. Asks no cluster.

use std::path::PathBuf;

use agent::host::unit;
use anyhow::Result;

#[derive(clap::Args)]
pub struct Args {
    /// For what.
    #[arg(default_value = "member")]
    what: Service,
    /// Its configuration, where that is not the usual file in /etc/tanist.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Service {
    /// tanist.service: a database host or a witness.
    Member,
    /// tanist-proxy.service: the proxy alone.
    Proxy,
    /// tanist-steer.service.
    Steer,
    /// The drop-in for a unit in which PostgreSQL stays.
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
