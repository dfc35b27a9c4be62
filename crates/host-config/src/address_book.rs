//! The last known addresses of the other members.
//!
//! The `join` setting is written only once, so it can become outdated, and it is empty on the first host. The
//! agent therefore saves the current addresses next to its certificate, where they survive the loss of the
//! data directory. They let the agent rejoin, and let commands reach other agents when the local one is down.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster::command::Addresses;
use cluster::{ClusterState, NodeId};

use crate::host::HostConfig;

const FILE: &str = "members.json";

/// The addresses of all members except this host.
pub type AddressBook = BTreeMap<NodeId, Addresses>;

/// Builds the address book of member `me` from the cluster state.
#[must_use]
pub fn of(state: &ClusterState, me: &NodeId) -> AddressBook {
    let others = state.members.iter().filter(|(node, m)| *node != me && m.has_membership());
    others.map(|(node, m)| (node.clone(), m.addresses.clone())).collect()
}

impl HostConfig {
    #[must_use]
    pub fn virtual_ips(&self) -> Vec<std::net::IpAddr> {
        self.virtual_ip.iter().flat_map(|section| &section.addresses).map(|net| net.0.addr()).collect()
    }

    #[must_use]
    pub fn address_book_file(&self) -> PathBuf {
        self.tls.key.with_file_name(FILE)
    }

    /// Reads the address book. A missing or invalid file counts as empty.
    #[must_use]
    pub fn address_book(&self) -> AddressBook {
        let text = std::fs::read(self.address_book_file()).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// The peer addresses to contact for joining: first the address book, then the `join` setting.
    #[must_use]
    pub fn agents_to_ask(&self) -> Vec<String> {
        let known = self.address_book().into_values().map(|a| a.peers);
        each_once(known.chain(self.join.iter().cloned()).filter(|a| !a.is_empty()))
    }
}

/// Removes duplicates, keeping the order.
pub fn each_once(addresses: impl Iterator<Item = String>) -> Vec<String> {
    let mut all = Vec::new();
    for address in addresses {
        if !all.contains(&address) {
            all.push(address);
        }
    }
    all
}
