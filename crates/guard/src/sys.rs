//! The only file with unsafe code: setup between fork and exec, and system calls that no library wraps.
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
use nix::sys::signal::{SigHandler, SigSet, SigmaskHow, Signal, signal, sigprocmask};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Gid, setgid, setgroups, setuid};
use os::RunAs;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};

use crate::protocol::StartRequest;

/// Milliseconds of `CLOCK_BOOTTIME`, which keeps counting while the host is suspended.
#[must_use]
pub fn boottime_ms() -> u64 {
    let t = clock_gettime(ClockId::Boottime);
    let secs = u64::try_from(t.tv_sec).unwrap_or_default();
    secs * 1000 + u64::try_from(t.tv_nsec).unwrap_or_default() / 1_000_000
}

/// A timer on `CLOCK_BOOTTIME` that stays expired until it is set again. Postponing it does not wake a
/// waiting thread, and suspending the host does not delay it (timerfd_create(2)).
pub(super) struct Alarm(OwnedFd);

impl Alarm {
    pub fn new() -> std::io::Result<Self> {
        Ok(Self(timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?))
    }

    /// `at_ms` uses the clock of `boottime_ms`.
    pub fn set(&self, at_ms: u64) {
        // Zero would disarm the timer.
        let at_ms = i64::try_from(at_ms.max(1)).unwrap_or(i64::MAX);
        let it_value = Timespec { tv_sec: at_ms / 1000, tv_nsec: at_ms % 1000 * 1_000_000 };
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        // This fails only for an invalid descriptor or time.
        let _ = timerfd_settime(&self.0, TimerfdTimerFlags::ABSTIME, &once);
    }

    /// Blocks until the timer has expired.
    pub fn wait(&self) {
        while poll(&mut [PollFd::new(&self.0, PollFlags::IN)], None) == Err(rustix::io::Errno::INTR) {}
    }
}

/// Paces a TCP socket at a steady rate, and limits its send queue to about `unsent_bytes`. See
/// `SO_MAX_PACING_RATE` in socket(7) and `TCP_NOTSENT_LOWAT` in the kernel's ip-sysctl.rst.
pub fn pace(socket: &OwnedFd, bytes_per_second: u32, unsent_bytes: u32) -> std::io::Result<()> {
    let set = |level, name, value: u32| {
        // SAFETY: both options read an integer of four bytes, and `value` outlives the call.
        let done = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), 4) };
        nix::errno::Errno::result(done).map(drop)
    };
    set(libc::SOL_SOCKET, libc::SO_MAX_PACING_RATE, bytes_per_second)?;
    Ok(set(libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, unsent_bytes)?)
}

/// The nice value of the guard and the agent, if they have the privilege to raise their priority above
/// PostgreSQL's.
const NICE: i32 = -10;
/// The agent's `oom_score_adj`: the OOM killer picks it late, but before the guard.
const AGENT_OOM: &str = "-900";
const POSTMASTER_OOM: &str = "-900";

/// Makes the guard adopt orphans. As far as privileges allow, also locks its memory, exempts it from the OOM
/// killer and gives it real-time priority.
pub(crate) fn harden() {
    let _ = prctl::set_child_subreaper(true);
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    // Lock only the pages that are used, not the whole of this large binary.
    let on_fault = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
    let _ = mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault);
    let _ = rustix::process::setpriority_process(None, NICE);
    run_in_real_time();
}

/// Switches to the lowest real-time priority. Children do not inherit it.
fn run_in_real_time() {
    let lowest = libc::sched_param { sched_priority: 1 };
    // SAFETY: a plain system call that reads a value on our stack.
    unsafe {
        libc::sched_setscheduler(0, libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK, &raw const lowest);
    }
}

/// Makes this process and its children ignore SIGHUP, as `nohup` does. A process can still act on the signal, by
/// installing a handler or with `take_signals`.
pub fn ignore_hangup() {
    // SAFETY: no handler is installed, so no code runs in the context of a signal.
    let _ = unsafe { signal(Signal::SIGHUP, SigHandler::SigIgn) };
}

/// Blocks SIGCHLD, the reload signals and the termination signals, and returns a descriptor from which to read
/// them. Linux queues a blocked signal even if it is ignored.
pub(crate) fn take_signals() -> std::io::Result<SignalFd> {
    let mut set = SigSet::empty();
    let ends = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGQUIT];
    for signal in ends.into_iter().chain([Signal::SIGCHLD, Signal::SIGHUP, Signal::SIGUSR2]) {
        set.add(signal);
    }
    sigprocmask(SigmaskHow::SIG_BLOCK, Some(&set), None)?;
    Ok(SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)
}

/// Makes the child run as `user` with these supplementary groups, which `std` cannot set. Call this before
/// [`die_with_parent`], whose signal a change of user clears.
pub fn run_as(command: &mut Command, user: RunAs, groups: &[u32]) {
    if user.is_current() {
        return;
    }
    let groups: Vec<Gid> = groups.iter().copied().map(Gid::from_raw).collect();
    // SAFETY: `std` makes the same three calls at this point, and the list was allocated before the fork.
    unsafe {
        command.pre_exec(move || {
            match setgroups(&groups) {
                // A user namespace can forbid this call and allow the others.
                Ok(()) | Err(nix::errno::Errno::EPERM) => {}
                Err(why) => return Err(why.into()),
            }
            setgid(user.gid.into())?;
            Ok(setuid(user.uid.into())?)
        });
    }
}

/// Clears the child's signal mask and has the kernel send it `signal` when the forking thread exits. Call
/// this only from a thread that lives as long as its process.
pub fn die_with_parent(command: &mut Command, signal: Signal) {
    let parent = rustix::process::getpid();
    // SAFETY: between fork and exec only async-signal-safe calls are made:
    // prctl, sigprocmask and getppid are plain system calls on stack values.
    unsafe {
        command.pre_exec(move || {
            sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)?;
            prctl::set_pdeathsig(signal)?;
            // If the parent exited before the `prctl` call, the signal will never arrive.
            if rustix::process::getppid() == Some(parent) {
                return Ok(());
            }
            Err(std::io::Error::from_raw_os_error(libc::ESRCH))
        });
    }
}

/// Makes the child the leader of a new session and process group. Under autogroup scheduling, a child of the
/// agent would otherwise share the agent's CPU time and priority, whatever its own nice value.
pub fn new_session(command: &mut Command) -> &mut Command {
    // SAFETY: setsid is a plain system call.
    unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) }
}

/// Starts the agent: `command` is program and arguments.
///
/// Autogroup scheduling shares CPU time between sessions (sched(7)), and each backend has its own. The agent's
/// session therefore needs the higher priority too.
pub(crate) fn spawn_agent(command: &[String]) -> std::io::Result<i32> {
    let pid = spawn_program(new_session(&mut program(command)?), NICE, Signal::SIGKILL, AGENT_OOM)?;
    let _ = std::fs::write(format!("/proc/{pid}/autogroup"), NICE.to_string());
    Ok(pid)
}

/// Starts the proxy. It exits with this guard, because the next guard starts its own.
pub(crate) fn spawn_proxy(command: &[String]) -> std::io::Result<i32> {
    spawn_program(&mut program(command)?, 0, Signal::SIGTERM, "0")
}

/// Starts a Tanist process that receives the signal `end` when the guard exits.
fn spawn_program(command: &mut Command, nice: i32, end: Signal, oom: &str) -> std::io::Result<i32> {
    // SAFETY: setpriority is a plain system call.
    unsafe {
        command.pre_exec(move || {
            let _ = rustix::process::setpriority_process(None, nice);
            Ok(())
        });
    }
    die_with_parent(command, end);
    spawn(command, oom)
}

/// Starts a postmaster as the server's user, in a new session and without this process's environment. It
/// joins its cgroup through the file `cgroup_procs`. `PDEATHSIG` is set after the change of user, because
/// that change would clear it.
pub(crate) fn spawn_postmaster(
    start: &StartRequest,
    cgroup_procs: Option<File>,
    nice: i32,
) -> std::io::Result<i32> {
    // The server's user owns the directory, and could plant a symbolic link to one of root's files.
    let mut options = OpenOptions::new();
    options.append(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    let log = options.open(&start.log)?;
    std::os::unix::fs::fchown(&log, Some(start.run_as.uid), Some(start.run_as.gid)).ok();
    let mut command = program(&start.argv)?;
    // Start in `/`. PostgreSQL needs access to its working directory to locate its files, and its user might
    // have no access to this process's, such as `/root`.
    command.env_clear().envs(start.env.iter().cloned()).current_dir("/");
    command.stdin(Stdio::from(File::open("/dev/null")?)).stdout(log.try_clone()?).stderr(log);
    run_as(&mut command, start.run_as, &start.groups);
    // SAFETY: as above; setsid, umask, setpriority and write are plain system calls.
    unsafe {
        command.pre_exec(move || {
            // The parent checks afterward whether the process joined the cgroup.
            let _ = cgroup_procs.as_ref().map(|mut cgroup_procs| cgroup_procs.write(b"0"));
            let _ = rustix::process::setsid();
            set_cpu_priority(nice);
            rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
            Ok(())
        });
    }
    die_with_parent(&mut command, Signal::SIGQUIT);
    // An early reload would kill the postmaster, which replaces this mask once it has installed its handlers.
    // This must follow `die_with_parent`, which clears the mask.
    // SAFETY: sigprocmask is a plain system call on a stack value.
    unsafe {
        command.pre_exec(|| Ok(sigprocmask(SigmaskHow::SIG_BLOCK, Some(&Signal::SIGHUP.into()), None)?));
    }
    // As in PostgreSQL's packages, the postmaster is spared if its children give up that protection.
    let is_spared = start.env.iter().any(|(name, _)| name == "PG_OOM_ADJUST_FILE");
    spawn(&mut command, if is_spared { POSTMASTER_OOM } else { "0" })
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

/// Starts a process and returns only its PID, because the guard's main loop reaps all children.
fn spawn(command: &mut Command, oom_score_adj: &str) -> std::io::Result<i32> {
    let pid = i32::try_from(command.spawn()?.id()).unwrap_or_default();
    let _ = std::fs::write(format!("/proc/{pid}/oom_score_adj"), oom_score_adj);
    Ok(pid)
}
