//! Tells a health check whether this proxy can serve clients.
//!
//! A proxy stays ready during a failover, because it holds its clients and no other proxy could do better.
//!
//! The check is served over HTTP and on the client ports. There it is a connection request for a reserved user of
//! the console, which is always refused. As for `pg_isready`, only `cannot_connect_now` means "not ready".

use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use peers::subscription::check_certificates;
use peers::{Identity, PeersError, Principal};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::start::{Version, request};

use crate::config::CONSOLE_NAMES;
use crate::reactor::Reactor;

pub(crate) const USER: &[u8] = b"tanist_readiness";
pub(crate) const CANNOT_CONNECT_NOW: &str = "57P03";
const REPLY_BYTES_MAX: u64 = 1024;
/// The intervals between certificate checks with and without a sign of trouble. Each costs an agent a handshake.
const CHECK_INTERVAL: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(30));
const REJECTED: &str = "TAN0638: the proxy's certificate has expired or is from a CA that the cluster no longer \
                        uses. A declared proxy renews it; for another, run 'tanist certs proxy'";

static IS_REJECTED: AtomicBool = AtomicBool::new(false);

/// Asks the proxy at a client port why it is not ready; `None` if it is. A proxy of an earlier release, and one
/// that expects a PROXY header, count as ready.
pub async fn ask(address: &str) -> io::Result<Option<String>> {
    let mut message = Vec::new();
    let pairs = [(b"user".as_slice(), USER), (b"database".as_slice(), CONSOLE_NAMES[0].as_bytes())];
    request::startup(Version::V3_0, pairs, &mut message).expect("the parameters are constant");
    let mut socket = TcpStream::connect(address).await?;
    socket.write_all(&message).await?;
    if !matches!(socket.read_u8().await, Ok(b'E')) {
        return Ok(None);
    }
    let (length, mut reply) = (u64::from(socket.read_u32().await?), Vec::new());
    socket.take(length.saturating_sub(4).min(REPLY_BYTES_MAX)).read_to_end(&mut reply).await?;
    let reply = String::from_utf8_lossy(&reply);
    let field = |tag: char| reply.split('\0').find_map(|field| field.strip_prefix(tag));
    Ok(field('M').filter(|_| field('C') == Some(CANNOT_CONNECT_NOW)).map(String::from))
}

/// Why this proxy is not ready; `None` if it is.
pub(crate) fn obstacle(reactor: &Reactor) -> Option<String> {
    let merged = reactor.merged()?;
    if IS_REJECTED.load(Ordering::Relaxed) {
        return Some(REJECTED.into());
    }
    let why =
        reactor.frontend.cut_off.get().or(merged.cluster.is_empty().then_some("no agent has responded yet"));
    why.map(|why| format!("TAN0845: this proxy is cut off: {why}"))
}

/// Checks regularly that the cluster accepts the certificate of a standalone proxy. A member's agent looks after
/// its own.
pub(crate) async fn watch_certificate(identity: Identity, reactor: Rc<Reactor>) {
    let mut checked = Instant::now();
    while matches!(identity.bearer(), Principal::Proxy(_)) {
        tokio::time::sleep(CHECK_INTERVAL.0).await;
        let has_trouble = obstacle(&reactor).is_some() || reactor.pooler.primary_outage().is_some();
        if !has_trouble && checked.elapsed() < CHECK_INTERVAL.1 {
            continue;
        }
        checked = Instant::now();
        let Some(is_rejected) = is_rejected(&identity, agents(&reactor)).await else { continue };
        match (IS_REJECTED.swap(is_rejected, Ordering::Relaxed), is_rejected) {
            (false, true) => tracing::error!("{REJECTED}"),
            (true, false) => tracing::info!("the cluster accepts the proxy's certificate again"),
            (false, false) | (true, true) => {}
        }
    }
}

/// The agents to ask. The primary's comes first, because a member that missed a rotation gives the wrong answer.
fn agents(reactor: &Reactor) -> Vec<String> {
    let of_primary = reactor.merged().and_then(|merged| {
        let name = &merged.leader.as_ref()?.name;
        let member = merged.members.iter().find(|member| member.name == *name && !member.agent.is_empty())?;
        Some(member.agent.clone())
    });
    of_primary
        .into_iter()
        .chain(reactor.subscriber.iter().flat_map(|subscriber| subscriber.agents.all()))
        .collect()
}

/// The verdict of the first agent that responds; `None` if none does.
async fn is_rejected(identity: &Identity, agents: Vec<String>) -> Option<bool> {
    for address in agents {
        match check_certificates(identity, &address).await {
            Ok(()) => return Some(false),
            Err(PeersError::UntrustedCa { .. } | PeersError::Expired { .. }) => return Some(true),
            Err(_) => {}
        }
    }
    None
}
