//! Allocates loopback TCP ports.
//!
//! Playgrounds and the RDS tests use higher ports. All lie below the ephemeral range, where an outgoing
//! connection could take the port of a server that is down.

use std::collections::VecDeque;
use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::atomic::{AtomicUsize, Ordering};

use os::sync::Mutex;

pub const ETCD_PORTS: Range<u16> = 11_400..12_000;
const SERVER_PORTS: Range<u16> = 10_000..11_400;
/// How many of its latest ports a process keeps reserved. Each takes a file descriptor.
const RESERVED_MAX: usize = 200;

/// A free port for a PostgreSQL server or a proxy.
pub fn free_port() -> u16 {
    free_port_in(SERVER_PORTS)
}

/// A free port in `ports`. Each process starts at its own offset, and returns a port again only after it has
/// tried the whole range.
pub fn free_port_in(ports: Range<u16>) -> u16 {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let offset = std::process::id() as usize * 97;
    let next = |_| ports.start + ((offset + NEXT.fetch_add(1, Ordering::Relaxed)) % ports.len()) as u16;
    let free =
        ports.clone().map(next).find(|&port| reserve(port) && TcpListener::bind(("127.0.0.1", port)).is_ok());
    free.unwrap_or_else(|| panic!("no port in {ports:?} is free"))
}

/// Keeps other test processes from choosing `port` while its server is starting or down. Returns false if the
/// port is already reserved. The reservation is an abstract socket, so it ends with the process at the latest.
fn reserve(port: u16) -> bool {
    static RESERVED: Mutex<VecDeque<UnixDatagram>> = Mutex::new(VecDeque::new());
    let name = SocketAddr::from_abstract_name(format!("tanist-test-port-{port}"));
    let Ok(socket) = name.and_then(|name| UnixDatagram::bind_addr(&name)) else { return false };
    let mut reserved = RESERVED.lock();
    reserved.push_front(socket);
    reserved.truncate(RESERVED_MAX);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_port_is_reserved_before_its_server_listens() {
        assert!(!reserve(free_port()));
    }
}
