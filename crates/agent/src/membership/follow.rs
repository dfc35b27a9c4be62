//! Keeps peer connections, the server's configuration and the address book in step with the cluster state.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::command::{Member, MemberState};
use cluster::{ClusterState, NodeId, Report};
use host_config::HostConfig;
use host_config::address_book::{self, AddressBook};
use os::durable;
use peers::Peers;
use postgres::{LocalServer, RunAs};
use store::Store;

use crate::base::level;
use crate::{backups, standby_cluster};

pub(crate) async fn follow_members(store: Store, peers: Peers, local: Arc<LocalServer>, config: HostConfig) {
    let (mut state, mut health) = (store.watch(), store.watch_health());
    let (mut book, mut level) = (config.address_book(), level::recorded(&config));
    let mut connected_for = None;
    loop {
        let now = state.borrow_and_update().clone();
        let voters = health.borrow_and_update().voters.clone();
        if now.exists() {
            // A Raft election alone must not close the connections of `connect_if_ahead`, which carry the votes.
            let wanted = (now.revision, others(&now, &config.name, &voters));
            if connected_for.as_ref() != Some(&wanted) {
                peers.set_peers(&wanted.1);
                connected_for = Some(wanted);
            }
            local.pg.set_member(now.member_id(&config.name).filter(|id| id.incarnation > 0));
            let mut server = local.pg.config();
            server.members = now.member_count();
            server.members_peak = now.members_peak();
            let is_resized = server.sizing != now.settings.sizing();
            server.set_parameters(&now.settings);
            server.archiving = backups::server::archiving(&local, &now, &now.settings.backup);
            server.notice = standby_cluster::notice(&now);
            (server.hba, server.ident) = (now.settings.hba.clone(), now.settings.ident.clone());
            server.promotion = now.settings.promotion;
            // The elected candidate must replay all its WAL at once, even if it is a delayed standby.
            let leads = now.is_led_by(&config.name);
            let tagged = now.members.get(&config.name).map_or(0, |m| m.tags.delay_s);
            server.delay_s = if leads { 0 } else { tagged };
            local.pg.set_config(server);
            local.pacer.set_copy_rate(now.settings.clone_rate_mb);
            // Measure afterward, so that a slow volume cannot delay the other settings.
            if is_resized {
                let mut server = local.pg.config();
                server.measure_capacity(&local.site().dir).await;
                local.pg.set_config(server);
            }
            save_address_book(&config, &mut book, address_book::of(&now, &config.name)).await;
            level::record(&config, &mut level, now.level).await;
        }
        let changed = tokio::select! {
            changed = state.changed() => changed,
            changed = health.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Connects to the sender of a heartbeat if its cluster state is newer. It may have joined or moved while this member
/// was absent, and as a Raft leader or candidate it needs replies before it can bring this member up to date.
pub(crate) fn connect_if_ahead(peers: &Peers, state: &ClusterState, report: &Report) {
    if report.revision_seen > state.revision
        && let Some(address) = &report.address
    {
        peers.add_peer(&report.member.node, address);
    }
}

/// The peers to connect to. Besides the current members, these are:
///
/// - removed members that are still Raft voters, because completing the removal can require their votes;
/// - members declared dead, so that they learn their status if they return.
pub(crate) fn others(state: &ClusterState, me: &NodeId, voters: &[u64]) -> BTreeMap<NodeId, String> {
    let is_peer =
        |m: &Member| m.has_membership() || voters.contains(&m.raft_id) || m.state == MemberState::WrittenOff;
    let present = state.members.iter().filter(|(n, m)| *n != me && is_peer(m));
    present.map(|(n, m)| (n.clone(), m.addresses.peers.clone())).collect()
}

/// Saves the address book, which a later start needs if its store is lost or lists only former members.
async fn save_address_book(config: &HostConfig, book: &mut AddressBook, now: AddressBook) {
    if *book == now {
        return;
    }
    let (file, text) = (config.address_book_file(), serde_json::to_vec_pretty(&now).unwrap_or_default());
    // A failed write is retried at the next change or start.
    *book = now;
    if let Err(why) =
        postgres::blocking::off_loop(move || Ok(durable::replace(&file, &text, RunAs::current())?)).await
    {
        tracing::warn!(%why, "could not save the addresses of the other members");
    }
}
