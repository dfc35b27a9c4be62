//! Switches HAProxy to a new primary through its Runtime API (Management Guide, 9.3), and observes where it routes.
//!
//! HAProxy's own checks correct a wrong health state within a second. Its configuration changes only if it would
//! otherwise miss a member that has joined or moved since the export.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::time::timeout;

use super::{CHECK_INTERVAL_MS_MIN, server_options};
use crate::Address;
use crate::steer::{IntegrationHandle, Observation, Topology};

const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_BYTES_MAX: u64 = 64 * 1024;

/// The `[haproxy]` section.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backend {
    /// HAProxy's `stats socket` with `level admin`: a path, or `host:port`.
    pub socket: String,
    /// The name of the HAProxy section for read-write clients.
    pub section: String,
}

#[derive(Debug, thiserror::Error)]
enum SteerError {
    #[error("TAN0811: could not reach the HAProxy Runtime API at haproxy.socket: {0}")]
    Unreachable(#[from] io::Error),
    #[error("TAN0810: HAProxy rejected a command: {0}")]
    Rejected(String),
}

/// A row of `show servers state`.
#[derive(Debug, PartialEq, Eq)]
struct ServerState {
    name: String,
    address: String,
    is_up: bool,
    /// 0 if the checks use the server's own port.
    check_port: u16,
}

/// Follows the primary until the topology channel closes.
pub async fn steer(haproxy: Backend, mut handle: IntegrationHandle) {
    let mut controller = HaproxyController { haproxy, switched_to: None, known_hosts: BTreeMap::new() };
    loop {
        let topology = handle.latest_without_draining();
        handle.report(match controller.follow(&topology).await {
            Ok(observation) => observation,
            Err(why) => Observation::Failed(why.to_string()),
        });
        if let Ok(Err(_)) = timeout(POLL_INTERVAL, handle.topology.changed()).await {
            return;
        }
    }
}

struct HaproxyController {
    haproxy: Backend,
    switched_to: Option<String>,
    /// The hosts that each member has had while this process ran.
    known_hosts: BTreeMap<String, BTreeSet<String>>,
}

impl HaproxyController {
    async fn follow(&mut self, topology: &Topology) -> Result<Observation, SteerError> {
        let section = self.haproxy.section.clone();
        let listed = self.servers(&section).await?;
        self.follow_addresses(topology).await?;
        // Send nothing while no primary is known, because HAProxy may reach servers that this process cannot.
        let Some((leader, address)) = &topology.leader else { return Ok(routing(&listed)) };
        if listed.iter().all(|server| server.name != *leader) {
            // Other names mean that this section is not an export of this cluster.
            let is_member =
                |server: &&ServerState| topology.servers.iter().any(|member| member.name == server.name);
            let Some(model) = listed.iter().find(is_member) else {
                return Err(SteerError::Rejected(format!("section {section} has no server named {leader}")));
            };
            self.add(leader, address, model.check_port).await?;
            self.switched_to = None;
        }
        if self.switched_to.as_ref() == Some(leader) {
            return Ok(routing(&listed));
        }
        let is_listed = |name: &&str| listed.iter().any(|server| server.name == *name);
        let members: Vec<&str> = topology.servers.iter().map(|s| s.name.as_str()).filter(is_listed).collect();
        self.run(&switch_commands(&section, &members, leader)).await?;
        tracing::info!(%leader, "switched HAProxy to the primary");
        self.switched_to = Some(leader.clone());
        Ok(Observation::PointsAt(leader.clone()))
    }

    /// Corrects the servers that have a member's former IP address. Any other address may be intended.
    async fn follow_addresses(&mut self, topology: &Topology) -> Result<(), SteerError> {
        self.known_hosts.retain(|name, _| topology.servers.iter().any(|member| member.name == *name));
        let write = &self.haproxy.section;
        let read = write.strip_suffix("_write").map(|cluster| format!("{cluster}_read"));
        for member in &topology.servers {
            let Address { host, port } = &member.postgres;
            let known = self.known_hosts.entry(member.name.clone()).or_default();
            known.insert(host.clone());
            if known.len() == 1 || host.parse::<IpAddr>().is_err() {
                continue;
            }
            let known = known.clone();
            for section in read.iter().chain([write]) {
                // The section for reads is optional.
                for ServerState { name, address, .. } in self.servers(section).await.unwrap_or_default() {
                    let is_member = name == member.name || name == format!("{}_leader", member.name);
                    if is_member && address != *host && known.contains(&address) {
                        let answer = self
                            .send(&format!("set server {section}/{name} addr {host} port {port}"))
                            .await?;
                        tracing::warn!(%section, server = %name, %answer, "a member has moved; export HAProxy's configuration again");
                    }
                }
            }
        }
        Ok(())
    }

    /// The server is lost at HAProxy's next reload, and is then added again. It cannot have `tcp-ut`.
    async fn add(&self, name: &str, address: &Address, check_port: u16) -> Result<(), SteerError> {
        let found = timeout(ANSWER_LIMIT, lookup_host((address.host.as_str(), address.port))).await;
        let Some(at) = found.ok().and_then(|found| found.ok()?.next()) else {
            return Err(SteerError::Rejected(format!(
                "{name} is not listed, and {address} could not be resolved"
            )));
        };
        let server = format!("{}/{name}", self.haproxy.section);
        let port = if check_port == 0 { String::new() } else { format!(" port {check_port}") };
        let options = server_options(CHECK_INTERVAL_MS_MIN);
        let answer = self.send(&format!("add server {server} {at} check{port} {options}")).await?;
        let enabled = self.run(&format!("enable health {server}; enable server {server}")).await;
        enabled.map_err(|_| SteerError::Rejected(answer))?;
        tracing::warn!(%server, "added the primary to HAProxy; export its configuration again");
        Ok(())
    }

    async fn servers(&self, section: &str) -> Result<Vec<ServerState>, SteerError> {
        let answer = self.send(&format!("show servers state {section}")).await?;
        parse_servers(&answer).ok_or(SteerError::Rejected(answer))
    }

    /// Sends commands that print nothing if they succeed.
    async fn run(&self, commands: &str) -> Result<(), SteerError> {
        let answer = self.send(commands).await?;
        if answer.is_empty() { Ok(()) } else { Err(SteerError::Rejected(answer)) }
    }

    async fn send(&self, commands: &str) -> io::Result<String> {
        let socket = &self.haproxy.socket;
        let talk = async {
            if socket.contains('/') {
                exchange(UnixStream::connect(socket).await?, commands).await
            } else {
                exchange(TcpStream::connect(socket).await?, commands).await
            }
        };
        timeout(ANSWER_LIMIT, talk).await?
    }
}

fn routing(servers: &[ServerState]) -> Observation {
    let up: Vec<&str> =
        servers.iter().filter(|server| server.is_up).map(|server| server.name.as_str()).collect();
    if up.is_empty() { Observation::Nowhere } else { Observation::PointsAt(up.join(", ")) }
}

fn parse_servers(answer: &str) -> Option<Vec<ServerState>> {
    const RUNNING: &str = "2";
    let (_, table) = answer.split_once("# ")?;
    let mut lines = table.lines();
    let header: Vec<&str> = lines.next()?.split(' ').collect();
    let row = |line: &str| {
        let fields: BTreeMap<&str, &str> = header.iter().copied().zip(line.split(' ')).collect();
        Some(ServerState {
            name: fields.get("srv_name")?.to_string(),
            address: fields.get("srv_addr")?.to_string(),
            is_up: *fields.get("srv_op_state")? == RUNNING,
            check_port: fields.get("srv_check_port").and_then(|port| port.parse().ok()).unwrap_or(0),
        })
    };
    lines.map(row).collect()
}

/// Marks the other servers down first, which closes their sessions, and then marks the primary up.
fn switch_commands(section: &str, servers: &[&str], leader: &str) -> String {
    let down = servers.iter().filter(|name| **name != leader);
    let down = down.map(|name| format!("set server {section}/{name} health down"));
    let up = format!("set server {section}/{leader} health up");
    down.chain([up]).collect::<Vec<_>>().join("; ")
}

async fn exchange(mut to: impl AsyncReadExt + AsyncWriteExt + Unpin, commands: &str) -> io::Result<String> {
    to.write_all(format!("{commands}\n").as_bytes()).await?;
    let mut answer = String::new();
    to.take(ANSWER_BYTES_MAX).read_to_string(&mut answer).await?;
    Ok(answer.trim().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_primary_is_marked_down_first() {
        let said = switch_commands("shop_write", &["n1", "n2"], "n2");
        assert_eq!(said, "set server shop_write/n1 health down; set server shop_write/n2 health up");
    }

    #[test]
    fn server_states_are_read_by_column_name_and_errors_are_no_table() {
        let answer =
            "1\n# be_id srv_name srv_addr srv_op_state srv_check_port\n3 n1 10.0.0.1 0 8008\n3 n2 - 2 0";
        let servers = parse_servers(answer).unwrap();
        assert_eq!((servers[0].check_port, routing(&servers)), (8008, Observation::PointsAt("n2".into())));
        assert_eq!(parse_servers("Can't find backend."), None);
    }
}
