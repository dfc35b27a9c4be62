//! Addresses that move with the leader: this host has them while its server leads, and not longer.
//!
//! ```text
//!   agent: "until then" ─▶ guard ─▶ a thread ─▶ nobody else has it? ▶ add ▶ announce ▶ renew …
//!                                     │ then has come, or the server is gone ▶ remove
//!                                     └ nobody is left to remove it ▶ the kernel does: it has a lifetime
//! ```
//! Say the guard is killed with all that is below it, and the host lives: nobody here would take the
//! address away, and the next leader must have it. So it is never added for longer than what is
//! left of the agent's word, and renewed as that is.
//!
//! A thread of its own, as the kernel may let whoever changes an address wait for a driver, and the
//! guard must not wait. Never decides who leads.

mod frame;
mod link;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, park_timeout};
use std::time::{Duration, Instant};

use ipnet::IpNet;

use crate::log::say;
use crate::protocol::VipLease;
use crate::sys::boottime_ms;

/// The thread looks at everything at least this often.
const TURN: Duration = Duration::from_millis(100);
/// Between two renewals of a lifetime.
const RENEW: Duration = Duration::from_millis(400);
/// How much sooner than the agent's word an address ends by itself, in milliseconds: the kernel may be
/// more than a second late.
const SOONER_MS: u64 = 500;
/// Before an address is tried for again that somebody else has, or that can't be added.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// When a new holder says that it has the address, counted from when it does: a frame may be lost.
const ANNOUNCE_MS: [u64; 5] = [0, 100, 500, 1000, 2000];
/// After these, for a switch that has forgotten.
const ANNOUNCE_LATER: Duration = Duration::from_secs(30);
/// How long they stay when their server is killed, in milliseconds: the kernel ends its connections from the
/// address that they came to, and a client that was not told would wait for an answer for hours.
const LINGER_MS: u64 = 30;
/// Longest that the end of the guard waits for it; then the kernel sees to it.
const LEAVE_LIMIT: Duration = Duration::from_millis(500);
/// Bits of `CapEff` in /proc/self/status (capabilities(7)).
const CAPABILITIES: [(u32, &str); 2] = [(12, "CAP_NET_ADMIN"), (13, "CAP_NET_RAW")];

/// What moves with the leader, and where it is here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipConfig {
    /// The interface, by name.
    pub interface: String,
    /// The addresses.
    pub addresses: Vec<IpNet>,
}

/// Whether this host has the address now; where that can't be told, it is taken to have it.
#[must_use]
pub fn is_here(ip: IpAddr) -> bool {
    !matches!(link::find(ip), Ok(None))
}

impl VipConfig {
    /// Whether it could be had here.
    ///
    /// # Errors
    /// What is in the way, and what to do.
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
            if matches!(link::find(net.addr()), Ok(Some(true))) {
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

/// What guard and thread share.
#[derive(Debug, Default)]
struct SharedLease {
    /// Until when, by the boot clock; 0: not at all.
    until_ms: AtomicU64,
    /// The guard ends.
    over: AtomicBool,
}

/// The guard's hand on them.
pub(super) struct VipHandle {
    shared: Arc<SharedLease>,
    thread: Option<JoinHandle<()>>,
}

impl VipHandle {
    /// Begins with what the guard before had; 0: with none of them. Without a configuration there is no
    /// thread either.
    ///
    /// # Errors
    /// The system has no thread left.
    pub fn keep(config: Option<VipConfig>, until_ms: u64) -> std::io::Result<Self> {
        let shared = Arc::new(SharedLease { until_ms: until_ms.into(), over: false.into() });
        let manager = config.map(|config| VipManager::new(config, shared.clone()));
        let begin =
            |manager: VipManager| std::thread::Builder::new().name("address".into()).spawn(|| manager.run());
        Ok(Self { thread: manager.map(begin).transpose()?, shared })
    }

    /// They are this host's for so long.
    ///
    /// # Errors
    /// There are none.
    pub fn hold(&self, lease: &VipLease) -> Result<(), String> {
        self.thread.as_ref().ok_or("the guard was started without a virtual IP")?;
        // The word of before is good as long as it lasts: it ended with any server that ended.
        if lease.are_free || left_ms(&self.shared).is_some() {
            self.set_expiry(lease.until_ms);
        }
        Ok(())
    }

    /// Until when they are, by the boot clock; 0: not at all.
    pub fn until_ms(&self) -> u64 {
        self.shared.until_ms.load(Ordering::SeqCst)
    }

    /// They are not, in a moment: nobody waits for that.
    pub fn leave(&self) {
        self.set_expiry(self.until_ms().min(boottime_ms() + LINGER_MS));
    }

    fn set_expiry(&self, until_ms: u64) {
        self.shared.until_ms.store(until_ms, Ordering::SeqCst);
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    /// Takes them off, and the thread ends.
    pub fn end(&mut self) {
        self.shared.over.store(true, Ordering::SeqCst);
        self.leave();
        let began = Instant::now();
        while self.thread.as_ref().is_some_and(|t| !t.is_finished()) && began.elapsed() < LEAVE_LIMIT {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// One address, as the thread knows it.
struct Vip {
    net: IpNet,
    /// Since when we have it, when it was renewed last, and how often announced.
    held: Option<(Instant, Instant, usize)>,
    /// It is not tried for before then.
    again: Instant,
}

struct VipManager {
    interface: String,
    vips: Vec<Vip>,
    shared: Arc<SharedLease>,
}

impl VipManager {
    fn new(config: VipConfig, shared: Arc<SharedLease>) -> Self {
        let vip = |net| Vip { net, held: None, again: Instant::now() };
        let vips = config.addresses.into_iter().map(vip).collect();
        Self { interface: config.interface, vips, shared }
    }

    fn run(mut self) {
        for vip in &mut self.vips {
            // Of the version before, or of a guard that was killed: to be kept or taken off as our own.
            if matches!(link::find(vip.net.addr()), Ok(Some(false))) {
                vip.held = Some((Instant::now(), Instant::now(), 0));
            }
        }
        loop {
            for vip in &mut self.vips {
                match left_ms(&self.shared) {
                    None => vip.leave(&self.interface),
                    Some(_) if vip.held.is_some() => vip.stay(&self.interface, &self.shared),
                    Some(_) if Instant::now() >= vip.again => vip.take(&self.interface, &self.shared),
                    Some(_) => {}
                }
            }
            let gone = self.vips.iter().all(|vip| vip.held.is_none());
            if gone && self.shared.over.load(Ordering::SeqCst) {
                return;
            }
            let left = left_ms(&self.shared).map_or(TURN, Duration::from_millis);
            park_timeout(left.min(TURN));
        }
    }
}

/// How long the addresses are ours from now on.
fn left_ms(shared: &SharedLease) -> Option<u64> {
    shared.until_ms.load(Ordering::SeqCst).checked_sub(boottime_ms()).filter(|left| *left > 0)
}

/// Seconds that an address may live by itself where so much is left; none: what it has must do.
fn lifetime_s(left_ms: u64) -> Option<u32> {
    u32::try_from(left_ms.saturating_sub(SOONER_MS) / 1000).ok().filter(|s| *s > 0)
}

impl Vip {
    fn take(&mut self, interface: &str, shared: &SharedLease) {
        self.again = Instant::now() + RETRY_INTERVAL;
        let ip = self.net.addr();
        let taken = link::Segment::open(interface, ip).and_then(|segment| {
            if let Some(card) = segment.probe(ip)? {
                let card = card.map(|byte| format!("{byte:02x}")).join(":");
                say!("TAN0521: cannot add virtual IP {ip}: it is in use by the host with MAC address {card}");
                return Ok(false);
            }
            // Asking took a while: the leadership may be over.
            let Some(seconds) = left_ms(shared).and_then(lifetime_s) else { return Ok(false) };
            link::add(interface, self.net, seconds).map(|()| true)
        });
        match taken {
            Ok(true) => {
                say!("added virtual IP {ip} to {interface}");
                self.held = Some((Instant::now(), Instant::now(), 0));
                // This host may have stood still just before it was added.
                if left_ms(shared).is_some() { self.stay(interface, shared) } else { self.leave(interface) }
            }
            Ok(false) => {}
            Err(why) => say!("TAN0522: could not add virtual IP {ip} to {interface}: {why}; retrying"),
        }
    }

    fn stay(&mut self, interface: &str, shared: &SharedLease) {
        let Some((since, renewed, announced)) = &mut self.held else { return };
        if renewed.elapsed() >= RENEW
            && let Some(seconds) = left_ms(shared).and_then(lifetime_s)
        {
            // The guard stood still and the kernel took it off: somebody else may have it by now.
            if matches!(link::find(self.net.addr()), Ok(None)) {
                say!("virtual IP {} is no longer assigned to {interface}", self.net.addr());
                (self.held, self.again) = (None, Instant::now());
                return;
            }
            *renewed = Instant::now();
            if let Err(why) = link::add(interface, self.net, seconds) {
                say!(
                    "TAN0522: could not renew virtual IP {} on {interface}: {why}; retrying",
                    self.net.addr()
                );
            }
        }
        let later = |n: usize| ANNOUNCE_LATER * u32::try_from(n + 1 - ANNOUNCE_MS.len()).unwrap_or(u32::MAX);
        let due =
            ANNOUNCE_MS.get(*announced).map_or_else(|| later(*announced), |ms| Duration::from_millis(*ms));
        if since.elapsed() >= due {
            *announced += 1;
            // Who does not hear it asks when its cache has run out.
            let _ = link::Segment::open(interface, self.net.addr()).and_then(|s| s.announce(self.net.addr()));
        }
    }

    fn leave(&mut self, interface: &str) {
        if self.held.is_none() {
            return;
        }
        match link::remove(interface, self.net) {
            Ok(()) => {
                say!("removed virtual IP {} from {interface}", self.net.addr());
                (self.held, self.again) = (None, Instant::now());
            }
            Err(why) => {
                say!(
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

    /// The kernel may be a second and a quarter late.
    #[test]
    fn an_address_ends_by_itself_with_the_word_for_it() {
        for left in 0..10_000 {
            let ends = lifetime_s(left).map_or(0, |s| u64::from(s) * 1000 + 1250);
            assert!(ends <= left + 750, "{left}");
        }
        assert_eq!(lifetime_s(2_600), Some(2));
    }
}
