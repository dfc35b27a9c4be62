//! Distinguishes a server or client whose host has vanished from one that is alive but not reading.
//!
//! `TCP_USER_TIMEOUT` is unsuitable: Linux also applies it while a live peer's receive window stays closed
//! (tcp(7)), which would abort a COPY that waits for a lock or a disk. Idle connections therefore rely on
//! keepalives, and a waiting client checks `TCP_INFO` for unacknowledged segments.

use std::io;
use std::mem::offset_of;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::{getsockopt_impl, libc, sockopt_impl};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// The interval between liveness checks while a connection waits for a reply.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A host counts as gone only after it has acknowledged nothing for this long.
const SILENCE_LIMIT: Duration = Duration::from_secs(3);
const CLIENT_SILENCE_LIMIT: Duration = Duration::from_secs(19);
/// The number of consecutive unanswered retransmissions or probes, in addition to `SILENCE_LIMIT`, before a
/// host counts as gone.
const UNANSWERED_MIN: u8 = 3;

/// The start of `struct tcp_info` (linux/tcp.h), which every kernel fills; the rest depends on its version.
type TcpInfoBytes = [u8; 60];

sockopt_impl!(TcpInfo, GetOnly, libc::IPPROTO_TCP, libc::TCP_INFO, TcpInfoBytes);

/// Enables TCP keepalives that close an idle connection after 5 s without a response from its peer.
pub fn keep_alive(socket: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(2))
        .with_interval(Duration::from_secs(1))
        .with_retries(UNANSWERED_MIN.into());
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

/// Enables the keepalives that a Tanist server uses for its clients. They allow for a lossy link.
pub fn keep_client_alive(socket: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(10))
        .with_interval(Duration::from_secs(1))
        .with_retries(9);
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

/// Whether a client's host has ignored data for as long as its keepalives allow. They are not sent while data is in flight.
pub fn is_client_dead(socket: &TcpStream) -> bool {
    let Ok(bytes) = getsockopt(socket, TcpInfo) else { return false };
    let progress = TcpProgress::read(&bytes);
    progress.is_dead(false) && progress.since_ack >= CLIENT_SILENCE_LIMIT
}

/// Whether this host has lost the address of a local socket, as it loses a virtual IP. Sends nothing.
pub fn is_address_gone(mut local: SocketAddr) -> bool {
    local.set_ip(local.ip().to_canonical());
    local.set_port(0);
    // With `ip_nonlocal_bind`, only the second call fails.
    let probe = UdpSocket::bind(local).and_then(|socket| socket.connect(socket.local_addr()?));
    probe.is_err_and(|why| {
        matches!(why.kind(), io::ErrorKind::AddrNotAvailable | io::ErrorKind::NetworkUnreachable)
    })
}

/// Whether the peer's host has stopped acknowledging TCP segments. Set `is_suspect` if there are other signs
/// of failure. One unanswered retransmission is then required instead of three, which can take 15 s with a
/// high round-trip estimate.
pub fn is_dead(socket: &TcpStream, is_suspect: bool) -> bool {
    getsockopt(socket, TcpInfo).is_ok_and(|bytes| TcpProgress::read(&bytes).is_dead(is_suspect))
}

#[derive(Clone, Copy, Debug)]
struct TcpProgress {
    /// Retransmission timeouts since new data was last acknowledged. Linux does not count them while the
    /// peer's window is closed (`tcp_retransmit_timer`).
    retransmits: u8,
    /// The current retransmission timeout. It doubles with each retransmission, so it approximates the total
    /// time spent retransmitting.
    rto: Duration,
    /// Window and keepalive probes since the last acknowledgement.
    probes: u8,
    since_ack: Duration,
}

impl TcpProgress {
    fn read(bytes: &TcpInfoBytes) -> Self {
        let number = |at: usize| u64::from(u32::from_ne_bytes(std::array::from_fn(|i| bytes[at + i])));
        Self {
            retransmits: bytes[offset_of!(libc::tcp_info, tcpi_retransmits)],
            rto: Duration::from_micros(number(offset_of!(libc::tcp_info, tcpi_rto))),
            probes: bytes[offset_of!(libc::tcp_info, tcpi_probes)],
            since_ack: Duration::from_millis(number(offset_of!(libc::tcp_info, tcpi_last_ack_recv))),
        }
    }

    fn is_dead(self, is_suspect: bool) -> bool {
        let retransmits_min = if is_suspect { 1 } else { UNANSWERED_MIN };
        // Ignore `since_ack` here: on a link that is cut one way, the peer's own retransmissions reset it.
        let data_ignored = self.retransmits >= retransmits_min && self.rto >= SILENCE_LIMIT;
        let probes_ignored = self.probes >= UNANSWERED_MIN && self.since_ack >= SILENCE_LIMIT;
        data_ignored || probes_ignored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_the_host_lacks_is_gone() {
        let all = ["127.0.0.1:6432", "127.0.0.9:6432", "[::ffff:127.0.0.1]:6432", "192.0.2.77:6432"];
        assert_eq!(all.map(|address| is_address_gone(address.parse().unwrap())), [false, false, false, true]);
    }

    #[test]
    fn host_is_dead_only_after_unanswered_retransmissions_or_probes() {
        let cases = [
            ("retransmissions are ignored", (4, 3264, 0, 3300), true),
            ("the same, while the peer's segments still arrive", (4, 3264, 0, 10), true),
            ("window probes are ignored", (0, 204, 3, 20_000), true),
            ("a short outage", (3, 1632, 0, 2000), false),
            ("a closed window, probed ever more rarely", (0, 204, 0, 100_000), false),
            ("one lost window probe", (0, 204, 1, 100_000), false),
            ("a window that closed on data in flight", (0, 60_000, 0, 50_000), false),
        ];
        for (case, (retransmits, rto_ms, probes, ack_ms), dead) in cases {
            let [rto, since_ack] = [rto_ms, ack_ms].map(Duration::from_millis);
            assert_eq!(TcpProgress { retransmits, rto, probes, since_ack }.is_dead(false), dead, "{case}");
        }
        let slow = TcpProgress { retransmits: 1, rto: SILENCE_LIMIT, probes: 0, since_ack: SILENCE_LIMIT };
        assert!(slow.is_dead(true) && !slow.is_dead(false));
    }
}
