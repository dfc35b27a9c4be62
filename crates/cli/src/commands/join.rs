//! `join`: adds this host to a cluster.

use std::io::Read;
use std::path::PathBuf;
use std::process::ExitCode;

use agent::token::JoinToken;
use anyhow::Result;
use host_setup::host;
use host_setup::host::adopt::{self, RunningServer};
use host_setup::host::existing::Origin;
use serde_json::json;

use crate::globals::Globals;
use crate::output;
use crate::setup::{HostArgs, connect_hint, hand_over_unit, start_command, takeover_plan};

#[derive(clap::Args)]
pub struct Args {
    /// Join token printed by 'tanist member add'; '-' reads it from standard input.
    #[arg(long)]
    token: String,
    /// Only renew the certificate of this host, which is already a member.
    #[arg(long, conflicts_with_all = ["data_dir", "pg_bin", "listen", "zone", "no_proxy", "unit"])]
    renew: bool,
    /// Adopt the standby running in this data directory instead of taking a base backup.
    #[arg(long, value_name = "DIR")]
    pgdata: Option<PathBuf>,
    /// Keep the server's TLS certificate, which the CA in this file has signed [default: replace it with the
    /// member's certificate].
    #[arg(long, value_name = "FILE", requires = "pgdata")]
    server_ca: Option<PathBuf>,
    #[command(flatten)]
    host: HostArgs,
}

pub async fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let token = token(&args.token)?;
    if args.renew {
        let name = host::renew(&args.host.dir, &token).await?;
        let said = format!("{name} has a new certificate; a running agent loads it within seconds");
        return output::finish(globals.json, &json!({ "said": said, "changed": true }), &format!("{said}."));
    }
    let origin = Origin::Join(&token, args.pgdata.as_deref());
    // Only the same token counts as a repeated command. A new token means a new membership, for which the
    // files of a removed member are not valid.
    let record = args.host.dir.join("join-token.sha256");
    if let Some((document, text)) = args.host.repeated(&token.cluster, &token.name, None, origin)?
        && std::fs::read_to_string(&record).is_ok_and(|used| used == token.sha256())
    {
        return output::finish(globals.json, &document, &text);
    }
    let layout = args.host.layout(args.pgdata.as_deref())?;
    let (config, path) = match &args.pgdata {
        Some(pgdata) => {
            let running = RunningServer::look(pgdata, args.server_ca.as_deref())?;
            running.check(&layout)?;
            globals.print_text(&takeover_plan(&running, &layout).join("\n"));
            globals.confirm("PostgreSQL will be restarted")?;
            adopt::join(&running, &layout, &token).await?
        }
        None => host::join(&layout, &token).await?,
    };
    // Record the token's hash so that repeating this command succeeds. Errors are ignored, because the host
    // has already joined.
    let _ = os::durable::replace(&record, token.sha256().as_bytes(), os::RunAs::current());
    hand_over_unit(&path)?;
    let start = start_command(&path);
    let text = format!(
        "This host is now member {} of cluster '{}'.\n\nStart it: {start}\n\n{}",
        config.name,
        config.cluster,
        connect_hint(layout.proxy)
    );
    output::finish(globals.json, &json!({ "config": path, "start": start, "changed": true }), &text)
}

fn token(given: &str) -> Result<JoinToken> {
    let mut text = given.to_string();
    if given == "-" {
        text.clear();
        std::io::stdin().take(8 << 10).read_to_string(&mut text)?;
    }
    Ok(text.parse()?)
}
