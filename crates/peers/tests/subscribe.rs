//! Tests subscriptions over real mutual TLS: delivery, keep-alives and the limits on what a proxy may send.

#![allow(clippy::unwrap_used)] // a panic in a test is its report

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cluster::NodeId;
use peers::certs::CertificateAuthority;
use peers::frame::{self, Frame};
use peers::subscribers::{KEEP_ALIVE, SUBSCRIBERS_MAX};
use peers::subscription::SubscriptionUpdate;
use peers::{
    FrameKind, Identity, IncomingMessage, Peers, PeersConfig, PeersError, Principal, Subscribers, subscribe,
};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

struct TestCluster {
    dir: tempfile::TempDir,
    authority: CertificateAuthority,
}

impl TestCluster {
    fn open() -> TestCluster {
        let setup = TestCluster {
            dir: tempfile::tempdir().unwrap(),
            authority: CertificateAuthority::create("shop").unwrap(),
        };
        setup.authority.save(setup.dir.path()).unwrap();
        setup
    }

    fn identity(&self, name: &str, of: Option<&CertificateAuthority>) -> Identity {
        let (dir, authority) = (self.dir.path(), of.unwrap_or(&self.authority));
        let proxy = name.starts_with("proxy");
        let name_of = node(name);
        let issued = if proxy { authority.issue_to_proxy(&name_of) } else { authority.issue(&name_of, &[]) };
        issued.unwrap().save_as(dir, name).unwrap();
        let file = |end: &str| dir.join(format!("{name}.{end}"));
        Identity::load(&dir.join("ca.crt"), &file("crt"), &file("key")).unwrap()
    }

    /// Starts the listener of member n1 on a free port.
    async fn agent(&self) -> (Subscribers, String, mpsc::Receiver<IncomingMessage>) {
        let subscribers = Subscribers::default();
        let (address, incoming) = self.agent_with(&subscribers).await;
        (subscribers, address, incoming)
    }

    async fn agent_with(&self, subscribers: &Subscribers) -> (String, mpsc::Receiver<IncomingMessage>) {
        let config = PeersConfig {
            identity: self.identity("n1", None),
            listen: "127.0.0.1:0".to_string(),
            subscribers: subscribers.clone(),
        };
        let (peers, incoming) = Peers::start(config).await.unwrap();
        (peers.listens_on().to_string(), incoming)
    }
}

#[test]
fn certificate_identifies_a_member_or_a_proxy() {
    let setup = TestCluster::open();
    assert_eq!(*setup.identity("n1", None).bearer(), Principal::Node(node("n1")));
    assert_eq!(*setup.identity("proxy-1", None).bearer(), Principal::Proxy(node("proxy-1")));
    let mode = |path: &Path| {
        use std::os::unix::fs::PermissionsExt;
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    };
    assert_eq!(mode(&setup.dir.path().join("proxy-1.key")), 0o600);
}

fn routes(body: &'static str) -> SubscriptionUpdate {
    SubscriptionUpdate::Routes(Bytes::from(body))
}

#[tokio::test]
async fn lease_goes_only_to_the_subscriber_that_requested_it() {
    let setup = TestCluster::open();
    let (subscribers, mut asks) = Subscribers::open();
    let (address, _incoming) = setup.agent_with(&subscribers).await;
    let (_, mut one, mut asks_one) = subscribe(&setup.identity("proxy-1", None), &address).await.unwrap();
    let (_, mut other, mut asks_other) = subscribe(&setup.identity("proxy-2", None), &address).await.unwrap();
    asks_one.request_lease(Bytes::from("1")).await.unwrap();
    let first = timeout(TIMEOUT, asks.recv()).await.unwrap().unwrap();
    asks_other.request_lease(Bytes::from("2")).await.unwrap();
    let second = timeout(TIMEOUT, asks.recv()).await.unwrap().unwrap();
    assert_ne!(first.from, second.from);
    assert_eq!((&first.body[..], &second.body[..]), (&b"1"[..], &b"2"[..]));
    subscribers.give_lease(second.from, Bytes::from("for two"));
    subscribers.give_lease(first.from, Bytes::from("for one"));
    subscribers.give_lease(first.from.max(second.from) + 1, Bytes::from("for nobody"));
    assert_eq!(one.next().await.unwrap(), SubscriptionUpdate::Lease(Bytes::from("for one")));
    assert_eq!(other.next().await.unwrap(), SubscriptionUpdate::Lease(Bytes::from("for two")));
    // The subscriber gets no lease that the agent has not granted.
    asks_one.request_lease(Bytes::from(vec![0; 65])).await.unwrap();
    assert!(timeout(TIMEOUT, one.next()).await.unwrap().is_err());
}

#[tokio::test]
async fn subscriber_receives_updates_and_keep_alives() {
    let setup = TestCluster::open();
    let (subscribers, address, _incoming) = setup.agent().await;
    subscribers.publish(Bytes::from("first"), true);
    let (who, mut reader, mut writer) = subscribe(&setup.identity("proxy-1", None), &address).await.unwrap();
    assert_eq!(who, node("n1"));
    assert_eq!(reader.next().await.unwrap(), routes("first"));
    subscribers.publish(Bytes::from("second"), true);
    assert_eq!(reader.next().await.unwrap(), routes("second"));
    assert_eq!(reader.next().await.unwrap(), routes("second"), "the keep-alive");
    subscribers.publish(Bytes::from("third"), false);
    assert_eq!(reader.next().await.unwrap(), routes("third"), "with the next keep-alive");
    let mut present = subscribers.present();
    let silent = present.borrow_and_update().values().all(|s| s.drained.is_none());
    assert!(silent && present.borrow().len() == 1);
    writer.drained(Bytes::from("5")).await.unwrap();
    let said = |p: &peers::subscribers::SubscriberMap| p.values().any(|s| s.drained.as_deref() == Some(b"5"));
    timeout(TIMEOUT, present.wait_for(said)).await.unwrap().unwrap();
    subscribers.clear_drained();
    assert!(!said(&present.borrow()));
    drop((reader, writer));
    timeout(TIMEOUT, present.wait_for(|p| p.is_empty())).await.unwrap().unwrap();
}

#[tokio::test]
async fn stalled_agent_stops_sending_routes() {
    let setup = TestCluster::open();
    let (subscribers, address, _incoming) = setup.agent().await;
    subscribers.publish(Bytes::from("only"), true);
    let (_, mut reader, _writer) = subscribe(&setup.identity("proxy-1", None), &address).await.unwrap();
    let silence = async {
        loop {
            if let Err(why) = reader.next().await {
                return why;
            }
        }
    };
    assert!(matches!(timeout(TIMEOUT, silence).await.unwrap(), PeersError::Timeout(_)));
}

/// Sends one frame on a new connection, and returns the response, if any.
async fn exchange_frame(identity: &Identity, address: &str, kind: FrameKind) -> Option<Frame> {
    let socket = TcpStream::connect(address).await.unwrap();
    let (mut stream, _) = identity.secure(socket, address).await.unwrap();
    frame::write(&mut stream, &Frame { kind, body: Bytes::from("word") }).await.unwrap();
    timeout(TIMEOUT, frame::read(&mut stream)).await.unwrap().unwrap()
}

#[tokio::test]
async fn proxy_cannot_send_agent_messages() {
    let setup = TestCluster::open();
    let (subscribers, address, mut incoming) = setup.agent().await;
    subscribers.publish(Bytes::from("picture"), true);
    let proxy = setup.identity("proxy-1", None);
    for kind in [
        FrameKind::Raft,
        FrameKind::Report,
        FrameKind::Request,
        FrameKind::Wal,
        FrameKind::Answer,
        FrameKind::Routes,
        FrameKind::Drained,
    ] {
        assert_eq!(exchange_frame(&proxy, &address, kind).await, None, "{kind:?} was not refused");
    }
    assert!(incoming.try_recv().is_err(), "something of a proxy's got through");
    // Subscribing first does not let a proxy send a report.
    let socket = TcpStream::connect(&address).await.unwrap();
    let (mut stream, _) = proxy.secure(socket, &address).await.unwrap();
    for kind in [FrameKind::Watch, FrameKind::Report] {
        frame::write(&mut stream, &Frame { kind, body: Bytes::new() }).await.unwrap();
    }
    let closed = async { while frame::read(&mut stream).await.unwrap().is_some() {} };
    timeout(TIMEOUT, closed).await.unwrap();
    assert!(incoming.try_recv().is_err(), "a subscriber's report got through");
    // A member may both subscribe and send reports.
    let other = setup.identity("n2", None);
    assert_eq!(exchange_frame(&other, &address, FrameKind::Watch).await.unwrap().body, "picture");
    let socket = TcpStream::connect(&address).await.unwrap();
    let (mut stream, _) = other.secure(socket, &address).await.unwrap();
    frame::write(&mut stream, &Frame { kind: FrameKind::Report, body: Bytes::from("r") }).await.unwrap();
    let heard = timeout(TIMEOUT, incoming.recv()).await.unwrap().unwrap();
    assert_eq!((heard.from, heard.kind), (node("n2"), FrameKind::Report));
}

#[tokio::test]
async fn server_with_a_proxy_certificate_is_rejected() {
    let setup = TestCluster::open();
    let config = PeersConfig {
        identity: setup.identity("proxy-1", None),
        listen: "127.0.0.1:0".to_string(),
        subscribers: Subscribers::default(),
    };
    let (peers, _incoming) = Peers::start(config).await.unwrap();
    let address = peers.listens_on().to_string();
    assert!(subscribe(&setup.identity("n2", None), &address).await.is_err());
}

#[tokio::test]
async fn certificate_of_another_cluster_cannot_subscribe() {
    let setup = TestCluster::open();
    let (subscribers, address, _incoming) = setup.agent().await;
    subscribers.publish(Bytes::from("picture"), true);
    let stranger = setup.identity("proxy-2", Some(&CertificateAuthority::create("other").unwrap()));
    // The refusal arrives after the handshake, from the client's point of view.
    if let Ok((_, mut reader, _)) = subscribe(&stranger, &address).await {
        assert!(reader.next().await.is_err());
    }
    assert!(subscribers.present().borrow().is_empty());
}

#[tokio::test]
async fn subscribers_are_bounded() {
    let setup = TestCluster::open();
    let (subscribers, address, _incoming) = setup.agent().await;
    let proxy = setup.identity("proxy-1", None);
    let mut all = Vec::new();
    for _ in 0..SUBSCRIBERS_MAX {
        let (_, mut reader, writer) = subscribe(&proxy, &address).await.unwrap();
        // An agent stops sending a snapshot after a second, and this loop can take longer.
        subscribers.publish(Bytes::from("picture"), true);
        reader.next().await.unwrap();
        all.push((reader, writer));
    }
    let (_, mut reader, _writer) = subscribe(&proxy, &address).await.unwrap();
    subscribers.publish(Bytes::from("picture"), true);
    let told = reader.next().await;
    assert!(matches!(told, Err(PeersError::Unreachable { .. })), "{told:?}");
    assert!(KEEP_ALIVE * 4 <= peers::subscription::SILENCE);
}
