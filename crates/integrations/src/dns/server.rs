//! The UDP and TCP listeners of the DNS server.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::answer::{awaits_election, reply};
use super::udp::ReplySocket;
use super::{At, Dns, Zone};

/// The limit on concurrent TCP connections, over all addresses. Further clients wait.
const CONNECTIONS_MAX: usize = 64;
/// The timeout of each read and write on a TCP connection.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection is closed after this many queries, to free its slot.
const QUESTIONS_MAX: u32 = 1000;
/// The delay after a socket error, which usually means a lack of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A legitimate query contains one name and is much smaller than this.
const QUESTION_BYTES_MAX: usize = 4096;

/// How long a query waits for the next primary, because Java remembers a failed lookup for 10 s. Resolvers wait
/// for at least a second.
const ELECTION_WAIT: Duration = Duration::from_millis(900);
/// Further queries are answered at once.
const WAITING_MAX: usize = 1024;

#[derive(Debug, thiserror::Error)]
#[error(
    "TAN0830: could not listen for DNS queries on {at}: {why}. Change dns.listen, or stop the process \
     that uses the address; a port below 1024 requires CAP_NET_BIND_SERVICE"
)]
pub struct BindError {
    pub at: SocketAddr,
    pub why: io::Error,
}

/// Sockets that are bound but not yet served.
#[derive(Debug)]
pub struct DnsSockets(Vec<(ReplySocket, TcpListener)>);

impl DnsSockets {
    pub async fn bind(dns: &Dns) -> Result<Self, BindError> {
        let mut all = Vec::new();
        for At(at) in &dns.listen {
            let unbound = |why| BindError { at: *at, why };
            let udp = ReplySocket::bind(*at).await.map_err(unbound)?;
            all.push((udp, TcpListener::bind(at).await.map_err(unbound)?));
        }
        Ok(Self(all))
    }
}

struct DnsState {
    zone: watch::Receiver<Zone>,
    slots: Arc<Semaphore>,
}

impl DnsState {
    fn reply(&self, request: &[u8], over_udp: bool) -> Option<Vec<u8>> {
        // With a counter, clients that ask in turns would each get the same order every time.
        let turn = getrandom::u32().unwrap_or_default() as usize;
        reply(&self.zone.borrow(), request, over_udp, turn)
    }

    async fn wait_for_election(&self, request: &[u8]) {
        let mut zone = self.zone.clone();
        let _ = timeout(ELECTION_WAIT, zone.wait_for(|zone| !awaits_election(zone, request))).await;
    }
}

/// Serves the sockets until the returned tasks are dropped.
pub(super) fn answer_all(sockets: DnsSockets, zone: watch::Receiver<Zone>) -> JoinSet<()> {
    let state = DnsState { zone, slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)) };
    let state = Arc::new(state);
    let mut tasks = JoinSet::new();
    for (udp, tcp) in sockets.0 {
        tasks.spawn(datagrams(Arc::new(udp), state.clone()));
        tasks.spawn(connections(tcp, state.clone()));
    }
    tasks
}

async fn datagrams(socket: Arc<ReplySocket>, state: Arc<DnsState>) {
    let mut buffer = vec![0; QUESTION_BYTES_MAX];
    let mut waiting = JoinSet::new();
    loop {
        match socket.receive(&mut buffer).await {
            Ok((length, path)) => {
                while waiting.try_join_next().is_some() {}
                let (socket, state, request) = (socket.clone(), state.clone(), buffer[..length].to_vec());
                let waits = waiting.len() < WAITING_MAX && awaits_election(&state.zone.borrow(), &request);
                let answer = async move {
                    if waits {
                        state.wait_for_election(&request).await;
                    }
                    if let Some(answer) = state.reply(&request, true) {
                        // A send error is ignored, because the client retries.
                        let _ = socket.reply(&answer, &path);
                    }
                };
                if waits {
                    waiting.spawn(answer);
                } else {
                    answer.await;
                }
            }
            // This usually reports that an earlier response could not be delivered.
            Err(why) if why.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

async fn connections(listener: TcpListener, state: Arc<DnsState>) {
    let mut talks = JoinSet::new();
    loop {
        while talks.try_join_next().is_some() {}
        let Ok(place) = state.slots.clone().acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let state = state.clone();
        talks.spawn(async move {
            let _ = serve_connection(stream, &state).await;
            drop(place);
        });
    }
}

/// Serves one TCP connection, on which each message has a length prefix (RFC 1035, 4.2.2).
async fn serve_connection(mut stream: TcpStream, state: &DnsState) -> io::Result<()> {
    for _ in 0..QUESTIONS_MAX {
        let length = usize::from(timeout(IO_TIMEOUT, stream.read_u16()).await??);
        if length > QUESTION_BYTES_MAX {
            return Ok(());
        }
        let mut request = vec![0; length];
        timeout(IO_TIMEOUT, stream.read_exact(&mut request)).await??;
        state.wait_for_election(&request).await;
        let Some(answer) = state.reply(&request, false) else { return Ok(()) };
        let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
        let whole = [length.to_be_bytes().as_slice(), &answer].concat();
        timeout(IO_TIMEOUT, stream.write_all(&whole)).await??;
    }
    Ok(())
}
