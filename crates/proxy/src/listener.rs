//! Accepts connections, negotiates TLS, reads the startup message and passes the connection on.

mod proxy_protocol;
pub(crate) mod tcp;
pub(crate) mod unix;

use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use subtle::ConstantTimeEq;
use tokio::time::timeout;
use wire::back::Diagnostic;
use wire::start::{self, Encryption, InitialMessage, PacketStatus, StartError, Startup};

use crate::admin;
use crate::base::control::ClientSignal;
use crate::base::stats::count;
use crate::client::login::Login;
use crate::client::tls::TlsTerminator;
use crate::client::{peering, replication};
use crate::config::is_console;
use crate::config::target::Target;
use crate::net::buffered::BufferedSocket;
use crate::net::cancel_key::{self, Owner};
use crate::net::cidr::Cidr;
use crate::net::origin::Origin;
use crate::net::stream::{self, DetachedStream, Stream};
use crate::pool::gates::ShutdownMode;
use crate::reactor::Reactor;
use crate::readiness;

/// First byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// Handles the connections that one listening socket passes to this thread.
#[derive(Clone)]
pub struct Acceptor {
    pub reactor: Rc<Reactor>,
    pub options: ListenerOptions,
    /// The TLS configuration at the time of the connection; `None` if TLS is not offered.
    pub tls: Option<TlsTerminator>,
}

/// The options of one listening socket; the same on all threads.
#[derive(Clone)]
pub struct ListenerOptions {
    pub target: Target,
    /// Connections from these networks must begin with a PROXY protocol header.
    pub balancers: Arc<[Cidr]>,
}

impl Acceptor {
    #[must_use]
    pub fn new(reactor: Rc<Reactor>, options: ListenerOptions) -> Self {
        Self { reactor, options, tls: None }
    }

    /// Performs the handshake on a new connection, and passes it to the console, a replication relay or a
    /// client login.
    pub async fn serve(mut self, stream: Stream) {
        self.tls = self.reactor.frontend.tls.borrow().clone();
        if let Stream::Tcp(stream) = &stream {
            let _ = stream::tune(stream);
            let _ = crate::net::liveness::keep_client_alive(stream);
        }
        let Reactor { frontend, config, .. } = &*self.reactor;
        let (id, evicted) = frontend.global.logins.begin(config.clients_max);
        let login = Login { ctx: frontend, target: self.options.target, id };
        let serve = async {
            let from = Origin::of(&stream, None, None).host_label();
            let entered = timeout(self.reactor.config.timeouts.client_login, self.handshake(stream)).await;
            let why = match entered {
                Ok(Ok(Some((socket, startup, origin)))) => {
                    return self.dispatch(&login, socket, startup, origin).await;
                }
                Ok(Err(why)) if why.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()) => {
                    why.to_string()
                }
                Ok(Ok(None) | Err(_)) => return,
                Err(_) => "no startup message was received in time (client_login_timeout)".to_string(),
            };
            count(&frontend.counters.logins_failed);
            tracing::info!(target: "proxy::auth", %from, %why, "login failed");
        };
        tokio::select! {
            () = serve => login.end_login(),
            Ok(()) = evicted => count(&self.reactor.frontend.counters.logins_failed),
        }
    }

    async fn handshake(&self, mut stream: Stream) -> io::Result<Option<(BufferedSocket, Startup, Origin)>> {
        let forwarded_address = proxy_protocol::source_address(&mut stream, &self.options.balancers).await?;
        let Some((socket, startup)) = self.enter(stream).await? else { return Ok(None) };
        let end_point = self.tls.as_ref().and_then(|tls| tls.end_point.clone());
        let is_physical = startup.replication() == start::Replication::Physical;
        let origin = Origin { is_physical, ..Origin::of(socket.stream(), forwarded_address, end_point) };
        Ok(Some((socket, startup, origin)))
    }

    /// Negotiates TLS and reads the startup message. Returns `None` after a cancel request or a disconnect.
    async fn enter(&self, stream: Stream) -> io::Result<Option<(BufferedSocket, Startup)>> {
        let mut socket = self.direct_tls(stream).await?;
        let mut asked = [false; 2];
        loop {
            let there = socket.input.filled();
            let (what, bytes) = match InitialMessage::decode(there) {
                Ok(PacketStatus::NeedMore { at_least }) => {
                    socket.whole = at_least;
                    if poll_fn(|cx| socket.poll_fill(cx)).await? == 0 {
                        return Ok(None);
                    }
                    socket.whole = 0;
                    continue;
                }
                Ok(PacketStatus::Found { what, bytes_consumed }) => (what, bytes_consumed),
                // Some drivers send Terminate before the startup message, and cannot handle a reply.
                Err(StartError::Length) if there.first() == Some(&wire::front::TERMINATE) => return Ok(None),
                Err(e) => return refuse(&mut socket, e.sqlstate(), &e.to_string()).await,
            };
            match what {
                InitialMessage::SslRequest if !asked[0] && !socket.stream().is_tls() => {
                    socket.input.consume(bytes);
                    asked[0] = true;
                    reject_trailing_cleartext(&mut socket, Encryption::Ssl).await?;
                    socket = self.answer_ssl(socket).await?;
                }
                InitialMessage::GssEncRequest if !asked[1] && !socket.stream().is_tls() => {
                    socket.input.consume(bytes);
                    asked[1] = true;
                    reject_trailing_cleartext(&mut socket, Encryption::Gss).await?;
                    socket.write_all(b"N").await?;
                }
                InitialMessage::SslRequest | InitialMessage::GssEncRequest | InitialMessage::DirectTls => {
                    return refuse(&mut socket, "08P01", "invalid length of startup packet").await;
                }
                InitialMessage::Cancel(cancel) => {
                    self.cancel(cancel.pid, cancel.secret).await;
                    poll_fn(|cx| socket.poll_close(cx)).await?;
                    return Ok(None);
                }
                InitialMessage::Startup(startup) => {
                    socket.input.consume(bytes);
                    return Ok(Some((socket, startup)));
                }
            }
        }
    }

    /// Accepts direct TLS (PostgreSQL 17), which is recognized by the first byte and has no SSLRequest.
    async fn direct_tls(&self, stream: Stream) -> io::Result<BufferedSocket> {
        let stream = match stream {
            Stream::Tcp(stream) => stream,
            other => return Ok(BufferedSocket::new(other)),
        };
        let mut first = [0];
        stream.peek(&mut first).await?;
        let Some(tls) = self.tls.as_ref().filter(|_| first[0] == TLS_HANDSHAKE) else {
            return Ok(BufferedSocket::new(Stream::Tcp(stream)));
        };
        let stream = tls.acceptor.accept(stream).await?;
        if stream.get_ref().1.alpn_protocol() != Some(b"postgresql".as_slice()) {
            return Err(io::Error::other("direct TLS without ALPN"));
        }
        Ok(BufferedSocket::new(Stream::Accepted(Box::new(stream))))
    }

    async fn answer_ssl(&self, mut socket: BufferedSocket) -> io::Result<BufferedSocket> {
        // Like PostgreSQL, the proxy offers no TLS on Unix sockets.
        let Some(tls) = self.tls.as_ref().filter(|_| !socket.stream().is_unix()) else {
            socket.write_all(b"N").await?;
            return Ok(socket);
        };
        socket.write_all(b"S").await?;
        match socket.into_stream() {
            Stream::Tcp(stream) => {
                Ok(BufferedSocket::new(Stream::Accepted(Box::new(tls.acceptor.accept(stream).await?))))
            }
            other => Ok(BufferedSocket::new(other)),
        }
    }

    /// Routes a cancel request to its thread, or to a peer proxy. A local request is delivered before this
    /// returns, because clients treat the closing of the socket as confirmation.
    async fn cancel(&self, pid: u32, secret: &[u8]) {
        if !peering::is_own(&self.reactor.frontend, pid) {
            return peering::forward(&self.reactor.frontend, pid, secret);
        }
        // Only a proxy with a `peer_id` accepts forwarded requests.
        let in_a_set = self.reactor.config.peer_id != 0;
        let secret = if in_a_set { cancel_key::read(secret).0 } else { secret };
        let to = usize::from(Owner::of(pid).reactor);
        if to == self.reactor.pooler.index {
            cancel(&self.reactor, pid, secret);
            return;
        }
        let secret = secret.to_vec();
        self.reactor.threads.call_one(to, move |reactor| cancel(reactor, pid, &secret)).await;
    }

    async fn dispatch(
        &self,
        login: &Login<'_>,
        mut socket: BufferedSocket,
        startup: Startup,
        origin: Origin,
    ) {
        if is_console(startup.database()) && startup.user() == readiness::USER {
            let _ = match readiness::obstacle(&self.reactor) {
                Some(why) => refuse::<()>(&mut socket, readiness::CANNOT_CONNECT_NOW, &why).await,
                None => refuse(&mut socket, "28000", "the proxy is ready; this user cannot log in").await,
            };
            return;
        }
        if is_console(startup.database()) {
            return admin::serve(&self.reactor, login, socket, &startup, &origin).await;
        }
        if socket.stream().is_unix() && self.reactor.pooler.global.admin.stop() != ShutdownMode::No {
            let _ = refuse::<()>(&mut socket, "57P03", "the proxy is shutting down").await;
            return;
        }
        if startup.replication() != start::Replication::Off {
            return replication::serve(login, socket, &startup, &origin).await;
        }
        login.admit(socket, startup, origin).await;
    }
}

/// Delivers a cancel request, and returns whether it matched a client of this thread.
fn cancel(reactor: &Reactor, pid: u32, secret: &[u8]) -> bool {
    let client = {
        let clients = reactor.frontend.clients.borrow();
        let listed = clients.get(&pid).filter(|c| bool::from(c.secret.as_slice().ct_eq(secret)));
        listed.map(|listed| listed.control.give(ClientSignal::Cancel)).is_some()
    };
    let found = client || admin::cancel(reactor, pid, secret);
    if found {
        count(&reactor.frontend.counters.cancels);
    }
    found
}

/// Sends a FATAL error and fails the handshake.
async fn refuse<T>(socket: &mut BufferedSocket, code: &'static str, message: &str) -> io::Result<T> {
    socket.write_all(&Diagnostic::fatal(code, message).to_bytes()).await?;
    Err(io::Error::other("refused"))
}

/// Refuses bytes that follow an encryption request, because they were sent in plain text and must not be
/// taken as encrypted. PostgreSQL does so even if it declines the request.
async fn reject_trailing_cleartext(socket: &mut BufferedSocket, request: Encryption) -> io::Result<()> {
    match InitialMessage::reject_trailing_cleartext(request, socket.input.filled()) {
        Ok(()) => Ok(()),
        Err(e) => refuse(socket, e.sqlstate(), &e.to_string()).await,
    }
}

/// The listen backlog: the maximum number of connections waiting to be accepted.
pub const BACKLOG: u32 = 4096;

/// Accepts connections in a loop, by calling the `next` closure, until the task is aborted.
pub(crate) async fn accept(next: impl AsyncFn() -> io::Result<Stream>, acceptor: Acceptor) {
    loop {
        match next().await {
            Ok(stream) => dispatch_to_thread(&acceptor, stream),
            // This usually means that file descriptors have run out. Pause, so that connected clients are
            // still served.
            Err(why) => {
                tracing::warn!(%why, "could not accept connection");
                acceptor.reactor.pooler.global.failures.lock().had_no_room(&why.to_string(), Instant::now());
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Passes a new connection to the thread with the fewest clients.
fn dispatch_to_thread(acceptor: &Acceptor, stream: Stream) {
    let threads = &acceptor.reactor.threads;
    let to = acceptor.reactor.frontend.global.least_loaded_thread();
    if to == acceptor.reactor.pooler.index {
        drop(tokio::task::spawn_local(acceptor.clone().serve(stream)));
        return;
    }
    let Some(stream) = DetachedStream::of(stream) else { return };
    let options = acceptor.options.clone();
    threads.post(to, move |reactor| {
        let acceptor = Acceptor::new(reactor.clone(), options);
        if let Ok(stream) = stream.into_stream() {
            tokio::task::spawn_local(acceptor.serve(stream));
        }
    });
}
