//! A `LocalServer` for a real server that no guard has started.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use guard::client::Client;
use guard::protocol::{GuardEvent, GuardResponse, GuardStatus, NumberedRequest, StartRequest};
use guard::tree;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use postgres::config::{ServerConfig, Transport};
use postgres::{Keyring, NodeDir, Programs, RunAs, Secrets};
use postgres::{LocalServer, ServerEnvironment};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;

use super::TestServer;

/// A fake guard that starts, kills and signals the server. Its second signal request deliberately fails.
async fn guard(socket: &Path, pgdata: PathBuf, mut pid: Option<i32>) -> Client {
    let listener = UnixListener::bind(socket).unwrap();
    let (client, _news) = Client::connect(socket).await.unwrap();
    let (read, mut write) = listener.accept().await.unwrap().0.into_split();
    tokio::spawn(async move {
        let mut lines = BufReader::new(read).lines();
        let mut signals = 0;
        while let Ok(Some(line)) = lines.next_line().await {
            let asked: NumberedRequest<serde_json::Value> = serde_json::from_str(&line).unwrap();
            let signal = asked.ask.pointer("/signal/signal").and_then(serde_json::Value::as_i64);
            signals += u32::from(signal.is_some());
            let answer = match signal.map(|n| Signal::try_from(n as i32).unwrap()) {
                None if asked.ask == "kill" || asked.ask == "fence" => {
                    pid = None;
                    assert!(tree::kill_all(&pgdata), "something of the server is left");
                    GuardResponse::Done
                }
                None if asked.ask.get("start").is_some() => {
                    tree::remove_stale_pid_file(&pgdata);
                    let started = start(serde_json::from_value(asked.ask["start"].clone()).unwrap());
                    pid = Some(started);
                    GuardResponse::Started(started)
                }
                None => {
                    // Nothing reaps a server that this guard has started.
                    pid.take_if(|pid| tree::state_of(*pid) == Some('Z'));
                    GuardResponse::Status(GuardStatus { postmaster: pid, deadline_ms: None, fired: false })
                }
                Some(_) if signals == 2 => GuardResponse::Failed("not now".to_string()),
                Some(signal) => {
                    kill(Pid::from_raw(pid.unwrap()), signal).unwrap();
                    GuardResponse::Done
                }
            };
            let said =
                serde_json::to_string(&GuardEvent::Numbered { number: asked.number, answer }).unwrap() + "\n";
            write.write_all(said.as_bytes()).await.unwrap();
        }
    });
    client
}

fn start(order: StartRequest) -> i32 {
    let log = std::fs::OpenOptions::new().create(true).append(true).open(&order.log).unwrap();
    let mut command = Command::new(&order.argv[0]);
    command.args(&order.argv[1..]).env_clear().envs(order.env).current_dir("/");
    command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
    order.run_as.apply(&mut command);
    command.spawn().unwrap().id() as i32
}

pub async fn attach(dir: &Path, server: &TestServer) -> LocalServer {
    attach_with_pid(dir, server, Some(server.pid())).await
}

pub async fn attach_stopped(dir: &Path, server: &TestServer) -> LocalServer {
    attach_with_pid(dir, server, None).await
}

async fn attach_with_pid(dir: &Path, server: &TestServer, pid: Option<i32>) -> LocalServer {
    let node = NodeDir::with_sockets(server.dir.clone(), server.dir.clone()).unwrap();
    let config = ServerConfig {
        notice: None,
        archiving: postgres::config::Archiving::Unmanaged,
        node: "n1".to_string(),
        listen: vec!["127.0.0.1".to_string()],
        port: server.port,
        tls: None,
        delay_s: 0,
        members: 3,
        parameters: BTreeMap::new(),
        hba: Vec::new(),
        ident: Vec::new(),
        promotion: cluster::Promotion::Auto,
        floor: postgres::config::StandbyMinimums::default(),
        ..ServerConfig::default()
    };
    let site = ServerEnvironment {
        log: server.dir.join("log"),
        programs: postgres::SelectedPrograms::new(
            Programs::find(&server.bin).unwrap(),
            node.dir(),
            &server.bin,
        ),
        dir: node,
        run_as: RunAs::for_server().unwrap(),
        secrets: Keyring::new(Secrets::generate().unwrap()),
        transport: Transport::Plain,
        guard: guard(&dir.join("guard.sock"), server.pgdata.clone(), pid).await,
    };
    LocalServer::new(site, config)
}
