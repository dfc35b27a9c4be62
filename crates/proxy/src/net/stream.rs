//! A connection to a client or a server: plain TCP, TLS or a Unix socket.

use std::io::{self, IoSlice, Read};
use std::net::{self, SocketAddr};
use std::os::unix;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::pki_types::CertificateDer;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::{client, server};

use super::{certificate, liveness};

/// The longest path of a unix socket (`sun_path` without its final zero).
pub const SOCKET_PATH_BYTES_MAX: usize = 107;

pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    /// TLS with the proxy as the server.
    Accepted(Box<server::TlsStream<TcpStream>>),
    /// TLS with the proxy as the client.
    Connected(Box<client::TlsStream<TcpStream>>),
}

/// Connects to `host:port`, or to a Unix socket given as `/directory:port`.
pub async fn dial(address: &str) -> io::Result<Stream> {
    if let Some(path) = unix_path(address) {
        return Ok(Stream::Unix(UnixStream::connect(path).await?));
    }
    let socket = TcpStream::connect(address).await?;
    tune(&socket)?;
    Ok(Stream::Tcp(socket))
}

/// Like `dial`, but uses the member's last known address while DNS is down.
pub async fn dial_member(address: &str) -> io::Result<Stream> {
    if unix_path(address).is_some() {
        return dial(address).await;
    }
    let socket = peers::dns::connect(address).await?;
    tune(&socket)?;
    Ok(Stream::Tcp(socket))
}

/// Disables Nagle's algorithm. On loopback it also selects the cheapest congestion control, because BBR costs
/// a busy proxy about 1.5% of its CPU time.
pub fn tune(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    if socket.peer_addr()?.ip().is_loopback() {
        let _ = SockRef::from(socket).set_tcp_congestion(b"reno");
    }
    Ok(())
}

/// The path of PostgreSQL's socket for `/directory:port`.
#[must_use]
pub fn unix_path(address: &str) -> Option<PathBuf> {
    let (directory, port) = address.rsplit_once(':').filter(|_| address.starts_with('/'))?;
    Some(Path::new(directory).join(format!(".s.PGSQL.{port}")))
}

/// Checks that an address has the form `host:port` or `/directory:port`.
pub fn check_address(address: &str) -> Result<(), &'static str> {
    if !address.starts_with('/') {
        return host_config::check_address(address);
    }
    let path = unix_path(address)
        .ok_or("a socket directory must be followed by a port, as in /run/postgresql:5432")?;
    if path.as_os_str().len() > SOCKET_PATH_BYTES_MAX {
        return Err("the socket path is too long");
    }
    let port = address.rsplit_once(':').map_or("", |(_, port)| port);
    port.parse::<u16>().map(drop).map_err(|_| "the port must be a number from 0 to 65535")
}

/// A socket that is registered with no runtime, and so can move between threads.
pub enum DetachedStream {
    Tcp(net::TcpStream),
    Unix(unix::net::UnixStream),
}

impl DetachedStream {
    /// Deregisters a socket from this thread's runtime; `None` for a TLS stream or on an error.
    #[must_use]
    pub fn of(stream: Stream) -> Option<Self> {
        match stream {
            Stream::Tcp(s) => s.into_std().ok().map(Self::Tcp),
            Stream::Unix(s) => s.into_std().ok().map(Self::Unix),
            Stream::Accepted(_) | Stream::Connected(_) => None,
        }
    }

    /// Registers the socket with this thread's runtime.
    pub fn into_stream(self) -> io::Result<Stream> {
        match self {
            Self::Tcp(s) => TcpStream::from_std(s).map(Stream::Tcp),
            Self::Unix(s) => UnixStream::from_std(s).map(Stream::Unix),
        }
    }
}

impl Stream {
    #[must_use]
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Accepted(_) | Self::Connected(_))
    }

    #[must_use]
    pub fn is_unix(&self) -> bool {
        matches!(self, Self::Unix(_))
    }

    /// The common name in the client's verified certificate.
    #[must_use]
    pub fn client_name(&self) -> Option<String> {
        self.client_certificates().first().and_then(certificate::common_name)
    }

    /// The client's certificate, followed by the intermediate ones that it sent.
    #[must_use]
    pub fn client_certificates(&self) -> &[CertificateDer<'static>] {
        let Self::Accepted(tls) = self else { return &[] };
        tls.get_ref().1.peer_certificates().unwrap_or_default()
    }

    /// The user as which a client's process runs; unix sockets only.
    #[must_use]
    pub fn client_uid(&self) -> Option<u32> {
        match self {
            Self::Unix(s) => s.peer_cred().ok().map(|who| who.uid()),
            Self::Tcp(_) | Self::Accepted(_) | Self::Connected(_) => None,
        }
    }

    /// Whether the other end is on this host.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.tcp().is_none_or(|s| s.peer_addr().is_ok_and(|a| a.ip().is_loopback()))
    }

    /// Whether the other host has stopped acknowledging what is sent to it.
    #[must_use]
    pub fn is_dead(&self, is_suspect: bool) -> bool {
        self.tcp().is_some_and(|socket| liveness::is_dead(socket, is_suspect))
    }

    /// Like `is_dead`, with the patience that clients get.
    #[must_use]
    pub fn is_client_dead(&self) -> bool {
        self.tcp().is_some_and(liveness::is_client_dead)
    }

    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(s) => Some(s),
            Self::Unix(_) => None,
            Self::Accepted(s) => Some(s.get_ref().0),
            Self::Connected(s) => Some(s.get_ref().0),
        }
    }

    /// The remote and local addresses; `None` for Unix sockets.
    #[must_use]
    pub fn addresses(&self) -> (Option<SocketAddr>, Option<SocketAddr>) {
        let Some(tcp) = self.tcp() else { return (None, None) };
        (tcp.peer_addr().ok(), tcp.local_addr().ok())
    }

    /// The TLS version and cipher, such as `TLSv1_3/TLS13_AES_256_GCM_SHA384`; empty without TLS.
    #[must_use]
    pub fn tls_description(&self) -> String {
        let tls: &rustls::CommonState = match self {
            Self::Tcp(_) | Self::Unix(_) => return String::new(),
            Self::Accepted(s) => s.get_ref().1,
            Self::Connected(s) => s.get_ref().1,
        };
        let version = tls.protocol_version().map(|v| format!("{v:?}")).unwrap_or_default();
        let cipher = tls.negotiated_cipher_suite().map(|c| format!("{:?}", c.suite())).unwrap_or_default();
        format!("{version}/{cipher}")
    }

    /// Whether tokio has seen no read readiness. Always false for TLS, which may have buffered data.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        match self {
            Self::Tcp(s) => s.try_io(Interest::READABLE, || Ok(())).is_err(),
            Self::Unix(s) => s.try_io(Interest::READABLE, || Ok(())).is_err(),
            Self::Accepted(_) | Self::Connected(_) => false,
        }
    }

    /// Polls for read readiness. A TLS stream is always ready, because it may have buffered data.
    #[inline]
    pub fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(s) => s.poll_read_ready(cx),
            Self::Unix(s) => s.poll_read_ready(cx),
            Self::Accepted(_) | Self::Connected(_) => Poll::Ready(Ok(())),
        }
    }

    /// Reads once after `poll_readable`. `WouldBlock` means that the readiness was spurious and must be
    /// polled again.
    pub fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Tcp(s) => Poll::Ready(read_once(into, |read| {
                s.try_io(Interest::READABLE, || read(&mut &*SockRef::from(&*s)))
            })),
            Self::Unix(s) => Poll::Ready(read_once(into, |read| {
                s.try_io(Interest::READABLE, || read(&mut &*SockRef::from(&*s)))
            })),
            Self::Accepted(s) => poll_tls(s.as_mut(), cx, into),
            Self::Connected(s) => poll_tls(s.as_mut(), cx, into),
        }
    }

    pub fn poll_write(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if let ([slice], Self::Tcp(s)) = (slices, &mut *self) {
            // The socket usually has room, so try without registering a waker.
            return match s.try_write(slice) {
                Err(why) if why.kind() == io::ErrorKind::WouldBlock => Pin::new(s).poll_write(cx, slice),
                wrote => Poll::Ready(wrote),
            };
        }
        match self {
            Self::Tcp(s) => Pin::new(s).poll_write_vectored(cx, slices),
            Self::Unix(s) => Pin::new(s).poll_write_vectored(cx, slices),
            Self::Accepted(s) => Pin::new(s.as_mut()).poll_write_vectored(cx, slices),
            Self::Connected(s) => Pin::new(s.as_mut()).poll_write_vectored(cx, slices),
        }
    }

    /// Flushes the output that TLS has buffered.
    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(_) | Self::Unix(_) => Poll::Ready(Ok(())),
            Self::Accepted(s) => Pin::new(s.as_mut()).poll_flush(cx),
            Self::Connected(s) => Pin::new(s.as_mut()).poll_flush(cx),
        }
    }

    /// Shuts down the sending side. TLS sends `close_notify`, without which the peer suspects truncation.
    pub fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Tcp(s) => Pin::new(s).poll_shutdown(cx),
            Self::Unix(s) => Pin::new(s).poll_shutdown(cx),
            Self::Accepted(s) => Pin::new(s.as_mut()).poll_shutdown(cx),
            Self::Connected(s) => Pin::new(s.as_mut()).poll_shutdown(cx),
        }
    }
}

/// Reads once. A short read has drained the socket, so tokio's readiness is cleared to save a second system
/// call. epoll reports any later data.
fn read_once(
    into: &mut [u8],
    poll: impl FnOnce(&mut dyn FnMut(&mut dyn Read) -> io::Result<usize>) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut short = None;
    let polled = poll(&mut |socket| {
        let n = socket.read(into)?;
        if n == 0 || n == into.len() {
            return Ok(n);
        }
        short = Some(n);
        Err(io::ErrorKind::WouldBlock.into())
    });
    short.map_or(polled, Ok)
}

fn poll_tls(
    tls: &mut (impl AsyncRead + Unpin),
    cx: &mut Context<'_>,
    into: &mut [u8],
) -> Poll<io::Result<usize>> {
    let mut buf = ReadBuf::new(into);
    ready!(Pin::new(tls).poll_read(cx, &mut buf))?;
    Poll::Ready(Ok(buf.filled().len()))
}

/// Host and port of `host:port`.
#[must_use]
pub fn split_address(address: &str) -> (String, u64) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (host.to_string(), port.parse().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_into_host_and_port() {
        assert_eq!(split_address("db:5432"), ("db".to_string(), 5432));
        assert_eq!(split_address("[::1]:6432"), ("::1".to_string(), 6432));
    }

    #[test]
    fn socket_directories_are_valid_addresses() {
        assert_eq!(unix_path("/run/pg:5432"), Some(PathBuf::from("/run/pg/.s.PGSQL.5432")));
        assert_eq!(unix_path("db:5432"), None);
        let long = format!("/{}:5432", "a".repeat(SOCKET_PATH_BYTES_MAX));
        for (address, good) in [
            ("db:5432", true),
            ("/run/pg:5432", true),
            ("/run/pg", false),
            ("/run/pg:x", false),
            ("nowhere", false),
            (long.as_str(), false),
        ] {
            assert_eq!(check_address(address).is_ok(), good, "{address}");
        }
    }
}
