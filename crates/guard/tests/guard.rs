//! Runs a real guard process with a fake agent and shell scripts in place of PostgreSQL.

#![allow(clippy::unwrap_used)] // a panic in a test is its report

mod guarded;

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use guard::protocol::{Fault, FaultRequest, GuardCommand, GuardEvent, GuardResponse, VipLease};
use guard::{FIRST_REQUEST_TIMEOUT, SILENCE_TIMEOUT, cgroup::Cgroup, sys};
use guarded::{FakeAgent, GuardSetup, TestGuard, install_agent, is_running};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use test_support::{skip, wait_until, wait_until_within};

/// A postmaster with one child in the data directory.
const SERVER: &str = "sleep 1000 & echo $! > child; wait";
/// A postmaster whose child leaves the data directory and the session, and is orphaned.
const RUNAWAY: &str = "(cd / && setsid sleep 1000 & echo $! > runaway); sleep 1000";

fn pid_in(guarded: &TestGuard, file: &str) -> i32 {
    let path = guarded.pgdata().join(file);
    // A restarted process truncates the file, so a second read could find it empty.
    let mut pid = None;
    wait_until(file, || {
        pid = std::fs::read_to_string(&path).unwrap_or_default().trim().parse().ok();
        pid.is_some()
    });
    pid.unwrap()
}

fn signal(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).unwrap();
}

/// Whether the process exists and lacks the kernel's `PF_EXITING` flag.
fn can_run(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let flags = stat.rsplit_once(')').and_then(|(_, fields)| fields.split_whitespace().nth(6));
    flags.is_some_and(|flags| flags.parse::<u64>().unwrap() & 4 == 0)
}

fn refused(answer: &GuardResponse) -> String {
    match answer {
        GuardResponse::Failed(why) => why.clone(),
        other @ (GuardResponse::Done | GuardResponse::Started(_) | GuardResponse::Status(_)) => {
            panic!("not refused: {other:?}")
        }
    }
}

/// Not a test: the entry point when this binary is re-executed as the guard or the agent.
#[test]
fn subprocess_entry_point() {
    guarded::play_role();
}

#[test]
fn second_guard_is_refused_and_leaves_the_server_running() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    let child = pid_in(&guarded, "child");
    let (well, said) = guarded.run_another();
    assert!(!well && said.contains("TAN0502") && said.contains(&format!("pid {}", guarded.pid())), "{said}");
    assert!(is_running(postmaster) && is_running(child), "the first guard's server was harmed");
    // The first guard still listens on the socket.
    guarded.send_as_other_process(&GuardCommand::Status);
    assert!(is_running(guarded.process.id().cast_signed()));
}

#[test]
fn reload_stays_pending_until_the_postmaster_can_handle_it() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), "exec sleep 1000");
    signal(postmaster, Signal::SIGHUP);
    let status = || std::fs::read_to_string(format!("/proc/{postmaster}/status")).unwrap();
    wait_until("the server to sleep", || status().contains("Name:\tsleep") && status().contains("State:\tS"));
    assert!(status().contains("ShdPnd:\t0000000000000001"), "{}", status());
}

#[test]
fn only_the_guards_own_agent_may_connect() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    assert_eq!(guarded.send_as_other_process(&GuardCommand::Kill), "", "a stranger was answered");
    assert_eq!(agent.status().postmaster, Some(postmaster));
    assert!(guarded.log().contains("rejected a connection"));
}

#[test]
fn unknown_request_is_refused_and_the_connection_stays_usable() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    assert!(refused(&agent.ask_raw(r#"{"of-the-future":{}}"#)).contains("does not support"));
    assert_eq!(agent.status().postmaster, None);
}

#[test]
fn responses_and_refusals_repeat_the_request_number() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    agent.send(r#"{"number":7,"ask":"hello"}"#);
    agent.send(r#"{"number":3,"ask":{"of-the-future":{}},"of-the-future":1}"#);
    agent.send(r#"{"number":9,"ask":{"signal":{"signal":2}}}"#);
    assert_eq!(agent.receive(), GuardEvent::Numbered { number: 7, answer: GuardResponse::Done });
    let failed = |event: GuardEvent| match event {
        GuardEvent::Numbered { number, answer } => (number, refused(&answer)),
        other @ (GuardEvent::Answer(_)
        | GuardEvent::PostmasterEnded { .. }
        | GuardEvent::DeadlineFired
        | GuardEvent::Stopping) => {
            panic!("{other:?}")
        }
    };
    let (number, why) = failed(agent.receive());
    assert!(number == 3 && why.contains("does not support"), "{number}: {why}");
    let (number, why) = failed(agent.receive());
    assert!(number == 9 && why.contains("no postmaster"), "{number}: {why}");
    assert_eq!(agent.status().postmaster, None);
}

#[test]
fn silent_agent_is_restarted_whether_or_not_it_has_sent_a_request() {
    let guarded = TestGuard::start(GuardSetup::default());
    let first = guarded.agent();
    // The first agent never sends a request.
    let mut second = guarded.agent();
    assert!(!is_running(first.pid) && second.pid != first.pid);
    // The log names the timeout, which is longer for an agent that is starting.
    assert!(
        guarded.log().contains(&format!("not responded for {FIRST_REQUEST_TIMEOUT:?}")),
        "{}",
        guarded.log()
    );
    assert!(
        !guarded.log().contains(&format!("not responded for {SILENCE_TIMEOUT:?}")),
        "an agent that is starting was killed"
    );
    second.status();
    let third = guarded.agent();
    assert!(!is_running(second.pid) && third.pid != second.pid);
}

#[test]
fn an_agent_can_lengthen_only_its_own_silence_timeout() {
    let guarded = TestGuard::start(GuardSetup::default());
    let kills_after = |limit: Duration| guarded.log().matches(&format!("for {limit:?}:")).count();
    for (request, limit) in [
        (r#"{"arm":{"deadline_ms":null,"silence_ms":2500}}"#, Duration::from_millis(2500)),
        // The request as an older agent sends it.
        (r#"{"arm":{"deadline_ms":null}}"#, SILENCE_TIMEOUT),
        (r#"{"arm":{"deadline_ms":null,"silence_ms":1,"unknown":1}}"#, SILENCE_TIMEOUT),
    ] {
        let mut agent = guarded.agent();
        let (before, began) = (kills_after(limit), Instant::now());
        assert_eq!(agent.ask_raw(request), GuardResponse::Done);
        wait_until("the agent to be killed", || !is_running(agent.pid));
        assert!(began.elapsed() >= limit, "{request}");
        assert_eq!(kills_after(limit), before + 1, "{request}");
    }
}

#[test]
fn stalled_guard_does_not_kill_the_agent_on_resuming() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    agent.status();
    let began = Instant::now();
    kill(guarded.pid(), Signal::SIGSTOP).unwrap();
    wait_until("more time than an agent may be silent", || began.elapsed() > SILENCE_TIMEOUT * 2);
    kill(guarded.pid(), Signal::SIGCONT).unwrap();
    agent.status();
    assert!(is_running(agent.pid) && !guarded.log().contains("not responded"));
}

#[test]
fn agent_restart_kills_its_orphans_but_not_the_server() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), RUNAWAY);
    let runaway = pid_in(&guarded, "runaway");
    assert!(is_running(agent.program));
    install_agent(guarded.dir.path(), "second");
    signal(agent.pid, Signal::SIGKILL);
    let mut next = guarded.agent();
    assert!(!is_running(agent.program), "a program of the dead agent still runs beside the next one");
    assert_eq!(next.status().postmaster, Some(postmaster));
    let versions = std::fs::read_to_string(guarded.dir.path().join("versions")).unwrap();
    assert_eq!(versions, "first\nsecond\n", "the agent's new program was not taken");
    // Without a cgroup, the guard cannot know that this process belongs to the server.
    assert!(is_running(runaway) || Cgroup::make(guarded.dir.path()).is_err());
}

#[test]
fn fencing_stops_all_server_processes_but_does_not_affect_a_server_started_later() {
    for hide_cgroup in [false, geteuid().is_root()] {
        let guarded = TestGuard::start(GuardSetup { hide_cgroup, ..GuardSetup::default() });
        let mut agent = guarded.agent();
        assert_eq!(agent.ask_raw(r#""fence""#), GuardResponse::Done, "no server is running");
        let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
        let child = pid_in(&guarded, "child");
        signal(child, Signal::SIGSTOP);
        assert!(can_run(child));
        assert_eq!(agent.ask(&GuardCommand::Fence), GuardResponse::Done);
        assert!(!can_run(child));
        assert_eq!(agent.status().postmaster, None);
        let lease = VipLease { postmaster, until_ms: sys::boottime_ms() + 3_000, are_free: true };
        assert!(refused(&agent.ask(&GuardCommand::Hold(lease))).contains("no longer running"));
        assert_eq!(agent.ask(&GuardCommand::Kill), GuardResponse::Done);
        assert!(!is_running(postmaster) && !is_running(child));
        let next = agent.start_server(&guarded.pgdata(), SERVER);
        assert_eq!((agent.status().postmaster, can_run(next)), (Some(next), true));
    }
}

#[test]
fn deadline_kills_all_server_processes() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    let child = pid_in(&guarded, "child");
    agent.arm(Some(sys::boottime_ms() + 100));
    agent.wait_until("the deadline", |_, events| events.contains(&GuardEvent::DeadlineFired));
    assert!(!is_running(postmaster) && !is_running(child));
    assert!(agent.status().postmaster.is_none());
}

/// Without free file descriptors the guard cannot list processes. It must keep trying, even if the agent
/// clears the deadline, and report the kill only once all processes have exited.
#[test]
fn deadline_kill_is_retried_until_all_processes_have_exited() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    agent.start_server(&guarded.pgdata(), SERVER);
    let child = pid_in(&guarded, "child");
    let descriptors = |most: &str| {
        let mut prlimit = std::process::Command::new("prlimit");
        let done = prlimit.args(["--pid", &guarded.pid().to_string(), &format!("--nofile={most}:")]).status();
        assert!(done.unwrap().success());
    };
    descriptors("3");
    agent.arm(Some(sys::boottime_ms()));
    agent.wait_until("the postmaster's end", |status, _| status.postmaster.is_none());
    agent.arm(None);
    assert!(is_running(child), "what the guard can't see it can't have killed");
    assert!(
        !agent.events.contains(&GuardEvent::DeadlineFired),
        "the deadline was reported with the server alive"
    );
    descriptors("1024");
    agent.wait_until("the deadline", |_, events| events.contains(&GuardEvent::DeadlineFired));
    assert!(!is_running(child));
    // The old deadline must not kill the next server.
    let next = agent.start_server(&guarded.pgdata(), SERVER);
    agent.arm(None);
    assert_eq!((agent.status().postmaster, is_running(next)), (Some(next), true));
}

#[test]
fn deadline_is_enforced_during_shutdown() {
    let mut guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    agent.start_server(&guarded.pgdata(), "trap '' INT; echo 1 > ready; sleep 1000 & wait; sleep 1000");
    pid_in(&guarded, "ready");
    agent.ask(&GuardCommand::Arm { deadline_ms: Some(sys::boottime_ms() + 500), silence_ms: None });
    kill(guarded.pid(), Signal::SIGTERM).unwrap();
    wait_until("the guard's end", || guarded.process.try_wait().unwrap().is_some());
    assert!(guarded.log().contains("deadline has passed"), "{}", guarded.log());
}

#[test]
fn detached_descendants_are_killed_with_the_server() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), RUNAWAY);
    let runaway = pid_in(&guarded, "runaway");
    // The guard has already created the cgroup, so this call finds it.
    let Ok(cgroup) = Cgroup::make(guarded.dir.path()) else {
        return skip("detached_descendants_are_killed_with_the_server", "no cgroup v2 may be made here");
    };
    assert!(cgroup.pids().contains(&postmaster) && cgroup.pids().contains(&runaway));
    assert!(!cgroup.pids().contains(&agent.pid));
    // The guard must kill orphans without a request, because they could still acknowledge commits.
    signal(postmaster, Signal::SIGKILL);
    let ended = |e: &GuardEvent| matches!(e, GuardEvent::PostmasterEnded { pid, .. } if *pid == postmaster);
    agent.wait_until("the exit event", |_, events| events.iter().any(ended));
    assert!(!can_run(runaway) && !cgroup.pids().into_iter().any(can_run));
    agent.wait_until("an empty cgroup", |_, _| !is_running(runaway) && !cgroup.is_populated());
    agent.start_server(&guarded.pgdata(), RUNAWAY);
    assert_eq!(agent.ask(&GuardCommand::Kill), GuardResponse::Done);
    assert!(!cgroup.is_populated());
    let dir = cgroup.dir().to_owned();
    // A guard that is stopping waits for an answer from a connected agent.
    drop(agent);
    drop(guarded);
    assert!(!dir.exists(), "the guard left its cgroup behind");
}

#[test]
fn server_in_a_deleted_directory_is_killed_without_a_cgroup() {
    if !geteuid().is_root() {
        return skip(
            "server_in_a_deleted_directory_is_killed_without_a_cgroup",
            "it takes root to hide cgroups",
        );
    }
    let guarded = TestGuard::start(GuardSetup { hide_cgroup: true, ..GuardSetup::default() });
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    let child = pid_in(&guarded, "child");
    assert_eq!(guarded.log().matches("no cgroup for PostgreSQL").count(), 1, "{}", guarded.log());
    std::fs::remove_dir_all(guarded.pgdata()).unwrap();
    assert_eq!(agent.ask(&GuardCommand::Kill), GuardResponse::Done);
    assert!(!is_running(postmaster) && !is_running(child), "a removed directory hid the server");
}

#[test]
fn unwritable_log_does_not_stop_the_guard() {
    let check = |what: &str, log: &dyn Fn(&Path) -> Stdio| {
        let guarded = TestGuard::start_logging_to(GuardSetup::default(), log);
        let mut agent = guarded.agent();
        let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
        signal(agent.pid, Signal::SIGKILL);
        // The agent's exit makes the guard write to its log.
        let mut next = guarded.agent();
        assert_eq!(next.status().postmaster, Some(postmaster), "{what}");
    };
    check("a full disk", &|_| std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap().into());
    check("nobody reads any more", &|_| std::io::pipe().unwrap().1.into());
    let full = std::io::pipe().unwrap();
    let size =
        std::fs::read_to_string("/proc/sys/fs/pipe-max-size").unwrap().trim().parse::<usize>().unwrap();
    fill(&full.1, size);
    check("a stalled reader", &|_| full.1.try_clone().unwrap().into());
}

/// A file system in a file, which can be frozen; thawed and unmounted when dropped.
struct FreezableDisk(tempfile::TempDir);

fn ran(program: &str, arguments: &[&str], path: &Path) -> bool {
    std::process::Command::new(program).args(arguments).arg(path).output().is_ok_and(|o| o.status.success())
}

impl FreezableDisk {
    fn make() -> FreezableDisk {
        let dir = tempfile::tempdir().unwrap();
        let image = dir.path().join("image");
        std::fs::File::create(&image).unwrap().set_len(32 << 20).unwrap();
        std::fs::create_dir(dir.path().join("at")).unwrap();
        assert!(ran("mkfs.ext4", &["-q", "-F"], &image), "mkfs.ext4");
        let image = image.display().to_string();
        assert!(ran("mount", &["-o", "loop", &image], &dir.path().join("at")), "mount");
        FreezableDisk(dir)
    }

    fn at(&self) -> std::path::PathBuf {
        self.0.path().join("at")
    }
}

impl Drop for FreezableDisk {
    fn drop(&mut self) {
        let _ = ran("fsfreeze", &["--unfreeze"], &self.at());
        let _ = ran("umount", &["-l"], &self.at());
    }
}

/// A guard that logged synchronously would block on the frozen disk instead of killing the server.
#[test]
fn deadline_is_enforced_while_the_log_disk_hangs() {
    if !nix::unistd::geteuid().is_root() {
        return skip("a log whose disk hangs", "it takes root to mount a disk");
    }
    let disk = FreezableDisk::make();
    let at = disk.at();
    let log = |_: &Path| std::fs::File::create(at.join("log")).unwrap().into();
    let guarded = TestGuard::start_logging_to(GuardSetup::default(), log);
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    assert!(ran("fsfreeze", &["--freeze"], &at), "fsfreeze");
    agent.arm(Some(sys::boottime_ms() + 100));
    agent.wait_until("the deadline", |_, events| events.contains(&GuardEvent::DeadlineFired));
    assert!(!is_running(postmaster));
    // The guard must also still restart the agent, which it logs too.
    signal(agent.pid, Signal::SIGKILL);
    assert!(guarded.agent().status().postmaster.is_none());
    drop(disk);
}

/// Writes to a pipe until it takes no more.
fn fill(pipe: &std::io::PipeWriter, most: usize) {
    use std::io::Write;
    use std::os::fd::AsFd;
    let mut written = 0;
    let takes = || {
        let mut fds = [nix::poll::PollFd::new(pipe.as_fd(), nix::poll::PollFlags::POLLOUT)];
        nix::poll::poll(&mut fds, 0u8).unwrap() > 0
    };
    while takes() {
        assert!(written <= most, "the pipe never fills");
        written += pipe.try_clone().unwrap().write(&[b'.'; 4096]).unwrap();
    }
}

#[test]
fn server_does_not_inherit_the_guards_priority_or_oom_protection() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    let of = |pid: i32, field: usize| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let after = stat.rsplit_once(')').unwrap().1.to_string();
        after.split_whitespace().nth(field - 3).unwrap().to_string()
    };
    // In proc(5), field 19 is the nice value and field 41 the scheduling policy, where 0 is the default.
    let nice = if of(agent.pid, 19).starts_with('-') { 0 } else { guard::cgroup::priority::server_nice() };
    assert_eq!((of(postmaster, 19), of(postmaster, 41)), (nice.to_string(), "0".into()));
    assert_eq!(of(agent.pid, 41), "0", "the agent runs in real time");
    let oom = std::fs::read_to_string(format!("/proc/{postmaster}/oom_score_adj")).unwrap();
    assert!(!oom.starts_with('-'), "the server is spared when memory runs out: {oom}");
}

#[test]
fn faults_are_refused_where_drills_are_not_allowed() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    for fault in [Fault::FreezeAgent, Fault::KillPostmaster, Fault::KillNode] {
        assert!(
            refused(&agent.ask(&GuardCommand::Fault(FaultRequest::plain(fault, 100)))).starts_with("TAN0503")
        );
    }
    assert_eq!(agent.status().postmaster, Some(postmaster));
}

/// A delayed test can miss a short freeze, so the fault is repeated until it has been seen.
fn wait_until_frozen_and_thawed(agent: &mut FakeAgent, fault: Fault, pid: i32) {
    let is_frozen = || guard::tree::state_of(pid) == Some('T');
    let request = GuardCommand::Fault(FaultRequest::plain(fault, 200));
    wait_until("it to freeze", || {
        assert_eq!(agent.ask(&request), GuardResponse::Done);
        wait_until_within(Duration::from_secs(5), Duration::from_millis(20), is_frozen)
    });
    wait_until("it to go on", || !is_frozen());
}

#[test]
fn faults_start_and_expire_where_drills_are_allowed() {
    let mut guarded = TestGuard::start(GuardSetup { allow_drills: true, ..GuardSetup::default() });
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    assert!(
        refused(&agent.ask(&GuardCommand::Fault(FaultRequest::plain(Fault::KillNode, 3_600_000))))
            .contains("exceeds the maximum")
    );
    for (fault, pid) in [(Fault::FreezePostmaster, postmaster), (Fault::FreezeAgent, agent.pid)] {
        wait_until_frozen_and_thawed(&mut agent, fault, pid);
    }
    assert_eq!(
        agent.ask(&GuardCommand::Fault(FaultRequest::plain(Fault::KillPostmaster, 0))),
        GuardResponse::Done
    );
    agent.wait_until("its end", |s, _| s.postmaster.is_none());
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    assert_eq!(
        agent.ask(&GuardCommand::Fault(FaultRequest::plain(Fault::KillAgent, 0))),
        GuardResponse::Done
    );
    let mut next = guarded.agent();
    assert_eq!(next.status().postmaster, Some(postmaster));
    assert_eq!(next.ask(&GuardCommand::Fault(FaultRequest::plain(Fault::KillNode, 0))), GuardResponse::Done);
    wait_until("the guard's end", || guarded.process.try_wait().unwrap().is_some());
    wait_until("everybody's end", || !is_running(postmaster) && !is_running(next.pid));
}

#[test]
fn hangup_reaches_the_proxy_and_stops_nothing_else() {
    let guarded = TestGuard::start(GuardSetup { proxy: true, ..GuardSetup::default() });
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    let proxy = pid_in(&guarded, "proxy.pid");
    // The fake proxy has no handler, so the signal ends it. A guard that is stopping would start no other.
    signal(guarded.pid().as_raw(), Signal::SIGHUP);
    wait_until("another proxy", || pid_in(&guarded, "proxy.pid") != proxy);
    assert_eq!(agent.status().postmaster, Some(postmaster));
}

#[test]
fn a_proxy_outlives_agents_and_is_started_again_when_it_dies() {
    let guarded = TestGuard::start(GuardSetup { proxy: true, ..GuardSetup::default() });
    let agent = guarded.agent();
    let proxy = pid_in(&guarded, "proxy.pid");
    wait_until("the proxy", || is_running(proxy));
    drop(agent);
    let _next = guarded.agent();
    assert!(is_running(proxy), "the end of an agent ended the proxy");
    signal(proxy, Signal::SIGKILL);
    wait_until("another proxy", || pid_in(&guarded, "proxy.pid") != proxy);
    let another = pid_in(&guarded, "proxy.pid");
    wait_until("the other proxy", || is_running(another));
    signal(guarded.pid().as_raw(), Signal::SIGTERM);
    wait_until("the end of the proxy", || !is_running(another));
}

#[test]
fn virtual_ip_is_removed_when_the_server_dies_or_the_guard_stalls() {
    if !geteuid().is_root() {
        return skip("a virtual IP", "it needs root");
    }
    let guarded = TestGuard::start(GuardSetup { virtual_ips: true, ..GuardSetup::default() });
    let mut agent = guarded.agent();
    let hold = |postmaster, are_free| {
        let until_ms = sys::boottime_ms() + 3_000;
        GuardCommand::Hold(VipLease { postmaster, until_ms, are_free })
    };
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    assert!(refused(&agent.ask(&hold(postmaster + 1, true))).contains("no longer running"));
    assert_eq!(agent.ask(&hold(postmaster, false)), GuardResponse::Done);
    assert_eq!(agent.ask(&hold(postmaster, true)), GuardResponse::Done);
    agent.wait_until("the address", |_, _| guarded.has_address());
    assert_eq!(agent.ask(&GuardCommand::Kill), GuardResponse::Done);
    agent.wait_until("it to go with its server", |_, _| !guarded.has_address());

    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    assert_eq!(agent.ask(&hold(postmaster, true)), GuardResponse::Done);
    agent.wait_until("the address again", |_, _| guarded.has_address());
    // With the guard stopped, only the kernel can remove the address.
    kill(guarded.pid(), Signal::SIGSTOP).unwrap();
    let began = Instant::now();
    wait_until("it to go without its guard", || !guarded.has_address());
    let took = began.elapsed();
    kill(guarded.pid(), Signal::SIGCONT).unwrap();
    assert!(took < Duration::from_secs(4), "another may have had it by then: {took:?}");
}

#[test]
fn process_in_another_mount_namespace_is_killed_only_if_it_is_in_the_guarded_pgdata() {
    if !geteuid().is_root() {
        return skip("a process in another mount namespace", "it needs root");
    }
    let own_volume = "mount -t tmpfs none \"$(dirname $0)\" && mkdir $0";
    for (before, after, ours) in
        [(own_volume, ":", false), (own_volume, "rmdir $0", false), (":", ":", true), (":", "rm -r $0", true)]
    {
        let guarded = TestGuard::start(GuardSetup::default());
        let mut agent = guarded.agent();
        let script = format!("{before} && cd $0 && {after} && exec sleep 60");
        let mut command = std::process::Command::new("setsid");
        command.args(["unshare", "--mount", "sh", "-c", &script]).arg(guarded.pgdata());
        let mut process = command.spawn().unwrap();
        let pid = process.id().cast_signed();
        let sleeps = || std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap() == "sleep\n";
        agent.wait_until("the process to start", |_, _| sleeps());
        assert_eq!(guard::tree::shares_path(pid, guarded.dir.path()), ours, "{script}");
        let lock = guarded.dir.path().join(guard::LOCK_FILE);
        assert!(guard::tree::has_open(guarded.pid().as_raw(), &lock) && !guard::tree::has_open(pid, &lock));
        assert_eq!(agent.ask(&GuardCommand::Kill), GuardResponse::Done);
        assert_eq!(is_running(pid), !ours, "{script}");
        process.kill().unwrap();
        process.wait().unwrap();
    }
}

#[test]
fn agents_autogroup_has_the_agents_priority() {
    let guarded = TestGuard::start(GuardSetup::default());
    let mut agent = guarded.agent();
    let postmaster = agent.start_server(&guarded.pgdata(), SERVER);
    let pid = rustix::process::Pid::from_raw(agent.pid);
    assert_eq!(rustix::process::getsid(pid).ok(), pid);
    let nice = rustix::process::getpriority_process(pid).unwrap().min(0);
    for (pid, nice) in [(agent.pid, nice), (postmaster, 0)] {
        // A kernel without autogroup scheduling has no such file.
        if let Ok(group) = std::fs::read_to_string(format!("/proc/{pid}/autogroup")) {
            assert!(group.ends_with(&format!(" nice {nice}\n")), "{group}");
        }
    }
}
