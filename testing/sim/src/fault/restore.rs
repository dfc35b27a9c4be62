//! A data directory is put back to an older copy: `snapshot n2`, and later `restore n2`.
//!
//! On a host that is off nothing shows it; on one that runs the agent finds its stamp changed.
//! Storms use `roll-back n2`, which acts only while every member has a copy.

use super::{Fault, host_at, wipe};

pub(super) const FAULT: Fault = Fault {
    name: "restore",
    verbs: &["snapshot", "restore", "roll-back"],
    // Storms place these lines themselves (`generate::with_restores`).
    draw: |_, _| None,
    act: |world, line| {
        Some((|| {
            let at = host_at(world, line, 1)?;
            if line.word(0) == "snapshot" {
                let host = &mut world.hosts[at];
                let whole = host.vows.rebuilding.is_none() && host.server.sysid != 0;
                host.snapshot = whole.then(|| host.server.clone());
                return Ok(());
            }
            let allowed = line.word(0) == "restore" || wipe::is_whole(world);
            let Some(mut copy) = world.hosts[at].snapshot.clone().filter(|_| allowed) else { return Ok(()) };
            world.kill_server(at);
            let host = &mut world.hosts[at];
            copy.vanish();
            copy.senders.clear();
            (copy.life, copy.orphans) = (host.server.life, 0);
            host.server = copy;
            host.ghost.acked = None;
            host.stamp.replaced = host.up;
            world.observed.wiped.extend(host.vows.member.clone());
            Ok(())
        })())
    },
};
