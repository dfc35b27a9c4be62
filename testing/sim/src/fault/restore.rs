//! Reverts a data directory to an older copy: `snapshot n2`, and later `restore n2`.
//!
//! The agent detects the replacement only if the host is running. Random scenarios use `roll-back n2`, which
//! acts only while every member has a copy.

use super::{Fault, host_at, wipe};

pub(super) const FAULT: Fault = Fault {
    name: "restore",
    verbs: &["snapshot", "restore", "roll-back"],
    // This fault is not drawn here: `generate::with_restores` adds it to random scenarios.
    draw: |_, _| None,
    act: |world, line| {
        Some((|| {
            let at = host_at(world, line, 1)?;
            if line.word(0) == "snapshot" {
                let host = &mut world.hosts[at];
                let whole = host.promises.rebuilding.is_none() && host.server.sysid != 0;
                host.snapshot = whole.then(|| host.server.clone());
                return Ok(());
            }
            let allowed = line.word(0) == "restore" || wipe::is_healthy(world);
            let Some(mut copy) = world.hosts[at].snapshot.clone().filter(|_| allowed) else { return Ok(()) };
            // A copy from an upgrade that was reverted holds a database that the cluster no longer knows.
            world.observed.may_need_operator |= copy.sysid != world.truth.sysid;
            world.kill_server(at);
            let host = &mut world.hosts[at];
            copy.vanish();
            copy.senders.clear();
            (copy.generation, copy.orphans) = (host.server.generation, 0);
            host.server = copy;
            host.ghost.acked = None;
            host.stamp.replaced = host.up;
            world.observed.wiped.extend(host.promises.member.clone());
            Ok(())
        })())
    },
};
