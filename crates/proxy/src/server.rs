//! Connections to PostgreSQL servers: dialing, TLS, login, and the proxy's internal queries.

pub(crate) mod connect_query;
pub(crate) mod credential;
pub(crate) mod dialer;
pub(crate) mod login;
pub(crate) mod rds_iam;
pub(crate) mod relayed;
pub(crate) mod role;
pub(crate) mod tls;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use route::login::Route;
use route::{Backend, Settings};
use tokio::time::timeout;
use wire::frame::Header;

use self::credential::ConnectionRole;
use crate::net::buffered::BufferedSocket;
use crate::net::liveness::CHECK_INTERVAL;

/// The maximum number of bytes buffered in `ServerConnection::notifications`.
const NOTIFICATION_BYTES_MAX: usize = 4 << 20;
const TERMINATE: &[u8] = b"X\0\0\0\x04";
/// Returns the server's timeline, or NULL in recovery. It is the first eight digits of a WAL file name
/// (`XLogFileName` in access/xlog_internal.h).
const TIMELINE: &str = "SELECT CASE WHEN NOT pg_catalog.pg_is_in_recovery() THEN pg_catalog.substr(\
    pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8) END";

/// A server's error in reply to a login or an internal query.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct QueryError {
    /// SQLSTATE.
    pub code: String,
    pub message: String,
}

impl QueryError {
    /// Reads the body of an ErrorResponse.
    fn read(body: &[u8]) -> Self {
        let field = |key| wire::back::field_text(body, key).into_owned();
        Self { code: field(b'C'), message: field(b'M') }
    }

    /// The server's error inside an I/O error, if there is one.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Converts an error that occurred while opening a connection.
    fn refusal(self) -> ConnectError {
        // Startup, shutdown and lack of resources are transient conditions.
        let passes = self.code.starts_with("57P0") || self.code.starts_with("53");
        ConnectError { code: self.code, message: self.message, is_fatal: !passes }
    }
}

/// Why a client could not get a server connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectError {
    /// SQLSTATE.
    pub code: String,
    pub message: String,
    /// The error is permanent, so the client is disconnected.
    pub is_fatal: bool,
}

impl ConnectError {
    /// Whether the network or TLS failed, as opposed to the server rejecting the login.
    #[must_use]
    pub fn is_connection_failure(&self) -> bool {
        self.code == "08006"
    }

    /// An error that disconnects the client.
    #[must_use]
    pub fn fatal(code: &str, message: impl Into<String>) -> Self {
        Self { is_fatal: true, ..Self::transient(code, message) }
    }

    /// An error after which the client stays connected and may retry.
    #[must_use]
    pub fn transient(code: &str, message: impl Into<String>) -> Self {
        Self { code: code.to_string(), message: message.into(), is_fatal: false }
    }
}

fn is_termination(error_body: &[u8]) -> bool {
    wire::back::is_fatal(error_body) && wire::back::field(error_body, b'C') == Some(b"57P01")
}

fn collect(notifications: &mut Option<Vec<u8>>, body: &[u8]) -> io::Result<()> {
    let Some(all) = notifications else { return Ok(()) };
    if all.len() > NOTIFICATION_BYTES_MAX {
        return Err(io::Error::other("too many notifications arrived"));
    }
    wire::put::message(all, wire::back::NOTIFICATION, |to| to.extend_from_slice(body));
    Ok(())
}

/// A connection that has logged in.
pub struct ServerConnection {
    pub socket: BufferedSocket,
    pub backend: Backend,
    /// The server's `host:port`.
    pub address: Rc<str>,
    /// The server is on this host.
    pub is_local: bool,
    /// The cancel key: process ID and secret.
    pub key: (u32, Vec<u8>),
    pub opened: Instant,
    pub route: Route,
    /// `None` if the role cannot read the catalogs.
    pub role: Option<ConnectionRole>,
    /// The connection has ended as it would after `pg_terminate_backend`.
    pub may_be_terminated: bool,
    /// If set, the notifications that arrive while no client uses the connection are collected here.
    pub notifications: Option<Vec<u8>>,
}

impl ServerConnection {
    /// Wraps a logged-in socket. `opened` is when the login completed.
    #[must_use]
    pub fn new(
        socket: BufferedSocket,
        backend: Backend,
        address: Rc<str>,
        key: (u32, Vec<u8>),
        opened: Instant,
    ) -> Self {
        Self {
            is_local: socket.stream().is_local(),
            socket,
            backend,
            address,
            key,
            opened,
            route: Route::Direct,
            role: None,
            may_be_terminated: false,
            notifications: None,
        }
    }

    /// Whether the connection goes through the server's agent, which can close it without delivering all the server's
    /// output.
    pub fn is_relayed(&self) -> bool {
        self.route != Route::Direct
    }

    /// Records a network error. A partition may have swallowed the server's own error.
    pub fn note_failure(&mut self, kind: io::ErrorKind) {
        // An agent that restarts can reset the connections that it relays.
        let is_reset = kind == io::ErrorKind::ConnectionReset && !self.is_relayed();
        self.may_be_terminated |= is_reset || kind == io::ErrorKind::TimedOut;
    }

    /// Records the body of an ErrorResponse.
    pub fn note_error(&mut self, body: &[u8]) {
        self.may_be_terminated |= is_termination(body);
    }

    /// Whether an idle connection is still open and has received only asynchronous messages. This is cheap if
    /// nothing has arrived.
    pub fn is_alive(&mut self) -> bool {
        if self.socket.is_quiet() {
            return true;
        }
        let mut cx = Context::from_waker(Waker::noop());
        loop {
            match self.socket.poll_fill(&mut cx) {
                Poll::Pending => return self.socket.input.filled().is_empty(),
                Poll::Ready(Ok(0)) => return false,
                Poll::Ready(Err(why)) => {
                    self.note_failure(why.kind());
                    return false;
                }
                Poll::Ready(Ok(_)) if self.consume_idle_messages() => {}
                Poll::Ready(Ok(_)) => return false,
            }
        }
    }

    /// Completes when an idle connection ends.
    pub async fn closed(&mut self) {
        while self.consume_idle_messages()
            && matches!(std::future::poll_fn(|cx| self.socket.poll_fill(cx)).await, Ok(1..))
        {}
    }

    /// Consumes asynchronous messages. Returns false on any other, since an error on an idle connection is
    /// always fatal.
    #[cold]
    fn consume_idle_messages(&mut self) -> bool {
        loop {
            let there = self.socket.input.filled();
            let Ok(header) = Header::read(there) else { return false };
            let Some((header, body)) = header.and_then(|h| Some((h, h.body(there)?))) else { return true };
            match header.tag {
                wire::back::PARAMETER_STATUS => self.backend.parameter_status(body),
                wire::back::NOTIFICATION if collect(&mut self.notifications, body).is_ok() => {}
                wire::back::NOTICE => {}
                tag => {
                    self.may_be_terminated |= tag == wire::back::ERROR && is_termination(body);
                    return false;
                }
            }
            let bytes = wire::frame::HEADER_BYTES + body.len();
            self.socket.input.consume(bytes);
        }
    }

    /// Applies a client's settings, unless the connection already has exactly those.
    pub async fn set_up(&mut self, settings: &Arc<Settings>) -> io::Result<()> {
        if self.backend.settings != *settings || self.backend.has_untracked_state() {
            self.apply(settings).await?;
        }
        Ok(())
    }

    /// Applies a client's settings, which makes the server check them and the role's privileges.
    pub async fn apply(&mut self, settings: &Arc<Settings>) -> io::Result<()> {
        let base = self.backend.base.as_deref();
        let first = route::settings::before_encoding(settings, base, false);
        for query in first.into_iter().chain([route::settings::replace(settings, base, false)]) {
            self.query(&String::from_utf8_lossy(&query)).await?;
        }
        self.backend.settings = settings.clone();
        Ok(())
    }

    /// The server's current timeline; `None` during recovery, and 0 if the query is rejected, for example for
    /// lack of privileges.
    pub async fn timeline(&mut self) -> io::Result<Option<u32>> {
        let rows = match self.query(TIMELINE).await {
            Ok(rows) => rows,
            Err(why) if QueryError::of(&why).is_some() => {
                tracing::debug!(%why, "could not read the server's timeline");
                let standby = self.backend.on_standby();
                return Ok((!standby).then_some(0));
            }
            Err(why) => return Err(why),
        };
        let said = rows.into_iter().flatten().flatten().next();
        Ok(said.map(|digits| u32::from_str_radix(&digits, 16).unwrap_or(0)))
    }

    /// Runs DISCARD ALL, which also removes session state that the proxy does not track.
    pub async fn reset(&mut self) -> io::Result<()> {
        self.query("DISCARD ALL").await?;
        self.backend.discarded();
        Ok(())
    }

    /// Sends Terminate, and discards the replies until the server has finished its requests and closed the
    /// connection.
    pub async fn finish(&mut self) {
        let mut is_sent = false;
        self.discard_until_closed(|socket, cx| {
            if !std::mem::replace(&mut is_sent, true) {
                socket.send_bytes(cx, TERMINATE)?;
            }
            socket.poll_drain(cx)
        })
        .await;
    }

    /// As `finish`, for a server that has only a part of a message and would take Terminate for the rest.
    pub async fn finish_mid_message(&mut self) {
        self.discard_until_closed(BufferedSocket::poll_close).await;
    }

    async fn discard_until_closed(
        &mut self,
        mut end_output: impl FnMut(&mut BufferedSocket, &mut Context<'_>) -> Poll<io::Result<()>>,
    ) {
        let mut poll = |socket: &mut BufferedSocket, cx: &mut Context<'_>| {
            if let Poll::Ready(Err(_)) = end_output(socket, cx) {
                return Poll::Ready(());
            }
            while let Ok(1..) = ready!(socket.poll_fill(cx)) {
                let bytes = socket.input.filled().len();
                socket.input.consume(bytes);
            }
            Poll::Ready(())
        };
        while !self.socket.stream().is_dead(false) {
            if timeout(CHECK_INTERVAL, std::future::poll_fn(|cx| poll(&mut self.socket, cx))).await.is_ok() {
                return;
            }
        }
    }

    /// Runs an internal query and returns its rows. A server error is returned as a wrapped `QueryError`.
    pub async fn query(&mut self, text: &str) -> io::Result<Vec<Vec<Option<String>>>> {
        self.send_query(text).await?;
        self.rows().await
    }

    pub async fn send_query(&mut self, text: &str) -> io::Result<()> {
        let mut bytes = Vec::new();
        wire::front::query(&mut bytes, text.as_bytes());
        self.socket.write_all(&bytes).await
    }

    /// Reads rows up to ReadyForQuery.
    pub async fn rows(&mut self) -> io::Result<Vec<Vec<Option<String>>>> {
        const ROW_BYTES_MAX: u64 = 1 << 20;
        let mut rows = Vec::new();
        let text = |v: Option<&[u8]>| v.map(|v| String::from_utf8_lossy(v).into_owned());
        self.each_row(ROW_BYTES_MAX, |body| rows.push(wire::back::values(body).map(text).collect())).await?;
        Ok(rows)
    }

    /// Passes the body of each row up to ReadyForQuery to `take`.
    pub async fn each_row(&mut self, bytes_max: u64, mut take: impl FnMut(&[u8])) -> io::Result<()> {
        let mut error = None;
        loop {
            let (tag, body) = match timeout(CHECK_INTERVAL, self.socket.message(bytes_max)).await {
                Ok(message) => message?,
                Err(_) if self.socket.stream().is_dead(false) => return Err(io::ErrorKind::TimedOut.into()),
                Err(_) => continue,
            };
            match tag {
                wire::back::DATA_ROW => take(&body),
                wire::back::ERROR => {
                    error = Some(QueryError::read(&body));
                    self.note_error(&body);
                    if wire::back::is_fatal(&body) {
                        break;
                    }
                }
                wire::back::PARAMETER_STATUS => self.backend.parameter_status(&body),
                wire::back::NOTIFICATION => collect(&mut self.notifications, &body)?,
                // The query's commit did not wait for the standbys.
                wire::back::NOTICE if wire::back::field(&body, b'R') == Some(b"SyncRepWaitForLSN") => {
                    error = Some(QueryError {
                        code: "57014".to_string(),
                        message: "the wait was interrupted".to_string(),
                    });
                }
                // An open transaction would leak to the next client.
                wire::back::READY if body != b"I" && error.is_none() => {
                    return Err(io::Error::other("a transaction was left open"));
                }
                wire::back::READY => break,
                _ => {}
            }
        }
        error.map_or(Ok(()), |refused| Err(io::Error::other(refused)))
    }
}
