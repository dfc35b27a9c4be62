//! On the primary, watches the links of standby clusters, and tells the former source of the promotion.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::ClusterState;
use cluster::command::{Change, Command, StandbyChange};
use cluster::standby_cluster::{Announcement, FormerSource, OTHER_SITE_LEVEL};
use cluster::state::Phase;
use failover::standby_cluster::other_site::{OtherSites, announcement, watched_source};
use futures_util::future::join_all;
use os::sync::Mutex;
use postgres::roles::link_role;
use store::Store;
use tokio::time::{sleep, timeout};

use super::{StandbyCluster, password, probe_at};
use crate::base::clock::{self, SUBMIT_LIMIT};
use crate::base::periodic::ROUND;

/// A returning source waits only briefly for an announcement.
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a server of the former source has turned out to be demoted, or to reject the link.
const QUIET_INTERVAL: Duration = Duration::from_secs(10);

impl StandbyCluster {
    pub(crate) async fn watch_other_sites(self, store: Store) {
        let mut states = store.watch();
        let leads = |state: &ClusterState| {
            state.is_led_by(&self.me) && state.leadership.phase == Phase::Open && state.follows.is_none()
        };
        loop {
            let Ok(state) = states.wait_for(|state| leads(state)).await.map(|state| state.clone()) else {
                return;
            };
            let (term, seen) = (state.leadership.term, Mutex::default());
            let work = async {
                tokio::join!(self.watch_links(&store, &seen), self.watch_former_source(&state, &seen))
            };
            tokio::select! {
                _ = work => {}
                _ = states.wait_for(|state| state.leadership.term != term || !leads(state)) => {}
            }
            self.shared.inbox.site_problems.lock().clear();
        }
    }

    async fn watch_links(&self, store: &Store, seen: &Mutex<OtherSites>) {
        loop {
            self.shared.periodic.rest(ROUND).await;
            let (snapshot, now) = (self.shared.aged(), clock::now());
            let (state, own) = (&snapshot.state, snapshot.reports.get(&self.me));
            let mut sessions =
                own.and_then(|(report, _)| report.server.as_ref()?.links.clone()).unwrap_or_default();
            sessions.announcement = announcement(snapshot.forecast_input());
            seen.lock().observe(state, &sessions, now);
            let mut links: BTreeSet<String> = state.links.union(&sessions.streaming).cloned().collect();
            let silent = seen.lock().silent(now);
            if !silent.is_empty()
                && let Ok(roles) = self.local.roles.link_roles().await
            {
                // After a failback, the standby cluster uses this cluster's former role until its link is renewed.
                let former =
                    Some(link_role(&state.cluster)).filter(|role| links.len() > 1 && silent.contains(role));
                links.retain(|role| roles.contains(role) && Some(role) != former.as_ref());
            }
            seen.lock().retain(&links);
            *self.shared.inbox.site_problems.lock() = seen.lock().problems(state, now, clock::unix_ms());
            if links != state.links && state.level >= OTHER_SITE_LEVEL {
                let change = Change::Standby(StandbyChange::Links(links));
                let command = Command { at_ms: clock::unix_ms(), by: self.me.clone(), change };
                // A failed attempt is repeated in the next round.
                let _ = timeout(SUBMIT_LIMIT, store.submit(command)).await;
            }
        }
    }

    async fn watch_former_source(&self, state: &ClusterState, seen: &Mutex<OtherSites>) {
        let Some(former) = &state.former_source else { return };
        let watch = async |address: &String| {
            while watched_source(state, clock::unix_ms()).is_some() {
                sleep(self.visit(former, address, seen).await).await;
            }
        };
        self.fetch_password(state, &former.source).await;
        join_all(former.source.servers.iter().map(watch)).await;
    }

    /// Probes one server of the former source, and announces the promotion there. Returns the pause until the next visit.
    async fn visit(&self, former: &FormerSource, address: &str, seen: &Mutex<OtherSites>) -> Duration {
        let (state, source) = (self.shared.state(), &former.source);
        // The source's hosts may have joined this cluster since.
        if state
            .members
            .values()
            .any(|member| member.has_membership() && member.addresses.postgres == address)
        {
            return QUIET_INTERVAL;
        }
        // This spares a process for each attempt while the host is gone.
        match timeout(CONNECT_INTERVAL, peers::dns::connect(address)).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return CONNECT_INTERVAL,
            Err(_) => return Duration::ZERO,
        }
        let Ok(password) = password(&self.local, source) else { return QUIET_INTERVAL };
        let Ok(access) = self.local.sources.access("former-source", source, &password) else {
            return QUIET_INTERVAL;
        };
        let server = match probe_at(&self.local, &access, source.sysid, address).await {
            Ok(server) => server,
            Err(why) if why.contains("password") || why.contains("certificate") => return QUIET_INTERVAL,
            Err(_) => return CONNECT_INTERVAL,
        };
        seen.lock().observe_former_source(&server, clock::now());
        if server.notice.is_some() {
            return QUIET_INTERVAL;
        }
        let age_s = clock::unix_ms().saturating_sub(former.promoted_ms) / 1000;
        let announcement = Announcement { cluster: state.cluster.clone(), age_s };
        match self.local.sources.announce(&access, address, &announcement).await {
            Ok(()) => Duration::ZERO,
            Err(_) => CONNECT_INTERVAL,
        }
    }
}
