//! Runs an operator's SQL with `psql`.

use std::fs::File;
use std::path::Path;
use std::process::Command;

/// The last command fails in a transaction block, which psql would otherwise roll back silently.
const OPTIONS: [&str; 6] =
    ["-Xqw", "-o/dev/null", "-vON_ERROR_STOP=1", "-vVERBOSITY=terse", "-f-", "-cDISCARD ALL"];

/// Runs `file` up to its first error. `psql` has the connection parameters.
pub async fn run(mut psql: Command, file: &Path) -> Result<(), String> {
    let input = File::open(file).map_err(|why| format!("could not open {}: {why}", file.display()))?;
    psql.args(OPTIONS).env("PGCLIENTENCODING", "UTF8").stdin(input);
    let ended = super::output("psql", psql).await.map_err(|why| why.to_string())?;
    if ended.status.success() { Ok(()) } else { Err(failure(&String::from_utf8_lossy(&ended.stderr))) }
}

/// The error in the output of `psql`, without a quoted token, value or connection string, which may be a password.
fn failure(stderr: &str) -> String {
    let is_error = |line: &&str| ["ERROR:  ", "FATAL:  ", "error: "].iter().any(|level| line.contains(level));
    let line = stderr.lines().find(is_error).or_else(|| stderr.lines().next_back()).unwrap_or("psql failed");
    if line.starts_with("ERROR:  DISCARD ALL") {
        return "a transaction is left open; add COMMIT".into();
    }
    let quotes =
        [" at or near ", ": \"", " string syntax: "].map(|words| line.find(words).unwrap_or(line.len()));
    let line = &line[..quotes.into_iter().min().unwrap_or(0)];
    line.replacen("psql:<stdin>:", "line ", 1).replacen("ERROR:  ", "", 1)
}
