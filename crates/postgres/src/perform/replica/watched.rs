//! Runs a program that may take hours and print without end: its lines are read as they come, and
//! only the last are kept.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster::report::Progress;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::time::{sleep, timeout};

use crate::command::Unfinished;
use crate::durable::off_loop;
use crate::error::{Error, Result};
use crate::guard::sys;
use crate::perform::rebuild::progress;

/// Lines that are kept for an error.
const LINES_MAX: usize = 4;
/// A longer line counts as several.
const LINE_BYTES_MAX: u64 = 1000;
/// Longest wait for the last lines of a program that has ended: a daemon of its may keep the pipe.
const LAST_LINES_LIMIT: Duration = Duration::from_millis(200);
/// Between two words about a copy's size.
const TELL: Duration = Duration::from_secs(1);

/// As `command::run`. `takes` sees each line, and says whether it was progress and no complaint.
pub async fn run(name: &'static str, mut command: Command, takes: impl Fn(&str) -> bool) -> Result<()> {
    let failed = |e: std::io::Error| Error::ProgramFailed { program: name, why: e.to_string() };
    let (reader, writer) = std::io::pipe().map_err(failed)?;
    let mut reader = BufReader::new(Receiver::from_owned_fd(reader.into()).map_err(failed)?);
    sys::die_with_parent(&mut command, Signal::SIGKILL);
    command.process_group(0).stdout(writer.try_clone().map_err(failed)?).stderr(writer);
    let mut child = tokio::process::Command::from(command).spawn().map_err(failed)?;
    let mut unfinished = Unfinished(child.id().and_then(|pid| i32::try_from(pid).ok()).map(Pid::from_raw));
    let mut last = VecDeque::new();
    let mut reading = Box::pin(async {
        let mut bytes = Vec::new();
        while (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).await.is_ok_and(|n| n > 0) {
            let line = String::from_utf8_lossy(&std::mem::take(&mut bytes)).trim().to_string();
            if !line.is_empty() && !takes(&line) {
                last.push_back(line);
                last.drain(..last.len().saturating_sub(LINES_MAX));
            }
        }
    });
    let status = tokio::select! {
        () = &mut reading => child.wait().await,
        status = child.wait() => {
            let _ = timeout(LAST_LINES_LIMIT, &mut reading).await;
            status
        }
    };
    drop(reading);
    let status = status.map_err(failed)?;
    unfinished.0 = None;
    if status.success() {
        return Ok(());
    }
    let why = if last.is_empty() { format!("it ended with {status}") } else { Vec::from(last).join("; ") };
    Err(Error::ProgramFailed { program: name, why })
}

/// The same; it is killed with all that it started after `limit`.
pub async fn run_within(name: &'static str, command: Command, limit: Duration) -> Result<()> {
    let late = |_| Error::ProgramFailed { program: name, why: format!("it was killed after {limit:?}") };
    timeout(limit, run(name, command, |_| false)).await.map_err(late)?
}

/// Progress of a program that tells none itself, for as long as it is waited for.
pub async fn tell_growth(name: &str, folders: Vec<PathBuf>, tell: &impl Fn(Progress)) -> Infallible {
    loop {
        sleep(TELL).await;
        let folders = folders.clone();
        let bytes = off_loop(move || Ok(folders.iter().map(|f| tree_bytes(f)).sum::<u64>())).await;
        tell(progress("clone", None, &format!("{} MB copied by {name}", bytes.unwrap_or(0) >> 20)));
    }
}

/// Bytes of all files below, as far as they can be seen.
fn tree_bytes(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else { return 0 };
    let size = |e: fs::DirEntry| match e.metadata() {
        Ok(m) if m.is_dir() => tree_bytes(&e.path()),
        Ok(m) => m.len(),
        Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}
