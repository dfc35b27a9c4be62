//! What commands print: lines on stdout, tables, times and the summary of a status.

pub mod activity;
mod clock;
pub mod summary;
pub mod terminal;
mod text;

use std::io::{ErrorKind, Write};
use std::os::fd::AsFd;
use std::process::ExitCode;

use anyhow::{Context, Result};
use api::requests::CommandOutcome;
use serde::Serialize;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

pub use api::times::{millis, now_ms};
pub use api::units::{bytes, span};
pub use clock::{Clock, coarse_duration, time_of_day};
pub use text::{sentence, sparkline, table, wrap};

/// Prints a line. A closed pipe is ignored, so that an operation in progress continues.
pub fn print(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

/// Returns when the reader of a pipe on stdout has closed it; never if stdout is a file.
pub async fn stdout_closed() {
    let copy = std::io::stdout().as_fd().try_clone_to_owned();
    // The descriptor is only polled and never written, so it can stay in blocking mode.
    if let Ok(out) = copy.and_then(Sender::from_owned_fd_unchecked)
        && out.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

/// Prints the result of a command: `document` with `--json`, otherwise `text`.
pub fn print_result(json: bool, document: &impl Serialize, text: &str) -> Result<()> {
    print(&if json { serde_json::to_string(document)? } else { text.to_string() });
    Ok(())
}

/// Prints the result of a command that has succeeded.
pub fn finish(json: bool, document: &impl Serialize, text: &str) -> Result<ExitCode> {
    print_result(json, document, text)?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the result of a mutating request, as text or JSON.
pub fn print_done(done: &CommandOutcome, json: bool) -> Result<ExitCode> {
    // An older agent omits `changed`, which then reads as true.
    let document = CommandOutcome { changed: done.changed && !done.dry_run, ..done.clone() };
    finish(json, &document, &format!("{}.", done.said))
}

/// `document`, which must be a JSON object, with the field `changed`.
pub fn with_changed(document: &impl Serialize, changed: bool) -> Result<serde_json::Value> {
    let mut document = serde_json::to_value(document)?;
    document["changed"] = changed.into();
    Ok(document)
}

/// Flushes stdout after a write. A closed pipe is not an error, but a full disk is.
pub fn flush(written: std::io::Result<()>) -> Result<ExitCode> {
    match written.and_then(|()| std::io::stdout().flush()) {
        Err(why) if why.kind() != ErrorKind::BrokenPipe => {
            Err(why).context("TAN0049: could not write to standard output")
        }
        Ok(()) | Err(_) => Ok(ExitCode::SUCCESS),
    }
}

/// Quotes an argument of a command that the operator is to paste into a shell.
pub fn shell_word(word: impl AsRef<std::path::Path>) -> String {
    let text = word.as_ref().display().to_string();
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
