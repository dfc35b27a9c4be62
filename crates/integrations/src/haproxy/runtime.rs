//! Tells HAProxy who leads, over its Runtime API (HAProxy's Management Guide, 9.3).
//!
//! Only the state of its health checks is set, never its configuration: its next check has the last
//! word, so a word of ours that was wrong is corrected within a second.

use std::time::Duration;

use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{sleep, timeout};

use crate::steer::{IntegrationHandle, Topology};

/// Longest that HAProxy may take over an answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// Between two tries to reach it.
const AGAIN: Duration = Duration::from_millis(200);
/// After so many it is left to its own checks until the next change.
const TRIES: u32 = 10;
/// Longest answer that is read.
const ANSWER_BYTES_MAX: u64 = 64 * 1024;

/// Where HAProxy is told things, and whose servers they are about.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backend {
    /// Its `stats socket` with `level admin`: a path, or `host:port`.
    pub socket: String,
    /// The section for those who write.
    pub section: String,
}

/// Tells it whenever somebody else leads, until nobody says any more who does.
pub async fn steer(haproxy: Backend, mut handle: IntegrationHandle) {
    let mut told = None;
    loop {
        let topology = handle.latest_without_draining();
        // That nobody leads, or that we hear nobody, it finds out by itself: it may hear more than we do.
        if let Some((leader, _)) = &topology.leader
            && told.as_ref() != Some(leader)
            && update_with_retry(&haproxy, &topology, leader, &handle).await
        {
            told = Some(leader.clone());
        }
        if handle.topology.changed().await.is_err() {
            return;
        }
    }
}

/// Tries until it is done, there is something newer to tell, or HAProxy had better find out itself.
/// Whether it was done, or is to be left at that.
async fn update_with_retry(
    haproxy: &Backend,
    topology: &Topology,
    leader: &str,
    handle: &IntegrationHandle,
) -> bool {
    let servers: Vec<&str> = topology.servers.iter().map(|s| s.name.as_str()).collect();
    let commands = commands(&haproxy.section, &servers, leader);
    for _ in 0..TRIES {
        match send_commands(&haproxy.socket, &commands).await {
            Ok(answer) if answer.trim().is_empty() => {
                tracing::info!(%leader, "switched HAProxy to the primary");
                return true;
            }
            Ok(answer) => {
                tracing::warn!(section = %haproxy.section, "TAN0810: HAProxy rejected the switch to the new primary: {}", answer.trim());
                return true;
            }
            Err(why) => tracing::debug!(%why, "could not reach HAProxy"),
        }
        if handle.topology.has_changed().unwrap_or(true) {
            return false;
        }
        sleep(AGAIN).await;
    }
    tracing::warn!(socket = %haproxy.socket, "TAN0811: could not reach the HAProxy Runtime API at haproxy.socket; HAProxy will find the primary through its health checks");
    true
}

/// Whoever does not lead goes first, with its sessions.
fn commands(section: &str, servers: &[&str], leader: &str) -> String {
    let down = servers.iter().filter(|name| **name != leader);
    let down = down.map(|name| format!("set server {section}/{name} health down"));
    let up = format!("set server {section}/{leader} health up");
    down.chain([up]).collect::<Vec<_>>().join("; ") + "\n"
}

async fn send_commands(socket: &str, commands: &str) -> std::io::Result<String> {
    let talk = async {
        if socket.contains('/') {
            exchange(UnixStream::connect(socket).await?, commands).await
        } else {
            exchange(TcpStream::connect(socket).await?, commands).await
        }
    };
    timeout(ANSWER_LIMIT, talk).await?
}

async fn exchange(
    mut to: impl AsyncReadExt + AsyncWriteExt + Unpin,
    commands: &str,
) -> std::io::Result<String> {
    to.write_all(commands.as_bytes()).await?;
    let mut answer = String::new();
    to.take(ANSWER_BYTES_MAX).read_to_string(&mut answer).await?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_leader_goes_before_the_new_one_comes() {
        let said = commands("shop_write", &["n1", "n2"], "n2");
        assert_eq!(said, "set server shop_write/n1 health down; set server shop_write/n2 health up\n");
    }
}
