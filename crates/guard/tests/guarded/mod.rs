//! The test harness: a real guard process, a fake agent, and a shell script as the server.
//!
//! The guard and the agent are this test binary, re-executed. The fake agent relays lines between the guard's
//! socket and the test, so the test acts as the agent.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use guard::cgroup::Cgroup;
use guard::protocol::{GuardCommand, GuardEvent, GuardResponse, GuardStatus, StartRequest};
use guard::vip::VipConfig;
use guard::{GuardConfig, tree};
use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;
use os::RunAs;
use test_support::{WAIT_TIMEOUT, wait_until, wait_until_within};

#[derive(Clone, Copy, Default)]
pub struct GuardSetup {
    pub allow_drills: bool,
    /// Adds a fake proxy: a script that writes its pid to `proxy.pid` and sleeps.
    pub proxy: bool,
    /// Runs the guard in a mount namespace without the cgroup file system. Requires root.
    pub hide_cgroup: bool,
    /// In a network namespace with the virtual IP `VIRTUAL_IP`; needs root.
    pub virtual_ips: bool,
}

pub const VIRTUAL_IP: &str = "10.9.0.100";
/// A silence timeout that outlasts any test.
const LONG_SILENCE_MS: u64 = 600_000;

pub struct TestGuard {
    pub dir: tempfile::TempDir,
    pub process: Child,
    control: UnixListener,
}

impl Drop for TestGuard {
    fn drop(&mut self) {
        let _ = kill(self.pid(), Signal::SIGTERM);
        let has_exited = || !matches!(self.process.try_wait(), Ok(None));
        wait_until_within(WAIT_TIMEOUT, Duration::from_millis(2), has_exited);
        let _ = self.process.kill();
        // A killed guard leaves its cgroup behind.
        let _ = Cgroup::make(self.dir.path()).map(|c| c.remove());
    }
}

/// An exiting process loses its working directory shortly before it becomes a zombie, so both are checked.
pub fn is_running(pid: i32) -> bool {
    tree::state_of(pid).is_some_and(|s| s != 'Z' && s != 'X')
        && std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok()
}

/// A command that runs this test binary as `role`. Signals are blocked before it starts, because the guard
/// cannot block them in the test harness's second thread.
fn role(role: &str, dir: &Path) -> Command {
    let mut command = Command::new("/usr/bin/env");
    command.arg("--block-signal=CHLD,TERM,INT,QUIT,HUP").arg(std::env::current_exe().unwrap());
    command.args(["--exact", "subprocess_entry_point", "--nocapture", "--test-threads=1"]);
    command.env("TANIST_TEST_ROLE", role).env("TANIST_TEST_DIR", dir);
    command
}

/// Runs as the guard or the agent if `TANIST_TEST_ROLE` is set.
pub fn play_role() {
    let Ok(role) = std::env::var("TANIST_TEST_ROLE") else { return };
    let dir = PathBuf::from(std::env::var("TANIST_TEST_DIR").unwrap());
    if role == "agent" {
        play_agent(&dir);
    } else {
        play_guard(&dir);
    }
}

fn play_guard(dir: &Path) -> ! {
    if std::env::var("TANIST_TEST_HIDE").is_ok() {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        // Keep the unmounts from propagating to the host.
        let private = nix::mount::MsFlags::MS_REC | nix::mount::MsFlags::MS_PRIVATE;
        nix::mount::mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        for line in mounts.lines().filter(|l| l.contains(" - cgroup2 ")) {
            umount2(line.split(' ').nth(4).unwrap(), MntFlags::MNT_DETACH).unwrap();
        }
    }
    let config = GuardConfig {
        dir: dir.to_owned(),
        socket: dir.join("guard.sock"),
        pgdata: dir.join("pgdata"),
        agent: vec![dir.join("agent").display().to_string()],
        proxy: std::env::var("TANIST_TEST_PROXY").map(|program| vec![program]).unwrap_or_default(),
        upgrade_check: Vec::new(),
        allow_drills: std::env::var("TANIST_TEST_DRILLS").is_ok(),
        virtual_ips: std::env::var("TANIST_TEST_FLOATING").ok().map(|_| create_vip_interface()),
        unit: None,
        server_log: None,
        socket_link: None,
    };
    let ended = guard::run(config);
    if let Err(why) = &ended {
        eprintln!("error {why}");
    }
    std::process::exit(i32::from(ended.is_err()));
}

/// Creates a veth pair, so that the interface has a carrier.
fn create_vip_interface() -> VipConfig {
    for line in ["link add eth0 type veth peer name far", "link set far up", "link set eth0 up"] {
        assert!(Command::new("ip").args(line.split(' ')).status().unwrap().success(), "{line}");
    }
    let addresses = vec![format!("{VIRTUAL_IP}/24").parse().unwrap()];
    VipConfig { interface: "eth0".to_string(), addresses }
}

/// Relays lines between the test and the guard, and starts a child process as a real agent would.
fn play_agent(dir: &Path) -> ! {
    let mut test = UnixStream::connect(dir.join("control.sock")).unwrap();
    let mut guard = UnixStream::connect(dir.join("guard.sock")).unwrap();
    // The child must outlast every timeout, yet exit by itself if a drill kills both agent and guard.
    let program = Command::new("sleep").arg("200").spawn().unwrap();
    writeln!(test, "{}", program.id()).unwrap();
    let (mut from_test, mut to_guard) = (test.try_clone().unwrap(), guard.try_clone().unwrap());
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut from_test, &mut to_guard);
        std::process::exit(0);
    });
    let _ = std::io::copy(&mut guard, &mut test);
    std::process::exit(0);
}

fn install_proxy(dir: &Path) -> PathBuf {
    let program = dir.join("proxy");
    let script = format!("#!/bin/sh\necho $$ > {}/pgdata/proxy.pid\nexec sleep 1000\n", dir.display());
    std::fs::write(&program, script).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    program
}

impl TestGuard {
    /// Starts a guard; its log goes to a file.
    pub fn start(setup: GuardSetup) -> TestGuard {
        let log = |dir: &Path| std::fs::File::create(dir.join("log")).unwrap().into();
        TestGuard::start_logging_to(setup, log)
    }

    pub fn start_logging_to(setup: GuardSetup, log: impl FnOnce(&Path) -> Stdio) -> TestGuard {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("pgdata")).unwrap();
        std::fs::write(dir.path().join("pgdata/standby.signal"), "").unwrap();
        let control = UnixListener::bind(dir.path().join("control.sock")).unwrap();
        control.set_nonblocking(true).unwrap();
        install_agent(dir.path(), "first");
        let mut command = role("guard", dir.path());
        if setup.virtual_ips {
            let inside = command;
            command = Command::new("unshare");
            command.arg("--net").arg(inside.get_program()).args(inside.get_args());
            command.envs(inside.get_envs().filter_map(|(name, value)| Some((name, value?))));
            command.env("TANIST_TEST_FLOATING", "1");
        }
        if setup.allow_drills {
            command.env("TANIST_TEST_DRILLS", "1");
        }
        if setup.proxy {
            command.env("TANIST_TEST_PROXY", install_proxy(dir.path()));
        }
        if setup.hide_cgroup {
            command.env("TANIST_TEST_HIDE", "1");
        }
        let process =
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log(dir.path())).spawn().unwrap();
        TestGuard { dir, process, control }
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.process.id()).unwrap())
    }

    pub fn has_address(&self) -> bool {
        let target = self.process.id().to_string();
        let shown =
            Command::new("nsenter").args(["--net", "--target", &target, "ip", "-o", "address"]).output();
        String::from_utf8_lossy(&shown.unwrap().stdout).contains(VIRTUAL_IP)
    }

    pub fn pgdata(&self) -> PathBuf {
        self.dir.path().join("pgdata")
    }

    /// The guard's complete log. Logging is asynchronous, so this provokes one more line, with a rejected
    /// connection, and waits for that line.
    pub fn log(&self) -> String {
        let read = || std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        let turned_away = || read().matches("rejected a connection").count();
        let before = turned_away();
        // A guard that has exited has already flushed its log.
        if UnixStream::connect(self.dir.path().join("guard.sock")).is_ok() {
            wait_until("the guard's log", || turned_away() > before);
        }
        read()
    }

    /// Runs a second guard in the same directory. Returns whether it succeeded, and its stderr.
    pub fn run_another(&self) -> (bool, String) {
        let output = role("guard", self.dir.path()).stdin(Stdio::null()).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// The next agent that the guard starts.
    pub fn agent(&self) -> FakeAgent {
        let mut came = None;
        wait_until("an agent", || {
            came = self.control.accept().ok();
            came.is_some()
        });
        let (stream, _) = came.unwrap();
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let pid = getsockopt(&stream, PeerCredentials).unwrap().pid();
        let mut lines = BufReader::new(stream);
        let mut program = String::new();
        lines.read_line(&mut program).unwrap();
        FakeAgent { pid, program: program.trim().parse().unwrap(), lines, events: Vec::new() }
    }

    /// Sends a request from a process other than the agent, and returns the response, if any.
    pub fn send_as_other_process(&self, ask: &GuardCommand) -> String {
        let mut stream = UnixStream::connect(self.dir.path().join("guard.sock")).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        // The guard may already have closed the connection.
        let _ = stream.write_all(format!("{}\n", serde_json::to_string(ask).unwrap()).as_bytes());
        let mut said = String::new();
        let _ = stream.read_to_string(&mut said);
        said
    }
}

/// Atomically installs the script that the guard runs as its agent.
pub fn install_agent(dir: &Path, version: &str) {
    let me = std::env::current_exe().unwrap();
    let text = format!(
        "#!/bin/sh\necho {version} >> {dir}/versions\nTANIST_TEST_ROLE=agent exec {me} --exact subprocess_entry_point --nocapture --test-threads=1\n",
        dir = dir.display(),
        me = me.display()
    );
    let fresh = dir.join("agent.new");
    std::fs::write(&fresh, text).unwrap();
    std::fs::set_permissions(&fresh, std::fs::Permissions::from_mode(0o755)).unwrap();
    std::fs::rename(fresh, dir.join("agent")).unwrap();
}

/// The test's connection to the guard, through the relaying agent.
pub struct FakeAgent {
    pub pid: i32,
    /// The pid of the agent's child process.
    pub program: i32,
    lines: BufReader<UnixStream>,
    pub events: Vec<GuardEvent>,
}

impl FakeAgent {
    pub fn ask(&mut self, ask: &GuardCommand) -> GuardResponse {
        self.ask_raw(&serde_json::to_string(ask).unwrap())
    }

    pub fn send(&mut self, line: &str) {
        self.lines.get_mut().write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    pub fn ask_raw(&mut self, line: &str) -> GuardResponse {
        self.send(line);
        loop {
            match self.receive() {
                GuardEvent::Answer(answer) => return answer,
                event @ GuardEvent::Numbered { .. } => panic!("unexpected numbered response: {event:?}"),
                event @ (GuardEvent::PostmasterEnded { .. }
                | GuardEvent::DeadlineFired
                | GuardEvent::Stopping) => self.events.push(event),
            }
        }
    }

    pub fn receive(&mut self) -> GuardEvent {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|e| panic!("the guard said {line:?}: {e}"))
    }

    pub fn status(&mut self) -> GuardStatus {
        match self.ask(&GuardCommand::Status) {
            GuardResponse::Status(status) => status,
            other @ (GuardResponse::Done | GuardResponse::Started(_) | GuardResponse::Failed(_)) => {
                panic!("{other:?}")
            }
        }
    }

    /// Sets or clears the deadline, and keeps the guard from killing this agent while the test sends no request.
    pub fn arm(&mut self, deadline_ms: Option<u64>) {
        let arm = GuardCommand::Arm { deadline_ms, silence_ms: Some(LONG_SILENCE_MS) };
        assert_eq!(self.ask(&arm), GuardResponse::Done);
    }

    /// Starts a server whose postmaster is this shell script, run in the data directory. Calls `arm` first.
    pub fn start_server(&mut self, pgdata: &Path, script: &str) -> i32 {
        self.arm(None);
        let script = format!("cd {}; {script}", pgdata.display());
        let argv = ["/bin/sh", "-c", &script].map(ToString::to_string).to_vec();
        let log = pgdata.join("../server.log");
        let env = vec![("PATH".to_string(), "/usr/bin:/bin".to_string())];
        match self.ask(&GuardCommand::Start(StartRequest {
            argv,
            env,
            log,
            run_as: RunAs::current(),
            groups: Vec::new(),
        })) {
            GuardResponse::Started(pid) => pid,
            other @ (GuardResponse::Done | GuardResponse::Status(_) | GuardResponse::Failed(_)) => {
                panic!("{other:?}")
            }
        }
    }

    /// Polls the guard's status, which also keeps the agent's silence timeout from expiring.
    pub fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&GuardStatus, &[GuardEvent]) -> bool) {
        wait_until(what, || {
            let status = self.status();
            holds(&status, &self.events)
        });
    }
}
