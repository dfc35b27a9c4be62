//! Runs child processes with a time limit.

use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::Duration;

use postgres::command;
pub(crate) use postgres::command::{background, shell};

/// Timeout for a small repository request.
pub(crate) const REQUEST_LIMIT: Duration = Duration::from_secs(20);
/// Timeout for listing the archive or transferring a few of its files.
pub(crate) const TRANSFER_LIMIT: Duration = Duration::from_secs(600);

/// How long a restore waits for an unavailable repository. Shorter than the timeout for a stalled server.
pub(crate) const OUTAGE_LIMIT: Duration = Duration::from_secs(300);
/// The maximum number of concurrent repository requests in one operation.
pub(crate) const REQUESTS_MAX: usize = 16;

/// The standard output of `command`, or the reason for its failure.
pub(crate) async fn output(command: Command, limit: Duration) -> Result<String, String> {
    let ended = tokio::time::timeout(limit, command::output("sh", command)).await;
    let output = ended.map_err(|_| format!("no answer within {limit:?}"))?.map_err(|e| e.to_string())?;
    if output.status.success() {
        let lossy = |e: std::string::FromUtf8Error| String::from_utf8_lossy(e.as_bytes()).into_owned();
        return Ok(String::from_utf8(output.stdout).unwrap_or_else(lossy));
    }
    if output.stderr.is_empty() || output.status.signal().is_some() {
        return Err(format!("the process terminated with {}", output.status));
    }
    Err(summary(&String::from_utf8_lossy(&output.stderr)))
}

/// The first lines of an error, without the dump of an HTTP exchange: a response can echo a session token.
pub(crate) fn summary(text: &str) -> String {
    const LINES_MAX: usize = 3;
    let text = text.split_once("ERROR: ").map_or(text, |(_, error)| error);
    let lines = text.trim().lines().map(str::trim).take_while(|line| !line.starts_with("***"));
    lines.take(LINES_MAX).collect::<Vec<_>>().join(" ").trim_end_matches([':', '.']).to_string()
}

/// `words` as a line for the shell.
pub(crate) fn quoted(words: &[String]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/=._-".contains(c);
    let quote = |word: &String| {
        if word.chars().all(is_plain) { word.clone() } else { format!("'{}'", word.replace('\'', r"'\''")) }
    };
    words.iter().map(quote).collect::<Vec<_>>().join(" ")
}

/// A name that no other process chooses.
pub(crate) fn unique(prefix: &str) -> String {
    format!("{prefix}{:016x}", getrandom::u64().expect("the kernel provides random numbers"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pgbackrest_error_summary_omits_the_http_response() {
        let text = "WARN: retry\nERROR: [039]: failed with 403:\n   *** Response Content ***:\n   token";
        assert_eq!(summary(text), "[039]: failed with 403");
    }
}
