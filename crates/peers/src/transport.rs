//! An agent's listeners, and its outgoing connections to the other agents.

pub(crate) mod bulk;
pub mod relay;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::NodeId;
use os::sync::Mutex;
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use self::relay::RelayRequest;
use crate::admission::{Admission, ConnectionPermit};
use crate::connection::{PeerConnection, QUEUE_MAX, RECONNECT};
use crate::dial::{CONNECT_LIMIT, TlsStream, connect, exchange, tune};
use crate::enrollment::{JoinQueue, PendingJoin};
use crate::error::{PeersError, handshake_error, unreachable_at};
use crate::frame::{self, Frame, FrameKind};
use crate::identity::expiry::Expiry;
use crate::identity::{Identity, JOIN_TOKEN, Principal, RENEWAL, SHARED_SECRET, principal_of};
use crate::metered::{MeteredStream, established, limit_handshake};
use crate::subscribers::Subscribers;
use crate::throttled_log;

/// The maximum number of open connections for each listener.
const INCOMING_MAX: usize = 256;
const RELAY_QUEUE_MAX: usize = 64;
/// An incoming connection that is silent for this long is closed. Peers send several messages per second, and
/// a receiver cannot otherwise detect a partition.
pub const IDLE_LIMIT: Duration = Duration::from_secs(30);
/// The default timeout for a request.
pub const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// The receiver's timeout for a call. Only `call_within` can wait this long.
const CALL_LIMIT_MAX: Duration = Duration::from_secs(60);

pub struct PeersConfig {
    pub identity: Identity,
    /// A comma-separated list of `host:port`.
    pub listen: String,
    pub subscribers: Subscribers,
}

#[derive(Debug)]
pub struct IncomingMessage {
    /// The sender, according to its certificate.
    pub from: NodeId,
    /// Tells a proxy from a member of the same name.
    pub principal: Principal,
    pub kind: FrameKind,
    pub body: Bytes,
    /// The channel for the response, if the message is a request.
    pub answer: Option<oneshot::Sender<Bytes>>,
}

/// The connections of one agent.
#[derive(Clone)]
pub struct Peers {
    identity: Identity,
    connections: Arc<Mutex<BTreeMap<NodeId, PeerConnection>>>,
    listens_on: SocketAddr,
    joins: Arc<Mutex<Option<mpsc::Receiver<PendingJoin>>>>,
    relays: Arc<Mutex<Option<mpsc::Receiver<RelayRequest>>>>,
}

impl Peers {
    /// Starts the listeners. The receiver yields the incoming messages.
    pub async fn start(config: PeersConfig) -> Result<(Self, mpsc::Receiver<IncomingMessage>), PeersError> {
        let mut listeners = Vec::new();
        for address in config.listen.split(',').map(str::trim) {
            let failed =
                |e: std::io::Error| PeersError::Listen { address: address.to_string(), why: e.to_string() };
            let listener = TcpListener::bind(address).await.map_err(failed)?;
            listeners.push((listener.local_addr().map_err(failed)?, listener));
        }
        // `split` yields at least one item.
        let listens_on = listeners[0].0;
        let (tx, rx) = mpsc::channel(QUEUE_MAX);
        let (join_queue, joins) = JoinQueue::open();
        let (relay_queue, relays) = mpsc::channel(RELAY_QUEUE_MAX);
        let inbound = InboundChannels {
            relay_queue,
            tx,
            subscribers: config.subscribers,
            identity: config.identity.clone(),
            join_queue,
        };
        for (_, listener) in listeners {
            tokio::spawn(accept(listener, inbound.clone()));
        }
        let (joins, relays) = (Arc::new(Mutex::new(Some(joins))), Arc::new(Mutex::new(Some(relays))));
        Ok((Self { identity: config.identity, connections: Arc::default(), listens_on, joins, relays }, rx))
    }

    /// The requests of joining hosts. Only the first call returns them.
    #[must_use]
    pub fn take_join_requests(&self) -> Option<mpsc::Receiver<PendingJoin>> {
        self.joins.lock().take()
    }

    /// The proxies' requests for relayed connections. Only the first call returns them.
    #[must_use]
    pub fn take_relay_requests(&self) -> Option<mpsc::Receiver<RelayRequest>> {
        self.relays.lock().take()
    }

    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The first listener's address, with the actual port if port 0 was configured.
    #[must_use]
    pub fn listens_on(&self) -> SocketAddr {
        self.listens_on
    }

    /// Opens and closes outgoing connections to match `peers`, which maps members to addresses.
    pub fn set_peers(&self, peers: &BTreeMap<NodeId, String>) {
        self.connections.lock().retain(|node, connection| peers.get(node) == Some(&connection.address));
        for (node, address) in peers {
            self.add_peer(node, address);
        }
    }

    /// Connects to `node` at `address`, until `set_peers` decides otherwise.
    pub fn add_peer(&self, node: &NodeId, address: &str) {
        let mut connections = self.connections.lock();
        if !address.is_empty() && connections.get(node).is_none_or(|connection| connection.address != address)
        {
            connections.insert(node.clone(), PeerConnection::open(&self.identity, node, address));
        }
    }

    /// Queues a message, or drops it if the queue is full.
    pub fn send(&self, to: &NodeId, kind: FrameKind, body: Bytes) {
        if let Some(connection) = self.connections.lock().get(to) {
            connection.send(Frame { kind, body });
        }
    }

    /// Holds a message back for the next write to the same peer, which saves both hosts a wake-up. Sends it
    /// immediately if there was no recent write.
    pub fn piggyback(&self, to: &NodeId, kind: FrameKind, body: Bytes) {
        if let Some(connection) = self.connections.lock().get(to) {
            connection.piggyback(Frame { kind, body });
        }
    }

    pub fn send_to_each(&self, kind: FrameKind, mut body_for: impl FnMut(&NodeId) -> Bytes) {
        for (node, connection) in self.connections.lock().iter() {
            connection.send(Frame { kind, body: body_for(node) });
        }
    }

    /// Sends a request on a new connection. Returns the responding member and its response.
    pub async fn ask(&self, address: &str, body: Bytes) -> Result<(NodeId, Bytes), PeersError> {
        ask(&self.identity, FrameKind::Request, address, body, ANSWER_LIMIT).await
    }

    /// Sends a request about the recipient's host to the agent at `address`, on a dedicated connection.
    pub async fn call(&self, address: &str, body: Bytes) -> Result<(NodeId, Bytes), PeersError> {
        self.call_within(address, body, ANSWER_LIMIT).await
    }

    /// Asks for a certificate in a way that the agent at `address` accepts even if this host's has expired.
    pub async fn ask_for_renewal(&self, address: &str, body: Bytes) -> Result<(NodeId, Bytes), PeersError> {
        let mut identity = self.identity.clone();
        Arc::make_mut(&mut identity.client).alpn_protocols = vec![RENEWAL.to_vec()];
        ask(&identity, FrameKind::Renewal, address, body, ANSWER_LIMIT).await
    }

    /// As [`Self::call`], with a `limit` of up to a minute.
    pub async fn call_within(
        &self,
        address: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<(NodeId, Bytes), PeersError> {
        ask(&self.identity, FrameKind::Call, address, body, limit).await
    }
}

/// Requests a password verifier from the agent at `address`. `body` is the user name.
pub async fn ask_verifier(identity: &Identity, address: &str, body: Bytes) -> Result<Bytes, PeersError> {
    ask(identity, FrameKind::Verifier, address, body, ANSWER_LIMIT).await.map(|(_, answer)| answer)
}

/// A connection that stays open between requests for verifiers.
#[derive(Default)]
pub struct VerifierConnection(Option<(String, TlsStream)>);

impl VerifierConnection {
    /// As [`ask_verifier`], but without a time limit.
    pub async fn ask(
        &mut self,
        identity: &Identity,
        address: &str,
        body: Bytes,
    ) -> Result<Bytes, PeersError> {
        let request = Frame { kind: FrameKind::Verifier, body };
        // The agent may have closed an idle connection.
        if let Some((kept, mut stream)) = self.0.take().filter(|(kept, _)| kept == address)
            && let Ok(answer) = exchange(&mut stream, address, &request).await
        {
            self.0 = Some((kept, stream));
            return Ok(answer);
        }
        let (mut stream, _) = connect(identity, address).await?;
        let answer = exchange(&mut stream, address, &request).await?;
        self.0 = Some((address.to_string(), stream));
        Ok(answer)
    }
}

async fn ask(
    identity: &Identity,
    kind: FrameKind,
    address: &str,
    body: Bytes,
    limit: Duration,
) -> Result<(NodeId, Bytes), PeersError> {
    let late = || PeersError::Timeout(address.to_string());
    let asking = async {
        let connected = timeout(ANSWER_LIMIT, connect(identity, address)).await;
        let (mut stream, who) = connected.map_err(|_| late())??;
        Ok((who, exchange(&mut stream, address, &Frame { kind, body }).await?))
    };
    timeout(limit, asking).await.map_err(|_| late())?
}

#[derive(Clone)]
struct InboundChannels {
    tx: mpsc::Sender<IncomingMessage>,
    subscribers: Subscribers,
    identity: Identity,
    join_queue: JoinQueue,
    relay_queue: mpsc::Sender<RelayRequest>,
}

async fn accept(listener: TcpListener, inbound: InboundChannels) {
    let admission = Admission::new(INCOMING_MAX);
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            tokio::time::sleep(RECONNECT.0).await;
            continue;
        };
        let Some(permit) = admission.admit().await else { continue };
        let inbound = inbound.clone();
        tokio::spawn(async move {
            match permit.hold(serve(socket, inbound, &permit)).await.unwrap_or(Ok(())) {
                Ok(()) => {}
                Err(why @ (PeersError::Expired { .. } | PeersError::UntrustedCa { .. })) => {
                    throttled_log::warn_untrusted(&from.ip().to_string(), &why);
                }
                Err(why) => tracing::debug!(%from, %why, "incoming connection closed"),
            }
        });
    }
}

/// Performs the TLS handshake. A joining host is passed to the join queue, and the result is then `None`.
async fn receive(
    socket: TcpStream,
    inbound: &InboundChannels,
) -> std::io::Result<Option<tokio_rustls::server::TlsStream<MeteredStream<TcpStream>>>> {
    let begun = LazyConfigAcceptor::new(Acceptor::default(), limit_handshake(socket)).await?;
    let offers = |protocol| begun.client_hello().alpn().is_some_and(|mut all| all.any(|p| p == protocol));
    if !offers(JOIN_TOKEN) && !offers(SHARED_SECRET) {
        let config =
            if offers(RENEWAL) { &inbound.identity.renewal_server } else { &inbound.identity.server };
        return begun.into_stream(config.clone()).await.map(established).map(Some);
    }
    let stream = established(begun.into_stream(inbound.identity.join_server.clone()).await?);
    let join_queue = inbound.join_queue.clone();
    tokio::spawn(async move {
        if let Err(why) = join_queue.serve(stream).await {
            tracing::debug!(%why, "could not respond to a join request");
        }
    });
    Ok(None)
}

async fn serve(
    socket: TcpStream,
    inbound: InboundChannels,
    permit: &ConnectionPermit,
) -> Result<(), PeersError> {
    use FrameKind::{
        Answer, Call, Drained, Lease, LeaseRequest, Presence, Question, Raft, Relay, Renewal, Report,
        Request, Routes, Verifier, Wal, Watch,
    };
    tune(&socket);
    let peer = socket.peer_addr().map(|a| a.to_string()).unwrap_or_default();
    let accepted = timeout(CONNECT_LIMIT, receive(socket, &inbound)).await;
    let accepted =
        accepted.map_err(|_| PeersError::Timeout(peer.clone()))?.map_err(|e| handshake_error(&peer, e))?;
    let Some(mut stream) = accepted else { return Ok(()) };
    let certificate = stream.get_ref().1.peer_certificates().and_then(|c| c.first());
    let who = certificate
        .and_then(principal_of)
        .ok_or_else(|| unreachable_at(&peer, "the certificate does not identify a Tanist member or proxy"))?;
    let expiry = certificate.and_then(Expiry::of_certificate);
    let may_be_expired = stream.get_ref().1.alpn_protocol() == Some(RENEWAL);
    permit.touch(!may_be_expired);
    let silent = |_| PeersError::Timeout(peer.clone());
    while let Some(frame) = timeout(IDLE_LIMIT, frame::read(&mut stream)).await.map_err(silent)?? {
        let from = match (&who, frame.kind) {
            (Principal::Node(node), Renewal) => node.clone(),
            _ if may_be_expired => {
                return Err(PeersError::BadFrame("this connection only renews a member's certificate"));
            }
            (_, Watch) => return inbound.subscribers.serve(stream, who, expiry).await,
            (_, Relay) => {
                let request = RelayRequest {
                    from: who,
                    user: String::from_utf8_lossy(&frame.body).into_owned(),
                    stream,
                };
                return inbound.relay_queue.try_send(request).map_err(|why| unreachable_at(&peer, why));
            }
            (_, Routes | Drained | LeaseRequest | Lease | Presence | Question | Answer) => {
                return Err(PeersError::BadFrame("unsolicited message"));
            }
            (Principal::Proxy(_), Raft | Report | Request | Wal | Call | Renewal) => {
                return Err(PeersError::BadFrame(
                    "a proxy may only subscribe and request password verifiers",
                ));
            }
            (Principal::Proxy(name) | Principal::Node(name), Verifier) => name.clone(),
            (Principal::Node(node), Raft | Report | Request | Wal | Call) => node.clone(),
        };
        if frame.kind.is_request() {
            answer(&mut stream, &who, frame, &inbound.tx).await?;
            continue;
        }
        let incoming = IncomingMessage {
            from,
            principal: who.clone(),
            kind: frame.kind,
            body: frame.body,
            answer: None,
        };
        if inbound.tx.send(incoming).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

async fn answer(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    who: &Principal,
    frame: Frame,
    tx: &mpsc::Sender<IncomingMessage>,
) -> Result<(), PeersError> {
    let (Principal::Node(from) | Principal::Proxy(from)) = who;
    let (reply, wait) = oneshot::channel();
    let incoming = IncomingMessage {
        from: from.clone(),
        principal: who.clone(),
        kind: frame.kind,
        body: frame.body,
        answer: Some(reply),
    };
    let hung_up = || unreachable_at(from.as_str(), "requests are not being served");
    tx.send(incoming).await.map_err(|_| hung_up())?;
    let limit = if matches!(frame.kind, FrameKind::Call) { CALL_LIMIT_MAX } else { ANSWER_LIMIT };
    let body = timeout(limit, wait).await.map_err(|_| hung_up())?.map_err(|_| hung_up())?;
    frame::write(stream, &Frame { kind: FrameKind::Answer, body })
        .await
        .map_err(|e| unreachable_at(from.as_str(), e))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};

    use super::*;
    use crate::certs::{CertificateAuthority, IssuedCertificate};

    fn expired(ca: &CertificateAuthority, name: &str) -> IssuedCertificate {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([name.to_string()]).unwrap();
        params.not_after = date_time_ymd(2001, 1, 1);
        let issuer =
            Issuer::from_ca_cert_pem(ca.certificate(), KeyPair::from_pem(ca.key()).unwrap()).unwrap();
        IssuedCertificate {
            certificate: params.signed_by(&key, &issuer).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }

    #[tokio::test]
    async fn an_expired_certificate_serves_only_to_renew_a_member_of_this_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::create("shop").unwrap();
        ca.save(dir.path()).unwrap();
        let load = |issued: IssuedCertificate| {
            issued.save(dir.path()).unwrap();
            let [ca, cert, key] = ["ca.crt", "node.crt", "node.key"].map(|name| dir.path().join(name));
            Identity::load(&ca, &cert, &key).unwrap()
        };
        let identity = load(ca.issue(&NodeId::new("n1").unwrap(), &[]).unwrap());
        let config =
            PeersConfig { identity, listen: "127.0.0.1:0".into(), subscribers: Subscribers::default() };
        let (peers, mut incoming) = Peers::start(config).await.unwrap();
        tokio::spawn(async move {
            while let Some(message) = incoming.recv().await {
                message.answer.unwrap().send(Bytes::new()).unwrap();
            }
        });
        let foreign = CertificateAuthority::create("other").unwrap();
        for (issuer, name, protocol, kind, is_answered) in [
            (&ca, "w1.node.tanist", Some(RENEWAL), FrameKind::Renewal, true),
            (&ca, "w1.node.tanist", Some(RENEWAL), FrameKind::Call, false),
            (&ca, "w1.node.tanist", Some(RENEWAL), FrameKind::Verifier, false),
            (&ca, "w1.node.tanist", None, FrameKind::Renewal, false),
            (&ca, "app1.proxy.tanist", Some(RENEWAL), FrameKind::Renewal, false),
            (&foreign, "w1.node.tanist", Some(RENEWAL), FrameKind::Renewal, false),
        ] {
            let mut identity = load(expired(issuer, name));
            Arc::make_mut(&mut identity.client).alpn_protocols.extend(protocol.map(<[u8]>::to_vec));
            let answer =
                ask(&identity, kind, &peers.listens_on().to_string(), Bytes::new(), IDLE_LIMIT).await;
            assert_eq!(answer.is_ok(), is_answered, "{name} {kind:?}: {answer:?}");
        }
    }
}
