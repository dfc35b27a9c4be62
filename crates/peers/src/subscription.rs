//! The proxy's side of a subscription to one agent. The reader and the writer can be used concurrently.

use std::time::Duration;

use bytes::Bytes;
use cluster::NodeId;
use tokio::io::{AsyncReadExt as _, ReadHalf, WriteHalf};
use tokio::time::timeout;

use crate::dial::{CONNECT_LIMIT, TlsStream, USER_TIMEOUT, connect};
use crate::error::{PeersError, handshake_error, unreachable_at};
use crate::frame::{self, Frame, FrameKind};
use crate::identity::Identity;

/// An agent that sends nothing for four keep-alive intervals is considered lost.
pub const SILENCE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionUpdate {
    Routes(Bytes),
    Lease(Bytes),
    /// A request, with the number for [`SubscriptionWriter::answer`].
    Question(u64, Bytes),
}

pub struct SubscriptionReader {
    from: ReadHalf<TlsStream>,
    address: String,
}

pub struct SubscriptionWriter {
    to: WriteHalf<TlsStream>,
    address: String,
}

/// Subscribes to the agent at `address`. Also returns the member that its certificate names.
pub async fn subscribe(
    identity: &Identity,
    address: &str,
) -> Result<(NodeId, SubscriptionReader, SubscriptionWriter), PeersError> {
    let asking = async {
        let (mut stream, who) = connect(identity, address).await?;
        let watch = Frame { kind: FrameKind::Watch, body: Bytes::new() };
        frame::write(&mut stream, &watch).await.map_err(|e| unreachable_at(address, e))?;
        Ok((who, stream))
    };
    let asked = timeout(CONNECT_LIMIT, asking).await;
    let (who, stream) = asked.map_err(|_| PeersError::Timeout(address.to_string()))??;
    let (from, to) = tokio::io::split(stream);
    let reader = SubscriptionReader { from, address: address.to_string() };
    Ok((who, reader, SubscriptionWriter { to, address: address.to_string() }))
}

/// Checks that this host and the agent at `address` still accept each other's certificates. An established
/// subscription does not show that, because it outlasts a CA rotation and the expiry of a certificate.
pub async fn check_certificates(identity: &Identity, address: &str) -> Result<(), PeersError> {
    let connected = timeout(CONNECT_LIMIT, connect(identity, address)).await;
    let (mut stream, _) = connected.map_err(|_| PeersError::Timeout(address.to_string()))??;
    // In TLS 1.3, a client learns that its certificate was rejected only when it reads.
    match timeout(SILENCE, stream.read_u8()).await {
        Ok(Err(why)) if why.kind() == std::io::ErrorKind::InvalidData => Err(handshake_error(address, why)),
        Ok(_) | Err(_) => Ok(()),
    }
}

impl SubscriptionReader {
    /// The next update, or a timeout after `SILENCE`. After an error or a canceled call, the connection is
    /// unusable.
    pub async fn next(&mut self) -> Result<SubscriptionUpdate, PeersError> {
        let read = timeout(SILENCE, frame::read(&mut self.from)).await;
        let read = read.map_err(|_| PeersError::Timeout(self.address.clone()))??;
        let frame = read.ok_or_else(|| unreachable_at(&self.address, "connection closed"))?;
        match frame.kind {
            FrameKind::Routes => Ok(SubscriptionUpdate::Routes(frame.body)),
            FrameKind::Lease => Ok(SubscriptionUpdate::Lease(frame.body)),
            FrameKind::Question => {
                frame.split_number().map(|(number, body)| SubscriptionUpdate::Question(number, body))
            }
            _ => Err(PeersError::BadFrame("unexpected message type on a subscription")),
        }
    }
}

impl SubscriptionWriter {
    /// Reports that the proxy's transactions have finished.
    pub async fn drained(&mut self, body: Bytes) -> Result<(), PeersError> {
        self.send_frame(Frame { kind: FrameKind::Drained, body }).await
    }

    /// Reports the state of the proxy's clients.
    pub async fn presence(&mut self, body: Bytes) -> Result<(), PeersError> {
        self.send_frame(Frame { kind: FrameKind::Presence, body }).await
    }

    pub async fn request_lease(&mut self, body: Bytes) -> Result<(), PeersError> {
        self.send_frame(Frame { kind: FrameKind::LeaseRequest, body }).await
    }

    pub async fn answer(&mut self, question: u64, body: &[u8]) -> Result<(), PeersError> {
        self.send_frame(Frame::numbered(FrameKind::Answer, question, body)).await
    }

    async fn send_frame(&mut self, frame: Frame) -> Result<(), PeersError> {
        let written = timeout(USER_TIMEOUT, frame::write(&mut self.to, &frame)).await;
        let written = written.map_err(|_| PeersError::Timeout(self.address.clone()))?;
        written.map_err(|e| unreachable_at(&self.address, e))
    }
}
