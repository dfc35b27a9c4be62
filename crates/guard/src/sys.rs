//! The one file that may be unsafe: what must happen between fork and exec, and calls that no library wraps.
#![allow(unsafe_code)]

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use nix::libc;
use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};

use crate::protocol::StartRequest;

/// Milliseconds of CLOCK_BOOTTIME, which goes on while the host sleeps.
#[must_use]
pub fn boottime_ms() -> u64 {
    let t = clock_gettime(ClockId::Boottime);
    let secs = u64::try_from(t.tv_sec).unwrap_or_default();
    secs * 1000 + u64::try_from(t.tv_nsec).unwrap_or_default() / 1_000_000
}

/// Rings from a moment of the boot clock on, until it is set anew. Whoever waits for it is not woken when the
/// moment is moved, and is not late after the host was suspended (timerfd_create(2)).
pub(super) struct Alarm(OwnedFd);

impl Alarm {
    /// One that is not set.
    pub fn new() -> std::io::Result<Self> {
        Ok(Self(timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?))
    }

    /// `at_ms` is as `boottime_ms`.
    pub fn set(&self, at_ms: u64) {
        // Zero would switch it off.
        let at_ms = i64::try_from(at_ms.max(1)).unwrap_or(i64::MAX);
        let it_value = Timespec { tv_sec: at_ms / 1000, tv_nsec: at_ms % 1000 * 1_000_000 };
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        // It refuses only what is no timer or no time.
        let _ = timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &once);
    }

    /// Blocks its thread until it rings.
    pub fn wait(&self) {
        while poll(&mut [PollFd::new(&self.0, PollFlags::IN)], None) == Err(rustix::io::Errno::INTR) {}
    }
}

/// A TCP `socket` sends no more than `bytes_per_second`, evenly, and takes more only while less than
/// `unsent_bytes` wait (`SO_MAX_PACING_RATE` in socket(7), `TCP_NOTSENT_LOWAT` in the kernel's ip-sysctl.rst).
pub fn pace(socket: &OwnedFd, bytes_per_second: u32, unsent_bytes: u32) -> std::io::Result<()> {
    let set = |level, name, value: u32| {
        // SAFETY: both options read an integer of four bytes, and `value` outlives the call.
        let done = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), 4) };
        nix::errno::Errno::result(done).map(drop)
    };
    set(libc::SOL_SOCKET, libc::SO_MAX_PACING_RATE, bytes_per_second)?;
    Ok(set(libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, unsent_bytes)?)
}

/// Nice level of guard and agent, above PostgreSQL's, where that is allowed.
const NICE: i32 = -10;
/// How ready the kernel is to kill the agent for memory: late, but before the guard.
const AGENT_OOM: &str = "-900";

/// Makes the guard hard to stop and easy to forget: locked in memory, the last
/// to be killed for memory and the first to run, each where the system lets it;
/// and it adopts orphans.
pub(crate) fn harden() {
    let _ = prctl::set_child_subreaper(true);
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    // What was touched stays; the rest of this large program is not brought in for it.
    let on_fault = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    let _ = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault);
    let _ = rustix::process::setpriority_process(None, NICE);
    run_in_real_time();
}

/// The lowest real-time priority, which no child inherits.
fn run_in_real_time() {
    let lowest = libc::sched_param { sched_priority: 1 };
    // SAFETY: a plain system call that reads a value on our stack.
    unsafe {
        libc::sched_setscheduler(0, libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK, &raw const lowest);
    }
}

/// SIGCHLD, SIGUSR2 and what ends a guard arrive as bytes to be read from now on. A
/// terminal that hangs up is no reason to leave a server without its guard.
///
/// # Errors
/// When the system has no descriptor left.
pub(crate) fn take_signals() -> std::io::Result<SignalFd> {
    let mut set = SigSet::empty();
    let ends = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGHUP];
    for signal in ends.into_iter().chain([Signal::SIGCHLD, Signal::SIGUSR2]) {
        set.add(signal);
    }
    sigprocmask(SigmaskHow::SIG_BLOCK, Some(&set), None)?;
    Ok(SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)
}

/// The child ends when we do, with its signals as by default. The kernel means
/// the thread that forked: the guard has one, the agent's live as long as it does.
pub fn die_with_parent(command: &mut Command, signal: Signal) {
    let parent = rustix::process::getpid();
    // SAFETY: between fork and exec only async-signal-safe calls are made:
    // prctl, sigprocmask and getppid are plain system calls on stack values.
    unsafe {
        command.pre_exec(move || {
            sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)?;
            prctl::set_pdeathsig(signal)?;
            // A parent that was gone before will send no signal any more.
            if rustix::process::getppid() == Some(parent) {
                return Ok(());
            }
            Err(std::io::Error::from_raw_os_error(libc::ESRCH))
        });
    }
}

/// Starts the agent: `command` is program and arguments.
pub(crate) fn spawn_agent(command: &[String]) -> std::io::Result<i32> {
    spawn_program(command, NICE, Signal::SIGKILL, AGENT_OOM)
}

/// Starts the proxy, which ends with us: the next guard starts its own.
pub(crate) fn spawn_proxy(command: &[String]) -> std::io::Result<i32> {
    spawn_program(command, 0, Signal::SIGTERM, "0")
}

/// One of our own programs, with this priority, which gets `end` when we die.
fn spawn_program(command: &[String], nice: i32, end: Signal, oom: &str) -> std::io::Result<i32> {
    let mut command = program(command)?;
    // SAFETY: setpriority is a plain system call.
    unsafe {
        command.pre_exec(move || {
            let _ = rustix::process::setpriority_process(None, nice);
            Ok(())
        });
    }
    die_with_parent(&mut command, end);
    spawn(&mut command, oom)
}

/// Starts a postmaster in a session of its own, as its user, with nothing of
/// our environment, in the cgroup behind `cgroup_procs`. PDEATHSIG is set after the
/// change of user, which clears it.
pub(crate) fn spawn_postmaster(
    start: &StartRequest,
    cgroup_procs: Option<File>,
    nice: i32,
) -> std::io::Result<i32> {
    // The directory is the server's user's: a link in it must not lead us to a file of root's.
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    let log = options.open(&start.log)?;
    std::os::unix::fs::fchown(&log, Some(start.run_as.uid), Some(start.run_as.gid)).ok();
    let mut command = program(&start.argv)?;
    // PostgreSQL looks for its own files by way of the folder it is started in, and its user may
    // not enter ours: /root, where somebody typed the command.
    command.env_clear().envs(start.env.iter().cloned()).current_dir("/");
    command.stdin(Stdio::from(File::open("/dev/null")?)).stdout(log.try_clone()?).stderr(log);
    start.run_as.apply(&mut command);
    // SAFETY: as above; setsid, umask, setpriority and write are plain system calls.
    unsafe {
        command.pre_exec(move || {
            // Whether it got in is looked at from outside.
            let _ = cgroup_procs.as_ref().map(|mut cgroup_procs| cgroup_procs.write(b"0"));
            let _ = rustix::process::setsid();
            set_cpu_priority(nice);
            rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
            Ok(())
        });
    }
    die_with_parent(&mut command, Signal::SIGQUIT);
    spawn(&mut command, "0")
}

/// Sets the nice value without lowering the I/O priority, which follows it by default (`ioprio_set(2)`).
fn set_cpu_priority(nice: i32) {
    const PROCESS: libc::c_long = 1;
    const CLASS_SHIFT: u32 = 13;
    const BEST_EFFORT_NORMAL: libc::c_long = (2 << CLASS_SHIFT) | 4;
    // SAFETY: plain system calls with integer arguments.
    unsafe {
        if nice > 0 && libc::syscall(libc::SYS_ioprio_get, PROCESS, 0) >> CLASS_SHIFT == 0 {
            libc::syscall(libc::SYS_ioprio_set, PROCESS, 0, BEST_EFFORT_NORMAL);
        }
    }
    let _ = rustix::process::setpriority_process(None, nice);
}

pub(super) fn program(argv: &[String]) -> std::io::Result<Command> {
    let nothing = || std::io::Error::new(std::io::ErrorKind::InvalidInput, "no program to start");
    let (program, arguments) = argv.split_first().ok_or_else(nothing)?;
    let mut command = Command::new(program);
    command.args(arguments);
    for name in crate::notify::VARIABLES {
        command.env_remove(name);
    }
    Ok(command)
}

/// The pid is enough: the guard's loop reaps whatever ends.
fn spawn(command: &mut Command, oom_score_adj: &str) -> std::io::Result<i32> {
    let pid = i32::try_from(command.spawn()?.id()).unwrap_or_default();
    let _ = std::fs::write(format!("/proc/{pid}/oom_score_adj"), oom_score_adj);
    Ok(pid)
}
