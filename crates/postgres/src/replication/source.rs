//! Connects to an upstream server: the primary, or a server of a standby cluster's source.
//!
//! A standby cluster logs in to its source with a dedicated role, so neither cluster knows the other's
//! passwords and each can rotate them. No slot is created on a source, because a network failure between the
//! sites must not fill its disk.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use cluster::standby_cluster::{Announcement, Source, SourceServer};
use cluster::{Lsn, Timeline};
use os::durable;
use os::sync::Mutex;
use serde::de::DeserializeOwned;
use wal::page::WalFormat;

use crate::command::run;
use crate::command::watchdog::STALL_LIMIT;
use crate::config::Transport;
use crate::config::parameters::NOTICE;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::quote::conninfo;
use crate::replication::remote_wal::{RemoteWal, RemoteWalFiles, files_query};
use crate::roles::{REPLICATION, REWIND};
use crate::secrets::Password;
use crate::sql::without_timeouts;
use cluster::postgres_version::{TABLE, VersionFeatures};

/// Timeout for probing a source server. It is short, because an operator may be waiting and a proxy without a
/// primary would hold the connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A probe needs the history of the server's own timeline, which on a standby may not be the newest.
const PROBED_HISTORIES: u32 = 32;
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// TCP keepalives that detect a dead host after 40 s. A stalled peer stays connected, because its kernel
/// still answers, and even a bad link does not lose six probes in a row.
const KEEPALIVES: [(&str, &str); 3] =
    [("keepalives_idle", "10"), ("keepalives_interval", "5"), ("keepalives_count", "6")];

/// The credentials for a source cluster. Their files have already been written.
#[derive(Clone, Debug)]
pub struct SourceCredentials {
    pub(crate) source: Source,
    pub(crate) password: Password,
    pub(crate) transport: Transport,
    passfile: PathBuf,
}

impl SourceCredentials {
    /// Removes the files. Errors are ignored, because leftovers in the secrets directory are harmless.
    pub fn discard(self) {
        let _ = durable::remove(&self.passfile);
        let _ = durable::remove(&self.passfile.with_extension("crt"));
    }
}

/// Connects to the servers that this one replicates or is copied from.
pub struct SourceConnector {
    pg: Arc<Instance>,
    /// The credentials for the cluster that ours follows.
    credentials: Mutex<Option<SourceCredentials>>,
}

impl SourceConnector {
    pub(crate) fn new(pg: Arc<Instance>) -> Self {
        Self { pg, credentials: Mutex::default() }
    }

    /// Writes the password and CA files for `source`. Concurrent callers must use different names.
    pub fn access(&self, name: &str, source: &Source, password: &Password) -> Result<SourceCredentials> {
        let passfile = self.pg.site.dir.secrets().join(name).with_extension("passfile");
        let (ca, owner) = (passfile.with_extension("crt"), self.pg.site.run_as);
        durable::replace_if_changed(&passfile, password.passfile_line(&source.role).as_bytes(), owner)?;
        durable::replace_if_changed(&ca, source.authority.as_bytes(), owner)?;
        let transport = if source.authority.is_empty() { Transport::Plain } else { Transport::Tls { ca } };
        Ok(SourceCredentials { source: source.clone(), password: password.clone(), transport, passfile })
    }

    /// Sets the credentials for later connections to the source's addresses.
    pub fn set_access(&self, credentials: Option<SourceCredentials>) {
        *self.credentials.lock() = credentials;
    }

    /// The source cluster's credentials if `address` belongs to it; `None` for a server of our own cluster.
    pub(crate) fn access_to(&self, address: &str) -> Option<SourceCredentials> {
        let credentials = self.credentials.lock().clone();
        credentials.filter(|a| a.source.proxies.iter().chain(&a.source.servers).any(|known| known == address))
    }

    fn conninfo_of(&self, credentials: &SourceCredentials, address: &str) -> Result<String> {
        let ((host, port), features) = (split_address(address)?, self.pg.differences());
        let SourceCredentials { source, passfile, transport, .. } = credentials;
        Ok(source_conninfo(&host, port, &source.role, passfile, features, transport) + " dbname=postgres")
    }

    /// Queries the state of the server at `address`, which may be a proxy. Uses a replication connection,
    /// because a standby reports its timeline only there, and a proxy then sends both queries to the same
    /// server.
    pub async fn probe_source(&self, credentials: &SourceCredentials, address: &str) -> Result<SourceServer> {
        let conninfo = self.conninfo_of(credentials, address)? + " replication=database";
        let query = format!(
            "SELECT json_build_array(NOT pg_is_in_recovery(), (pg_control_checkpoint()).timeline_id, \
             (pg_control_init()).bytes_per_wal_segment, nullif(current_setting('{NOTICE}', true), '')::json, \
             EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status IS DISTINCT FROM 'connecting'), ({}))",
            files_query(PROBED_HISTORIES)
        );
        let result = self.psql(&conninfo, &["IDENTIFY_SYSTEM", &query], PROBE_TIMEOUT).await;
        let stdout =
            String::from_utf8_lossy(&result.ok_or_else(|| no_answer(address, PROBE_TIMEOUT))??.stdout)
                .into_owned();
        parse_source_probe(&stdout, address)
            .ok_or_else(|| Error::BadAnswer(format!("{address} returned no timeline history")))
    }

    /// Keeps a session with this announcement on the former source's server at `address` for a few seconds.
    pub async fn announce(
        &self,
        credentials: &SourceCredentials,
        address: &str,
        announcement: &Announcement,
    ) -> Result<()> {
        // A replication connection appears in `pg_stat_replication`, which the agent there reads at every probe.
        let pairs = [("replication", "database".to_string()), ("application_name", announcement.to_string())];
        let source = format!("{} {}", self.conninfo_of(credentials, address)?, conninfo(&pairs));
        let result = self.psql(&source, &["SELECT pg_sleep(5)"], QUERY_TIMEOUT).await;
        result.ok_or_else(|| no_answer(address, QUERY_TIMEOUT))?.map(drop)
    }

    /// Runs a query that returns one JSON value on the server at `address`, using `psql` and the `pg_rewind`
    /// role.
    pub(crate) async fn query_remote<T: DeserializeOwned>(&self, address: &str, query: &str) -> Result<T> {
        self.query_remote_within(address, query, QUERY_TIMEOUT).await
    }

    pub(crate) async fn query_remote_within<T: DeserializeOwned>(
        &self,
        address: &str,
        query: &str,
        limit: Duration,
    ) -> Result<T> {
        let source = self.rewind_source(address)?;
        let result = self.psql(&source, &[query], limit).await;
        let failed = |why: String| Error::ProgramFailed { program: "psql", why };
        let output = result.ok_or_else(|| no_answer(address, limit))??;
        serde_json::from_slice(&output.stdout).map_err(|e| failed(e.to_string()))
    }

    /// Fails unless the server at `address` admits a replication connection, as a base backup needs one.
    pub(crate) async fn try_replication(&self, address: &str) -> Result<()> {
        let source = format!("{} replication=true", self.replication_source(address)?);
        let late = Error::Hung { what: "accept a replication connection", limit: QUERY_TIMEOUT };
        self.psql(&source, &["IDENTIFY_SYSTEM"], QUERY_TIMEOUT).await.ok_or(late)?.map(drop)
    }

    /// Runs `queries` in one session; `None` if `limit` passes first.
    async fn psql(&self, conninfo: &str, queries: &[&str], limit: Duration) -> Option<Result<Output>> {
        let mut args = ["-XqAtw", "-d", conninfo].map(String::from).to_vec();
        args.extend(queries.iter().flat_map(|query| ["-c", *query].map(String::from)));
        tokio::time::timeout(limit, run("psql", self.pg.program("psql", &args))).await.ok()
    }

    /// The connection string with which PostgreSQL's programs reach the upstream. It contains no password.
    fn source(&self, address: &str, role: &str, password: &Password) -> Result<String> {
        if let Some(credentials) = self.access_to(address) {
            return self.conninfo_of(&credentials, address);
        }
        let (host, port) = split_address(address)?;
        let passfile = self.pg.site.dir.secrets().join(format!("{role}.passfile"));
        durable::replace_if_changed(&passfile, password.passfile_line(role).as_bytes(), self.pg.site.run_as)?;
        let features = self.pg.differences();
        let source = source_conninfo(&host, port, role, &passfile, features, &self.pg.site.transport);
        Ok(format!("{source} {}", session_options(features)))
    }

    pub(crate) fn replication_source(&self, address: &str) -> Result<String> {
        self.source(address, REPLICATION, &self.pg.site.secrets.shown().replication)
    }

    pub(crate) fn rewind_source(&self, address: &str) -> Result<String> {
        self.source(address, REWIND, &self.pg.site.secrets.shown().rewind)
    }
}

fn no_answer(address: &str, limit: Duration) -> Error {
    Error::ProgramFailed { program: "psql", why: format!("{address} did not respond within {limit:?}") }
}

/// Parses the `IDENTIFY_SYSTEM` row and the JSON that follows it.
fn parse_source_probe(stdout: &str, address: &str) -> Option<SourceServer> {
    let (identity, json) = stdout.split_once('\n')?;
    let mut columns = identity.split('|');
    let (sysid, timeline) = (columns.next()?.parse().ok()?, Timeline(columns.next()?.parse().ok()?));
    let end = columns.next()?.parse().ok()?;
    let (primary, checkpoint, segment_bytes, notice, streams, files) =
        serde_json::from_str::<(_, Timeline, u32, _, _, RemoteWalFiles)>(json).ok()?;
    // This format is used only to parse file names, so the magic number and page size do not matter.
    let form = WalFormat { layout: &TABLE[0].wal, sysid, page_bytes: 0, segment_bytes };
    let form = segment_bytes.is_power_of_two().then_some(form)?;
    let wal = RemoteWal::of(files, address, timeline, &form).ok()?;
    let (address, oldest) = (address.to_string(), Lsn(form.segment_start(wal.oldest)));
    Some(SourceServer {
        address,
        sysid,
        primary,
        checkpointed: checkpoint == timeline,
        lineage: wal.lineage,
        oldest,
        end,
        notice,
        unanimous: false,
        streams,
    })
}

/// Splits `host:port`. An IPv6 address must be in brackets.
pub fn split_address(address: &str) -> Result<(String, u16)> {
    let bad = || Error::BadAnswer(format!("invalid address '{address}': expected host:port"));
    cluster::address::host_and_port(address).map(|(host, port)| (host.to_string(), port)).ok_or_else(bad)
}

fn source_conninfo(
    host: &str,
    port: u16,
    role: &str,
    passfile: &Path,
    features: &VersionFeatures,
    transport: &Transport,
) -> String {
    let mut pairs = vec![
        ("host", host.to_string()),
        ("port", port.to_string()),
        ("user", role.to_string()),
        ("passfile", passfile.display().to_string()),
        ("connect_timeout", "5".to_string()),
    ];
    // Without keepalives, a program that only reads would never notice that the host has failed.
    pairs.extend(KEEPALIVES.map(|(name, value)| (name, value.to_string())));
    // `gssencmode` needs libpq 12 or later, and the program's libpq may be as old as the server.
    pairs.extend(features.settings_of_12.then(|| ("gssencmode", "disable".to_string())));
    if role == REWIND {
        pairs.push(("dbname", "postgres".to_string()));
    }
    pairs.extend(transport.pairs());
    conninfo(&pairs)
}

/// Connection options that override the primary's timeouts, so that short ones cannot abort a clone or rewind
/// during a disk or network stall, or while `pg_rewind` reads the local WAL.
fn session_options(features: &VersionFeatures) -> String {
    // The primary would spend half a second compiling the query with which pg_rewind lists its files.
    let mut options = format!("{} -c jit=off", without_timeouts(features));
    if features.settings_of_12 {
        options += &format!(" -c tcp_user_timeout=0 -c wal_sender_timeout={}s", STALL_LIMIT.as_secs());
    }
    conninfo(&[("options", options)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_connections_use_tcp_keepalives() {
        for row in &TABLE {
            for role in [REPLICATION, REWIND] {
                let text =
                    source_conninfo("n1", 5432, role, Path::new("/n2/secrets/p"), row, &Transport::Plain);
                let keepalives = "keepalives_idle='10' keepalives_interval='5' keepalives_count='6'";
                assert!(
                    text.starts_with("host='n1' port='5432' user='") && text.contains(keepalives),
                    "{text}"
                );
                assert!(!text.contains("tcp_user_timeout"), "{text}");
                assert_eq!(text.contains("dbname='postgres'"), role == REWIND, "{text}");
                assert!(!text.contains("password") && text.contains("sslmode='disable'"), "{text}");
            }
        }
    }
}
