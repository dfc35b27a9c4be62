//! Admits a host that presents a one-time join token.
//!
//! The token must be valid, the host must be reachable, and its name must not belong to a running member. The
//! token is then redeemed in the cluster state, and the host receives its certificate, the CAs, the
//! passwords, the API token and the members' addresses. None of these secrets is logged.
//!
//! Admitting a host requires the CA key, which every data member has. `by_secret` admits hosts that use a
//! shared secret instead of a token.

mod by_secret;
pub mod shared_secret;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::address::host_of;
use cluster::command::{Addresses, Change, Command, Kind, Tags};
use cluster::{ClusterState, NodeId};
use host_config::{HostConfig, check_address};
use os::is_loopback;
use peers::{PendingJoin, TrustStore, identity};
use postgres::Secrets;
use serde::{Deserialize, Serialize};
use store::Store;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::by_secret::SecretAdmission;
use self::shared_secret::ProvenRequest;
use super::etcd_access::EtcdAccess;
use super::join::is_reachable;
use crate::base::paths::server_dir;
use crate::base::snapshot::SharedSnapshot;
use crate::base::{clock, digest};
use crate::security::certificates::no_key;

/// The timeout for resolving or connecting to the joining host's addresses.
const REACH_LIMIT: Duration = Duration::from_secs(2);

/// The join request of a host that has no certificate yet.
#[derive(Serialize, Deserialize)]
pub struct AdmitRequest {
    pub cluster: String,
    pub name: NodeId,
    pub secret: Vec<u8>,
    /// The certificate signing request, in PEM.
    pub request: String,
    /// The host already listens on these addresses, so that the member can test them.
    pub addresses: Addresses,
    /// The host is already a member, and only needs a new certificate.
    pub renews: bool,
    /// If empty, the zone given to `member add` is kept.
    #[serde(default)]
    pub zone: String,
    /// The system identifier of the host's existing database, or 0 if it has none.
    #[serde(default, rename = "brings")]
    pub sysid: u64,
    /// For a standby that is being adopted, the [`fingerprints`] of the CAs in `--server-ca`.
    #[serde(default)]
    pub server_cas: Option<Vec<String>>,
}

#[derive(Serialize, Deserialize)]
pub struct AdmitGrant {
    pub kind: Kind,
    /// The new member's certificate, in PEM.
    pub certificate: String,
    /// The CA certificates, in PEM.
    pub authorities: String,
    /// The CA keys, in PEM. Empty if the new member is not allowed to sign certificates.
    pub keys: String,
    /// The passwords of the superuser, replication, rewind and monitor roles.
    pub passwords: [String; 4],
    pub api_token: String,
    pub agents: Vec<String>,
    /// `None` with the embedded store.
    #[serde(default)]
    pub etcd: Option<EtcdAccess>,
}

pub type AdmitResponse = Result<AdmitGrant, String>;

/// Answers admission requests until the agent exits.
pub(crate) async fn serve(
    mut requests: mpsc::Receiver<PendingJoin>,
    config: HostConfig,
    store: Store,
    shared: Arc<SharedSnapshot>,
    local: Arc<postgres::LocalServer>,
) {
    while let Some(PendingJoin { question, binding, answer }) = requests.recv().await {
        let (config, store, shared) = (config.clone(), store.clone(), shared.clone());
        let major = (config.kind == Kind::Data).then(|| local.site().programs.version.major());
        tokio::spawn(async move {
            if let Some(binding) = binding {
                let admission = SecretAdmission { config: &config, store: &store, shared: &shared, major };
                let response = match ProvenRequest::verify(&config, binding, &question) {
                    Some(proven) => admission.respond(&proven).await,
                    None => Bytes::new(),
                };
                let _ = answer.send(response);
                return;
            }
            let response = match serde_json::from_slice::<AdmitRequest>(&question) {
                Ok(asked) => admit_host(&config, &store, &shared, &asked).await,
                Err(_) => Err("TAN0604: could not parse the join request; check that both hosts run the \
                         same version"
                    .into()),
            };
            if let Err(why) = &response {
                tracing::warn!(%why, "rejected a join request");
            }
            let _ = answer.send(Bytes::from(serde_json::to_vec(&response).unwrap_or_default()));
        });
    }
}

async fn admit_host(
    config: &HostConfig,
    store: &Store,
    shared: &SharedSnapshot,
    asked: &AdmitRequest,
) -> AdmitResponse {
    let snapshot = shared.snapshot();
    let name = &asked.name;
    if asked.cluster != config.cluster {
        return Err(format!("TAN0604: this is cluster '{}', not '{}'", config.cluster, asked.cluster));
    }
    let sha256 = digest::sha256(&asked.secret);
    let change = Change::Redeem { node: name.clone(), sha256, addresses: asked.addresses.clone() };
    let command = Command { at_ms: clock::unix_ms(), by: config.name.clone(), change };
    let refused = |why: cluster::CommandRefusal| format!("{}: {why}", why.code());
    snapshot.state.apply(&command).map_err(refused)?;
    if !asked.renews && is_reachable(&snapshot, name) {
        return Err(format!(
            "TAN0618: a member named '{name}' is already running; stop it, or join under another name"
        ));
    }
    let kind = snapshot.state.members.get(name).map(|m| m.kind).unwrap_or_default();
    if asked.sysid != 0 && asked.sysid != snapshot.state.sysid && !snapshot.state.is_former_sysid(asked.sysid)
    {
        return Err(format!(
            "TAN0045: the system identifier of the host's database ({}) does not match the cluster's \
             ({}). The token is still valid",
            asked.sysid, snapshot.state.sysid
        ));
    }
    require_same_server_ca(config, asked)?;
    if !asked.renews || changes_address(&snapshot.state, asked) {
        require_reachable(config, &snapshot.state, asked, kind).await?;
    }
    let mut grant = prepare(config, &snapshot.state, asked, kind)?;
    // From here on the token is used up, whether or not the answer arrives.
    match store.submit(command).await {
        Ok(_) => {}
        Err(store::SubmitError::Refused(why)) => return Err(refused(why)),
        Err(why) => return Err(why.to_string()),
    }
    grant.agents = agents(&snapshot.state, name);
    let tags = snapshot.state.members.get(name).map(|m| m.tags.clone()).unwrap_or_default();
    if !asked.zone.is_empty() && asked.zone != tags.zone {
        let change = Change::SetTags { node: name.clone(), tags: Tags { zone: asked.zone.clone(), ..tags } };
        let command = Command { at_ms: clock::unix_ms(), by: config.name.clone(), change };
        if let Err(why) = store.submit(command).await {
            tracing::warn!(%name, %why, "could not set the member's zone; use 'tanist member set'");
        }
    }
    tracing::info!(%name, address = %asked.addresses.peers, "host joined with a join token");
    Ok(grant)
}

/// The fingerprints of the certificates in a file; empty without a readable one.
pub fn fingerprints(file: Option<&std::path::Path>) -> Vec<String> {
    let certificates = file.and_then(|file| identity::chain(file).ok()).unwrap_or_default();
    certificates.iter().map(|certificate| digest::sha256(certificate.as_ref())).collect()
}

/// Refuses a standby that could not verify this member's server, or whose server this member could not verify.
fn require_same_server_ca(config: &HostConfig, asked: &AdmitRequest) -> Result<(), String> {
    let Some(theirs) = &asked.server_cas else { return Ok(()) };
    let file = config.postgres_tls.as_ref().map(|tls| tls.ca.as_path());
    let ours = fingerprints(file);
    if ours == *theirs || ours.iter().any(|ca| theirs.contains(ca)) {
        return Ok(());
    }
    let fix = match file {
        Some(file) => format!("pass --server-ca with a copy of its file '{}'", file.display()),
        None => "omit --server-ca, or first set postgres_tls.ca on every member".to_string(),
    };
    Err(format!(
        "TAN0689: this host and {} would trust different CAs for server certificates; {fix}. The token is \
         still valid",
        config.name
    ))
}

/// Whether the request changes the member's peer or PostgreSQL address.
fn changes_address(state: &ClusterState, asked: &AdmitRequest) -> bool {
    let (new, old) = (&asked.addresses, state.members.get(&asked.name).map(|m| &m.addresses));
    old.is_none_or(|old| (&old.peers, &old.postgres) != (&new.peers, &new.postgres))
}

/// Refuses a host that is not reachable at its advertised addresses.
async fn require_reachable(
    config: &HostConfig,
    state: &ClusterState,
    asked: &AdmitRequest,
    kind: Kind,
) -> Result<(), String> {
    let (name, peers) = (&asked.name, &asked.addresses.peers);
    if kind == Kind::Data && asked.addresses.postgres.is_empty() {
        return Err(format!(
            "TAN0039: {name} was added as a database member, but PostgreSQL is not installed there"
        ));
    }
    // Reject another member's address or a loopback address first, because the connection test would reach
    // the wrong host and pass.
    let taken = member_at(state, name, peers).await;
    let own = is_loopback(host_of(peers)) && !is_loopback(&config.address);
    if let Some(other) = taken.or(own.then_some(&config.name)) {
        let option = if asked.renews { "'address' in its tanist.toml" } else { "--address" };
        return Err(format!(
            "TAN0640: address {peers} belongs to {other}; set {option} to the address of {name}. The \
             token is still valid"
        ));
    }
    // Skip the PostgreSQL address of a server that is being adopted, because it might still listen only on
    // loopback.
    let postgres = (asked.sysid == 0 || asked.renews).then_some(&asked.addresses.postgres);
    for address in [peers].into_iter().chain(postgres).filter(|a| !a.is_empty()) {
        test_connection(&config.name, address).await?;
    }
    Ok(())
}

/// The member other than `name` whose peer address equals `peers` or resolves to the same IP address and
/// port.
async fn member_at<'a>(state: &'a ClusterState, name: &NodeId, peers: &str) -> Option<&'a NodeId> {
    let others = || state.members.iter().filter(|(n, m)| *n != name && m.has_membership());
    if let Some((other, _)) = others().find(|(_, m)| m.addresses.peers == peers) {
        return Some(other);
    }
    let resolved = async {
        let asked: Vec<_> = lookup_host(peers).await.ok()?.collect();
        for (other, member) in others() {
            if lookup_host(&member.addresses.peers).await.is_ok_and(|mut at| at.any(|a| asked.contains(&a))) {
                return Some(other);
            }
        }
        None
    };
    timeout(REACH_LIMIT, resolved).await.ok().flatten()
}

async fn test_connection(me: &NodeId, address: &str) -> Result<(), String> {
    let unreachable = |why: String| {
        format!(
            "TAN0640: {me} could not connect to {address}: {why}. Check the address, and that no \
             firewall blocks the port. The token is still valid"
        )
    };
    check_address(address).map_err(|why| unreachable(why.to_string()))?;
    let tried = timeout(REACH_LIMIT, TcpStream::connect(address)).await;
    tried
        .map_err(|_| unreachable("connection timed out".into()))?
        .map(drop)
        .map_err(|e| unreachable(e.to_string()))
}

fn prepare(config: &HostConfig, state: &ClusterState, asked: &AdmitRequest, kind: Kind) -> AdmitResponse {
    let authorities = TrustStore::load(&config.tls.ca).map_err(|e| e.to_string())?;
    let signer = signer(config, &authorities)
        .map_err(|e| e.to_string())?
        .ok_or_else(|| format!("TAN0641: {}", no_key(&config.name)))?;
    let host = host_of(&asked.addresses.peers).to_string();
    let certificate = signer.answer(&asked.name, &[host], &asked.request).map_err(|e| e.to_string())?;
    let dir = server_dir(config).map_err(|e| e.to_string())?;
    let secrets = Secrets::load(&dir.secrets())
        .map_err(|e| e.to_string())?
        .ok_or("the member's password files are missing")?;
    let api_token = text_file::read(&config.token_file).map_err(|e| e.to_string())?;
    Ok(AdmitGrant {
        kind,
        certificate,
        authorities: authorities.certificates(),
        keys: if state.signs(kind) { authorities.keys() } else { String::new() },
        passwords: secrets.reveal(),
        api_token: api_token.trim().to_string(),
        agents: agents(state, &asked.name),
        etcd: EtcdAccess::read(config.store.as_ref())?,
    })
}

/// The CA that issued this member's certificate, if its key is here. Even during a CA rotation, every member
/// that trusts this member trusts that CA.
pub(crate) fn signer(
    config: &HostConfig,
    authorities: &TrustStore,
) -> Result<Option<peers::certs::CertificateAuthority>, peers::PeersError> {
    let own = identity::chain(&config.tls.cert)?;
    Ok(own.first().and_then(|c| authorities.signer_of(c)).and_then(|print| authorities.signer(&print)))
}

/// The peer addresses of all members except `but`.
pub fn agents(state: &ClusterState, but: &NodeId) -> Vec<String> {
    let others = state.members.iter().filter(|(n, m)| *n != but && m.has_membership());
    others.map(|(_, m)| m.addresses.peers.clone()).filter(|a| !a.is_empty()).collect()
}
