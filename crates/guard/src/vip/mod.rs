//! Holds the virtual IPs while this host is the primary.
//!
//! The agent grants a lease. A thread checks that no other host has each address, then adds, announces and
//! renews it, and removes it when the lease expires or the server exits. The address's kernel lifetime never
//! exceeds the lease, so the next primary can take it even if this guard is killed.
//!
//! A separate thread is needed because changing an address can block in a network driver.

mod frame;
mod link;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, park_timeout};
use std::time::{Duration, Instant};

use ipnet::IpNet;

use crate::log::log_line;
use crate::protocol::VipLease;
use crate::sys::boottime_ms;

pub use link::is_interface_up;

/// The longest sleep of the thread.
const LOOP_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which an address's kernel lifetime is renewed.
const RENEW: Duration = Duration::from_millis(400);
/// Subtracted from the remaining lease to get an address's kernel lifetime, which is then rounded down to
/// whole seconds. It partly offsets the kernel's delay in removing an expired address, which can exceed a
/// second.
const EXPIRY_MARGIN_MS: u64 = 500;
/// The delay before retrying an address that is in use or could not be added.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The times of the announcements after an address is added. There are several because frames may be lost.
const ANNOUNCE_MS: [u64; 5] = [0, 100, 500, 1000, 2000];
/// Interval of further announcements, for switches whose tables have expired.
const ANNOUNCE_LATER: Duration = Duration::from_secs(30);
/// How long the addresses remain after the server is killed. The kernel needs them to close the server's
/// connections; otherwise clients could wait for hours.
const LINGER_MS: u64 = 30;
/// How long an exiting guard waits for the addresses to be removed. Any that remain expire in the kernel.
const LEAVE_LIMIT: Duration = Duration::from_millis(500);
/// Bits of `CapEff` in /proc/self/status (capabilities(7)).
const CAPABILITIES: [(u32, &str); 2] = [(12, "CAP_NET_ADMIN"), (13, "CAP_NET_RAW")];

/// The virtual IPs, and the interface that holds them on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipConfig {
    pub interface: String,
    pub addresses: Vec<IpNet>,
}

/// Whether this host has the address now. Also true if that cannot be determined.
#[must_use]
pub fn is_here(ip: IpAddr) -> bool {
    !matches!(link::find(ip), Ok(None))
}

impl VipConfig {
    /// Checks that this host could hold the addresses. The error includes the fix.
    pub fn check(&self) -> Result<(), String> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let rights =
            status.lines().find_map(|l| u64::from_str_radix(l.strip_prefix("CapEff:")?.trim(), 16).ok());
        for (bit, name) in CAPABILITIES {
            if rights.is_some_and(|all| all & (1 << bit) == 0) {
                return Err(format!(
                    "the process lacks capability {name}: run it as root, or set \
                     AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW in its systemd unit"
                ));
            }
        }
        for net in &self.addresses {
            let opened = link::Segment::open(&self.interface, net.addr());
            opened.map_err(|e| {
                format!(
                    "could not use interface '{}': {e}; list the available interfaces with 'ip link'",
                    self.interface
                )
            })?;
            if matches!(link::find(net.addr()), Ok(Some(found)) if found.is_permanent) {
                return Err(format!(
                    "{} is permanently assigned to this host: choose an unused address, or remove \
                     it with 'ip address del'",
                    net.addr()
                ));
            }
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
struct SharedLease {
    /// The expiry on `CLOCK_BOOTTIME`; 0 if there is no lease.
    until_ms: AtomicU64,
    /// The guard is exiting.
    stopping: AtomicBool,
}

/// The main loop's handle on the thread that manages the virtual IPs.
pub(super) struct VipHandle {
    shared: Arc<SharedLease>,
    thread: Option<JoinHandle<()>>,
}

impl VipHandle {
    /// Starts the thread, if virtual IPs are configured. `until_ms` is the lease from before a re-execution,
    /// or 0.
    pub fn start(config: Option<VipConfig>, until_ms: u64) -> std::io::Result<Self> {
        let shared = Arc::new(SharedLease { until_ms: until_ms.into(), stopping: false.into() });
        let manager = config.map(|config| VipManager::new(config, shared.clone()));
        let begin =
            |manager: VipManager| std::thread::Builder::new().name("address".into()).spawn(|| manager.run());
        Ok(Self { thread: manager.map(begin).transpose()?, shared })
    }

    /// Begins or renews the lease. Fails if no virtual IP is configured.
    pub fn hold(&self, lease: &VipLease) -> Result<(), String> {
        self.thread.as_ref().ok_or("the guard was started without a virtual IP")?;
        // Renewing an unexpired lease is always allowed, because the lease would have ended if the server had
        // exited.
        if lease.are_free || left_ms(&self.shared).is_some() {
            self.set_expiry(lease.until_ms);
        }
        Ok(())
    }

    /// The expiry of the lease on `CLOCK_BOOTTIME`; 0 if there is no lease.
    pub fn until_ms(&self) -> u64 {
        self.shared.until_ms.load(Ordering::SeqCst)
    }

    /// Shortens the virtual IP lease to at most `LINGER_MS` from now, and returns without waiting for it to
    /// expire.
    pub fn leave(&self) {
        self.set_expiry(self.until_ms().min(boottime_ms() + LINGER_MS));
    }

    fn set_expiry(&self, until_ms: u64) {
        self.shared.until_ms.store(until_ms, Ordering::SeqCst);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    /// Removes the addresses and stops the thread.
    pub fn end(&mut self) {
        self.shared.stopping.store(true, Ordering::SeqCst);
        self.leave();
        let began = Instant::now();
        while self.thread.as_ref().is_some_and(|t| !t.is_finished()) && began.elapsed() < LEAVE_LIMIT {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

struct Vip {
    /// The address with its configured prefix.
    configured: IpNet,
    /// The address with the prefix that the interface gets; see `choose_prefix`.
    net: IpNet,
    /// The end of the address's kernel lifetime, on `CLOCK_BOOTTIME`.
    expires_ms: u64,
    /// When the address was added, when it was last renewed, and how often it was announced.
    held: Option<(Instant, Instant, usize)>,
    /// The earliest time of the next attempt to add the address.
    retry_at: Instant,
}

struct VipManager {
    interface: String,
    vips: Vec<Vip>,
    shared: Arc<SharedLease>,
}

impl VipManager {
    fn new(config: VipConfig, shared: Arc<SharedLease>) -> Self {
        let vip = |net| Vip { configured: net, net, expires_ms: 0, held: None, retry_at: Instant::now() };
        let vips = config.addresses.into_iter().map(vip).collect();
        Self { interface: config.interface, vips, shared }
    }

    fn run(mut self) {
        for vip in &mut self.vips {
            // An address with an expiry was left by a previous guard. Adopt it, so that it is renewed or
            // removed.
            if let Ok(Some(found)) = link::find(vip.net.addr())
                && !found.is_permanent
            {
                vip.net = found.net;
                vip.held = Some((Instant::now(), Instant::now(), 0));
            }
        }
        let all: Vec<IpAddr> = self.vips.iter().map(|vip| vip.net.addr()).collect();
        let mut own = BTreeSet::new();
        note_own_addresses(&mut own, &all);
        loop {
            for vip in &mut self.vips {
                match left_ms(&self.shared) {
                    None => vip.leave(&self.interface),
                    Some(_) if vip.held.is_some() => vip.renew(&self.interface, &self.shared),
                    Some(_) if Instant::now() >= vip.retry_at => {
                        note_own_addresses(&mut own, &all);
                        vip.net = choose_prefix(vip.configured, &own);
                        vip.take(&self.interface, &self.shared);
                    }
                    Some(_) => {}
                }
            }
            let gone = self.vips.iter().all(|vip| vip.held.is_none());
            if gone && self.shared.stopping.load(Ordering::SeqCst) {
                return;
            }
            let left = left_ms(&self.shared).map_or(LOOP_INTERVAL, Duration::from_millis);
            park_timeout(left.min(LOOP_INTERVAL));
        }
    }
}

/// Adds this host's own addresses. None is removed, because a restart of the network brings it back.
fn note_own_addresses(own: &mut BTreeSet<IpAddr>, virtual_ips: &[IpAddr]) {
    const ADDRESSES_MAX: usize = 1024;
    for assigned in link::list().unwrap_or_default() {
        if !virtual_ips.contains(&assigned.net.addr()) && own.len() < ADDRESSES_MAX {
            own.insert(assigned.net.addr());
        }
    }
}

/// Omits the prefix if the host has an address in that network. Otherwise the kernel would tie them together: in IPv4, it
/// can remove the host's address along with the virtual IP, and in IPv6, it makes the host's route expire with it.
fn choose_prefix(configured: IpNet, own: &BTreeSet<IpAddr>) -> IpNet {
    if own.iter().any(|ip| configured.contains(ip)) { configured.addr().into() } else { configured }
}

/// The remaining time of the lease; `None` if it has expired.
fn left_ms(shared: &SharedLease) -> Option<u64> {
    shared.until_ms.load(Ordering::SeqCst).checked_sub(boottime_ms()).filter(|left| *left > 0)
}

/// The kernel lifetime for a lease with `left_ms` remaining; `None` if that is too short to add or renew an
/// address.
fn lifetime_s(left_ms: u64) -> Option<u32> {
    u32::try_from(left_ms.saturating_sub(EXPIRY_MARGIN_MS) / 1000).ok().filter(|s| *s > 0)
}

/// The kernel lifetime to set now, if a renewal is due. It never shortens the lifetime that remains. The last second
/// is renewed on every pass, so that rounding does not take it from a primary that waits for a Raft election.
fn renewal_s(lease_left_ms: u64, lifetime_left_ms: u64, since_renewal: Duration) -> Option<u32> {
    let seconds = lifetime_s(lease_left_ms)?;
    let is_due = since_renewal >= RENEW || lifetime_left_ms < 1000;
    (is_due && u64::from(seconds) * 1000 > lifetime_left_ms).then_some(seconds)
}

impl Vip {
    fn take(&mut self, interface: &str, shared: &SharedLease) {
        self.retry_at = Instant::now() + RETRY_INTERVAL;
        let ip = self.net.addr();
        let taken = link::Segment::open(interface, ip).and_then(|segment| {
            if let Some(mac) = segment.probe(ip)? {
                let mac = mac.map(|byte| format!("{byte:02x}")).join(":");
                log_line!(
                    "TAN0521: cannot add virtual IP {ip}: it is in use by the host with MAC address {mac}"
                );
                return Ok(false);
            }
            // The lease may have expired during the probe.
            let Some(seconds) = left_ms(shared).and_then(lifetime_s) else { return Ok(false) };
            self.expires_ms = boottime_ms() + u64::from(seconds) * 1000;
            link::add(interface, self.net, seconds).map(|()| true)
        });
        match taken {
            Ok(true) => {
                log_line!("added virtual IP {ip} to {interface}");
                self.held = Some((Instant::now(), Instant::now(), 0));
                // Check again, because the host may have been paused just before the address was added.
                if left_ms(shared).is_some() { self.renew(interface, shared) } else { self.leave(interface) }
            }
            Ok(false) => {}
            Err(why) => log_line!("TAN0522: could not add virtual IP {ip} to {interface}: {why}; retrying"),
        }
    }

    fn renew(&mut self, interface: &str, shared: &SharedLease) {
        let Some((since, renewed, announced)) = &mut self.held else { return };
        let lifetime_left_ms = self.expires_ms.saturating_sub(boottime_ms());
        if let Some(seconds) = renewal_s(left_ms(shared).unwrap_or(0), lifetime_left_ms, renewed.elapsed()) {
            // If the address expired while the guard was stalled, another host may have it by now.
            if matches!(link::find(self.net.addr()), Ok(None)) {
                log_line!("virtual IP {} is no longer assigned to {interface}", self.net.addr());
                (self.held, self.retry_at) = (None, Instant::now());
                return;
            }
            *renewed = Instant::now();
            match link::add(interface, self.net, seconds) {
                Ok(()) => self.expires_ms = boottime_ms() + u64::from(seconds) * 1000,
                Err(why) => log_line!(
                    "TAN0522: could not renew virtual IP {} on {interface}: {why}; retrying",
                    self.net.addr()
                ),
            }
        }
        let later = |n: usize| ANNOUNCE_LATER * u32::try_from(n + 1 - ANNOUNCE_MS.len()).unwrap_or(u32::MAX);
        let due =
            ANNOUNCE_MS.get(*announced).map_or_else(|| later(*announced), |ms| Duration::from_millis(*ms));
        if since.elapsed() >= due {
            *announced += 1;
            // A neighbor that misses the announcement resolves the address again when its cache expires.
            let _ = link::Segment::open(interface, self.net.addr()).and_then(|s| s.announce(self.net.addr()));
        }
    }

    fn leave(&mut self, interface: &str) {
        if self.held.is_none() {
            return;
        }
        match link::remove(interface, self.net) {
            Ok(()) => {
                log_line!("removed virtual IP {} from {interface}", self.net.addr());
                (self.held, self.retry_at) = (None, Instant::now());
            }
            Err(why) => {
                log_line!(
                    "TAN0522: could not remove virtual IP {} from {interface}: {why}; retrying",
                    self.net.addr()
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel may remove an expired address up to 1.25 s late.
    #[test]
    fn kernel_removes_an_address_within_750_ms_of_lease_expiry() {
        for left in 0..10_000 {
            let ends = lifetime_s(left).map_or(0, |s| u64::from(s) * 1000 + 1250);
            assert!(ends <= left + 750, "{left}");
        }
        assert_eq!(lifetime_s(2_600), Some(2));
    }

    #[test]
    fn address_outlasts_all_but_the_margin_of_a_lease_that_is_not_renewed() {
        for until in 2500..=3000 {
            let (mut renewed, mut expires) = (0, 2000_u64);
            for now in (0..until).step_by(100) {
                let since_renewal = Duration::from_millis(now - renewed);
                if let Some(seconds) = renewal_s(until - now, expires.saturating_sub(now), since_renewal) {
                    assert!(now < expires, "the address lapsed");
                    (renewed, expires) = (now, now + u64::from(seconds) * 1000);
                }
            }
            assert!((EXPIRY_MARGIN_MS..EXPIRY_MARGIN_MS + 100).contains(&(until - expires)), "{until}");
        }
    }
}
