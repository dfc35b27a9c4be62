//! Certificates of all members: shown, renewed, and given a new authority, while everything runs.
//!
//! ```text
//!   a new authority:  everybody believes both ─▶ proxies do as well ─▶ everybody has a certificate of the new one
//!                     ─▶ the old one is forgotten
//! ```
//! Each step waits for everybody, and may be repeated: whoever is away would be shut out.

use std::collections::BTreeMap;

use api::certificates::{HostCertificate, MemberCertificates, ProxyCertificate, RotateCertificatesBody};
use axum::response::Response;
use cluster::NodeId;
use peers::certs::CertificateAuthority;
use peers::{Principal, TrustStore};
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::http::ApiState;
use crate::http::idempotent::unchanged;
use crate::http::reply::{CommandResult, HttpResult, Request, conflict, done, parse_node};
use crate::rpc::PeerCall;
use crate::security::certificates::{self, ROTATION_LIMIT};

/// The answer of every member to the same call.
async fn call_all<T: DeserializeOwned>(
    api: &ApiState,
    call: &PeerCall,
) -> BTreeMap<NodeId, Result<T, String>> {
    let state = api.shared.state();
    let mut all = BTreeMap::new();
    for node in state.members.iter().filter(|(_, m)| m.has_membership()).map(|(node, _)| node) {
        all.insert(node.clone(), api.dispatcher.call_member(&state, node, call).await);
    }
    all
}

/// The same of a step that everybody must do.
async fn require_all(api: &ApiState, call: &PeerCall) -> HttpResult<()> {
    let answers = call_all::<bool>(api, call).await;
    let failed: Vec<String> =
        answers.into_iter().filter_map(|(node, said)| Some(format!("{node}: {}", said.err()?))).collect();
    if failed.is_empty() {
        return Ok(());
    }
    let what = format!("could not update the certificates of all members ({})", failed.join("; "));
    let advice = "Both old and new certificates remain trusted. Restore the listed members, then retry";
    Err(conflict("TAN0660", &what, advice))
}

pub(crate) async fn show_certificates(api: ApiState, _: Request) -> HttpResult<MemberCertificates> {
    let all = call_all::<HostCertificate>(&api, &PeerCall::Certificate).await;
    Ok(all.into_iter().map(|(node, said)| (node.to_string(), said)).collect())
}

pub(crate) async fn rotate_certificates(
    api: ApiState,
    request: Request<RotateCertificatesBody>,
) -> CommandResult {
    let asked = request.body()?;
    // Nothing begins while somebody is away who would miss it.
    require_all(&api, &PeerCall::Here).await?;
    // A task of its own, so that it ends in order also when whoever asked has gone.
    let ended = tokio::spawn(async move { rotate_exclusively(&api, &asked).await }).await;
    ended.unwrap_or_else(|why| Err(not_now(&why.to_string())))
}

/// Rotates while every member lets nobody else. They are asked in one order, so of two the first
/// member refuses one before that has taken anything.
async fn rotate_exclusively(api: &ApiState, asked: &RotateCertificatesBody) -> CommandResult {
    static HERE: Mutex<()> = Mutex::const_new(());
    let _here = HERE.try_lock().map_err(|_| not_now("a rotation is already running on this agent"))?;
    let state = api.shared.state();
    let rotated = timeout(ROTATION_LIMIT / 2, async {
        for node in state.members.iter().filter(|(_, m)| m.has_membership()).map(|(node, _)| node) {
            let agreed = api.dispatcher.call_member::<bool>(&state, node, &PeerCall::BeginRotation).await;
            agreed.map_err(|why| not_now(&format!("{node}: {why}")))?;
        }
        steps(api, asked).await
    });
    let rotated = rotated.await.unwrap_or_else(|_| Err(not_now("timed out waiting for members")));
    call_all::<bool>(api, &PeerCall::EndRotation).await;
    rotated
}

fn not_now(why: &str) -> Response {
    let what = format!("cannot rotate certificates now ({why})");
    conflict("TAN0660", &what, "All members can still connect. Check 'tanist certs show', then retry")
}

async fn steps(api: &ApiState, asked: &RotateCertificatesBody) -> CommandResult {
    let state = &api.shared.snapshot().state;
    if !asked.authority && !asked.finish {
        require_all(api, &PeerCall::Renew { by: None }).await?;
        return Ok(done(state, "every member has a new certificate", false));
    }
    if !asked.authority && all_trust_one(api).await {
        let said = "no CA rotation to finish: every member trusts only the existing CA";
        return Ok(unchanged(state, said.into()));
    }
    let (print, certificates, keys) = newest(api, !asked.authority)?;
    require_all(api, &PeerCall::Believe { certificates, keys }).await?;
    let proxies = api.shared.standalone_proxies();
    if !asked.finish && !proxies.is_empty() {
        let said = format!(
            "every member now also trusts the new CA, but uses the old CA until these proxies trust \
             the new one: {}. Issue new files with 'tanist certs proxy NAME', then run 'tanist certs \
             rotate --finish'",
            proxies.join(", ")
        );
        return Ok(done(state, said, false));
    }
    require_all(api, &PeerCall::Renew { by: Some(print.clone()) }).await?;
    require_all(api, &PeerCall::ForgetOthers { but: print }).await?;
    Ok(done(state, "every member has a certificate from the new CA and trusts only that CA", false))
}

/// Whether no member is between two authorities.
async fn all_trust_one(api: &ApiState) -> bool {
    let told = call_all::<HostCertificate>(api, &PeerCall::Certificate).await;
    told.values().all(|said| said.as_ref().is_ok_and(|host| host.believed.len() == 1))
}

fn cannot_sign(why: impl ToString) -> Response {
    conflict(
        "TAN0641",
        &why.to_string(),
        "Nothing was changed; select a member with a database using --api URL",
    )
}

/// The youngest authority that can sign here: a new one, unless one was begun with and not finished.
fn newest(api: &ApiState, finish: bool) -> HttpResult<(String, String, String)> {
    let all = TrustStore::load(&api.config.tls.ca).map_err(cannot_sign)?;
    let signs = all.all().filter(|(print, _)| all.signer(print).is_some());
    let youngest = signs
        .max_by_key(|(_, known)| (known.until_ms, known.name().to_string()))
        .map(|(print, _)| print.clone());
    let Some(youngest) = youngest else { return Err(cannot_sign(certificates::no_key(&api.config.name))) };
    let begun = all.all().count() > 1;
    if begun || finish {
        let one = all.only(&youngest);
        return Ok((youngest, one.certificates(), one.keys()));
    }
    let new = CertificateAuthority::create(&api.config.cluster).map_err(cannot_sign)?;
    let new = TrustStore::parse(new.certificate(), new.key()).map_err(cannot_sign)?;
    let print = new.all().next().map(|(print, _)| print.clone()).unwrap_or_default();
    Ok((print, new.certificates(), new.keys()))
}

/// What a proxy on a host of its own needs.
pub(crate) async fn proxy_certificate(
    api: ApiState,
    name: String,
    _: Request,
) -> HttpResult<ProxyCertificate> {
    let name = parse_node(&name)?;
    let (print, _, _) = newest(&api, true)?;
    let failed = |e: peers::PeersError| {
        conflict("TAN0641", &e.to_string(), "Nothing was changed; check the agent's log")
    };
    let all = TrustStore::load(&api.config.tls.ca).map_err(failed)?;
    let signer = all.signer(&print).ok_or_else(|| cannot_sign(certificates::no_key(&api.config.name)))?;
    let issued = signer.issue_to_proxy(&name).map_err(failed)?;
    let state = api.shared.state();
    let agents = state.members.values().filter(|m| m.has_membership()).map(|m| m.addresses.peers.clone());
    let server_tls = api.dispatcher.local.pg.config().listens_beyond_loopback();
    tracing::info!(proxy = %Principal::Proxy(name), "issued a proxy certificate");
    let (certificate, key, authorities) = (issued.certificate, issued.key, all.certificates());
    let rds_ca = state.rds.as_ref().map(|fleet| fleet.policy.ca_file.clone());
    Ok(ProxyCertificate { certificate, key, authorities, agents: agents.collect(), server_tls, rds_ca })
}
