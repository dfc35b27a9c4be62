//! Multi-host connection strings, with the timeouts that make each driver abandon a lost host.
//!
//! The manuals of libpq, pgJDBC, Npgsql and pgx define the parameters.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::Address;

/// Asks a proxy for heartbeats, so that a connection with a running statement is never silent.
const HEARTBEATS: &str = "options=-c%20tanist_proxy.heartbeat%3Don";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionTarget {
    /// The primary.
    Write,
    /// A standby, or the primary if none is available.
    Read,
}

/// How soon a driver closes a connection to an unresponsive host. Linux applies the same timeouts to a live
/// host that has stopped reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeouts {
    /// The connection is closed within seconds.
    Short,
    /// Time out after a minute, or use the driver's default.
    Long,
    /// A stalled transfer never closes the connection, which suits bulk loads.
    Bulk,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionString {
    /// One of `libpq`, `jdbc`, `npgsql` and `pgx`.
    pub driver: &'static str,
    /// The languages and tools that use this driver.
    pub used_by: &'static str,
    /// The string, without a password.
    pub text: String,
    /// Explains which failures the string's timeouts detect and which workloads they can break, one sentence
    /// per line.
    pub note: &'static str,
}

/// The hosts, login and options from which connection strings are built.
#[derive(Clone, Copy, Debug)]
pub struct Connection<'a> {
    /// The addresses, in the order in which they are tried.
    pub hosts: &'a [Address],
    /// Whether `hosts` are Tanist proxies, which choose the server themselves.
    pub is_proxy: bool,
    /// The timeouts of open connections.
    pub timeouts: Timeouts,
    /// The server that a direct connection looks for.
    pub target: SessionTarget,
    pub user: &'a str,
    pub database: &'a str,
    /// The CA certificate on the application's host. With it, the driver requires TLS and verifies the host's name.
    pub root_certificate: Option<&'a str>,
}

const LONG_NOTE: &str = "An open connection to a silent host can hang for minutes. Use --proxy or --short-timeouts to limit that.";
const BULK_NOTE: &str =
    "No stall ends the connection, but detecting a lost host can take 15 minutes or more.";

impl Connection<'_> {
    /// One string for each driver.
    #[must_use]
    pub fn strings(&self) -> [ConnectionString; 4] {
        [self.libpq(), self.jdbc(), self.npgsql(), self.pgx()]
    }

    fn libpq(&self) -> ConnectionString {
        // Keepalives detect a dead host while waiting for a reply, and `tcp_user_timeout` does so while sent
        // data is unacknowledged. On Linux, that timeout also overrides `keepalives_count`. Without
        // heartbeats it must exceed 2 s, or one lost keepalive would end a long query.
        let probes = "keepalives_idle=1&keepalives_interval=1&keepalives_count=2";
        let (timeouts, note) = match (self.timeouts, self.is_proxy) {
            (Timeouts::Long, _) => (
                "tcp_user_timeout=60000&keepalives_idle=10&keepalives_interval=5".to_string(),
                "Leaves a silent host only after 60 to 80 s. With --proxy or --short-timeouts, that takes seconds.",
            ),
            (Timeouts::Bulk, _) => {
                ("keepalives_idle=10&keepalives_interval=5&keepalives_count=10".to_string(), BULK_NOTE)
            }
            (Timeouts::Short, true) => (
                format!("tcp_user_timeout=1500&{probes}&{HEARTBEATS}"),
                "Leaves a silent host after about 2 s. Statements may run for any time.\n\
                 A COPY FROM or large statement that stalls for 1.5 s fails, and one lost packet can close an idle connection.\n\
                 Use --bulk for bulk loads, pg_restore and lossy networks.",
            ),
            (Timeouts::Short, false) => (
                format!("tcp_user_timeout=2200&{probes}"),
                "Leaves a silent host after about 3 s. Statements may run for any time.\n\
                 A COPY FROM or large statement that stalls for 2 s fails, and two lost packets can close a connection.\n\
                 Use --bulk for bulk loads, pg_restore and lossy networks.",
            ),
        };
        let text = format!("{}&{timeouts}", self.uri());
        ConnectionString {
            driver: "libpq",
            used_by: "psql, psycopg, Ruby's pg, PHP, Perl's DBD::Pg",
            text,
            note,
        }
    }

    fn jdbc(&self) -> ConnectionString {
        let target = self.choose(
            "&targetServerType=primary&hostRecheckSeconds=1",
            "&targetServerType=preferSecondary&loadBalanceHosts=true&hostRecheckSeconds=1",
        );
        // pgJDBC can set neither keepalive intervals nor `TCP_USER_TIMEOUT`, which leaves only its read timeout.
        // Closing a TLS socket waits for that timeout a second time.
        let (timeouts, note) = match (self.timeouts, self.is_proxy) {
            (Timeouts::Long, _) => ("connectTimeout=2".to_string(), LONG_NOTE),
            (Timeouts::Bulk, _) => ("connectTimeout=10".to_string(), BULK_NOTE),
            (Timeouts::Short, true) => (
                format!("connectTimeout=1&socketTimeout=1&{HEARTBEATS}"),
                "Leaves a silent host after 2 s. Statements may run for any time, because the proxy sends heartbeats.\n\
                 Without them (proxies before 0.2.0, or within a row over 4 MB), a statement that is silent for 1 s fails.\n\
                 So does a login. Use --bulk in those cases and for lossy networks.",
            ),
            (Timeouts::Short, false) => (
                "connectTimeout=2&socketTimeout=30".to_string(),
                "Leaves a silent host after 30 to 60 s. Any statement that returns nothing for 30 s also fails.\n\
                 For longer statements, use --proxy or --bulk, or raise socketTimeout.",
            ),
        };
        let (hosts, database, user) =
            (self.host_list(), percent_encode(self.database), percent_encode(self.user));
        let tls = self.tls_parameters();
        let text = format!(
            "jdbc:postgresql://{hosts}/{database}?user={user}{target}{tls}&tcpKeepAlive=true&{timeouts}"
        );
        ConnectionString { driver: "jdbc", used_by: "Java, Kotlin, Scala", text, note }
    }

    fn npgsql(&self) -> ConnectionString {
        // Npgsql rejects `Target Session Attributes` if there is only one host.
        let target = match self.hosts {
            [_] => "",
            _ => self.choose(
                ";Target Session Attributes=primary;Host Recheck Seconds=1",
                ";Target Session Attributes=prefer-standby;Load Balance Hosts=true;Host Recheck Seconds=1",
            ),
        };
        let (timeouts, note) = match self.timeouts {
            Timeouts::Long => ("Timeout=2", LONG_NOTE),
            Timeouts::Bulk => {
                ("Timeout=10;Command Timeout=0;Tcp Keepalive Time=10;Tcp Keepalive Interval=5", BULK_NOTE)
            }
            Timeouts::Short => (
                "Timeout=2;Tcp Keepalive Time=1;Tcp Keepalive Interval=1",
                "Leaves a silent host after about 10 s, or after Command Timeout if a statement was in transit.\n\
                 That timeout, 30 s by default, also ends longer statements. Use --bulk for them.",
            ),
        };
        let (hosts, user, database) = (self.host_list(), ado_net(self.user), ado_net(self.database));
        let tls = match self.root_certificate {
            Some(file) => format!(";SSL Mode=VerifyFull;Root Certificate={}", ado_net(file)),
            None => String::new(),
        };
        let text = format!("Host={hosts};Username={user};Database={database}{target}{tls};{timeouts}");
        ConnectionString { driver: "npgsql", used_by: ".NET", text, note }
    }

    fn pgx(&self) -> ConnectionString {
        // Omit libpq's TCP parameters, because pgx would send them to the server as settings.
        let note = "New connections skip a silent host, but pgx has no parameter that ends an open one.\n\
                    Give each statement a context deadline, or set TCP_USER_TIMEOUT and keepalives in DialFunc.";
        ConnectionString { driver: "pgx", used_by: "Go", text: self.uri(), note }
    }

    fn uri(&self) -> String {
        let target = self.choose("target_session_attrs=read-write&", "target_session_attrs=prefer-standby&");
        let hosts = self.host_list().replace('%', "%25");
        let (user, database) = (percent_encode(self.user), percent_encode(self.database));
        let seconds = if self.timeouts == Timeouts::Bulk { 10 } else { 2 };
        let tls = self.tls_parameters();
        format!("postgresql://{user}@{hosts}/{database}?{target}connect_timeout={seconds}{tls}")
    }

    /// The URI parameters for TLS, which libpq, pgJDBC and pgx share.
    fn tls_parameters(&self) -> String {
        let Some(file) = self.root_certificate else { return String::new() };
        format!("&sslmode=verify-full&sslrootcert={}", percent_encode(file).replace("%2F", "/"))
    }

    /// The parameters with which the driver chooses a server.
    fn choose(&self, write: &'static str, read: &'static str) -> &'static str {
        match (self.is_proxy, self.target) {
            (true, _) => "",
            (false, SessionTarget::Write) => write,
            (false, SessionTarget::Read) => read,
        }
    }

    fn host_list(&self) -> String {
        self.hosts.iter().map(Address::to_string).collect::<Vec<_>>().join(",")
    }
}

/// Quotes a value for a .NET connection string.
fn ado_net(text: &str) -> String {
    let is_plain = text == text.trim() && !text.contains(|c: char| c.is_control() || ";=\"'".contains(c));
    if is_plain { text.to_string() } else { format!("\"{}\"", text.replace('"', "\"\"")) }
}

/// Percent-encodes all but the unreserved characters (RFC 3986, 2.1).
fn percent_encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn direct(hosts: &[Address]) -> Connection<'_> {
        let target = SessionTarget::Write;
        Connection {
            hosts,
            is_proxy: false,
            timeouts: Timeouts::Long,
            target,
            user: "shop app",
            database: "shop",
            root_certificate: None,
        }
    }

    #[test]
    fn connection_strings_have_socket_timeouts_except_in_bulk_mode() {
        for (is_proxy, is_bulk) in [(false, false), (false, true), (true, false), (true, true)] {
            let timeouts = if is_bulk { Timeouts::Bulk } else { Timeouts::Short };
            let [libpq, jdbc, ..] = Connection { is_proxy, timeouts, ..direct(&[]) }.strings();
            assert_eq!(libpq.text.contains("tcp_user_timeout"), !is_bulk);
            assert_eq!(libpq.text.contains("target_session_attrs"), !is_proxy);
            assert_eq!(jdbc.text.contains("socketTimeout"), !is_bulk);
            assert_eq!(jdbc.text.contains(HEARTBEATS), is_proxy && !is_bulk);
        }
    }

    #[test]
    fn root_certificate_makes_every_driver_verify_the_host() {
        let [libpq, jdbc, npgsql, pgx] =
            Connection { root_certificate: Some("/etc/a&b;/ca.crt"), ..direct(&[]) }.strings();
        for uri in [libpq.text, jdbc.text, pgx.text] {
            assert!(uri.contains("&sslmode=verify-full&sslrootcert=/etc/a%26b%3B/ca.crt"), "{uri}");
        }
        assert!(npgsql.text.contains(r#";SSL Mode=VerifyFull;Root Certificate="/etc/a&b;/ca.crt";"#));
        assert!(direct(&[]).strings().iter().all(|s| !s.text.to_lowercase().contains("ssl")));
    }

    #[test]
    fn every_connection_string_lists_all_hosts() {
        let hosts = ["db1:5432", "[fd00::2]:5433"].map(|host| Address::parse(host).unwrap());
        let all = direct(&hosts).strings();
        assert!(all.iter().all(|s| s.text.contains("db1:5432,[fd00::2]:5433")), "{all:?}");
        assert!(all[0].text.contains("tcp_user_timeout=60000") && !all[1].text.contains("socketTimeout"));
        assert!(all[0].text.starts_with("postgresql://shop%20app@"), "{}", all[0].text);
        assert!(all[2].text.contains("Username=shop app;"), "{}", all[2].text);
        let all = Connection { user: "a;Host=\"b\"", database: "c?d&e=f", ..direct(&hosts) }.strings();
        assert!(all[2].text.contains(r#"Username="a;Host=""b""";Database="c?d&e=f";"#), "{}", all[2].text);
        assert!(all[1].text.contains("/c%3Fd%26e%3Df?user=a%3BHost%3D%22b%22&"), "{}", all[1].text);
    }
}
