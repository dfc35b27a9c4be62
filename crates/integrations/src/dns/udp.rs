//! A UDP socket that replies from the address that was asked, also if it is bound to all addresses.
//!
//! Resolvers discard a reply from any other address (RFC 2181, 4.1).

use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

#[derive(Debug)]
pub(super) struct ReplySocket(UdpSocket);

/// The two ends of a received datagram.
pub(super) struct ReturnPath {
    client: Option<SockaddrStorage>,
    local: Option<ControlMessageOwned>,
}

impl ReplySocket {
    pub(super) async fn bind(at: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind(at).await?;
        if at.is_ipv4() {
            setsockopt(&socket, Ipv4PacketInfo, &true)?;
        } else {
            setsockopt(&socket, Ipv6RecvPacketInfo, &true)?;
        }
        Ok(Self(socket))
    }

    pub(super) async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, ReturnPath)> {
        let mut control = nix::cmsg_space!(in6_pktinfo);
        let attempt = || {
            let mut parts = [IoSliceMut::new(buffer)];
            let message = recvmsg(self.0.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
            Ok((message.bytes, ReturnPath { client: message.address, local: message.cmsgs()?.next() }))
        };
        self.0.async_io(Interest::READABLE, attempt).await
    }

    /// Does not wait for room in the send buffer, because the client retries.
    pub(super) fn reply(&self, bytes: &[u8], path: &ReturnPath) -> io::Result<()> {
        let send = |control: &[ControlMessage<'_>]| {
            sendmsg(
                self.0.as_raw_fd(),
                &[IoSlice::new(bytes)],
                control,
                MsgFlags::empty(),
                path.client.as_ref(),
            )
        };
        // Without an interface, the routing table chooses one.
        match &path.local {
            Some(ControlMessageOwned::Ipv4PacketInfo(info)) => {
                send(&[ControlMessage::Ipv4PacketInfo(&in_pktinfo { ipi_ifindex: 0, ..*info })])?
            }
            Some(ControlMessageOwned::Ipv6PacketInfo(info)) => {
                send(&[ControlMessage::Ipv6PacketInfo(&in6_pktinfo { ipi6_ifindex: 0, ..*info })])?
            }
            _ => send(&[])?,
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reply_comes_from_the_address_that_was_asked() {
        for any in ["0.0.0.0:0", "[::]:0"] {
            let server = ReplySocket::bind(any.parse().unwrap()).await.unwrap();
            let asked = SocketAddr::from(([127, 0, 0, 53], server.0.local_addr().unwrap().port()));
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            client.send_to(b"query", asked).await.unwrap();
            let (length, path) = server.receive(&mut [0; 16]).await.unwrap();
            server.reply(b"ok", &path).unwrap();
            assert_eq!((length, client.recv_from(&mut [0; 16]).await.unwrap()), (5, (2, asked)), "{any}");
        }
    }
}
