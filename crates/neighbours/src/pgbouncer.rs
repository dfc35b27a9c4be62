//! PgBouncer: where its databases are, and how it is moved to another leader.

mod console;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;

use serde::Deserialize;

use crate::Address;

pub use console::steer;

/// A PgBouncer that follows the leader.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PgBouncer {
    /// What its `pgbouncer.ini` includes; it is written anew for each leader.
    pub file: PathBuf,
    /// Its console, as a libpq connection string of one of its `admin_users`.
    pub console: String,
    /// Databases there, and what else is said of each, such as `pool_size=50`.
    #[serde(default = "all")]
    pub databases: BTreeMap<String, String>,
    /// Longest that its clients are held while nobody leads, in seconds.
    #[serde(default = "hold_s")]
    pub hold_s: u64,
}

/// Whatever a client asks for, as on the server.
fn all() -> BTreeMap<String, String> {
    BTreeMap::from([("*".to_string(), String::new())])
}

fn hold_s() -> u64 {
    60
}

/// What `pgbouncer.ini` includes while `leader` leads; `None` for all databases as they are.
#[must_use]
pub fn ini(cluster: &str, leader: &Address, databases: Option<&BTreeMap<String, String>>) -> String {
    let mut out = format!(
        "; Where the leader of the cluster {cluster} is: 'tanist steer' writes this anew.\n[databases]\n"
    );
    for (name, more) in databases.cloned().unwrap_or_else(all) {
        let line = format!("{name} = host={} port={} {more}", leader.host, leader.port);
        let _ = writeln!(out, "{}", line.trim_end());
    }
    out
}
