//! Generates PgBouncer's `[databases]` section, and switches PgBouncer to a new primary.

mod console;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;

use route::readable::END_SESSION_ON_STANDBY;
use serde::Deserialize;

use crate::Address;
use crate::text::one_line;

pub use console::steer;

/// The `[pgbouncer]` section.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PgBouncer {
    /// The file that `pgbouncer.ini` includes. It is rewritten for each new primary.
    pub file: PathBuf,
    /// A libpq connection string for the admin console, as one of `admin_users`.
    pub console: String,
    /// The database names, each with additional options such as `pool_size=50`.
    #[serde(default = "all")]
    pub databases: BTreeMap<String, String>,
    /// The maximum number of seconds that PgBouncer stays paused without a primary.
    #[serde(default = "hold_s")]
    pub hold_s: u64,
}

impl PgBouncer {
    /// Checks that each database fits on one line of `pgbouncer.ini`. Errors omit its options, which may
    /// contain a password.
    pub fn check(&self) -> Result<(), String> {
        for (name, settings) in &self.databases {
            if name.is_empty() || name.contains(|c: char| c.is_control() || c == '\'') {
                return Err(format!("pgbouncer.databases: PgBouncer cannot read the name {name:?}"));
            }
            if settings.trim_end().contains(|c: char| c.is_control() && c != '\t') {
                return Err(format!("pgbouncer.databases: the settings of {name:?} must be on one line"));
            }
        }
        Ok(())
    }
}

/// PgBouncer's fallback entry, which passes any database name to the server.
fn all() -> BTreeMap<String, String> {
    BTreeMap::from([("*".to_string(), String::new())])
}

fn hold_s() -> u64 {
    60
}

/// Renders the included file for the primary at `leader`. Without `databases`, it has only the fallback
/// entry. PgBouncer may reach `leader` after it has become a standby, so each new server connection checks that,
/// unless the database has its own `connect_query`.
#[must_use]
pub fn ini(cluster: &str, leader: &Address, databases: Option<&BTreeMap<String, String>>) -> String {
    let cluster = one_line(cluster);
    let mut out =
        format!("; The primary of cluster {cluster}. 'tanist steer' overwrites this file.\n[databases]\n");
    for (name, more) in databases.cloned().unwrap_or_else(all) {
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-*".contains(c));
        let name = if is_plain { name } else { format!("'{name}'") };
        let mut line = format!("{name} = host={} port={} ", leader.host, leader.port);
        if !more.contains("connect_query") {
            let _ = write!(line, "connect_query='{END_SESSION_ON_STANDBY}' ");
        }
        line += &more;
        let _ = writeln!(out, "{}", line.trim_end());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_names_are_quoted_and_unsafe_names_or_settings_are_refused() {
        let with = |name: &str, settings: &str| PgBouncer {
            file: PathBuf::new(),
            console: String::new(),
            databases: BTreeMap::from([(name.to_string(), settings.to_string())]),
            hold_s: 1,
        };
        let leader = Address::parse("db1:5432").unwrap();
        let text = ini("a\n[users]", &leader, Some(&with("; my shop", "connect_query=a").databases));
        assert_eq!(
            text.lines().skip(1).collect::<Vec<_>>(),
            ["[databases]", "'; my shop' = host=db1 port=5432 connect_query=a"]
        );
        for (name, settings) in [("it's", ""), ("a\nb", ""), ("a", "password=hush\n[users]")] {
            assert!(!with(name, settings).check().unwrap_err().contains("hush"));
        }
    }
}
