//! Addresses of this host's interfaces, as the kernel keeps them (rtnetlink(7)), and frames on
//! the segment (packet(7)).
//!
//! A few messages of a fixed shape, which need no library with a runtime of its own.

use std::io::{Error, ErrorKind, Result};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, bind, recv, send, setsockopt,
    socket, sockopt::ReceiveTimeout,
};
use nix::sys::time::{TimeVal, TimeValLike};
use rustix::net::{Protocol, SocketFlags, SocketType, socket_with};

use super::frame::{self, Mac};

/// Messages of rtnetlink(7).
const NEW_ADDRESS: u16 = 20;
const DELETE_ADDRESS: u16 = 21;
const GET_ADDRESS: u16 = 22;
const ERROR: u16 = 2;
const DONE: u16 = 3;
/// A request that is answered; that makes an address or changes it; that asks for all.
const REQUEST: u16 = 0x1 | 0x4;
const MAKE: u16 = REQUEST | 0x400 | 0x100;
const LIST: u16 = 0x1 | 0x300;
/// What is said of an address.
const OF_NETWORK: u16 = 1;
const LOCAL: u16 = 2;
const LIFETIME: u16 = 6;
const FLAGS: u16 = 8;
/// The kernel does not look for another who has it: that was done.
const NO_CHECK: u32 = 0x02;
/// It has no end.
const PERMANENT: u32 = 0x80;
/// Longest that the kernel is waited for.
const ANSWER_S: i64 = 2;
/// Room for its longest answer.
const ANSWER_BYTES: usize = 32 * 1024;
const HEADER: usize = 16;
/// How often others are asked whether they have an address, and how long each time.
const QUESTIONS: (u32, Duration) = (2, Duration::from_millis(80));

/// Gives the interface this address for so many seconds; again: for so many from now on.
pub fn add(interface: &str, net: IpNet, seconds: u32) -> Result<()> {
    // Not preferred: whatever this host sends by itself has another sender.
    let times = [0, seconds, 0, 0].iter().flat_map(|t: &u32| t.to_ne_bytes()).collect::<Vec<u8>>();
    let more = [attribute(LIFETIME, &times), attribute(FLAGS, &NO_CHECK.to_ne_bytes())].concat();
    change_address(NEW_ADDRESS, MAKE, &[about(interface, net)?, more].concat())
}

/// Takes it away; nothing is wrong where it is not there.
pub fn remove(interface: &str, net: IpNet) -> Result<()> {
    let gone =
        |e: &Error| [Errno::EADDRNOTAVAIL, Errno::ENODEV].iter().any(|n| e.raw_os_error() == Some(*n as i32));
    match about(interface, net).and_then(|message| change_address(DELETE_ADDRESS, REQUEST, &message)) {
        Err(why) if !gone(&why) => Err(why),
        _ => Ok(()),
    }
}

/// Whether this host has the address, on any interface, and if so, whether for good.
pub fn find(ip: IpAddr) -> Result<Option<bool>> {
    let line = netlink_request(GET_ADDRESS, LIST, &[0; 8])?;
    let mut answer = vec![0; ANSWER_BYTES];
    loop {
        let length = recv(line.as_raw_fd(), &mut answer, MsgFlags::empty())?;
        for (kind, body) in messages(&answer[..length]) {
            match kind {
                NEW_ADDRESS if said(body, LOCAL, ip) || said(body, OF_NETWORK, ip) => {
                    let flags = attributes(body).find(|(kind, _)| *kind == FLAGS);
                    let flags = flags.and_then(|(_, f)| Some(u32::from_ne_bytes(f.try_into().ok()?)));
                    return Ok(Some(flags.is_none_or(|f| f & PERMANENT != 0)));
                }
                DONE => return Ok(None),
                ERROR => return refusal(body).map(|()| None),
                _ => {}
            }
        }
    }
}

/// The address and its interface (`struct ifaddrmsg`).
fn about(interface: &str, net: IpNet) -> Result<Vec<u8>> {
    let index = if_nametoindex(interface)?;
    let family = if net.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 } as u8;
    let head = [&[family, net.prefix_len(), 0, 0], index.to_ne_bytes().as_slice()].concat();
    let ip = bytes_of(net.addr());
    Ok([head, attribute(LOCAL, &ip), attribute(OF_NETWORK, &ip)].concat())
}

fn bytes_of(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

/// All that is said here has a length that is a multiple of four, as it must.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).unwrap_or_default();
    [length.to_ne_bytes().as_slice(), &kind.to_ne_bytes(), value].concat()
}

fn change_address(kind: u16, how: u16, body: &[u8]) -> Result<()> {
    let line = netlink_request(kind, how, body)?;
    let mut answer = vec![0; ANSWER_BYTES];
    let length = recv(line.as_raw_fd(), &mut answer, MsgFlags::empty())?;
    match messages(&answer[..length]).next() {
        Some((ERROR, body)) => refusal(body),
        _ => Err(Error::new(ErrorKind::InvalidData, "unexpected netlink response")),
    }
}

fn netlink_request(kind: u16, how: u16, body: &[u8]) -> Result<OwnedFd> {
    let line =
        socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?;
    setsockopt(&line, ReceiveTimeout, &TimeVal::seconds(ANSWER_S))?;
    let length = u32::try_from(HEADER + body.len()).unwrap_or_default();
    let head = [length.to_ne_bytes().as_slice(), &kind.to_ne_bytes(), &how.to_ne_bytes(), &[0; 8]].concat();
    send(line.as_raw_fd(), &[&head, body].concat(), MsgFlags::empty())?;
    Ok(line)
}

/// An error of 0 is none.
fn refusal(body: &[u8]) -> Result<()> {
    let code = body.get(..4).and_then(|c| c.try_into().ok()).map_or(0, i32::from_ne_bytes);
    if code == 0 { Ok(()) } else { Err(Error::from_raw_os_error(-code)) }
}

/// Kind and body of each message.
fn messages(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?) as usize;
        let kind = u16::from_ne_bytes(bytes.get(4..6)?.try_into().ok()?);
        let body = bytes.get(HEADER..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, body))
    })
}

/// What is said of an address, after its fixed part.
fn attributes(body: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    let mut bytes = body.get(8..).unwrap_or_default();
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(bytes.get(..2)?.try_into().ok()?));
        let kind = u16::from_ne_bytes(bytes.get(2..4)?.try_into().ok()?);
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

fn said(body: &[u8], kind: u16, ip: IpAddr) -> bool {
    attributes(body).any(|(k, value)| k == kind && value == bytes_of(ip))
}

/// The segment behind an interface, for frames that concern one address.
pub struct Segment {
    line: OwnedFd,
    card: Mac,
}

impl Segment {
    /// # Errors
    /// There is no such interface, it has no card, or we may not.
    pub fn open(interface: &str, ip: IpAddr) -> Result<Self> {
        let missing = || Error::new(ErrorKind::NotFound, "no such Ethernet interface");
        let beyond = |flags: InterfaceFlags| !flags.contains(InterfaceFlags::IFF_LOOPBACK);
        let mut all = getifaddrs()?.filter(|i| i.interface_name == interface && beyond(i.flags));
        let link: LinkAddr = all.find_map(|i| i.address?.as_link_addr().copied()).ok_or_else(missing)?;
        let card = link.addr().ok_or_else(missing)?;
        let carries = NonZeroU32::new(u32::from(frame::kind(ip).to_be())).map(Protocol::from_raw);
        let (family, flags) =
            (rustix::net::AddressFamily::PACKET, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK);
        let line = socket_with(family, SocketType::RAW, flags, carries)?;
        bind(line.as_raw_fd(), &link)?;
        Ok(Self { line, card })
    }

    /// Tells everybody that it is ours.
    pub fn announce(&self, ip: IpAddr) -> Result<()> {
        frame::announcements(self.card, ip).iter().try_for_each(|frame| self.send(frame))
    }

    /// Asks who has it; somebody else's card, if there is one.
    pub fn probe(&self, ip: IpAddr) -> Result<Option<Mac>> {
        let (times, pause) = QUESTIONS;
        for _ in 0..times {
            self.send(&frame::question(self.card, ip))?;
            if let Some(card) = self.receive(ip, Instant::now() + pause)? {
                return Ok(Some(card));
            }
        }
        Ok(None)
    }

    fn receive(&self, ip: IpAddr, until: Instant) -> Result<Option<Mac>> {
        let mut frame = [0; 256];
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            let mut fds = [PollFd::new(self.line.as_fd(), PollFlags::POLLIN)];
            match poll(&mut fds, PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO)) {
                Ok(0) | Err(Errno::EINTR) => continue,
                Ok(_) => {}
                Err(why) => return Err(why.into()),
            }
            let length = match recv(self.line.as_raw_fd(), &mut frame, MsgFlags::empty()) {
                Err(Errno::EAGAIN | Errno::EINTR) => continue,
                length => length?,
            };
            let card = frame::claimed_by(&frame[..length], ip).filter(|card| *card != self.card);
            if card.is_some() {
                return Ok(card);
            }
        }
    }

    fn send(&self, frame: &[u8]) -> Result<()> {
        send(self.line.as_raw_fd(), frame, MsgFlags::empty())?;
        Ok(())
    }
}
