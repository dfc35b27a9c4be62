//! `/v1/certificates`: shows the members' certificates, starts their rotation, and issues certificates to proxies.

use std::collections::BTreeSet;
use std::time::Duration;

use api::certificates::{HostCertificate, MemberCertificates, ProxyCertificate, RotateCertificatesBody};
use axum::response::Response;
use cluster::CommandRefusal;
use cluster::operation::{OperationChange, OperationKind};
use peers::certs::CertificateAuthority;
use peers::{Principal, TrustStore};
use postgres::roles::{is_link_role, link_role};
use store::SubmitError;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::ApiState;
use crate::idempotent::unchanged;
use crate::reply::{
    CommandResult, HttpResult, Request, conflict, done, parse_node, require_membership, submit_refusal,
};
use agent::base::requester;
use agent::rotations::certificates::trust;
use agent::rotations::coordinator::{Coordinator, Waited};
use agent::rotations::members::Members;
use agent::rpc::PeerCall;
use agent::security::certificates::{self, ROTATION_LIMIT};

const CATALOG_LIMIT: Duration = Duration::from_secs(5);

pub(crate) async fn show_certificates(api: ApiState, _: Request) -> HttpResult<MemberCertificates> {
    let members = Members::of(&api.dispatcher);
    let all = members.call(members.names(), PeerCall::Certificate).await;
    Ok(all.into_iter().map(|(node, answer)| (node.to_string(), answer)).collect())
}

pub(crate) async fn rotate_certificates(
    api: ApiState,
    request: Request<RotateCertificatesBody>,
) -> CommandResult {
    require_membership(&api)?;
    let body = request.body()?;
    let task = requester::spawn(async move {
        let kind = if body.authority || body.finish {
            OperationKind::CaRotation
        } else {
            OperationKind::CertificateRenewal
        };
        let coordinator = Coordinator::new(&api.dispatcher, kind);
        if coordinator.is_recorded() {
            rotate(&api, coordinator, &body).await
        } else {
            with_members_locked(&api, rotate(&api, coordinator, &body)).await
        }
    });
    task.await.map_err(incomplete)?
}

/// Runs `rotation` while holding every member's lock. This excludes rotations that the cluster state does not
/// record, including those of older agents. All agents lock the members in the same order.
async fn with_members_locked(api: &ApiState, rotation: impl Future<Output = CommandResult>) -> CommandResult {
    static LOCAL: Mutex<()> = Mutex::const_new(());
    let _local = LOCAL.try_lock().map_err(|_| incomplete("another one is running on this agent"))?;
    let members = Members::of(&api.dispatcher);
    let result = timeout(ROTATION_LIMIT / 2, async {
        for node in members.names() {
            members.tell(vec![node], PeerCall::BeginRotation).await.map_err(incomplete)?;
        }
        rotation.await
    })
    .await;
    let _ = members.tell(members.names(), PeerCall::EndRotation).await;
    result.map_err(incomplete)?
}

/// Starts a certificate renewal or CA rotation, unless it is already running, and waits for the outcome.
async fn rotate(
    api: &ApiState,
    mut coordinator: Coordinator<'_>,
    body: &RotateCertificatesBody,
) -> CommandResult {
    let hosts = Members::of(&api.dispatcher)
        .ask_all::<HostCertificate>(PeerCall::Certificate)
        .await
        .map_err(incomplete)?;
    let (replaces_ca, others) = (body.authority || body.finish, outside_trust(api).await);
    let needs_confirmation = body.authority && !body.finish && others.is_some();
    let start = |fingerprint| OperationChange::Start { fingerprint, needs_confirmation };
    let operation = match coordinator.running() {
        Some(running) if running.needs_confirmation && !needs_confirmation => {
            coordinator.record(OperationChange::Confirm).await
        }
        Some(running) => Ok(running),
        None if !replaces_ca => coordinator.start(start(String::new()), None).await,
        None if !body.authority && hosts.values().all(|host| host.trusted_cas.len() == 1) => {
            let message = "no CA rotation to finish: every member trusts only the existing CA";
            return Ok(unchanged(&api.store.state(), message.into()));
        }
        None => {
            let (fingerprint, ca) = newest_ca(api, body.authority)?;
            coordinator.start(start(fingerprint), Some(trust(&ca))).await
        }
    };
    let operation = operation.map_err(|why| match why {
        SubmitError::Refused(why @ CommandRefusal::OperationRunning(_)) => incomplete(why),
        other => submit_refusal(other),
    })?;
    let message = match coordinator.wait(operation.id).await {
        Waited::Ended(why) | Waited::Running(why) => return Err(incomplete(why)),
        Waited::Completed if replaces_ca => {
            let risk =
                others.map(|others| format!(". Unless they trust it, these cannot reconnect: {others}"));
            format!(
                "every member has a certificate from the new CA and trusts only that CA{}",
                risk.unwrap_or_default()
            )
        }
        Waited::Completed => "every member has a new certificate".into(),
        Waited::NeedsOperator => format!(
            "every member now also trusts the new CA, but uses the old CA until these trust the new one: {}. Then \
             run 'tanist certs rotate --finish'",
            others.unwrap_or_else(|| "the proxies and standby clusters".into())
        ),
    };
    Ok(done(&api.store.state(), message, false))
}

/// Who has a copy of the CA's certificate that only the operator can replace, and how.
async fn outside_trust(api: &ApiState) -> Option<String> {
    let (proxies, links) = (api.shared.standalone_proxies(), issued_links(api).await);
    let mut all = Vec::new();
    if !proxies.is_empty() {
        all.push(format!(
            "the proxies {}, which need new files from 'tanist certs proxy NAME'",
            proxies.join(", ")
        ));
    }
    // On loopback, a link does not use TLS.
    if !links.is_empty() && api.dispatcher.context.local.pg.config().listens_beyond_loopback() {
        let roles = Vec::from_iter(links).join(", ");
        all.push(format!(
            "the standby clusters that log in as {roles}, which need 'tanist site follow' with a link from \
             'tanist site link NAME --renew'"
        ));
    }
    (!all.is_empty()).then(|| all.join("; "))
}

/// The roles of this cluster's links. The state lists only those that a primary has seen streaming, so the
/// catalog is read too, if this member has a running server.
async fn issued_links(api: &ApiState) -> BTreeSet<String> {
    let state = api.store.state();
    let mut links = state.links.clone();
    // A standby cluster's catalog has the roles of its source, and its own stays there after a promotion.
    if state.follows.is_none()
        && let Ok(Ok(roles)) = timeout(CATALOG_LIMIT, api.dispatcher.context.local.roles.link_roles()).await
    {
        let own = link_role(&state.cluster);
        links.extend(roles.into_iter().filter(|role| is_link_role(role) && *role != own));
    }
    links
}

fn incomplete(why: impl std::fmt::Display) -> Response {
    let advice =
        "All members can still connect. Restore any listed member, and check 'tanist operation list'";
    conflict("TAN0660", &format!("the certificate rotation has not completed ({why})"), advice)
}

fn cannot_sign(why: impl ToString) -> Response {
    conflict(
        "TAN0641",
        &why.to_string(),
        "Nothing was changed; select a member with a database using --api URL",
    )
}

/// Returns the fingerprint and contents of the newest CA whose key this member has. If `may_create` is true
/// and no CA rotation is unfinished, creates and returns a new CA instead.
fn newest_ca(api: &ApiState, may_create: bool) -> HttpResult<(String, TrustStore)> {
    let newest = |all: TrustStore| {
        let signers = all.all().filter(|(fingerprint, _)| all.signer(fingerprint).is_some());
        let newest = signers.max_by_key(|(_, ca)| (ca.until_ms, ca.name().to_string()));
        let fingerprint =
            newest.ok_or_else(|| cannot_sign(certificates::no_key(&api.config.name)))?.0.clone();
        Ok((fingerprint.clone(), all.only(&fingerprint)))
    };
    let all = TrustStore::load(&api.config.tls.ca).map_err(cannot_sign)?;
    let (is_unfinished, existing) = (all.all().count() > 1, newest(all)?);
    if is_unfinished || !may_create {
        return Ok(existing);
    }
    let new = CertificateAuthority::create(&api.config.cluster).map_err(cannot_sign)?;
    newest(TrustStore::parse(new.certificate(), new.key()).map_err(cannot_sign)?)
}

pub(crate) async fn proxy_certificate(
    api: ApiState,
    name: String,
    _: Request,
) -> HttpResult<ProxyCertificate> {
    let name = parse_node(&name)?;
    let (print, _) = newest_ca(&api, false)?;
    let failed = |e: peers::PeersError| {
        conflict("TAN0641", &e.to_string(), "Nothing was changed; check the agent's log")
    };
    let all = TrustStore::load(&api.config.tls.ca).map_err(failed)?;
    let signer = all.signer(&print).ok_or_else(|| cannot_sign(certificates::no_key(&api.config.name)))?;
    let issued = signer.issue_to_proxy(&name).map_err(failed)?;
    let state = api.shared.state();
    let agents = state.members.values().filter(|m| m.has_membership()).map(|m| m.addresses.peers.clone());
    let server_tls = api.dispatcher.context.local.pg.config().listens_beyond_loopback();
    tracing::info!(proxy = %Principal::Proxy(name), "issued a proxy certificate");
    let (certificate, key, authorities) = (issued.certificate, issued.key, all.certificates());
    let rds_ca = state.rds.as_ref().map(|fleet| fleet.policy.ca_file.clone());
    Ok(ProxyCertificate { certificate, key, authorities, agents: agents.collect(), server_tls, rds_ca })
}
