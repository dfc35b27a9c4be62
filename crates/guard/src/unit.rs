//! A server that runs in a unit of systemd's, such as `postgresql@15-main`, and not as the guard's child.
//!
//! ```text
//!   guard ── systemctl restart ──▶ systemd ──▶ launcher (`tanist postmaster`) ──▶ postmaster
//!     └────────── how to start it ─────────────▶ │
//!     ◀────────── the postmaster's pid ──────────┘
//! ```
//! The guard listens only while it wants a start, so nobody else can start the server through the unit,
//! and a job that systemd runs late starts nothing. The launcher ends with the guard, and the postmaster
//! with the launcher. It stands in the data directory, so whoever kills the server kills it too.
//!
//! Never needs systemd to stop or kill: fencing is by signals, as for a child.

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{Pid, geteuid};
use rustix::process::{PidfdFlags, pidfd_open};

use crate::protocol::StartRequest;
use crate::sys;

/// Longest that a start may take until the launcher asks. The guard waits, as there is no server to fence.
const LAUNCH_LIMIT: Duration = Duration::from_secs(5);
/// Longest that the launcher may take to answer. Both together are less than the agent waits.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(2);

/// The unit that a server runs in.
#[derive(Clone, Debug)]
pub struct Unit {
    /// Without `.service`.
    pub name: String,
    /// Where the launcher asks the guard.
    pub socket: PathBuf,
}

/// The file that makes the launcher the program of the unit `name`.
#[must_use]
pub fn drop_in(name: &str) -> PathBuf {
    format!("/etc/systemd/system/{name}.service.d/tanist.conf").into()
}

impl Unit {
    /// The guard's side: the postmaster's pid. After an error something of the server may run.
    pub(super) fn start(&self, start: &StartRequest) -> Result<i32, String> {
        let started = self.launch(start);
        let _ = std::fs::remove_file(&self.socket);
        started.map_err(|why| {
            format!(
                "TAN0840: the unit {0} did not start PostgreSQL: {why}. See 'journalctl -u {0}'",
                self.name
            )
        })
    }

    fn launch(&self, start: &StartRequest) -> io::Result<i32> {
        if !drop_in(&self.name).exists() {
            return Err(io::Error::other(format!("{} is missing", drop_in(&self.name).display())));
        }
        let _ = std::fs::remove_file(&self.socket);
        let listener = UnixListener::bind(&self.socket)?;
        listener.set_nonblocking(true)?;
        let until = Instant::now() + LAUNCH_LIMIT;
        self.restart(until)?;
        let order = format!("{}\n", serde_json::to_string(start)?);
        while Instant::now() < until {
            // Who asked before the restart has ended, and takes no order.
            if let Ok((mut line, _)) = listener.accept()
                && peer(&line).is_ok()
                && line.write_all(order.as_bytes()).is_ok()
            {
                let answer: Result<i32, String> = read(&line, ANSWER_LIMIT)?;
                return answer.map_err(io::Error::other);
            }
            std::thread::sleep(LOOK);
        }
        Err(io::Error::other(format!("the unit did not run 'tanist postmaster' within {LAUNCH_LIMIT:?}")))
    }

    /// Not `start`, which does nothing while systemd has not seen the last launcher end.
    fn restart(&self, until: Instant) -> io::Result<()> {
        let argv = ["systemctl", "--no-ask-password", "restart", &format!("{}.service", self.name)];
        let mut command: Command = sys::program(&argv.map(String::from))?;
        sys::die_with_parent(&mut command, Signal::SIGKILL);
        let mut child = command.stderr(Stdio::piped()).spawn()?;
        while child.try_wait()?.is_none() {
            if Instant::now() > until {
                child.kill()?;
                return Err(io::Error::other(format!("systemctl timed out after {LAUNCH_LIMIT:?}")));
            }
            std::thread::sleep(LOOK);
        }
        let output = child.wait_with_output()?;
        if output.status.success() { Ok(()) } else { Err(io::Error::other(os::last_lines(&output))) }
    }

    /// The launcher: runs the server in `pgdata` as the guard says, until either ends. Whether it ended in order.
    ///
    /// # Errors
    /// When no guard has asked for it, or it can't be started.
    pub fn serve(&self, pgdata: &Path) -> io::Result<bool> {
        let mut line = UnixStream::connect(&self.socket)?;
        let guard = watch(peer(&line)?)?;
        // A guard that gives up on this start finds us there; if it has done so before, the write fails.
        std::env::set_current_dir(pgdata)?;
        line.write_all(b" ")?;
        let start: StartRequest = read(&line, LAUNCH_LIMIT)?;
        let signals = sys::take_signals()?;
        let started = sys::spawn_postmaster(&start, None, 0);
        writeln!(line, "{}", serde_json::to_string(&started.as_ref().map_err(ToString::to_string))?)?;
        let pid = Pid::from_raw(started?);
        let postmaster = watch(pid.as_raw())?;
        while !has_ended(&guard) {
            if has_ended(&postmaster) {
                return Ok(waitpid(pid, None)? == WaitStatus::Exited(pid, 0));
            }
            while let Some(info) = signals.read_signal()? {
                match Signal::try_from(info.ssi_signo.cast_signed())? {
                    // PostgreSQL would wait for its clients to leave.
                    Signal::SIGTERM => kill(pid, Signal::SIGINT)?,
                    signal @ (Signal::SIGINT | Signal::SIGQUIT | Signal::SIGHUP) => kill(pid, signal)?,
                    _ => {}
                }
            }
            let fds = [guard.as_fd(), postmaster.as_fd(), signals.as_fd()];
            let _ = poll(&mut fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN)), PollTimeout::NONE);
        }
        Ok(false)
    }
}

/// The process at the other end, if it is of our own user: the socket's folder is the server's user's,
/// who must neither have root start a program, nor name a process for root to kill.
fn peer(line: &UnixStream) -> io::Result<i32> {
    let peer = getsockopt(line, PeerCredentials)?;
    if peer.uid() == geteuid().as_raw() {
        Ok(peer.pid())
    } else {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

fn read<T: serde::de::DeserializeOwned>(line: &UnixStream, limit: Duration) -> io::Result<T> {
    line.set_read_timeout(Some(limit))?;
    let mut text = String::new();
    BufReader::new(line).read_line(&mut text)?;
    Ok(serde_json::from_str(&text)?)
}

/// A descriptor that becomes readable when that process ends, whoever's child it is.
pub(super) fn watch(pid: i32) -> io::Result<OwnedFd> {
    let pid = rustix::process::Pid::from_raw(pid).ok_or(io::ErrorKind::NotFound)?;
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

pub(super) fn has_ended(watched: &OwnedFd) -> bool {
    poll(&mut [PollFd::new(watched.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO).is_ok_and(|n| n > 0)
}
