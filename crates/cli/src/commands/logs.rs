//! `logs`: shows this member's logs with `tail` or `journalctl`.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use agent::logs::{Location, agent_log, server_log};
use anyhow::{Context, Result, bail};

use crate::globals::Globals;
use crate::local_host::HostArgs;
use crate::output;

#[derive(clap::Args)]
pub struct Args {
    /// Log to show; that of the agent includes the guard and the proxy [default: both].
    log: Option<Log>,
    /// Number of lines to show from the end of each log.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 50)]
    lines: u32,
    /// Keep printing new lines of the specified log.
    #[arg(short, long, requires = "log")]
    follow: bool,
    #[command(flatten)]
    host: HostArgs,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Log {
    Agent,
    Postgres,
}

const NO_AGENT_LOG: &str =
    "the agent logs to the output of 'tanist run'. In a container, use 'docker logs' or 'kubectl logs'";
const NO_SERVER_LOG: &str = "PostgreSQL has not written a log on this host";

pub fn run(args: &Args, globals: &Globals) -> Result<ExitCode> {
    let host = args.host.load()?;
    let dir = agent::server_dir(&host)?;
    let (of_agent, of_server) = (agent_log(&host), server_log(&dir.pgdata(), dir.log_file()));
    if globals.json {
        return output::finish(true, &serde_json::json!({ "agent": of_agent, "postgres": of_server }), "");
    }
    let (location, missing) = match args.log {
        None => return show_all([(of_agent, NO_AGENT_LOG), (of_server, NO_SERVER_LOG)], args),
        Some(Log::Agent) => (of_agent, NO_AGENT_LOG),
        Some(Log::Postgres) => (of_server, NO_SERVER_LOG),
    };
    let Some(location) = location else { bail!("TAN0087: {missing}") };
    let mut command = location.viewer(args.lines, args.follow);
    Err(command.exec()).context(not_run(&command))
}

fn show_all(logs: [(Option<Location>, &str); 2], args: &Args) -> Result<ExitCode> {
    let mut succeeded = true;
    for (location, missing) in logs {
        let Some(location) = location else {
            eprintln!("note: {missing}");
            continue;
        };
        output::print(&match &location {
            Location::File(path) => format!("==> {} <==", path.display()),
            Location::Unit(unit) => format!("==> journalctl -u {unit} <=="),
        });
        let mut command = location.viewer(args.lines, args.follow);
        succeeded &= command.status().context(not_run(&command))?.success();
    }
    Ok(if succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn not_run(command: &Command) -> String {
    format!("TAN0086: could not run {}", command.get_program().display())
}
