//! Requests for WAL and database files. They have a connection of their own, so that they delay no heartbeat.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use cluster::NodeId;
use tokio::time::timeout;

use crate::dial::{TlsStream, connect};
use crate::error::{PeersError, unreachable_at};
use crate::frame::{self, Frame, FrameKind};
use crate::identity::Identity;

/// The most requests that await their answers. They fit into the sockets' buffers, so sending never waits for the peer.
const WINDOW: usize = 128;
const CONNECT_LIMIT: Duration = Duration::from_secs(5);

/// A connection to one member, on which requests are sent without waiting for earlier answers.
pub struct BulkConnection {
    identity: Identity,
    node: NodeId,
    address: String,
    /// The connection, and how many of the `unanswered` requests were sent on it.
    stream: Option<(TlsStream, usize)>,
    unanswered: VecDeque<Bytes>,
}

impl BulkConnection {
    #[must_use]
    pub fn new(identity: &Identity, node: &NodeId, address: &str) -> Self {
        Self {
            identity: identity.clone(),
            node: node.clone(),
            address: address.to_string(),
            stream: None,
            unanswered: VecDeque::new(),
        }
    }

    /// Whether another request may be queued.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.unanswered.len() < WINDOW
    }

    pub fn queue(&mut self, request: Bytes) {
        self.unanswered.push_back(request);
    }

    /// Sends the queued requests, and returns the answer to the oldest. After a failure, the next call connects again
    /// and repeats them.
    pub async fn next_answer(&mut self, limit: Duration) -> Result<Bytes, PeersError> {
        let answered = timeout(limit, self.exchange()).await;
        answered.map_err(|_| PeersError::Timeout(self.address.clone()))?
    }

    async fn exchange(&mut self) -> Result<Bytes, PeersError> {
        let (mut stream, sent) = match self.stream.take() {
            Some(open) => open,
            None => (self.connect().await?, 0),
        };
        for body in self.unanswered.iter().skip(sent) {
            let request = Frame { kind: FrameKind::Wal, body: body.clone() };
            frame::write(&mut stream, &request).await.map_err(|why| unreachable_at(&self.address, why))?;
        }
        let answer = frame::read(&mut stream).await?;
        let answer = answer.ok_or_else(|| unreachable_at(&self.address, "connection closed"))?;
        self.unanswered.pop_front();
        self.stream = Some((stream, self.unanswered.len()));
        Ok(answer.body)
    }

    async fn connect(&self) -> Result<TlsStream, PeersError> {
        let connected = timeout(CONNECT_LIMIT, connect(&self.identity, &self.address)).await;
        match connected.map_err(|_| PeersError::Timeout(self.address.clone()))?? {
            (stream, who) if who == self.node => Ok(stream),
            (_, who) => Err(unreachable_at(&self.address, format!("it is the address of {who}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::certs::CertificateAuthority;

    #[tokio::test]
    async fn a_window_of_requests_takes_one_round_trip_and_is_repeated_after_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let node = NodeId::new("n1").unwrap();
        let ca = CertificateAuthority::create("shop").unwrap();
        ca.save(dir.path()).unwrap();
        ca.issue(&node, &[]).unwrap().save(dir.path()).unwrap();
        let [ca, cert, key] = ["ca.crt", "node.crt", "node.key"].map(|name| dir.path().join(name));
        let identity = Identity::load(&ca, &cert, &key).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut connection =
            BulkConnection::new(&identity, &node, &listener.local_addr().unwrap().to_string());
        // The peer echoes nothing until it has all requests, and hangs up after its first three answers.
        tokio::spawn(async move {
            for (expected, answered) in [(WINDOW, 3), (WINDOW - 3, WINDOW - 3)] {
                let (socket, _) = listener.accept().await.unwrap();
                let mut stream = TlsAcceptor::from(identity.server.clone()).accept(socket).await.unwrap();
                let mut requests = Vec::new();
                while requests.len() < expected {
                    requests.push(frame::read(&mut stream).await.unwrap().unwrap());
                }
                for request in &requests[..answered] {
                    frame::write(&mut stream, request).await.unwrap();
                }
            }
        });
        (0..WINDOW).for_each(|number| connection.queue(number.to_string().into()));
        let limit = Duration::from_secs(60);
        for number in 0..WINDOW {
            if number == 3 {
                connection.next_answer(limit).await.unwrap_err();
            }
            assert_eq!(connection.next_answer(limit).await.unwrap(), number.to_string());
        }
    }
}
