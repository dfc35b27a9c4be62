//! Accepts HTTP and HTTPS connections on one port, with a connection limit and read timeouts.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use peers::metered::{established, limit_handshake};
use peers::{Admission, ConnectionPermit};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower_service::Service;

/// The maximum number of open connections across all API addresses.
pub const CONNECTIONS_MAX: usize = 256;
/// The time allowed for a TLS handshake, for the head of a request, and for its body.
pub const READ_LIMIT: Duration = Duration::from_secs(10);
/// The maximum size of a request line and its headers.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// The pause after a failed `accept`, which mostly means that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The first byte of a TLS handshake; no HTTP method begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Clone)]
pub struct ConnectionInfo {
    pub is_tls: bool,
    pub peer: IpAddr,
    pub slot: Arc<ConnectionPermit>,
}

/// Serves `router` on one address.
pub async fn accept(listener: TcpListener, router: Router, tls: TlsAcceptor, admission: Admission) {
    loop {
        let Ok((socket, peer)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(slot) = admission.admit().await.map(Arc::new) else { continue };
        let connection = ConnectionInfo { is_tls: false, peer: peer.ip().to_canonical(), slot: slot.clone() };
        let served = negotiate(socket, connection, router.clone(), tls.clone());
        tokio::spawn(async move { slot.hold(served).await });
    }
}

async fn negotiate(
    socket: TcpStream,
    connection: ConnectionInfo,
    router: Router,
    tls: TlsAcceptor,
) -> Option<()> {
    let mut first = [0];
    socket.set_nodelay(true).ok()?;
    timeout(READ_LIMIT, socket.peek(&mut first)).await.ok()?.ok()?;
    // The futures are boxed, so that a silent connection uses little memory.
    if first != [TLS_HANDSHAKE] {
        return Box::pin(serve(socket, connection, router)).await;
    }
    let stream = timeout(READ_LIMIT, Box::pin(tls.accept(limit_handshake(socket)))).await.ok()?.ok()?;
    Box::pin(serve(established(stream), ConnectionInfo { is_tls: true, ..connection }, router)).await
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    connection: ConnectionInfo,
    router: Router,
) -> Option<()> {
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(connection.clone());
        router.clone().call(request)
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(READ_LIMIT).max_buf_size(HEAD_BYTES_MAX);
    builder.serve_connection(TokioIo::new(stream), service).await.ok()
}
