//! A server as its clients' programs must know it.

use std::fmt;

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// A name or a number, without brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Address {
    /// What is written `host:port` or `[::1]:port`; `None` for anything else.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = cluster::address::host_and_port(text)?;
        // Hosts are written unquoted into other programs' files. `*` means all addresses; `%` precedes an IPv6 zone.
        let is_plain = host.chars().all(|c| c.is_alphanumeric() || ".-_:*%".contains(c));
        (!host.is_empty() && is_plain).then(|| Self { host: host.to_string(), port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            return write!(f, "[{}]:{}", self.host, self.port);
        }
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// A member with a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Its name in the cluster.
    pub name: String,
    /// Where its PostgreSQL listens.
    pub postgres: Address,
    /// Where its agent answers over HTTP; `None` where only its own host reaches it.
    pub api: Option<Address>,
    /// Whether it leads now.
    pub leads: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_and_written() {
        for text in ["db1:5432", "10.0.0.1:5432", "[fd00::1]:5432"] {
            assert_eq!(Address::parse(text).unwrap().to_string(), text);
        }
        assert!(
            ["db1", ":5432", "db1:port", "", "a b:1", "a\nb:1", "a;b:1", "a,b:1", "u@h:1"]
                .iter()
                .all(|text| Address::parse(text).is_none())
        );
    }
}
