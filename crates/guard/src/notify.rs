//! Tells systemd that the guard is ready, alive, or ending: `sd_notify(3)`.
//!
//! Never waits, as the libraries for this do: a systemd that does not read must not delay a deadline.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

/// What systemd puts into the environment for the guard alone.
pub(super) const VARIABLES: [&str; 3] = ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"];
/// So many signs of life in one period of the watchdog: some may be dropped.
const BEATS: u32 = 4;
/// While stopping, systemd's timeout is extended this often. The guard ends a stop that has stalled.
const EXTEND_EVERY: Duration = Duration::from_secs(5);

/// What systemd is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceState {
    Running,
    NoServer,
    NoAgent,
    Draining,
    Stopping,
}

impl ServiceState {
    fn message(self) -> &'static str {
        match self {
            Self::Running => "READY=1\nSTATUS=Agent and PostgreSQL are running",
            Self::NoServer => "READY=1\nSTATUS=Agent is running, PostgreSQL is stopped",
            Self::NoAgent => "READY=1\nSTATUS=Agent exited and is restarting",
            Self::Draining => {
                "STOPPING=1\nEXTEND_TIMEOUT_USEC=60000000\nSTATUS=Switching over if primary, then draining the proxy"
            }
            Self::Stopping => "STOPPING=1\nEXTEND_TIMEOUT_USEC=60000000\nSTATUS=Stopping PostgreSQL",
        }
    }
}

pub(super) struct SystemdNotifier {
    socket: UnixDatagram,
    to: SocketAddr,
    every: Option<Duration>,
    /// What was sent last, and when.
    told: (&'static str, Instant),
}

impl SystemdNotifier {
    /// `None` where nobody asks to be told.
    pub fn from_environment() -> Option<Self> {
        let [name, period, _] = VARIABLES.map(|v| std::env::var(v).ok());
        let name = name?;
        let to = match name.strip_prefix('@') {
            Some(name) => SocketAddr::from_abstract_name(name),
            None => SocketAddr::from_pathname(&name),
        };
        let socket = UnixDatagram::unbound().ok()?;
        socket.set_nonblocking(true).ok()?;
        let every = period.and_then(|p| p.parse().ok()).map(|p| Duration::from_micros(p) / BEATS);
        Some(Self { socket, to: to.ok()?, every, told: ("", Instant::now()) })
    }

    /// For each turn of the loop that keeps the deadline: that loop is what the watchdog watches.
    /// Ready does not wait for the server, which may need hours for its copy, or other hosts that are off.
    pub fn turn(&mut self, state: ServiceState) {
        let extend = matches!(state, ServiceState::Draining | ServiceState::Stopping).then_some(EXTEND_EVERY);
        let state = state.message();
        let elapsed = self.told.1.elapsed();
        let due = state != self.told.0 || self.every.into_iter().chain(extend).any(|every| elapsed >= every);
        if due && self.socket.send_to_addr(format!("{state}\nWATCHDOG=1").as_bytes(), &self.to).is_ok() {
            self.told = (state, Instant::now());
        }
    }
}
