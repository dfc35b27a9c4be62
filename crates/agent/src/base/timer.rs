//! The timer of the agent's loop, kept by the kernel.
//!
//! Tokio's wheel wakes its thread twice for a timer that is more than 64 ms off: first to move it to a finer
//! level. At rest an agent costs what its wake-ups cost, and this one is set seven times a second.

use std::io;
use std::time::Duration;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::time::Instant;

/// It is set so much late, so that it need not be set again for a time that differs by less.
const RESOLUTION: Duration = Duration::from_micros(400);

/// Where the kernel gives none, Tokio's serves.
pub(crate) struct Timer {
    fd: Option<Receiver>,
    /// What it is set for, until its ring is taken.
    set: Option<Instant>,
}

impl Timer {
    pub fn new() -> Self {
        let fd = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC);
        // It is read as a pipe is.
        Self { fd: fd.ok().and_then(|fd| Receiver::from_owned_fd_unchecked(fd).ok()), set: None }
    }

    /// May be cancelled.
    pub async fn sleep_until(&mut self, due: Instant) {
        if self.by_kernel(due).await.is_err() {
            tokio::time::sleep_until(due).await;
        }
    }

    /// Setting it takes back a ring that a cancelled wait has left behind.
    async fn by_kernel(&mut self, due: Instant) -> io::Result<()> {
        let fd = self.fd.as_mut().ok_or(io::ErrorKind::Unsupported)?;
        // Each turn between two heartbeats asks for nearly the same time.
        if !self.set.is_some_and(|set| (due..=due + RESOLUTION * 2).contains(&set)) {
            let now = Instant::now();
            let left = due.saturating_duration_since(now) + RESOLUTION;
            let it_value = Timespec::try_from(left).map_err(io::Error::other)?;
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            timerfd_settime(&*fd, TimerfdTimerFlags::empty(), &once)?;
            self.set = Some(now + left);
        }
        // Room for more than its eight bytes tells Tokio that nothing is left.
        let rung = fd.read(&mut [0; 16]).await;
        self.set = None;
        rung.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn it_rings_each_time_and_never_early() {
        let mut timer = Timer::new();
        for ms in [0, 20, 0, 20] {
            tokio::select! {
                biased;
                () = timer.sleep_until(Instant::now()) => {}
                () = std::future::ready(()) => tokio::task::yield_now().await,
            }
            let due = Instant::now() + Duration::from_millis(ms);
            tokio::time::timeout(Duration::from_secs(60), timer.by_kernel(due)).await.unwrap().unwrap();
            assert!(due <= Instant::now());
        }
    }
}
