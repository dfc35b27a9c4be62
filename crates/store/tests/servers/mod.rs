//! Runs real etcd servers on loopback, which a test can kill, pause and restart.

#![allow(dead_code)] // each test binary uses only some of these functions

use std::fs::File;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use test_support::{free_port, skip, wait_until};

/// Certificates for clients and for etcd itself, PEM files.
pub struct EtcdTlsFiles<'a> {
    pub ca: &'a Path,
    pub cert: &'a Path,
    pub key: &'a Path,
}

impl EtcdTlsFiles<'_> {
    fn arguments(&self) -> [String; 4] {
        [
            format!("--cert-file={}", self.cert.display()),
            format!("--key-file={}", self.key.display()),
            format!("--trusted-ca-file={}", self.ca.display()),
            "--client-cert-auth".into(),
        ]
    }
}

pub struct EtcdCluster {
    members: Vec<EtcdProcess>,
    root: TempDir,
}

struct EtcdProcess {
    url: String,
    arguments: Vec<String>,
    running: Option<Child>,
}

/// Whether etcd is installed. If not, reports `test` as skipped.
pub fn is_there(test: &str) -> bool {
    let there = Command::new("etcd").arg("--version").stdout(Stdio::null()).status().is_ok();
    if !there {
        skip(test, "etcd is not installed (etcd-server)");
    }
    there
}

impl EtcdCluster {
    /// Starts `count` members with short election timeouts, and waits until all of them listen.
    pub fn start(count: usize, tls: Option<&EtcdTlsFiles>) -> EtcdCluster {
        let root = tempfile::tempdir_in("/var/tmp").unwrap();
        let ports: Vec<u16> = (0..2 * count).map(|_| free_port()).collect();
        let port = |i: usize| ports[i];
        let scheme = if tls.is_some() { "https" } else { "http" };
        let peer = |i: usize| format!("http://127.0.0.1:{}", port(2 * i));
        let url = |i: usize| format!("{scheme}://127.0.0.1:{}", port(2 * i + 1));
        let all: Vec<String> = (0..count).map(|i| format!("e{i}={}", peer(i))).collect();
        let member = |i: usize| {
            let dir = root.path().join(format!("e{i}"));
            let mut arguments = vec![
                format!("--name=e{i}"),
                format!("--data-dir={}", dir.display()),
                format!("--listen-peer-urls={}", peer(i)),
                format!("--initial-advertise-peer-urls={}", peer(i)),
                format!("--listen-client-urls={}", url(i)),
                format!("--advertise-client-urls={}", url(i)),
                format!("--initial-cluster={}", all.join(",")),
                "--heartbeat-interval=50".into(),
                "--election-timeout=500".into(),
            ];
            if let Some(tls) = tls {
                arguments.extend(tls.arguments());
            }
            EtcdProcess { url: url(i), arguments, running: None }
        };
        let members = (0..count).map(member).collect();
        let mut etcd = EtcdCluster { members, root };
        (0..count).for_each(|i| etcd.run(i));
        (0..count).for_each(|i| drop(wait_until_connected(&format!("127.0.0.1:{}", port(2 * i + 1)))));
        etcd
    }

    pub fn urls(&self) -> Vec<String> {
        self.members.iter().map(|m| m.url.clone()).collect()
    }

    /// Starts member `i` on its existing data.
    pub fn run(&mut self, i: usize) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.root.path().join(format!("e{i}.log")))
            .unwrap();
        let mut command = Command::new("etcd");
        command.args(&self.members[i].arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.members[i].running = Some(command.spawn().unwrap());
    }

    /// Restarts a member that was started without TLS so that it requires client certificates.
    pub fn restart_with(&mut self, i: usize, tls: &EtcdTlsFiles) {
        self.kill(i);
        let member = &mut self.members[i];
        let secure = member.url.replace("http:", "https:");
        member.arguments = member.arguments.iter().map(|a| a.replace(&member.url, &secure)).collect();
        member.arguments.extend(tls.arguments());
        member.url = secure;
        self.run(i);
    }

    pub fn kill(&mut self, i: usize) {
        if let Some(mut child) = self.members[i].running.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Suspends member `i` until `go_on`. Its connections stay open.
    pub fn pause(&self, i: usize) {
        self.signal(i, Signal::SIGSTOP);
    }

    pub fn go_on(&self, i: usize) {
        self.signal(i, Signal::SIGCONT);
    }

    fn signal(&self, i: usize, signal: Signal) {
        let child = self.members[i].running.as_ref().expect("the member is running");
        kill(Pid::from_raw(child.id().try_into().unwrap()), signal).unwrap();
    }

    /// Copies a data directory, to take or restore a snapshot of the stopped member `i`.
    pub fn copy(&self, i: usize, from: &str, to: &str) {
        assert!(self.members[i].running.is_none(), "a copy of a running member would be inconsistent");
        let (from, to) = (self.root.path().join(from), self.root.path().join(to));
        let _ = std::fs::remove_dir_all(&to);
        let copied = Command::new("cp").arg("-a").args([from, to]).status();
        assert!(copied.is_ok_and(|s| s.success()));
    }
}

impl Drop for EtcdCluster {
    fn drop(&mut self) {
        (0..self.members.len()).for_each(|i| self.kill(i));
    }
}

/// Starts a relay to `url` that delays logins, as a high `--bcrypt-cost` would, and returns its URL.
pub fn with_slow_logins(url: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (ours, host) = (listener.local_addr().unwrap(), url.strip_prefix("http://").unwrap().to_string());
    let relay = move |from: &TcpStream, to: &TcpStream| {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = from.read(&mut bytes) {
                if bytes[..length].starts_with(b"POST /v3/auth/authenticate") {
                    wait_until_attempt_times_out();
                }
                let _ = to.write_all(&bytes[..length]);
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&host) else { continue };
            relay(&client, &server);
            relay(&server, &client);
        }
    });
    format!("http://{ours}")
}

/// The injected delay, which exceeds `client::ATTEMPT_TIMEOUT`.
fn wait_until_attempt_times_out() {
    std::thread::sleep(Duration::from_millis(700));
}

/// Sends a POST request directly to etcd's HTTP gateway.
pub fn ask(url: &str, path: &str, body: &str, token: &str) -> String {
    let authority = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
    let length = body.len();
    exchange(url, &format!("POST {path} HTTP/1.0\r\nContent-Length: {length}\r\n{authority}\r\n{body}"))
}

pub fn get(url: &str, path: &str) -> String {
    exchange(url, &format!("GET {path} HTTP/1.0\r\n\r\n"))
}

fn exchange(url: &str, question: &str) -> String {
    let mut stream = wait_until_connected(url.strip_prefix("http://").unwrap());
    stream.write_all(question.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.contains(" 200 OK"), "{question}: {answer}");
    answer.split_once("\r\n\r\n").unwrap().1.to_string()
}

/// Retries, because a server that was just started does not listen yet.
fn wait_until_connected(host: &str) -> TcpStream {
    let mut stream = None;
    wait_until(&format!("etcd to listen on {host}"), || {
        stream = TcpStream::connect(host).ok();
        stream.is_some()
    });
    stream.unwrap()
}
