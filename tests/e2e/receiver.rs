//! A receiver of notifications, and how a member is given one.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use api::{Client, endpoints};
use fault_matrix::fault;
use playground::layout::PlannedNode;
use serde_json::{Value, json};

use crate::harness::{TestCluster, wait_until, wait_until_async};

/// Records each entry of each message, and each ping as the kind `ping`. It never answers the path `/slow`.
#[derive(Clone)]
pub struct Receiver {
    pub url: String,
    pub entries: Arc<Mutex<Vec<Value>>>,
}

impl Receiver {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let receiver =
            Self { url: format!("http://{}", listener.local_addr().unwrap()), entries: Arc::default() };
        let own = receiver.clone();
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let own = own.clone();
                std::thread::spawn(move || own.serve(socket));
            }
        });
        receiver
    }

    fn serve(&self, mut socket: TcpStream) -> Option<()> {
        let mut reader = BufReader::new(&socket);
        let head: Vec<String> =
            (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        if head.first()?.contains("/slow") {
            return reader.read_to_end(&mut Vec::new()).ok().map(drop);
        }
        let mut message = json!({ "entries": [{ "kind": "ping", "code": "", "what": "" }] });
        if let Some(length) = head.iter().find_map(|line| line.strip_prefix("Content-Length: ")) {
            message = serde_json::from_reader(reader.take(length.parse().ok()?)).ok()?;
        }
        for entry in message["entries"].as_array()? {
            let mut entry = entry.clone();
            entry["message"] = message.clone();
            self.entries.lock().unwrap().push(entry);
        }
        socket.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").ok()
    }

    /// Makes this the webhook of the host in `dir`, from the next start of its agent.
    pub fn subscribe_to(&self, dir: &Path) {
        let file = dir.join("webhook");
        fs::write(&file, &self.url).unwrap();
        set_host_keys(dir, &[("notifications", "webhook_url_file", json!(file))]);
    }

    /// The entries of this kind whose code or description contains `text`.
    pub fn find(&self, kind: &str, text: &str) -> Vec<Value> {
        let matches = |entry: &&Value| {
            entry["kind"] == kind && format!("{} {}", entry["code"], entry["what"]).contains(text)
        };
        self.entries.lock().unwrap().iter().filter(matches).cloned().collect()
    }

    /// Returns the sender.
    pub async fn wait_until(&self, kind: &str, text: &str, since: Instant) -> String {
        wait_until(|| !self.find(kind, text).is_empty(), &format!("the {kind} '{text}'")).await;
        println!("{kind} '{text}' after {:?}", since.elapsed());
        self.find(kind, text)[0]["message"]["sender"].as_str().unwrap().into()
    }
}

/// Sets keys, each given with its section, in the host configuration in `dir`.
pub fn set_host_keys(dir: &Path, keys: &[(&str, &str, Value)]) {
    let file = dir.join("tanist.toml");
    let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
    for (section, key, value) in keys {
        let section = config.entry(*section).or_insert(toml::Table::new().into()).as_table_mut().unwrap();
        section.insert((*key).into(), toml::Value::try_from(value).unwrap());
    }
    fs::write(file, config.to_string()).unwrap();
}

pub async fn restart_agent(cluster: &TestCluster, node: &PlannedNode) {
    let old = cluster.stage.pids(node).agent;
    fault::kill_agent(&cluster.stage, node);
    wait_until(|| cluster.stage.pids(node).agent.is_some_and(|pid| Some(pid) != old), "a new agent").await;
    // For a moment, the other members still show the old agent's last report.
    let urls = vec![format!("http://{}:{}", node.address, node.api)];
    let own = Client { urls, ..cluster.stage.client() };
    let is_settled =
        async || own.call(endpoints::status()).await.is_ok_and(|status| status.why_unsettled().is_none());
    wait_until_async(is_settled, "the new agent's own status").await;
    cluster.whole().await;
}
