//! Limits what an unknown client can send during a TLS handshake.
//!
//! rustls buffers up to 64 kB of an unfinished handshake message, which adds up when every connection of a
//! listener holds one.

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, Join, ReadHalf, Take, WriteHalf};
use tokio_rustls::server::TlsStream;

/// A client's part of a handshake is a few kB. rustls may read the first 16 kB record of data with it, and 4 kB
/// beyond that, and would take reaching the limit there for the end of the stream.
const HANDSHAKE_BYTES_MAX: u64 = 32 << 10;

/// A socket whose input ends at a limit.
pub type Metered<S> = Join<Take<ReadHalf<S>>, WriteHalf<S>>;

/// Prepares an accepted socket for the handshake, which fails if the client sends too much.
pub fn limit_handshake<S: AsyncRead + AsyncWrite>(socket: S) -> Metered<S> {
    let (reader, writer) = tokio::io::split(socket);
    tokio::io::join(reader.take(HANDSHAKE_BYTES_MAX), writer)
}

/// Lifts the limit once the handshake is complete.
pub fn established<S: AsyncRead + AsyncWrite>(mut stream: TlsStream<Metered<S>>) -> TlsStream<Metered<S>> {
    stream.get_mut().0.reader_mut().set_limit(u64::MAX);
    stream
}
