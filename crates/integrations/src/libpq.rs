//! Connection strings that name every server, so that a driver finds the leader, or a standby, itself.
//!
//! Names and meanings of the parameters are each driver's own: libpq's manual ("Connection
//! Strings"), pgJDBC's, Npgsql's and pgx's documents.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::Server;

/// Whom the connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionTarget {
    /// The leader.
    Write,
    /// A standby, and the leader while there is none.
    Read,
}

/// One driver's string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionString {
    /// Whose: `libpq`, `jdbc`, `npgsql` or `pgx`.
    pub driver: &'static str,
    /// What else speaks it.
    pub speaks: &'static str,
    /// The string, without a password.
    pub text: String,
}

/// For `user` and `database` on `servers`, in each driver's words.
#[must_use]
pub fn strings(servers: &[Server], want: SessionTarget, user: &str, database: &str) -> Vec<ConnectionString> {
    let hosts = servers.iter().map(|s| s.postgres.to_string()).collect::<Vec<_>>().join(",");
    let uri_hosts = hosts.replace('%', "%25");
    let (user_part, name) = (encoded(user), encoded(database));
    let (user, database) = (ado_net(user), ado_net(database));
    let libpq = match want {
        SessionTarget::Write => "read-write",
        SessionTarget::Read => "prefer-standby",
    };
    let (jdbc, npgsql) = match want {
        SessionTarget::Write => ("primary", "primary"),
        SessionTarget::Read => {
            ("preferSecondary&loadBalanceHosts=true", "prefer-standby;Load Balance Hosts=true")
        }
    };
    // A host that is gone refuses nobody, and without `tcp_user_timeout` a client waits 15 minutes for it. Linux
    // also applies that limit to a live server that is not reading, as in a COPY behind a lock, so it is generous.
    let patience = "connect_timeout=2&tcp_user_timeout=60000&keepalives_idle=10&keepalives_interval=5";
    let one = |driver, speaks, text| ConnectionString { driver, speaks, text };
    vec![
        one(
            "libpq",
            "psql, psycopg, Ruby's pg, PHP, Perl's DBD::Pg",
            format!("postgresql://{user_part}@{uri_hosts}/{name}?target_session_attrs={libpq}&{patience}"),
        ),
        one(
            "jdbc",
            "Java, Kotlin, Scala",
            format!(
                "jdbc:postgresql://{hosts}/{name}?user={user_part}&targetServerType={jdbc}&connectTimeout=2&hostRecheckSeconds=1&tcpKeepAlive=true"
            ),
        ),
        one(
            "npgsql",
            ".NET",
            format!(
                "Host={hosts};Username={user};Database={database};Target Session Attributes={npgsql};Timeout=2;Host Recheck Seconds=1"
            ),
        ),
        one(
            "pgx",
            "Go",
            format!(
                "postgresql://{user_part}@{uri_hosts}/{name}?target_session_attrs={libpq}&connect_timeout=2"
            ),
        ),
    ]
}

/// A value in a connection string of .NET.
fn ado_net(text: &str) -> String {
    let is_plain = text == text.trim() && !text.contains(|c: char| c.is_control() || ";=\"'".contains(c));
    if is_plain { text.to_string() } else { format!("\"{}\"", text.replace('"', "\"\"")) }
}

/// For a URI (RFC 3986, 2.1): everything but unreserved characters.
fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Address;

    #[test]
    fn every_driver_is_told_every_server() {
        let server = |name: &str, address| Server {
            name: name.to_string(),
            postgres: Address::parse(address).unwrap(),
            api: None,
            leads: false,
        };
        let servers = [server("n1", "db1:5432"), server("n2", "[fd00::2]:5433")];
        let all = strings(&servers, SessionTarget::Write, "shop app", "shop");
        assert!(all.iter().all(|s| s.text.contains("db1:5432,[fd00::2]:5433")), "{all:?}");
        assert!(all[0].text.starts_with("postgresql://shop%20app@"), "{}", all[0].text);
        assert!(all[2].text.contains("Username=shop app;"), "{}", all[2].text);
        let all = strings(&servers, SessionTarget::Write, "a;Host=\"b\"", "c?d&e=f");
        assert!(all[2].text.contains(r#"Username="a;Host=""b""";Database="c?d&e=f";"#), "{}", all[2].text);
        assert!(all[1].text.contains("/c%3Fd%26e%3Df?user=a%3BHost%3D%22b%22&"), "{}", all[1].text);
    }
}
