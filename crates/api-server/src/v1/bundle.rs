//! `GET /v1/bundle`: this member's part of a support bundle.

use std::collections::BTreeMap;
use std::time::Duration;

use api::diagnostics::BundleFiles;
use axum::extract::Query;
use host_config::HostConfig;
use postgres::RunAs;
use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;

use super::settings::redacted_settings;
use crate::ApiState;
use crate::reply::{HttpResult, Request, bad_request, conflict};
use agent::base::build;
use agent::security::scrubber::{Scrubber, redacted_host};
use agent::telemetry::logs::{self, Location};

const LINES: u32 = 5000;
const LOG_BYTES_MAX: usize = 1 << 20;
const READ_LIMIT: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
struct BundleQuery {
    #[serde(default)]
    server_log: bool,
}

pub(crate) async fn bundle(api: ApiState, request: Request) -> HttpResult<BundleFiles> {
    let Query(BundleQuery { server_log }) = Query::try_from_uri(&request.head.uri)
        .map_err(|_| bad_request("invalid value for parameter 'server_log'", "Specify true or false"))?;
    // The API's own thread must stay free for health checks.
    let collected = api.dispatcher.context.runtime.clone().spawn(collect(api, server_log)).await;
    let files = collected.map_err(|why| why.to_string()).flatten();
    files.map_err(|why| {
        conflict("TAN0794", &format!("could not collect the files: {why}"), "Read the agent's log")
    })
}

async fn collect(api: ApiState, has_server_log: bool) -> Result<BundleFiles, String> {
    let snapshot = api.shared.aged();
    let state = &snapshot.state;
    let scrubber = Scrubber::load(&api.config, state).await?;
    let site = api.dispatcher.context.local.site();
    let versions = json!({
        "tanist": build::version(),
        "postgresql": site.programs.version.0,
        "compatibility_level": state.level,
        "kernel": std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim(),
        "architecture": std::env::consts::ARCH,
    });
    let documents = [
        ("status.json", json!(api.shared.status(&snapshot))),
        ("history.json", api::history::entries(&state.history, 0).map(|(_, entry)| json!(entry)).collect()),
        ("settings.json", json!(redacted_settings(&state.settings))),
        ("host.json", redacted_host(&api.config)),
        ("versions.json", versions),
    ];
    let mut files =
        BTreeMap::from(documents.map(|(name, document)| (name.to_string(), scrubber.json(document))));
    let mut log = agent_log(&api.config).await;
    if !has_server_log {
        log = log.split_inclusive('\n').filter(|line| logs::is_own_line(line)).collect();
    }
    files.insert("tanist.log".into(), scrubber.text(&log));
    if has_server_log && let Some(location) = logs::server_log(&site.dir.pgdata(), site.dir.log_file()) {
        // The server's user chooses this path, and must not obtain root's files through it.
        let text = read(&location, site.run_as).await.unwrap_or_else(|| "could not read the log\n".into());
        files.insert("postgres.log".into(), scrubber.text(&text));
    }
    Ok(BundleFiles { files })
}

async fn agent_log(config: &HostConfig) -> String {
    let stored = match logs::agent_log(config) {
        Some(Location::File(path)) if path.is_symlink() => None,
        Some(Location::Unit(_)) if !guard::log::is_journal() => None,
        Some(location) if !config.log.stdout => read(&location, RunAs::current()).await,
        Some(_) | None => None,
    };
    stored.unwrap_or_else(guard::log::recent)
}

/// The last whole lines of a log.
async fn read(location: &Location, user: RunAs) -> Option<String> {
    let viewer = location.viewer(LINES, false);
    let mut command = postgres::command::shell(&format!("\"$@\" | tail -c {LOG_BYTES_MAX}"), user);
    command.arg(viewer.get_program()).args(viewer.get_args());
    let bytes = timeout(READ_LIMIT, postgres::command::run("tail", command)).await.ok()?.ok()?.stdout;
    let text = String::from_utf8_lossy(&bytes);
    let (_, after_first) = text.split_once('\n')?;
    Some(if bytes.len() < LOG_BYTES_MAX { text.to_string() } else { after_first.to_string() })
}
