//! Cancels over several proxies: one that arrives here and belongs to another of the set is passed on.
//!
//! ```text
//!   client ──▶ balancer ──▶ proxy 2: "number 1/..., that is proxy 1's" ──▶ proxy 1 ──▶ server
//! ```
//!
//! The client's number tells whose it is (`cancel_key`), so one step is enough
//! where every proxy knows every other. Where an address is a balancer's, the
//! step may lead to a third: each may pass it on, a few times.
//!
//! Never tells anybody whether there is such a client, and never waits for one.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::timeout;

use super::context::ClientContext;
use crate::net::cancel_key::{self, Owner};

/// How often one cancel may be passed on.
pub const HOPS_MAX: u8 = 3;
/// Cancels that are passed on at a time; more are dropped.
pub const FORWARDS_MAX: usize = 100;
/// Longest that passing on may take.
const FORWARD_LIMIT: Duration = Duration::from_secs(5);

/// Whether a client of that number would be one of ours.
#[must_use]
pub fn is_own(ctx: &ClientContext, pid: u32) -> bool {
    Owner::of(pid).peer == Owner::at(ctx.config.peer_id, 0).peer
}

/// Passes a cancel on to whose it is, if that is known.
pub fn pass_on(ctx: &Rc<ClientContext>, pid: u32, secret: &[u8]) {
    let (secret, hops) = cancel_key::read(secret);
    let owner = Owner::of(pid).peer;
    let peer = ctx.config.peers.iter().find(|p| p.id == owner);
    let (Some(peer), Some(hops)) = (peer, hops.unwrap_or(HOPS_MAX).checked_sub(1)) else { return };
    // A stranger may have written anything there.
    if !cancel_key::is_whole(secret) {
        return;
    }
    let hops = hops.min(HOPS_MAX);
    if ctx.forwards.get() >= FORWARDS_MAX {
        tracing::warn!(peer = owner, "dropped a cancel request: too many are being forwarded to peers");
        return;
    }
    let (address, secret) = (peer.address.clone(), cancel_key::passed_on(secret, hops));
    ctx.forwards.set(ctx.forwards.get() + 1);
    let ctx = ctx.clone();
    tokio::task::spawn_local(async move {
        let said = timeout(FORWARD_LIMIT, cancel_key::send_cancel(&address, pid, &secret)).await;
        if let Err(why) = said.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            tracing::warn!(peer = owner, address, %why, "could not forward cancel request");
        }
        ctx.forwards.set(ctx.forwards.get() - 1);
    });
}
