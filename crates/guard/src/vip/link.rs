//! Adds and removes interface addresses (rtnetlink(7)), and sends and receives raw frames (packet(7)).
//!
//! The few fixed messages are built by hand, to avoid a library with its own runtime.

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
/// Netlink flags for an acknowledged request, for create-or-replace, and for a dump.
const REQUEST: u16 = 0x1 | 0x4;
const CREATE_OR_REPLACE: u16 = REQUEST | 0x400 | 0x100;
const LIST: u16 = 0x1 | 0x300;
/// Address attributes (`IFA_*`).
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_CACHEINFO: u16 = 6;
const IFA_FLAGS: u16 = 8;
/// Skips the kernel's duplicate address detection, because the guard has already probed.
const IFA_F_NODAD: u32 = 0x02;
/// The address has no expiry.
const IFA_F_PERMANENT: u32 = 0x80;
/// Timeout for a netlink response, in seconds.
const ANSWER_S: i64 = 2;
/// Large enough for any netlink response.
const ANSWER_BYTES: usize = 32 * 1024;
const HEADER: usize = 16;
/// The number of probes for an address, and the wait after each.
const PROBES: (u32, Duration) = (2, Duration::from_millis(80));

/// Adds or renews an address, which the kernel removes after `seconds`.
pub fn add(interface: &str, net: IpNet, seconds: u32) -> Result<()> {
    // A preferred lifetime of 0 keeps outgoing connections from using the address as their source.
    let times = [0, seconds, 0, 0].iter().flat_map(|t: &u32| t.to_ne_bytes()).collect::<Vec<u8>>();
    let more = [attribute(IFA_CACHEINFO, &times), attribute(IFA_FLAGS, &IFA_F_NODAD.to_ne_bytes())].concat();
    change_address(NEW_ADDRESS, CREATE_OR_REPLACE, &[address_message(interface, net)?, more].concat())
}

/// Removes an address from an interface. Succeeds even if the address or the interface does not exist.
pub fn remove(interface: &str, net: IpNet) -> Result<()> {
    let gone =
        |e: &Error| [Errno::EADDRNOTAVAIL, Errno::ENODEV].iter().any(|n| e.raw_os_error() == Some(*n as i32));
    match address_message(interface, net)
        .and_then(|message| change_address(DELETE_ADDRESS, REQUEST, &message))
    {
        Err(why) if !gone(&why) => Err(why),
        _ => Ok(()),
    }
}

/// An address of this host.
#[derive(Clone, Copy, Debug)]
pub struct Assigned {
    pub net: IpNet,
    pub is_permanent: bool,
}

/// Returns `None` if no interface of this host has the address.
pub fn find(ip: IpAddr) -> Result<Option<Assigned>> {
    Ok(list()?.into_iter().find(|assigned| assigned.net.addr() == ip))
}

/// The addresses of all interfaces.
pub fn list() -> Result<Vec<Assigned>> {
    let fd = netlink_request(GET_ADDRESS, LIST, &[0; 8])?;
    let mut answer = vec![0; ANSWER_BYTES];
    let mut all = Vec::new();
    loop {
        let length = recv(fd.as_raw_fd(), &mut answer, MsgFlags::empty())?;
        for (kind, body) in messages(&answer[..length]) {
            match kind {
                NEW_ADDRESS => all.extend(parse_address(body)),
                DONE => return Ok(all),
                ERROR => return refusal(body).map(|()| all),
                _ => {}
            }
        }
    }
}

fn parse_address(body: &[u8]) -> Option<Assigned> {
    let value = |wanted: u16| attributes(body).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
    let bytes = value(IFA_LOCAL).or_else(|| value(IFA_ADDRESS))?;
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    let flags = value(IFA_FLAGS).and_then(|bytes| Some(u32::from_ne_bytes(bytes.try_into().ok()?)));
    let is_permanent = flags.is_none_or(|flags| flags & IFA_F_PERMANENT != 0);
    Some(Assigned { net: IpNet::new(ip, *body.get(1)?).ok()?, is_permanent })
}

/// Whether the interface exists and has a carrier. Also true if that cannot be determined.
#[must_use]
pub fn is_interface_up(interface: &str) -> bool {
    let Ok(mut all) = getifaddrs() else { return true };
    all.any(|one| one.interface_name == interface && one.flags.contains(InterfaceFlags::IFF_RUNNING))
}

/// The address and its interface (`struct ifaddrmsg`).
fn address_message(interface: &str, net: IpNet) -> Result<Vec<u8>> {
    let index = if_nametoindex(interface)?;
    let family = if net.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 } as u8;
    let head = [&[family, net.prefix_len(), 0, 0], index.to_ne_bytes().as_slice()].concat();
    let ip = bytes_of(net.addr());
    Ok([head, attribute(IFA_LOCAL, &ip), attribute(IFA_ADDRESS, &ip)].concat())
}

fn bytes_of(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

/// Encodes a netlink attribute. No padding is added, because the length of every value used here is a
/// multiple of four.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(4 + value.len()).unwrap_or_default();
    [length.to_ne_bytes().as_slice(), &kind.to_ne_bytes(), value].concat()
}

fn change_address(kind: u16, how: u16, body: &[u8]) -> Result<()> {
    let fd = netlink_request(kind, how, body)?;
    let mut answer = vec![0; ANSWER_BYTES];
    let length = recv(fd.as_raw_fd(), &mut answer, MsgFlags::empty())?;
    match messages(&answer[..length]).next() {
        Some((ERROR, body)) => refusal(body),
        _ => Err(Error::new(ErrorKind::InvalidData, "unexpected netlink response")),
    }
}

fn netlink_request(kind: u16, how: u16, body: &[u8]) -> Result<OwnedFd> {
    let fd =
        socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?;
    setsockopt(&fd, ReceiveTimeout, &TimeVal::seconds(ANSWER_S))?;
    let length = u32::try_from(HEADER + body.len()).unwrap_or_default();
    let head = [length.to_ne_bytes().as_slice(), &kind.to_ne_bytes(), &how.to_ne_bytes(), &[0; 8]].concat();
    send(fd.as_raw_fd(), &[&head, body].concat(), MsgFlags::empty())?;
    Ok(fd)
}

/// Decodes a netlink error message, in which code 0 means success.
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

/// The attributes that follow the fixed header of an address message.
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

/// A raw socket on one interface, for probes and announcements.
pub struct Segment {
    fd: OwnedFd,
    mac: Mac,
}

impl Segment {
    /// Opens a raw packet socket on `interface`. Fails if there is no such Ethernet interface, or without
    /// `CAP_NET_RAW`.
    pub fn open(interface: &str, ip: IpAddr) -> Result<Self> {
        let missing = || Error::new(ErrorKind::NotFound, "no such Ethernet interface");
        let beyond = |flags: InterfaceFlags| !flags.contains(InterfaceFlags::IFF_LOOPBACK);
        let mut all = getifaddrs()?.filter(|i| i.interface_name == interface && beyond(i.flags));
        let link: LinkAddr = all.find_map(|i| i.address?.as_link_addr().copied()).ok_or_else(missing)?;
        let mac = link.addr().ok_or_else(missing)?;
        let ether_type = NonZeroU32::new(u32::from(frame::kind(ip).to_be())).map(Protocol::from_raw);
        let (family, flags) =
            (rustix::net::AddressFamily::PACKET, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK);
        let fd = socket_with(family, SocketType::RAW, flags, ether_type)?;
        bind(fd.as_raw_fd(), &link)?;
        Ok(Self { fd, mac })
    }

    /// Announces to the local network that this host has `ip`.
    pub fn announce(&self, ip: IpAddr) -> Result<()> {
        frame::announcements(self.mac, ip).iter().try_for_each(|frame| self.send(frame))
    }

    /// Returns the MAC address of another host that has `ip`, if one responds.
    pub fn probe(&self, ip: IpAddr) -> Result<Option<Mac>> {
        let (times, pause) = PROBES;
        for _ in 0..times {
            self.send(&frame::probe(self.mac, ip))?;
            if let Some(mac) = self.receive(ip, Instant::now() + pause)? {
                return Ok(Some(mac));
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
            let mut fds = [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)];
            match poll(&mut fds, PollTimeout::try_from(left).unwrap_or(PollTimeout::ZERO)) {
                Ok(0) | Err(Errno::EINTR) => continue,
                Ok(_) => {}
                Err(why) => return Err(why.into()),
            }
            let length = match recv(self.fd.as_raw_fd(), &mut frame, MsgFlags::empty()) {
                Err(Errno::EAGAIN | Errno::EINTR) => continue,
                length => length?,
            };
            let mac = frame::claimed_by(&frame[..length], ip).filter(|mac| *mac != self.mac);
            if mac.is_some() {
                return Ok(mac);
            }
        }
    }

    fn send(&self, frame: &[u8]) -> Result<()> {
        send(self.fd.as_raw_fd(), frame, MsgFlags::empty())?;
        Ok(())
    }
}
