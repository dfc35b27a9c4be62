//! Answers hosts and proxies that authenticate with a shared secret instead of a join token.

use std::time::Duration;

use bytes::Bytes;
use cluster::NodeId;
use cluster::command::{Change, Command, Member, MemberState, Registration, Tags};
use failover::founding::{Applicant, Declaration};
use host_config::HostConfig;
use peers::TrustStore;
use store::Store;

use super::shared_secret::{ApiGrant, ProvenRequest, ProxyGrant, SeedRequest, declaration};
use super::{AdmitRequest, AdmitResponse, prepare, require_reachable, signer};
use crate::base::clock;
use crate::base::snapshot::{SharedSnapshot, Snapshot};
use crate::membership::join::{REACHABLE_MS, is_reachable};
use crate::security::certificates::no_key;
use crate::security::secrets::read_token;

/// A member that was just replaced counts as reachable for up to this long.
const HEARTBEAT_EXPIRY: Duration = Duration::from_millis(REACHABLE_MS + 500);
const NO_QUORUM: &str = "TAN0070: the state store has no quorum. Start the other members or, if a majority has \
                         lost its data, run 'tanist force-new-store' on a remaining member";

pub(super) struct SecretAdmission<'a> {
    pub config: &'a HostConfig,
    pub store: &'a Store,
    pub shared: &'a SharedSnapshot,
    /// Major version of this member's PostgreSQL.
    pub major: Option<u32>,
}

impl SecretAdmission<'_> {
    pub async fn respond(&self, proven: &ProvenRequest) -> Bytes {
        match &proven.request {
            SeedRequest::Query(_) | SeedRequest::Objection { .. } => proven.respond(&Ok(None::<Applicant>)),
            SeedRequest::Admit { applicant, request, majors } => {
                proven.respond(&self.admit(applicant, request, majors).await)
            }
            SeedRequest::Api { cluster } => proven.respond(&self.grant_api(cluster)),
            SeedRequest::Proxy { cluster, name, request } => {
                proven.respond(&self.enroll_proxy(cluster, name, request).await)
            }
        }
    }

    /// Admits the host as a member. The cluster state changes only after every check has passed, because a
    /// refused host keeps retrying.
    async fn admit(&self, applicant: &Applicant, asked: &AdmitRequest, majors: &[u32]) -> AdmitResponse {
        // A clone uses the cluster's version wherever the host has it. The host does not know `--pg-bin` yet.
        let upgrade = self.shared.state().last_upgrade().cloned();
        let major = upgrade.map_or(self.major, |plan| plan.pg_bin.is_none().then_some(plan.to));
        let major = major.filter(|major| !majors.contains(major));
        let (name, theirs) = (&asked.name, &applicant.declaration);
        // Do not compare the seed lists, because they are allowed to change once the cluster exists.
        let ours = Declaration { seeds: theirs.seeds.clone(), ..declaration(self.config, major) };
        if let Some(difference) = theirs.difference(&ours) {
            return Err(format!("TAN0065: {difference}. Use the same declaration on all hosts"));
        }
        let is_free = |snapshot: &Snapshot| snapshot.state.exists() && !is_reachable(snapshot, name);
        let snapshot = self.shared.wait_for(HEARTBEAT_EXPIRY, is_free).await;
        let state = self.store.read().await.ok().filter(|state| state.exists()).ok_or(NO_QUORUM)?;
        let known = state.members.get(name);
        let ticket =
            known.and_then(|m| m.ticket.as_ref()).filter(|ticket| clock::unix_ms() < ticket.until_ms);
        known.map_or(Ok(()), |member| check_known(member, applicant, asked, ticket.is_some()))?;
        if is_reachable(&snapshot, name) {
            return Err(format!(
                "TAN0066: a member named '{name}' is already running. Set TANIST_NAME to a unique name"
            ));
        }
        if asked.sysid != 0 && asked.sysid != state.sysid && !state.is_former_sysid(asked.sysid) {
            return Err(
                "TAN0071: this host has the database of another cluster. Use an empty data_dir".into()
            );
        }
        let reached = require_reachable(self.config, &state, asked, applicant.kind).await;
        reached.map_err(|why| {
            why.replace(". The token is still valid", "").replace("--address", "TANIST_ADDRESS")
        })?;
        let grant = prepare(self.config, &state, asked, applicant.kind)?;
        let (node, addresses) = (name.clone(), asked.addresses.clone());
        let change = match (known, ticket) {
            (None, _) => {
                let tags = Tags { zone: asked.zone.clone(), ..Tags::default() };
                Some(Change::AddMember {
                    node,
                    registration: Registration { kind: applicant.kind, addresses, tags },
                })
            }
            (Some(_), Some(ticket)) => {
                Some(Change::Redeem { node, sha256: ticket.sha256.clone(), addresses })
            }
            (Some(_), None) => None,
        };
        if let Some(change) = change {
            let command = Command { at_ms: clock::unix_ms(), by: self.config.name.clone(), change };
            self.store.submit(command).await.map_err(|why| why.to_string())?;
        }
        tracing::info!(%name, address = %asked.addresses.peers, "host joined with the shared secret");
        Ok(grant)
    }

    fn require_cluster(&self, cluster: &str) -> Result<(), String> {
        if cluster != self.config.cluster {
            return Err(format!("TAN0065: it declares cluster '{}', not '{cluster}'", self.config.cluster));
        }
        Ok(())
    }

    fn grant_api(&self, cluster: &str) -> Result<ApiGrant, String> {
        self.require_cluster(cluster)?;
        let token = read_token(&self.config.token_file).map_err(|e| e.to_string())?;
        let trusted = TrustStore::load(&self.config.tls.ca).map_err(|e| e.to_string())?;
        Ok(ApiGrant { token, authorities: trusted.certificates() })
    }

    async fn enroll_proxy(&self, cluster: &str, name: &NodeId, request: &str) -> Result<ProxyGrant, String> {
        self.require_cluster(cluster)?;
        let read = self.store.read().await;
        let (is_current, state) = (read.is_ok(), read.unwrap_or_else(|_| self.store.state()));
        if !state.exists() {
            return Err(NO_QUORUM.into());
        }
        let trusted = TrustStore::load(&self.config.tls.ca).map_err(|e| e.to_string())?;
        let signer = signer(self.config, &trusted).map_err(|e| e.to_string())?;
        let signer = signer.ok_or_else(|| format!("TAN0641: {}", no_key(&self.config.name)))?;
        let certificate = signer.answer_proxy(name, request).map_err(|e| e.to_string())?;
        let (authorities, settings) = (trusted.certificates(), state.settings.proxy.clone());
        let position = Some((state.store, state.leadership.term));
        Ok(ProxyGrant { certificate, authorities, settings, is_current, position })
    }
}

/// Checks that the joining host is allowed to take the place of the registered `member`. `is_invited` means
/// that an operator has just run `member add`.
fn check_known(
    member: &Member,
    applicant: &Applicant,
    asked: &AdmitRequest,
    is_invited: bool,
) -> Result<(), String> {
    let (name, address) = (&asked.name, &member.addresses.peers);
    if member.state == MemberState::Removed || member.leaving {
        return Err(format!(
            "TAN0067: member {name} was removed. To let it join again, run 'tanist member add {name}'"
        ));
    }
    if member.kind != applicant.kind {
        return Err(format!(
            "TAN0065: member {name} is of another kind. Correct TANIST_KIND, or use another name"
        ));
    }
    if !is_invited && !address.is_empty() && *address != asked.addresses.peers {
        return Err(format!(
            "TAN0066: the name '{name}' belongs to the host at {address}. Set TANIST_NAME to a unique name or, to \
             replace that host, run 'tanist member add {name}'"
        ));
    }
    Ok(())
}
