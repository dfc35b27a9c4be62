//! One message on the wire: four bytes of length, version, kind, body.

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::error::PeersError;

/// The size limit of a body. A snapshot of the cluster state is far smaller.
pub const BODY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Version of this framing.
pub const VERSION: u8 = 2;
const HEADER_BYTES: usize = 6;
/// A body is read in chunks of this size, so that a false length cannot cause a large allocation.
const CHUNK_BYTES: usize = 64 * 1024;

/// The message type. The numbers are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::FromRepr)]
#[repr(u8)]
pub enum FrameKind {
    /// A message of the store's Raft group.
    Raft = 1,
    /// An agent's report.
    Report = 2,
    /// A request that gets one `Answer`.
    Request = 3,
    /// The response to any kind of request.
    Answer = 4,
    /// A request for WAL.
    Wal = 5,
    /// Subscribes to routes. It is sent once, on a dedicated connection.
    Watch = 6,
    /// Tells a subscriber where to route clients.
    Routes = 7,
    /// A subscriber reports that its transactions have finished.
    Drained = 8,
    /// A proxy's request for a user's password verifier.
    Verifier = 9,
    /// A subscriber's request for a lease on strict reads from the agent's server.
    LeaseRequest = 10,
    /// The response to `LeaseRequest`.
    Lease = 11,
    /// One agent's request to another about the recipient's host.
    Call = 12,
    /// A subscribed proxy's report on its clients.
    Presence = 13,
    /// A proxy's request for a server connection as the user in the body. An empty answer grants it.
    Relay = 14,
    /// A request for a certificate, from a member whose own has expired.
    Renewal = 15,
    /// An agent's request to a subscriber. It begins with an 8-byte number, which the `Answer` repeats.
    Question = 16,
}

impl FrameKind {
    /// Whether the sender expects an `Answer`.
    #[must_use]
    pub fn is_request(self) -> bool {
        matches!(self, Self::Request | Self::Wal | Self::Verifier | Self::Call | Self::Renewal)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub kind: FrameKind,
    pub body: Bytes,
}

impl Frame {
    pub(crate) fn numbered(kind: FrameKind, number: u64, body: &[u8]) -> Self {
        Self { kind, body: [&number.to_be_bytes(), body].concat().into() }
    }

    pub(crate) fn split_number(mut self) -> Result<(u64, Bytes), PeersError> {
        let number =
            self.body.try_get_u64().map_err(|_| PeersError::BadFrame("the message has no number"))?;
        Ok((number, self.body))
    }
}

/// Writes and flushes one frame. Fails if the body exceeds [`BODY_BYTES_MAX`].
pub async fn write(to: &mut (impl AsyncWrite + Unpin), frame: &Frame) -> std::io::Result<()> {
    let mut out = Vec::with_capacity(HEADER_BYTES + frame.body.len());
    append(&mut out, frame)?;
    to.write_all(&out).await?;
    to.flush().await
}

/// Encodes a frame into `out`. If the body exceeds [`BODY_BYTES_MAX`], fails and leaves `out` unchanged.
pub fn append(out: &mut Vec<u8>, frame: &Frame) -> std::io::Result<()> {
    let too_long =
        || std::io::Error::new(std::io::ErrorKind::InvalidInput, "the message is larger than 8 MB");
    let length = u32::try_from(frame.body.len()).map_err(|_| too_long())?;
    if frame.body.len() > BODY_BYTES_MAX {
        return Err(too_long());
    }
    out.extend(length.to_be_bytes());
    out.extend([VERSION, frame.kind as u8]);
    out.extend_from_slice(&frame.body);
    Ok(())
}

/// Reads one frame; `None` if the connection closed between frames. Frames of an unknown kind are skipped, so
/// that a newer peer can still communicate.
pub async fn read(from: &mut (impl AsyncRead + Unpin)) -> Result<Option<Frame>, PeersError> {
    loop {
        let mut header = [0u8; HEADER_BYTES];
        if from.read_exact(&mut header).await.is_err() {
            return Ok(None);
        }
        let [a, b, c, d, version, kind] = header;
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if version != VERSION {
            return Err(PeersError::BadFrame("unsupported protocol version"));
        }
        if length > BODY_BYTES_MAX {
            return Err(PeersError::BadFrame("the message is larger than 8 MB"));
        }
        let mut body = Vec::new();
        while body.len() < length {
            let missing = length - body.len();
            body.reserve(missing.min(CHUNK_BYTES));
            if !matches!((&mut *from).take(missing as u64).read_buf(&mut body).await, Ok(1..)) {
                return Err(PeersError::BadFrame("the message is truncated"));
            }
        }
        if let Some(kind) = FrameKind::from_repr(kind) {
            return Ok(Some(Frame { kind, body: body.into() }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn block_on<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
    }

    proptest! {
        #[test]
        fn hostile_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = block_on(read(&mut bytes.as_slice()));
        }

        #[test]
        fn frame_round_trips(body in proptest::collection::vec(any::<u8>(), 0..200_000)) {
            let frame = Frame { kind: FrameKind::Raft, body: body.into() };
            let mut wire = Vec::new();
            block_on(write(&mut wire, &frame)).unwrap();
            prop_assert_eq!(block_on(read(&mut wire.as_slice())).unwrap(), Some(frame));
        }
    }

    #[test]
    fn unknown_frame_kind_is_skipped() {
        let frame = Frame { kind: FrameKind::Report, body: Bytes::from_static(b"well") };
        let mut wire = vec![0, 0, 0, 2, VERSION, 250, 1, 2];
        append(&mut wire, &frame).unwrap();
        assert_eq!(block_on(read(&mut wire.as_slice())).unwrap(), Some(frame));
    }

    #[test]
    fn a_giant_length_is_refused_before_anything_is_allocated() {
        let wire = [0xFF, 0xFF, 0xFF, 0xFF, VERSION, 1];
        assert!(matches!(block_on(read(&mut wire.as_slice())), Err(PeersError::BadFrame(_))));
    }
}
