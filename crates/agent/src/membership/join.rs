//! Joining the cluster: the request of a node without a store, and a member's answer to it.

use std::time::Duration;

use bytes::Bytes;
use cluster::command::{Addresses, Change, Command, Member, MemberState};
use cluster::{ClusterState, NodeId, StoreId, StoreRelation};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use host_config::HostConfig;
use peers::Peers;
use serde::{Deserialize, Serialize};
use store::record::CompatibilityError;
use store::{Store, SubmitError};

use super::retired_store::RetiredStore;
use crate::base::snapshot::Snapshot;
use crate::base::{build, clock};

/// The initial and maximum intervals between join attempts.
pub const RETRY_INTERVAL: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(3));
const HEAD_START: Duration = Duration::from_millis(500);

/// A member counts as running if its last heartbeat is more recent than this.
pub const REACHABLE_MS: u64 = 2_000;

/// Asks to join without a store, or asks whether an existing membership is still valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    pub cluster: String,
    pub addresses: Addresses,
    /// Identifies a retry of the same request.
    pub nonce: u64,
    /// The Raft ID whose membership is to be checked, or 0 to join.
    #[serde(rename = "had")]
    pub raft_id: u64,
    /// The highest compatibility level that the sender supports.
    pub level: u32,
    /// The ID of the sender's state store, or of its previous one if it set that aside to join a newer store.
    pub store: StoreId,
    /// The sender's previous `MemberId::incarnation` if it asks to rejoin with the same identity, election
    /// state and data. Otherwise 0.
    #[serde(rename = "life")]
    pub incarnation: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinResponse {
    /// The sender was admitted, and finds its own entry in this cluster state.
    Welcome(Box<ClusterState>),
    /// The request was refused, temporarily or permanently, for this reason.
    #[serde(rename = "No")]
    Refused(String),
    /// The queried Raft ID no longer belongs to a member.
    #[serde(rename = "Gone")]
    Removed,
    /// The queried Raft ID is still valid, as far as the responding member knows.
    #[serde(rename = "Kept")]
    StillMember,
}

/// Retries until this host is admitted. If `retired` records an earlier member ID, asks to keep it.
pub async fn request_join(
    config: &HostConfig,
    peers: &Peers,
    nonce: u64,
    retired: &RetiredStore,
) -> (Member, ClusterState) {
    let (mut logged, mut pause) = (String::new(), RETRY_INTERVAL.0);
    let request = JoinRequest {
        cluster: config.cluster.clone(),
        addresses: config.addresses(),
        nonce,
        raft_id: 0,
        level: build::level(),
        store: retired.store,
        incarnation: retired.incarnation,
    };
    let agents = config.agents_to_ask();
    loop {
        // A lost host takes seconds to time out, so each address only gets a head start over the next.
        let ask = async |(turn, address): (u32, &String)| {
            tokio::time::sleep(HEAD_START * turn).await;
            ask_one(config, peers, address, &request).await.map_err(|why| (address.clone(), why))
        };
        let mut asked: FuturesUnordered<_> =
            (0..).zip(agents.iter().chain(&retired.others)).map(ask).collect();
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(member) => return member,
                Err((_, why)) if why == logged => {}
                Err((address, why)) => {
                    tracing::warn!(%address, %why, "could not join the cluster yet");
                    logged = why;
                }
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_INTERVAL.1);
        // Reload the certificate, in case the members rejected it and `join --renew` has since replaced it.
        if let Err(why) = peers.identity().refresh() {
            tracing::debug!(%why, "could not reload certificates");
        }
    }
}

pub(crate) async fn ask(peers: &Peers, address: &str, request: &JoinRequest) -> Result<JoinResponse, String> {
    let body = serde_json::to_vec(request).map_err(|e| e.to_string())?;
    let (_, answer) = peers.ask(address, Bytes::from(body)).await.map_err(|e| e.to_string())?;
    serde_json::from_slice(&answer).map_err(|e| format!("this version cannot parse the response: {e}"))
}

async fn ask_one(
    config: &HostConfig,
    peers: &Peers,
    address: &str,
    request: &JoinRequest,
) -> Result<(Member, ClusterState), String> {
    match ask(peers, address, request).await? {
        JoinResponse::Welcome(state) => {
            let member = state.members.get(&config.name).filter(|m| m.raft_id != 0).cloned();
            member
                .map(|m| (m, *state))
                .ok_or_else(|| "the response does not list this host as a member".to_string())
        }
        JoinResponse::Refused(why) => Err(why),
        JoinResponse::Removed | JoinResponse::StillMember => {
            Err("unexpected response to a join request".to_string())
        }
    }
}

/// Answers a join request. `from` is the name in the sender's certificate.
pub async fn answer_join(
    store: &Store,
    cluster: &str,
    snapshot: &Snapshot,
    from: NodeId,
    body: &[u8],
) -> Bytes {
    let answer = match serde_json::from_slice::<JoinRequest>(body) {
        Ok(request) if request.cluster != cluster => {
            JoinResponse::Refused(format!("TAN0604: this is cluster '{cluster}', not '{}'", request.cluster))
        }
        Ok(request) if request.raft_id != 0 => {
            let votes = store.health().voters.contains(&request.raft_id);
            // Never report a member of a different state store as removed. It discovers our store through
            // heartbeats, and abandons its own if that is older.
            let same = snapshot.state.store.relation_to(request.store) == StoreRelation::Same;
            let gone = same && !votes && is_gone(&snapshot.state, &from, request.raft_id);
            if gone { JoinResponse::Removed } else { JoinResponse::StillMember }
        }
        Ok(_) if is_reachable(snapshot, &from) => JoinResponse::Refused(format!(
            "TAN0618: a member named '{from}' is already running; stop it, or give this host another name"
        )),
        Ok(request) if request.level < level_to_join(&snapshot.state) => {
            let (agreed, own) = (level_to_join(&snapshot.state), request.level);
            JoinResponse::Refused(CompatibilityError::Outdated { agreed, own }.to_string())
        }
        Ok(_) if is_invited(&snapshot.state, &from) => JoinResponse::Refused(format!(
            "TAN0639: a join token for '{from}' is outstanding, and only the host that presents it \
             can join under that name; run 'tanist join' with the token"
        )),
        Ok(request) if is_replaced(&snapshot.state, &from, &request) => JoinResponse::Refused(format!(
            "TAN0639: the last join token for '{from}' was used from another address. To use this \
             host instead, run 'tanist member add {from}', then 'tanist join --renew' on this host"
        )),
        Ok(request) => admit(store, &snapshot.state, from, request).await,
        Err(why) => JoinResponse::Refused(why.to_string()),
    };
    serde_json::to_vec(&answer).unwrap_or_default().into()
}

/// Whether a join token for `node` is outstanding. An old host that still has a certificate for that name
/// must not take the invited host's place.
fn is_invited(state: &ClusterState, node: &NodeId) -> bool {
    let ticket = state.members.get(node).and_then(|m| m.ticket.as_ref());
    ticket.is_some_and(|t| clock::unix_ms() < t.until_ms)
}

/// Whether another host has redeemed a token for this name. The old host must not reclaim the name while its
/// replacement is briefly unreachable.
fn is_replaced(state: &ClusterState, node: &NodeId, request: &JoinRequest) -> bool {
    let member = state.members.get(node);
    member.is_some_and(|m| !m.redeemed_at.is_empty() && m.redeemed_at != request.addresses.peers)
}

/// Whether any member has had a recent heartbeat from `node`. A join request under the name of a running
/// member comes from another host, and would displace that member.
pub fn is_reachable(snapshot: &Snapshot, node: &NodeId) -> bool {
    let young = |age: u64| age < REACHABLE_MS;
    snapshot.reports.iter().any(|(speaker, (report, age))| {
        let by_others = report.hears.get(node).map(|heard| heard.saturating_add(*age));
        young(*age) && (speaker == node || by_others.is_some_and(young))
    })
}

/// Whether the sender is allowed to keep its member ID after `force-new-store`. It must be listed in the new
/// store and must never have voted there.
fn resumes_incarnation(state: &ClusterState, voters: &[u64], node: &NodeId, request: &JoinRequest) -> bool {
    let member = state.members.get(node).filter(|m| m.has_membership() && m.state != MemberState::WrittenOff);
    request.incarnation > 0
        && state.store.relation_to(request.store) == StoreRelation::Older
        && member.is_some_and(|m| m.incarnation == request.incarnation && !voters.contains(&m.raft_id))
}

async fn admit(store: &Store, known: &ClusterState, node: NodeId, request: JoinRequest) -> JoinResponse {
    if resumes_incarnation(known, &store.health().voters, &node, &request) {
        return match store.read().await {
            Ok(state) if resumes_incarnation(&state, &store.health().voters, &node, &request) => {
                JoinResponse::Welcome(Box::new((*state).clone()))
            }
            Ok(_) => JoinResponse::Refused("the host's membership changed during the request".to_string()),
            Err(why) => JoinResponse::Refused(why.to_string()),
        };
    }
    let JoinRequest { addresses, nonce, .. } = request;
    let change = Change::Join { node: node.clone(), addresses, nonce };
    let command = Command { at_ms: clock::unix_ms(), by: node.clone(), change };
    // A removed host retries forever, so reject it here to keep its requests out of the Raft log.
    if let Err(why @ cluster::CommandRefusal::NoSuchNode(_)) = known.apply(&command) {
        let advice = format!("Add the member with 'tanist member add {node} ADDRESS'");
        return JoinResponse::Refused(format!("{}: {why}. {advice}", why.code()));
    }
    let joined = match store.submit(command).await {
        Err(SubmitError::Refused(cluster::CommandRefusal::NothingToDo(_))) => {
            store.read().await.map_err(|e| e.to_string())
        }
        submitted => submitted.map_err(|e| e.to_string()),
    };
    joined.map_or_else(JoinResponse::Refused, |state| JoinResponse::Welcome(Box::new((*state).clone())))
}

/// The compatibility level that a joining host must support. A new cluster's initial settings can need a
/// higher level than the cluster has reached.
fn level_to_join(state: &cluster::ClusterState) -> u32 {
    state.level.max(state.settings.level().unwrap_or_default())
}

/// Whether `node` is no longer a member with Raft ID `raft_id`. Returns false if `state` predates the
/// assignment of that ID, which is detectable because IDs only increase.
#[must_use]
pub fn is_gone(state: &ClusterState, node: &NodeId, raft_id: u64) -> bool {
    let holds = |m: &cluster::command::Member| m.raft_id == raft_id && m.state != MemberState::Removed;
    state.exists() && state.raft_id_next > raft_id && !state.members.get(node).is_some_and(holds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::MemberId;
    use cluster::report::Report;

    fn report(of: &str, hears: &[(&str, u64)]) -> Report {
        let node = |n: &str| NodeId::new(n).unwrap();
        Report {
            hears: hears.iter().map(|(n, ms)| (node(n), *ms)).collect(),
            ..Report::first(MemberId::new(node(of), 1))
        }
    }

    #[test]
    fn member_may_join_only_from_the_host_that_redeemed_its_latest_join_token() {
        let node = NodeId::new("n2").unwrap();
        let is_refused = |redeemed_at: &str| {
            let member = Member { redeemed_at: redeemed_at.into(), ..Member::default() };
            let state = ClusterState { members: [(node.clone(), member)].into(), ..ClusterState::default() };
            let addresses = Addresses { peers: "old:8009".into(), ..Addresses::default() };
            let (cluster, store) = Default::default();
            let request =
                JoinRequest { cluster, addresses, nonce: 1, raft_id: 0, level: 1, store, incarnation: 0 };
            is_replaced(&state, &node, &request)
        };
        assert_eq!(["new:8009", "old:8009", ""].map(is_refused), [true, false, false]);
    }

    #[test]
    fn member_is_reachable_if_any_peer_has_a_recent_heartbeat() {
        let node = NodeId::new("n2").unwrap();
        let snapshot = |all: &[(Report, u64)]| Snapshot {
            reports: all.iter().map(|(r, age)| (r.member.node.clone(), (r.clone(), *age))).collect(),
            ..Snapshot::default()
        };
        let heard = |all: &[(Report, u64)]| is_reachable(&snapshot(all), &node);
        assert!(!heard(&[]));
        assert!(heard(&[(report("n2", &[]), 100)]));
        assert!(!heard(&[(report("n2", &[]), REACHABLE_MS)]));
        assert!(heard(&[(report("n1", &[("n2", 900)]), 900)]), "heard by another");
        assert!(!heard(&[(report("n1", &[("n2", 900)]), 1_200)]), "that is too long ago");
    }

    fn state(next: u64, member: Option<(u64, MemberState)>) -> ClusterState {
        let mut s = ClusterState { raft_id_next: next, ..ClusterState::default() };
        s.leadership.term = cluster::Term(1);
        if let Some((raft_id, state)) = member {
            let member = Member { incarnation: 1, raft_id, state, ..Member::default() };
            s.members.insert(me(), member);
        }
        s
    }

    fn me() -> NodeId {
        NodeId::new("n2").unwrap()
    }

    #[test]
    fn outdated_cluster_state_is_not_mistaken_for_member_removal() {
        let voter = MemberState::Voter;
        assert!(!is_gone(&ClusterState::default(), &me(), 4), "nothing is known");
        assert!(!is_gone(&state(5, Some((4, voter.clone()))), &me(), 4), "still a member");
        assert!(!is_gone(&state(4, Some((3, voter.clone()))), &me(), 4), "an older state");
        assert!(is_gone(&state(6, Some((5, voter))), &me(), 4), "a later incarnation");
        assert!(is_gone(&state(5, Some((4, MemberState::Removed))), &me(), 4), "removed");
        assert!(is_gone(&state(5, Some((0, MemberState::Registered))), &me(), 4), "may join again");
        assert!(is_gone(&state(5, None), &me(), 4), "unknown member");
    }
}
