//! The sockets that questions come in by.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::answer::reply;
use super::{At, Dns, Zone};

/// Connections at a time, over all addresses; who comes later waits.
const CONNECTIONS_MAX: usize = 64;
/// Longest that one may be silent, or not take its answer.
const SILENCE: Duration = Duration::from_secs(5);
/// Questions on one connection, before somebody else gets its place.
const QUESTIONS_MAX: u32 = 1000;
/// After an error of a socket, which mostly means that the host has no descriptor left.
const AGAIN: Duration = Duration::from_millis(100);
/// A question is one name; whoever sends more wants something else.
const QUESTION_BYTES_MAX: usize = 4096;

/// Why nobody can ask.
#[derive(Debug, thiserror::Error)]
#[error(
    "TAN0830: could not listen for DNS queries on {at}: {why}. Change dns.listen, or stop the process \
     that uses the address; a port below 1024 requires CAP_NET_BIND_SERVICE"
)]
pub struct BindError {
    /// Where.
    pub at: SocketAddr,
    /// What the system said.
    pub why: io::Error,
}

/// Bound, and not answered yet.
#[derive(Debug)]
pub struct DnsSockets(Vec<(UdpSocket, TcpListener)>);

impl DnsSockets {
    /// # Errors
    /// The first address that can't be had.
    pub async fn bind(dns: &Dns) -> Result<Self, BindError> {
        let mut all = Vec::new();
        for At(at) in &dns.listen {
            let unbound = |why| BindError { at: *at, why };
            let udp = UdpSocket::bind(at).await.map_err(unbound)?;
            all.push((udp, TcpListener::bind(at).await.map_err(unbound)?));
        }
        Ok(Self(all))
    }
}

struct DnsState {
    zone: watch::Receiver<Zone>,
    turn: AtomicUsize,
    places: Arc<Semaphore>,
}

impl DnsState {
    fn reply(&self, asked: &[u8], over_udp: bool) -> Option<Vec<u8>> {
        reply(&self.zone.borrow(), asked, over_udp, self.turn.fetch_add(1, Ordering::Relaxed))
    }
}

/// Answers until what is returned is dropped.
pub(super) fn answer_all(sockets: DnsSockets, zone: watch::Receiver<Zone>) -> JoinSet<()> {
    let state =
        DnsState { zone, turn: AtomicUsize::new(0), places: Arc::new(Semaphore::new(CONNECTIONS_MAX)) };
    let state = Arc::new(state);
    let mut tasks = JoinSet::new();
    for (udp, tcp) in sockets.0 {
        tasks.spawn(datagrams(udp, state.clone()));
        tasks.spawn(connections(tcp, state.clone()));
    }
    tasks
}

async fn datagrams(socket: UdpSocket, state: Arc<DnsState>) {
    let mut asked = vec![0; QUESTION_BYTES_MAX];
    loop {
        match socket.recv_from(&mut asked).await {
            Ok((length, from)) => {
                if let Some(answer) = state.reply(&asked[..length], true) {
                    // Who gets none asks again.
                    let _ = socket.send_to(&answer, from).await;
                }
            }
            // Mostly word that an earlier answer found nobody.
            Err(why) if why.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(_) => sleep(AGAIN).await,
        }
    }
}

async fn connections(listener: TcpListener, state: Arc<DnsState>) {
    let mut talks = JoinSet::new();
    loop {
        while talks.try_join_next().is_some() {}
        // Never closed, so always an error that passes.
        let Ok(place) = state.places.clone().acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            sleep(AGAIN).await;
            continue;
        };
        let state = state.clone();
        talks.spawn(async move {
            let _ = talk(stream, &state).await;
            drop(place);
        });
    }
}

/// Questions and answers, each after its length (RFC 1035, 4.2.2).
async fn talk(mut stream: TcpStream, state: &DnsState) -> io::Result<()> {
    for _ in 0..QUESTIONS_MAX {
        let length = usize::from(timeout(SILENCE, stream.read_u16()).await??);
        if length > QUESTION_BYTES_MAX {
            return Ok(());
        }
        let mut asked = vec![0; length];
        timeout(SILENCE, stream.read_exact(&mut asked)).await??;
        let Some(answer) = state.reply(&asked, false) else { return Ok(()) };
        let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
        let whole = [length.to_be_bytes().as_slice(), &answer].concat();
        timeout(SILENCE, stream.write_all(&whole)).await??;
    }
    Ok(())
}
