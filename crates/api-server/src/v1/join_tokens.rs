//! One-time tokens for new hosts.

use std::time::Duration;

use api::requests::hosts::{InviteBody, IssuedJoinToken};
use axum::http::StatusCode;
use cluster::command::{Change, Invitation, Kind, Member, MemberState, Registration, Tags};
use cluster::goal::Goal;
use peers::{TrustStore, identity};

use crate::ApiState;
use crate::idempotent::ensure_with;
use crate::reply::{HttpResult, Request, conflict, parse_node, problem, submit};
use agent::base::clock;
use agent::membership::admit::agents;
use agent::membership::join::{REACHABLE_MS, is_reachable};
use agent::security::token::JoinToken;

/// How long after a member's last heartbeat every agent considers it unreachable. The extra 500 ms covers
/// several heartbeat intervals.
const HEARTBEAT_EXPIRY: Duration = Duration::from_millis(REACHABLE_MS + 500);
pub const TOKEN_VALIDITY_MS: u64 = 3_600_000;
/// The maximum number of member addresses in a join token. With this many, one is likely to be reachable and
/// the token still fits on a line.
const JOIN_ADDRESSES_MAX: usize = 4;

/// Registers a host if it is new, and issues a token that replaces any earlier one.
pub(crate) async fn invite(
    api: ApiState,
    node: String,
    request: Request<InviteBody>,
) -> HttpResult<IssuedJoinToken> {
    let (name, asked) = (parse_node(&node)?, request.body()?);
    // A member that was just stopped still counts as reachable. Wait for its last heartbeat to expire, so
    // that the request is refused only if the member is running.
    let snapshot = api.shared.wait_for(HEARTBEAT_EXPIRY, |snapshot| !is_reachable(snapshot, &name)).await;
    if is_reachable(&snapshot, &name) {
        let what = format!("a member named '{name}' is already running");
        let advice = "Nothing was changed; choose another name for the new host, or stop that member first. \
             Its certificate is renewed automatically, or immediately by 'tanist certs rotate'";
        let refuse = std::future::ready(Err(conflict("TAN0618", &what, advice)));
        let wanted = Registration { kind: asked.kind, tags: asked.tags, ..Registration::default() };
        let none = IssuedJoinToken { name: name.clone(), token: String::new(), until_ms: 0, changed: false };
        return ensure_with(&api, &request.head, Goal::Member(&name, &wanted), refuse, |_, _| none).await;
    }
    let authority = ca_fingerprint(&api).map_err(|why| {
        let advice = "Nothing was changed; select another member with --api URL";
        problem(StatusCode::INTERNAL_SERVER_ERROR, "TAN0641", &why, advice)
    })?;
    let mut secret = [0u8; 20];
    getrandom::fill(&mut secret).map_err(|e| {
        problem(
            StatusCode::INTERNAL_SERVER_ERROR,
            "TAN0641",
            &format!("could not generate random bytes: {e}"),
            "Try again",
        )
    })?;
    let known = snapshot.state.members.get(&name).filter(|m| m.state != MemberState::Removed);
    let other_kind = |m: &Member| ![Kind::default(), m.kind].contains(&asked.kind);
    if known.is_some_and(|m| other_kind(m) || ![&Tags::default(), &m.tags].contains(&&asked.tags)) {
        let what = format!("member {name} already exists with a different kind or different tags");
        let advice = "Nothing was changed; omit those flags. Use 'tanist member set' to change tags; to change \
             the kind, run 'tanist member remove' first";
        return Err(conflict(cluster::CommandRefusal::MemberExists(name).code(), &what, advice));
    }
    if known.is_none() {
        let registration = Registration { kind: asked.kind, tags: asked.tags, ..Registration::default() };
        submit(&api, Change::AddMember { node: name.clone(), registration }).await?;
    }
    let cluster = api.config.cluster.clone();
    let token = JoinToken { cluster, name: name.clone(), ask: join_addresses(&api), authority, secret };
    let until_ms = clock::unix_ms() + TOKEN_VALIDITY_MS;
    let ticket = Invitation { sha256: token.sha256(), until_ms };
    submit(&api, Change::Invite { node: name.clone(), ticket }).await?;
    Ok(IssuedJoinToken { name, token: token.reveal(), until_ms, changed: true })
}

/// The addresses of members that can issue certificates, beginning with this one if it can.
fn join_addresses(api: &ApiState) -> Vec<String> {
    let agreed = api.shared.state();
    let mut state = agreed.as_ref().clone();
    state.members.retain(|_, m| agreed.signs(m.kind));
    let own = agreed.signs(api.config.kind).then(|| api.config.addresses().peers);
    own.into_iter().chain(agents(&state, &api.config.name)).take(JOIN_ADDRESSES_MAX).collect()
}

/// The fingerprint of the CA that issued this host's certificate.
fn ca_fingerprint(api: &ApiState) -> Result<[u8; 32], String> {
    let tls = &api.config.tls;
    let own = identity::chain(&tls.cert).map_err(|e| e.to_string())?;
    let all = TrustStore::load(&tls.ca).map_err(|e| e.to_string())?;
    let unsigned = || "this host's certificate was not issued by a trusted CA".to_string();
    let print = own.first().and_then(|c| all.signer_of(c)).ok_or_else(unsigned)?;
    hex::FromHex::from_hex(print).map_err(|_| unsigned())
}
