//! A member's dealings with the cluster that its own follows: the link's password, and looks at the source.
//!
//! The password is not in the store. A member that lacks it says so to the others, and is sent it at the
//! address that is agreed for it; the agreed digest tells whether it is the right one.
//!
//! Never speaks to an agent of the source: only to its proxies and servers, as any client does.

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

/// Between two looks at the source.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Between two questions whether the own server has withdrawn its notice.
const WITHDRAWN: Duration = Duration::from_millis(200);
/// Longest that the standbys may take to have a link's role.
const ROLE_LIMIT: Duration = Duration::from_secs(2);

/// Whether a link is whole.
pub fn check(link: &StandbyLink) -> Result<(), String> {
    link.check()?;
    let fits = Password::new(&link.password).is_ok()
        && sha256(link.password.as_bytes()) == link.source.password_sha256;
    let whole = fits && link.source.sysid != 0 && postgres::roles::is_of_a_link(&link.source.role);
    whole.then_some(()).ok_or_else(|| "the content is not valid output of 'tanist site link'".to_string())
}

/// Named by its digest, so that a link which is refused in the end has replaced nothing.
fn file(dir: &NodeDir, digest: &str) -> PathBuf {
    dir.secrets().join(format!("link-{digest:.16}.pass"))
}

pub(crate) fn keep_password(dir: &NodeDir, password: &str) -> postgres::Result<()> {
    let path = file(dir, &sha256(password.as_bytes()));
    Ok(durable::replace_if_other(&path, password.as_bytes(), RunAs::current()).map(drop)?)
}

pub(crate) fn password(local: &LocalServer, source: &Source) -> Result<Password, String> {
    let text = std::fs::read_to_string(file(&local.site().dir, &source.password_sha256)).ok();
    let right = text.filter(|text| sha256(text.as_bytes()) == source.password_sha256);
    right
        .and_then(|text| Password::new(&text).ok())
        .ok_or_else(|| "this member has not received the link's password yet".into())
}

/// The setting by which another cluster learns that this one takes no writes, and will not by itself.
pub(crate) fn notice(state: &ClusterState) -> Option<String> {
    let follows = state.standby().filter(|f| f.stage == StandbyPhase::Following)?;
    let servers = state.members.values().filter(|m| m.kind == Kind::Data && m.has_membership()).count();
    let notice =
        StandbyNotice { source: follows.source.cluster.clone(), last_write: follows.last_write, servers };
    Some(json!(notice).to_string())
}

/// This member's side of the link to the source cluster.
#[derive(Clone)]
pub(crate) struct StandbyCluster {
    pub me: NodeId,
    pub kind: Kind,
    pub local: Arc<LocalServer>,
    pub peers: Peers,
    pub shared: Arc<SharedSnapshot>,
}

impl StandbyCluster {
    /// The answer to a member's question.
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
                let source =
                    &state.follows.as_ref().ok_or("the member has no link to a source cluster")?.source;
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
            StandbyCall::HasPassword { role, password } => {
                let password = Password::new(&password).map_err(text)?;
                local.roles.link_has_password(&role, password).await.map(Value::Bool).map_err(text)
            }
            StandbyCall::Role { role, verifier, renew } => {
                let made = local.roles.make_link_role(&role, &verifier, renew).await.map_err(text)?;
                // Or a failover could take the role back after the link was given out.
                for active in state.rules.iter().filter(|_| made) {
                    local.sync.barrier(&active.rule, ROLE_LIMIT).await.map_err(text)?;
                }
                Ok(json!(made))
            }
        }
    }

    /// Tells the loop how the source is, for as long as there is one.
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
                        let _ = events.send(ControllerEvent::Looked(state.ctl.term, Box::new(look)));
                    }
                    _ = agreed.wait_for(|s| s.ctl.term != state.ctl.term || s.standby().is_none()) => {}
                }
            }
            let _ = timeout(PROBE_INTERVAL, agreed.wait_for(|s| s.ctl.term != state.ctl.term)).await;
            if agreed.borrow().standby().is_none() {
                // Its hosts may join this cluster one day.
                self.local.sources.set_access(None);
            }
        }
    }

    async fn fetch_password(&self, state: &ClusterState, source: &Source) {
        for (node, member) in state.members.iter().filter(|(_, m)| m.has_membership()) {
            if password(&self.local, source).is_ok() {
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

/// In a promotion a look counts only once the source could see ours (`failover::standby`). The end of the
/// promotion bounds that wait.
async fn probe_in_phase(local: &Arc<LocalServer>, follows: &Follows, proxy: Option<String>) -> SourceProbe {
    if follows.stage == StandbyPhase::Following {
        return probe_again(local, &follows.source, proxy).await;
    }
    while !local.settings.has_withdrawn().await.unwrap_or(false) {
        tokio::time::sleep(WITHDRAWN).await;
    }
    // Only servers confirm a demotion, and proxies without a leader would keep us waiting.
    probe_again(local, &Source { proxies: Vec::new(), ..follows.source.clone() }, None).await
}

/// A proxy that answered `before` is kept: the stream moves with it.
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

/// The leader by the first proxy that leads to one; else the best of what the servers say themselves.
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
