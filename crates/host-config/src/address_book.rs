//! Where the other members are, as this host last knew.
//!
//! `join` is written once, by whoever made or invited the host: after some years it may name nobody
//! who is there, and on the first host it names nobody at all. So the agent keeps this beside the
//! certificate that it would ask with, where it outlives the loss of the data's folder, for itself
//! and for people on this host whose own agent is down.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster::command::Addresses;
use cluster::{ClusterState, NodeId};

use crate::host::HostConfig;

const FILE: &str = "members.json";

/// Everybody with a seat but this host.
pub type AddressBook = BTreeMap<NodeId, Addresses>;

/// What `me` is to remember of `state`.
#[must_use]
pub fn of(state: &ClusterState, me: &NodeId) -> AddressBook {
    let others = state.members.iter().filter(|(node, m)| *node != me && m.has_membership());
    others.map(|(node, m)| (node.clone(), m.addresses.clone())).collect()
}

impl HostConfig {
    /// Where the book lies.
    #[must_use]
    pub fn address_book_file(&self) -> PathBuf {
        self.tls.key.with_file_name(FILE)
    }

    /// The book; empty where there is none that can be read.
    #[must_use]
    pub fn address_book(&self) -> AddressBook {
        let text = std::fs::read(self.address_book_file()).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Agents to ask for a seat: those of the book, then those that are configured.
    #[must_use]
    pub fn agents_to_ask(&self) -> Vec<String> {
        let known = self.address_book().into_values().map(|a| a.peers);
        each_once(known.chain(self.join.iter().cloned()).filter(|a| !a.is_empty()))
    }
}

/// In their order, without what stands there already.
pub fn each_once(addresses: impl Iterator<Item = String>) -> Vec<String> {
    let mut all = Vec::new();
    for address in addresses {
        if !all.contains(&address) {
            all.push(address);
        }
    }
    all
}
