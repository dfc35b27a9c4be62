//! Joins a cluster, or renews a certificate, with a one-time token.

use std::path::{Path, PathBuf};

use cluster::CodedError;
use cluster::NodeId;
use cluster::command::{Addresses, Kind};
use host_config::HostConfig;
use peers::{PeersError, TrustStore, certs, enrollment};
use wal::control_file::ControlFile;

use super::{CONFIG, HostError, HostLayout, SharedFiles, bind_free_ports, bind_ports, write_files};
use agent::base::paths;
use agent::membership::admit::{AdmitGrant, AdmitRequest, AdmitResponse, fingerprints};
use agent::membership::bootstrap;
use agent::security::token::JoinToken;

/// Joins the cluster that issued `token`. Returns the configuration and its path.
pub async fn join(layout: &HostLayout, token: &JoinToken) -> Result<(HostConfig, PathBuf), HostError> {
    join_with_server(layout, token, None).await
}

/// Like [`join`]. `standby` has the port, system identifier and server CA of a running standby that is being
/// adopted.
pub(super) async fn join_with_server(
    layout: &HostLayout,
    token: &JoinToken,
    standby: Option<(u16, u64, Option<&Path>)>,
) -> Result<(HostConfig, PathBuf), HostError> {
    layout.must_be_free()?;
    // The member's kind is unknown until it is admitted, so bind PostgreSQL's port whenever binaries are
    // installed.
    let kind = if layout.pg_bin.is_some() { Kind::Data } else { Kind::Witness };
    let provisional = layout.config(&token.cluster, &token.name, kind)?;
    let open = bind_ports(&provisional, standby.map(|(port, ..)| port))?;
    let (key, request) = certs::request(&token.name)?;
    let mut addresses = provisional.addresses();
    if kind != Kind::Data {
        addresses.postgres = String::new();
    }
    let sysid = standby.map_or(0, |(_, sysid, _)| sysid);
    let server_cas = standby.map(|(.., ca)| fingerprints(ca));
    let zone = layout.zone.clone();
    let asked = AdmitRequest { zone, server_cas, ..admit_request(token, request, addresses, sysid) };
    let grant = ask(token, asked).await?;
    drop(open);
    let mut config = layout.config(&token.cluster, &token.name, grant.kind)?;
    config.join = grant.agents.clone();
    config.store = grant.etcd.as_ref().map(|e| e.configured(&layout.dir));
    let (files, certificate) = SharedFiles::granted(grant)?;
    let path = write_files(&config, &layout.dir, &files, (&certificate, &key), b"")?;
    Ok((config, path))
}

/// Replaces a certificate that the cluster no longer trusts. The member's data is unchanged.
pub async fn renew(dir: &Path, token: &JoinToken) -> Result<NodeId, HostError> {
    let config = HostConfig::load(&dir.join(CONFIG))?;
    if (&config.cluster, &config.name) != (&token.cluster, &token.name) {
        return Err(HostError::OtherHost(format!(
            "the token is for {} of cluster '{}', but this host is {} of '{}'",
            token.name, token.cluster, config.name, config.cluster
        )));
    }
    let (key, request) = certs::request(&token.name)?;
    // Send the system identifier, because two clusters may have the same cluster and member names.
    let sysid = ControlFile::read(&paths::pgdata(&config)).map_or(0, |found| found.sysid);
    if bootstrap::must_bootstrap(&config) {
        return Err(HostError::OtherHost("this host is configured to bootstrap its own cluster".to_string()));
    }
    let known: Vec<String> = config.address_book().into_values().map(|a| a.peers).collect();
    if sysid == 0 && !known.is_empty() && !token.ask.iter().any(|address| known.contains(address)) {
        return Err(HostError::OtherHost(format!(
            "the token lists no member known to this host; if all members were replaced, remove '{}'",
            config.address_book_file().display()
        )));
    }
    let asked = AdmitRequest { renews: true, ..admit_request(token, request, config.addresses(), sysid) };
    let open = bind_free_ports(&config);
    let grant = ask(token, asked).await?;
    drop(open);
    TrustStore::parse(&grant.authorities, &grant.keys)?.save(&config.tls.ca)?;
    certs::save_pair(&config.tls.cert, &config.tls.key, &grant.certificate, &key)?;
    Ok(config.name)
}

fn admit_request(token: &JoinToken, request: String, addresses: Addresses, sysid: u64) -> AdmitRequest {
    let (cluster, name, secret) = (token.cluster.clone(), token.name.clone(), token.secret.to_vec());
    AdmitRequest {
        cluster,
        name,
        secret,
        request,
        addresses,
        renews: false,
        sysid,
        zone: String::new(),
        server_cas: None,
    }
}

/// Tries the token's addresses in order, until a member admits or rejects this host.
async fn ask(token: &JoinToken, asked: AdmitRequest) -> Result<AdmitGrant, HostError> {
    let question = serde_json::to_vec(&asked).unwrap_or_default();
    let authority = hex::encode(token.authority);
    let mut failures = Vec::new();
    for address in &token.ask {
        let answer = match enrollment::ask(address, &authority, &question).await {
            Ok(answer) => answer,
            Err(why) => {
                failures.push(without_code(&why));
                continue;
            }
        };
        match serde_json::from_slice::<AdmitResponse>(&answer) {
            Ok(Ok(grant)) => return Ok(grant),
            // This member lacks the CA key, but another may have it.
            Ok(Err(why)) if CodedError::of(&why).code() == Some("TAN0641") => failures.push(why),
            Ok(Err(why)) => return Err(HostError::Refused(why)),
            Err(why) => failures.push(format!("invalid response from {address}: {why}")),
        }
    }
    Err(HostError::NoMemberReachable(failures.join("; ")))
}

/// The message without its error code, because the enclosing error has its own.
fn without_code(why: &PeersError) -> String {
    CodedError::of(why).message().to_string()
}
