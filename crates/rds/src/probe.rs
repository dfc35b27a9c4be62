//! Probes an instance with SQL: a primary must commit, and a replica reports its WAL position and lag.
//!
//! The commit is an empty logical message. It needs no table or privilege, is flushed like any other commit,
//! and gives replicas a timestamp from which to compute their lag.

use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use cluster::rds::observation::SqlStatus;
use cluster::rds::{Policy, RdsInstance};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Config, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::Aws;
use crate::tls::{host_and_port, trusting};

const STATUS_QUERY: &str = "SELECT standby, \
    CASE WHEN standby THEN greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) \
         ELSE pg_logical_emit_message(true, 'tanist', '') END, \
    CASE WHEN standby THEN (extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()) * 1000)::int8 END, \
    current_setting('transaction_read_only'), \
    CASE WHEN NOT standby AND current_setting('transaction_read_only')::bool THEN \
        (SELECT source NOT IN ('user', 'database user') FROM pg_settings WHERE name = 'default_transaction_read_only') END \
    FROM pg_is_in_recovery() standby";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The server did not respond.
    #[error("{0}")]
    Silent(String),
    /// The host is running, but its server is shutting down or has stopped.
    #[error("{0}")]
    Stopped(String),
    /// The server does not accept connections yet, but will return without data loss.
    #[error("{0}")]
    Recovering(String),
    /// The server is alive but refuses the probe, or the fault is on this host. Neither justifies a failover.
    #[error("{0}")]
    Trouble(String),
}

/// A server's response to a probe.
pub struct ProbeReply {
    /// What is reported to the other observers.
    pub answer: SqlStatus,
    /// Whether its transactions are read-only. PostgreSQL commits a logical message even then.
    pub is_read_only: bool,
}

/// A connection to an instance. Dropping it closes the connection, even during a query.
pub struct Probe {
    client: Client,
    connection: JoinHandle<()>,
    limit: Duration,
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// The credentials and TLS settings for a login. They are prepared separately, so that local delays do not
/// count against the server.
pub struct ProbeLogin {
    config: Config,
    tls: MakeRustlsConnect,
    limit: Duration,
}

impl ProbeLogin {
    /// Prepares a login. The password and CA files are read on every call, so they can change without a
    /// restart.
    pub async fn prepare(
        aws: &Aws,
        policy: &Policy,
        instance: &RdsInstance,
        observer: &str,
    ) -> Result<Self, ProbeError> {
        let password = match &policy.password_file {
            Some(file) => {
                password(file).map_err(|why| format!("could not use password file '{file}': {why}"))
            }
            None => aws
                .token(&instance.id.region, &instance.address, &policy.user)
                .await
                .map_err(|e| e.to_string()),
        };
        let ((host, port), mut config) = (host_and_port(&instance.address), Config::new());
        config
            .host(host)
            .port(port)
            .ssl_mode(SslMode::Require)
            .application_name(format!("tanist observer {observer}"));
        config.user(&policy.user).dbname(&policy.database).password(password.map_err(ProbeError::Trouble)?);
        config.options("-c search_path=pg_catalog -c synchronous_commit=on");
        let tls = MakeRustlsConnect::new(trusting(policy.ca_file.as_ref()).map_err(ProbeError::Trouble)?);
        Ok(Self { config, tls, limit: Duration::from_millis(policy.gone_after_ms) })
    }

    /// Tests the login, in a session that is not mistaken for the observer's own.
    pub async fn test(mut self) -> Result<(), ProbeError> {
        self.config.application_name("tanist-login-check");
        self.connect().await.map(drop)
    }

    /// Resolves the endpoint again and logs in.
    pub async fn connect(self) -> Result<Probe, ProbeError> {
        let (client, connection) = within(self.limit, "login", self.config.connect(self.tls)).await?;
        // The connection task's error is dropped, because the next query fails too.
        let connection = tokio::spawn(async move { drop(connection.await) });
        // A query gets half of the timeout. That leaves time to reconnect, in case only this connection was
        // lost.
        Ok(Probe { client, connection, limit: self.limit / 2 })
    }
}

impl Probe {
    /// Runs the health check query. After an error, the probe must be discarded.
    pub async fn query_status(&self) -> Result<ProbeReply, ProbeError> {
        let messages = within(self.limit, "answer", self.client.simple_query(STATUS_QUERY)).await?;
        let answer = messages.iter().find_map(|message| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            let column = |n: usize| row.try_get(n).ok().flatten();
            let lag_ms = column(2).and_then(|ms| ms.parse::<i64>().ok()).map(|ms| ms.max(0).unsigned_abs());
            let is_read_only = column(4) == Some("t");
            let answer =
                SqlStatus { wrote: column(0)? == "f", lsn: column(1)?.parse().ok()?, lag_ms, is_read_only };
            Some(ProbeReply { answer, is_read_only: column(3)? == "on" })
        });
        answer
            .ok_or_else(|| ProbeError::Trouble("could not parse the result of the health check query".into()))
    }
}

async fn within<T>(
    limit: Duration,
    what: &str,
    work: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, ProbeError> {
    let late = |_| ProbeError::Silent(format!("no {what} within {} ms", limit.as_millis()));
    timeout(limit, work).await.map_err(late)?.map_err(|e| {
        let why = causes(&e);
        let cause = e.source().and_then(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
        match (e.code().map(|code| code.code()), cause) {
            (Some("57P03"), _) => ProbeError::Recovering(why),
            // These codes are `admin_shutdown` and `crash_shutdown`.
            (Some("57P01" | "57P02"), _) | (None, Some(ErrorKind::ConnectionRefused)) => {
                ProbeError::Stopped(why)
            }
            // A TLS error, such as an untrusted certificate, shows that the server is alive.
            (Some(_), _) | (None, Some(ErrorKind::InvalidData)) => ProbeError::Trouble(why),
            (None, None) if !e.is_closed() => ProbeError::Trouble(why),
            (None, _) => ProbeError::Silent(why),
        }
    })
}

fn password(file: &str) -> io::Result<String> {
    if std::fs::metadata(file)?.permissions().mode() & 0o077 != 0 {
        return Err(io::Error::other("the file has group or world access; change its mode to 0600"));
    }
    Ok(text_file::read(file.as_ref())?.trim_end_matches(['\n', '\r']).to_string())
}

/// Formats an error with its causes on one line, because the outermost is often only "dispatch failure" or
/// "db error".
pub(crate) fn causes(error: &dyn std::error::Error) -> String {
    let all: Vec<String> =
        std::iter::successors(Some(error), |e| (*e).source()).map(ToString::to_string).collect();
    all.join(": ").split_whitespace().collect::<Vec<_>>().join(" ")
}
