//! The steps of a CA rotation.

use std::collections::BTreeMap;

use api::certificates::HostCertificate;
use cluster::NodeId;
use cluster::operation::RotationStep;
use failover::operation::Adoption;
use peers::TrustStore;

use super::members::Members;
use crate::rpc::PeerCall;
use crate::security::certificates::no_key;

pub(super) async fn observe(members: &Members<'_>, ca: &str) -> Result<BTreeMap<NodeId, Adoption>, String> {
    let adoption = |host: HostCertificate| match (host.by == ca, host.trusted_cas.len()) {
        (true, 1) => Adoption::Exclusive,
        (true, _) => Adoption::InUse,
        (false, _) if host.trusted_cas.iter().any(|trusted| trusted.print == ca) => Adoption::Accepted,
        (false, _) => Adoption::Absent,
    };
    Ok(members
        .ask_all(PeerCall::Certificate)
        .await?
        .into_iter()
        .map(|(node, host)| (node, adoption(host)))
        .collect())
}

pub(super) async fn perform(
    members: &Members<'_>,
    ca: &str,
    step: RotationStep,
    nodes: Vec<NodeId>,
) -> Result<(), String> {
    let call = match step {
        RotationStep::Distribute => {
            let all =
                TrustStore::load(&members.dispatcher.context.config.tls.ca).map_err(|why| why.to_string())?;
            all.signer(ca).ok_or_else(|| no_key(members.me()))?;
            trust(&all.only(ca))
        }
        RotationStep::AwaitConfirmation => return Ok(()),
        RotationStep::Activate => PeerCall::Renew { by: Some(ca.into()) },
        RotationStep::Retire => PeerCall::ForgetOthers { but: ca.into() },
        RotationStep::RollBack => PeerCall::WithdrawCa(ca.into()),
    };
    members.tell(nodes, call).await
}

/// The call that makes a member trust `cas` in addition to its own.
pub fn trust(cas: &TrustStore) -> PeerCall {
    PeerCall::Trust { certificates: cas.certificates(), keys: cas.keys() }
}
