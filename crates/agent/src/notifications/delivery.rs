//! Sends a notification to the operator's webhook or command.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use api::client::Webhook;
use cluster::ClusterState;
use host_config::{HostConfig, NotificationSection};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::message::Message;
use crate::security::scrubber::Scrubber;

/// The timeout of one delivery. It includes reading the URL, so that a member with a hung disk yields.
const LIMIT: Duration = Duration::from_secs(10);
/// Runs the arguments with the message as their input. Their output is discarded, because it may contain a URL.
const PIPELINE: &str = r#"exec >/dev/null 2>&1; printf %s "$TANIST_MESSAGE" | "$@""#;

/// A URL file that hangs must not take another thread with each attempt.
static READING: Mutex<()> = Mutex::const_new(());

/// Does nothing without a receiver.
pub(super) async fn send(
    config: &Arc<HostConfig>,
    state: &Arc<ClusterState>,
    mut message: Message,
) -> Result<(), String> {
    let Some(section) = config.notifications.as_ref().filter(|section| section.has_receiver()) else {
        return Ok(());
    };
    match Scrubber::load(config, state).await {
        Ok(scrubber) => message.clean(&scrubber),
        Err(_) => message.withhold_text(),
    }
    in_time(async {
        match &section.webhook_url_file {
            Some(file) => call(file, Some(message.json())).await,
            None => run(&section.command, &message).await,
        }
    })
    .await
}

/// Does nothing without a URL.
pub(super) async fn ping(section: &NotificationSection) -> Result<(), String> {
    let Some(file) = &section.ping_url_file else { return Ok(()) };
    in_time(call(file, None)).await.map_err(|why| format!("the ping failed: {why}"))
}

async fn in_time(work: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    timeout(LIMIT, work).await.map_err(|_| format!("timed out after {} s", LIMIT.as_secs()))?
}

async fn call(url_file: &Path, json: Option<String>) -> Result<(), String> {
    let file = url_file.to_owned();
    let turn = READING.lock().await;
    let (webhook, _) =
        spawn_blocking(move || (Webhook::read(&file), turn)).await.map_err(|why| why.to_string())?;
    webhook?.call(json).await
}

async fn run(words: &[String], message: &Message) -> Result<(), String> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", PIPELINE, "sh"]).args(words).stdin(Stdio::null());
    command.env("TANIST_MESSAGE", message.text()).env("TANIST_NOTIFICATION", message.json());
    let status = postgres::command::output("sh", command).await.map_err(|why| why.to_string())?.status;
    if status.success() { Ok(()) } else { Err(format!("notifications.command ended with {status}")) }
}
