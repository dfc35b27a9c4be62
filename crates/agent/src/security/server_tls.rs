//! Chooses the certificate that PostgreSQL presents, and the CAs that its clients on this host trust.
//!
//! An operator's certificate is not used if other members would reject it. Replication takes priority over
//! clients that require that certificate.

use std::path::Path;

use host_config::HostConfig;
use os::durable;
use peers::{Identity, PeersError, Principal, identity};
use postgres::config::ServerTlsFiles;
use postgres::{NodeDir, RunAs};

use super::client_ca;
use crate::base::error::StartError;

/// The file, in the secrets directory, of the CA certificates with which this host verifies other servers.
pub const TRUSTED: &str = "server-ca.crt";
const OPERATOR_CA: &str = "operator-ca.crt";

/// This member's identity, which also trusts the operator's server certificates.
pub fn identity(config: &HostConfig) -> Result<Identity, PeersError> {
    let mut identity = Identity::load(&config.tls.ca, &config.tls.cert, &config.tls.key)?;
    if let Some(own) = &config.postgres_tls {
        // Ignore the error here, because the function `problem` reports it.
        let _ = identity.trust_servers_of(&own.ca);
    }
    Ok(identity)
}

/// Why the files of `[postgres_tls]` or `[client_tls]` cannot be used.
pub fn problem(config: &HostConfig) -> Option<String> {
    certificate_problem(config).or_else(|| client_ca::problem(config))
}

fn certificate_problem(config: &HostConfig) -> Option<String> {
    let own = config.postgres_tls.as_ref()?;
    let checked = identity::check_server_ca(&own.ca, own.cert.as_ref().zip(own.key.as_ref()));
    checked.err().map(|why| format!("postgres_tls: {why}"))
}

/// The inputs of [`install`], for detecting changes.
pub fn sources(config: &HostConfig) -> (Vec<Option<Vec<u8>>>, Option<String>) {
    let own = config.postgres_tls.iter().flat_map(|own| [Some(&own.ca), own.cert.as_ref(), own.key.as_ref()]);
    let own = own.chain(config.client_tls.iter().flat_map(|own| [Some(&own.ca), own.crl.as_ref()]));
    let files = [&config.tls.ca, &config.tls.cert, &config.tls.key].into_iter().chain(own.flatten());
    (files.map(|path| text_file::read_pem(path).ok()).collect(), certificate_problem(config))
}

/// Copies the certificate, key and CAs to files that only the server's user can read. The originals may
/// belong to root, and PostgreSQL needs a key that its user owns.
pub fn install(config: &HostConfig, dir: &NodeDir, run_as: RunAs) -> Result<ServerTlsFiles, postgres::Error> {
    let read = |from: &Path| text_file::read_pem(from).map_err(postgres::Error::file("read", from));
    let write = |text: &[u8], name: &str| {
        let to = dir.secrets().join(name);
        durable::replace_if_changed(&to, text, run_as).map(|_| to)
    };
    let (member, problem) = (&config.tls, certificate_problem(config));
    if let Some(why) = &problem {
        tracing::error!(%why, "TAN0679: PostgreSQL uses the member's own certificate");
    }
    let own = config.postgres_tls.as_ref();
    let pair = own.filter(|_| problem.is_none()).and_then(|own| own.cert.as_ref().zip(own.key.as_ref()));
    let (cert, key) = pair.unwrap_or((&member.cert, &member.key));
    let mut authorities = read(&member.ca)?;
    if let Some(own) = own {
        // Keep the last valid copy of the operator's CA, because the primary may still present a certificate
        // that it issued.
        if identity::check_server_ca(&own.ca, None).is_ok() {
            write(&read(&own.ca)?, OPERATOR_CA)?;
        }
        authorities.push(b'\n');
        authorities.extend(durable::read_if_exists(&dir.secrets().join(OPERATOR_CA))?.unwrap_or_default());
    }
    let trusted = write(&authorities, TRUSTED)?;
    // A valid client certificate identifies a proxy, so PostgreSQL must not trust the CA of the server
    // certificates for clients.
    let ca = if own.is_some() { write(&read(&member.ca)?, "client-ca.crt")? } else { trusted };
    let (bundle, client_ca) = client_ca::install(config, dir, run_as)?.unzip();
    Ok(ServerTlsFiles {
        cert: write(&read(cert)?, "server.crt")?,
        key: write(&read(key)?, "server.key")?,
        ca: bundle.unwrap_or(ca),
        client_ca,
    })
}

/// This member's identity, provided that the certificate is this node's.
pub fn own_identity(config: &HostConfig) -> Result<Identity, StartError> {
    let identity = identity(config)?;
    if *identity.bearer() == Principal::Node(config.name.clone()) {
        return Ok(identity);
    }
    let path = config.tls.cert.display().to_string();
    Err(StartError::OtherNode { path, found: identity.bearer().clone(), name: config.name.clone() })
}
