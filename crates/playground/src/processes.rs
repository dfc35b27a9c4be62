//! Starts a member's processes, and finds them in `/proc`.

use std::path::Path;
use std::process::Command;
use std::{fs, io, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pids {
    pub guard: Option<i32>,
    pub agent: Option<i32>,
    pub postmaster: Option<i32>,
}

/// Starts a process in the background and returns its ID. A thread reaps it, because each zombie would slow
/// every scan of `/proc` on this machine for as long as the caller runs.
pub(crate) fn spawn(command: &mut Command) -> io::Result<u32> {
    let mut child = command.spawn()?;
    let pid = child.id();
    thread::Builder::new().name("reaper".into()).spawn(move || child.wait())?;
    Ok(pid)
}

/// Finds a child process with `word` among its arguments. It scans all processes, because the kernel's
/// `children` file can omit entries while processes start and exit.
pub(crate) fn child_of(parent: i32, word: &str) -> Option<i32> {
    all_pids().find(|pid| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let mut fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
        fields.nth(1).and_then(|p| p.parse::<i32>().ok()) == Some(parent) && has(*pid, &[word])
    })
}

/// Finds a process with both `verb` and `config` among its arguments. The path must refer to the same file in
/// that process's mount namespace.
#[must_use]
pub fn running(verb: &str, config: &str) -> Option<i32> {
    all_pids().find(|pid| has(*pid, &[verb, config]) && guard::tree::shares_path(*pid, config.as_ref()))
}

/// The process that `file` names, if it is alive and its command line contains `text`.
pub(crate) fn from_pid_file(file: &Path, text: &str) -> Option<i32> {
    let pid = fs::read_to_string(file).ok()?.lines().next()?.trim().parse().ok()?;
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    if String::from_utf8_lossy(&line).contains(text) && guard::tree::state_of(pid)? != 'Z' {
        Some(pid)
    } else {
        None
    }
}

/// Sends a signal; `false` if that failed.
pub fn send(pid: i32, signal: Signal) -> bool {
    kill(Pid::from_raw(pid), signal).is_ok()
}

fn all_pids() -> impl Iterator<Item = i32> {
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    all.filter_map(|e| e.file_name().to_str()?.parse().ok())
}

fn has(pid: i32, words: &[&str]) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    words.iter().all(|word| line.split(|b| *b == 0).any(|arg| arg == word.as_bytes()))
}
