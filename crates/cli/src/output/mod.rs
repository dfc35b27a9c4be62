//! Numbers and times as people read them, and tables that line up.

use std::io::Write;
use std::os::fd::AsFd;

use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;

pub use api::units::{bytes, span};

/// Prints a line. Whoever reads us may have had enough, which is no failure of
/// ours: what was begun goes on.
pub fn out(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

/// Until whoever reads us by a pipe has gone; never where nobody can, as with a file.
pub async fn unheard() {
    let copy = std::io::stdout().as_fd().try_clone_to_owned();
    // Only watched, never written to: that it blocks does not matter.
    if let Ok(out) = copy.and_then(Sender::from_owned_fd_unchecked)
        && out.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

/// A Unix moment as the local time of day.
pub fn clock(at_ms: u64) -> String {
    crate::when::Clock::here().fine(at_ms)
}

/// Rows in columns as wide as their widest word.
pub fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |c: usize| rows.iter().filter_map(|r| r.get(c)).map(|w| w.chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let line = |row: &Vec<String>| {
        let words: Vec<String> = row.iter().zip(&widths).map(|(w, width)| format!("{w:<width$}")).collect();
        words.join("  ").trim_end().to_string()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}
