//! On a member of a standby cluster, probes the source cluster and manages the password for connecting to it.
//!
//! The cluster state holds only the password's digest. A member that lacks the password requests it, and
//! another member sends it to the requester's registered address. Members connect only to the source's
//! proxies and servers, never to its agents.

pub(crate) mod other_site;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::standby::StandbyLink;
use cluster::command::Kind;
use cluster::standby_cluster::{Follows, Source, SourceProbe, StandbyNotice, StandbyPhase};
use cluster::{ClusterState, NodeId};
use failover::ControllerEvent;
use failover::standby_cluster::forecast::gather;
use os::durable;
use peers::Peers;
use postgres::secrets::Password;
use postgres::{LocalServer, NodeDir, RunAs, SourceCredentials};
use serde_json::{Value, json};
use store::Store;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::base::digest::sha256;
use crate::base::random::random_number;
use crate::base::snapshot::SharedSnapshot;
use crate::rpc::{self, PeerCall, StandbyCall};

pub use failover::standby_cluster::forecast::UNCONFIRMED;

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The polling interval while waiting for the local server to clear the parameter that marks it as part of a
/// standby cluster.
const NOTICE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the standbys may take to acknowledge the creation of a replication role for a standby cluster.
const ROLE_LIMIT: Duration = Duration::from_secs(2);

/// Checks that the output of `tanist site link` is complete and that its password matches its digest.
pub fn check(link: &StandbyLink) -> Result<(), String> {
    link.check()?;
    let fits = Password::new(&link.password).is_ok()
        && sha256(link.password.as_bytes()) == link.source.password_sha256;
    let whole = fits && link.source.sysid != 0 && postgres::roles::is_link_role(&link.source.role);
    whole.then_some(()).ok_or_else(|| "the content is not valid output of 'tanist site link'".to_string())
}

/// The path of a link's password file. It is named by the digest, so that a rejected link does not overwrite
/// the current password.
fn file(dir: &NodeDir, digest: &str) -> PathBuf {
    dir.secrets().join(format!("link-{digest:.16}.pass"))
}

pub(crate) fn keep_password(dir: &NodeDir, password: &str) -> postgres::Result<()> {
    let path = file(dir, &sha256(password.as_bytes()));
    Ok(durable::replace_if_changed(&path, password.as_bytes(), RunAs::current()).map(drop)?)
}

pub fn password(local: &LocalServer, source: &Source) -> Result<Password, String> {
    if !source.has_address() {
        return Err(format!("this cluster has no link to '{}'", source.cluster));
    }
    let text = std::fs::read_to_string(file(&local.site().dir, &source.password_sha256)).ok();
    let right = text.filter(|text| sha256(text.as_bytes()) == source.password_sha256);
    right
        .and_then(|text| Password::new(&text).ok())
        .ok_or_else(|| "this member has not received the link's password yet".into())
}

/// The value of the PostgreSQL parameter that marks this cluster as a standby cluster, for other clusters to
/// read. `None` if this cluster is not following a source or is being promoted.
pub(crate) fn notice(state: &ClusterState) -> Option<String> {
    let follows = state.standby().filter(|f| f.stage == StandbyPhase::Following)?;
    let servers = state.members.values().filter(|m| m.kind == Kind::Data && m.has_membership()).count();
    let notice =
        StandbyNotice { source: follows.source.cluster.clone(), last_write: follows.kept_write(), servers };
    Some(json!(notice).to_string())
}

/// This member's side of the link to the source cluster.
#[derive(Clone)]
pub struct StandbyCluster {
    pub me: NodeId,
    pub kind: Kind,
    pub local: Arc<LocalServer>,
    pub peers: Peers,
    pub shared: Arc<SharedSnapshot>,
}

impl StandbyCluster {
    pub async fn answer(self, from: NodeId, asked: StandbyCall) -> Result<Value, String> {
        let (state, local) = (self.shared.state(), &self.local);
        let member = state
            .members
            .get(&from)
            .filter(|m| m.has_membership())
            .ok_or("the sender is not a cluster member")?;
        let text = |e: postgres::Error| e.to_string();
        match asked {
            StandbyCall::Lack => {
                let former = state.former_source.as_ref().map(|former| &former.source);
                let source = state.follows.as_ref().map(|follows| &follows.source).or(former);
                let source = source.ok_or("the member has no link to a source cluster")?;
                let keep =
                    PeerCall::Standby(StandbyCall::Keep(password(local, source)?.reveal().to_string()));
                rpc::call_agent(&self.peers, &member.addresses.peers, &keep).await
            }
            StandbyCall::Keep(password) => {
                keep_password(&local.site().dir, &password).map(|()| json!(true)).map_err(text)
            }
            StandbyCall::Look(source, password) => {
                let (name, password) =
                    (format!("trial-{:x}", random_number()), Password::new(&password).map_err(text)?);
                let access = local.sources.access(&name, &source, &password).map_err(text)?;
                let look = probe_all(local, &access, &source).await;
                access.discard();
                Ok(json!(look))
            }
            StandbyCall::CountCommits(from) => {
                Ok(json!(local.rebuilder.count_commits(from).await.map_err(text)?))
            }
            StandbyCall::LastCommit if state.has_abandoned(local.pg.lineage().timeline) => Ok(Value::Null),
            StandbyCall::LastCommit => Ok(json!(local.pg.last_replayed_commit_ms().await.map_err(text)?)),
            StandbyCall::HasPassword { role, password } => {
                let password = Password::new(&password).map_err(text)?;
                local.roles.link_has_password(&role, password).await.map(Value::Bool).map_err(text)
            }
            StandbyCall::Role { role, verifier, renew } => {
                let made = local.roles.make_link_role(&role, &verifier, renew).await.map_err(text)?;
                // Wait for replication, or a failover could lose the role after the link was issued.
                for active in state.rules.iter().filter(|_| made) {
                    local.sync.barrier(&active.rule, ROLE_LIMIT).await.map_err(text)?;
                }
                Ok(json!(made))
            }
        }
    }

    /// Probes the source for the main loop whenever this is a standby cluster.
    pub async fn watch(self, store: Store, events: mpsc::UnboundedSender<ControllerEvent>) {
        let (mut agreed, mut proxy) = (store.watch(), None);
        loop {
            let Ok(state) = agreed.wait_for(|s| s.standby().is_some()).await.map(|s| s.clone()) else {
                return;
            };
            let Some(follows) = state.standby() else { continue };
            self.fetch_password(&state, &follows.source).await;
            if self.kind == Kind::Data {
                tokio::select! {
                    look = probe_in_phase(&self.local, follows, proxy.take()) => {
                        proxy = look.as_ref().ok().map(|server| server.address.clone());
                        let _ = events.send(ControllerEvent::SourceProbed(state.leadership.term, Box::new(look)));
                    }
                    _ = agreed.wait_for(|s| s.leadership.term != state.leadership.term || s.standby().is_none()) => {}
                }
            }
            let _ = timeout(PROBE_INTERVAL, agreed.wait_for(|s| s.leadership.term != state.leadership.term))
                .await;
            if agreed.borrow().standby().is_none() {
                // Stop using the link's credentials, because the source's hosts may later join this cluster.
                self.local.sources.set_access(None);
            }
        }
    }

    async fn fetch_password(&self, state: &ClusterState, source: &Source) {
        for (node, member) in state.members.iter().filter(|(_, m)| m.has_membership()) {
            if !source.has_address() || password(&self.local, source).is_ok() {
                return;
            }
            let answer = if *node == self.me {
                self.clone().answer(node.clone(), StandbyCall::Lack).await
            } else {
                rpc::call_agent(&self.peers, &member.addresses.peers, &PeerCall::Standby(StandbyCall::Lack))
                    .await
            };
            if let Err(why) = answer {
                tracing::debug!(%node, %why, "could not fetch the link's password");
            }
        }
    }
}

/// Probes the source cluster.
///
/// During a promotion, first waits until the local server stops reporting that it is part of a standby
/// cluster, so that the source can see the promotion. The caller cancels this wait when the promotion ends.
async fn probe_in_phase(local: &Arc<LocalServer>, follows: &Follows, proxy: Option<String>) -> SourceProbe {
    if follows.stage == StandbyPhase::Following {
        return probe_again(local, &follows.source, proxy).await;
    }
    while !local.settings.is_notice_cleared().await.unwrap_or(false) {
        tokio::time::sleep(NOTICE_POLL_INTERVAL).await;
    }
    // Skip the source cluster's proxies: only its servers can confirm a demotion, and a proxy without a
    // primary would keep the connection waiting.
    probe_again(local, &Source { proxies: Vec::new(), ..follows.source.clone() }, None).await
}

/// Probes the source cluster. `before` is the address that answered last time. If it is a proxy, it is tried
/// first, because changing the address would restart the WAL stream.
async fn probe_again(local: &Arc<LocalServer>, source: &Source, before: Option<String>) -> SourceProbe {
    let access =
        local.sources.access("source-look", source, &password(local, source)?).map_err(|e| e.to_string())?;
    if let Some(proxy) = before.filter(|address| source.proxies.contains(address))
        && let Ok(server) = probe_at(local, &access, source.sysid, &proxy).await
    {
        return Ok(server);
    }
    probe_all(local, &access, source).await
}

/// Returns the primary behind the first proxy that reaches one, and otherwise the best result from the
/// servers.
async fn probe_all(local: &Arc<LocalServer>, access: &SourceCredentials, source: &Source) -> SourceProbe {
    let (mut asked, mut looks) = (JoinSet::new(), BTreeMap::new());
    for address in source.proxies.iter().chain(&source.servers) {
        let address = address.clone();
        let (local, access, sysid) = (local.clone(), access.clone(), source.sysid);
        asked.spawn(async move { (probe_at(&local, &access, sysid, &address).await, address) });
    }
    while let Some(look) = asked.join_next().await {
        match look.map_err(|e| e.to_string())? {
            (Ok(server), _) if server.primary && source.proxies.contains(&server.address) => {
                return Ok(server);
            }
            (look, address) => drop(looks.insert(address, look)),
        }
    }
    gather(source, &looks)
}

pub(crate) async fn probe_at(
    local: &LocalServer,
    access: &SourceCredentials,
    sysid: u64,
    address: &str,
) -> SourceProbe {
    match local.sources.probe_source(access, address).await {
        Ok(server) if server.sysid == sysid => Ok(server),
        Ok(server) => Err(format!("{address} has a different system identifier ({})", server.sysid)),
        Err(postgres::Error::ProgramFailed { why, .. }) => {
            let line = why.split("; ").find(|line| line.contains("FATAL")).or(why.split("; ").next());
            Err(line.unwrap_or_default().trim_start_matches("psql: error: ").to_string())
        }
        Err(why) => Err(why.to_string()),
    }
}
