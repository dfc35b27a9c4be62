//! Connects a proxy to the local server, and relays that session.
//!
//! The agent connects from a reserved loopback address, which selects a generated rule of `pg_hba.conf`, with a
//! certificate that it issues for the one role. A trusted proxy is logged in without a password. Any proxy may
//! have a password checked under one of the cluster's `ldap`, `pam` or `radius` rules.

mod password_check;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use api::hba::{HbaRule, HbaRules, RelayLogin};
use cluster::ClusterState;
use host_config::HostConfig;
use peers::relay::{BUSY, RelayRequest};
use peers::{Identity, Peers, Principal, TlsStream, TrustStore};
use postgres::config::hba::{RELAY_ADDRESS, rule_address};
use postgres::sql::SSL_REQUEST;
use rustix::process::{Resource, getrlimit};
use store::Store;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpSocket, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::verifier::RESERVED_PREFIX;
use crate::base::paths::server_dir;
use crate::membership::admit::signer;
use crate::security::client_ca;

/// The bounds of the limit on relayed sessions.
const SESSIONS_MAX: RangeInclusive<usize> = 256..=4096;
const CONNECT_LIMIT: Duration = Duration::from_secs(3);

/// Waits for the first relay request, then starts a separate thread for all relayed sessions, so that they
/// cannot delay server probes.
pub(crate) async fn start(config: HostConfig, peers: Peers, store: Store) {
    let Some(mut requests) = peers.take_relay_requests() else { return };
    let (mut next, config) = (requests.recv().await, Arc::new(config));
    let serve = async move {
        let (mut sessions, max) = (JoinSet::new(), sessions_max());
        while let Some(request) = next {
            while sessions.try_join_next().is_some() {}
            if sessions.len() < max {
                sessions.spawn(relay(request, config.clone(), peers.identity().clone(), store.clone()));
            } else {
                request.refuse(format!("{BUSY} {max} connections")).await;
            }
            next = requests.recv().await;
        }
    };
    let run =
        || tokio::runtime::Builder::new_current_thread().enable_all().build().map(|own| own.block_on(serve));
    if let Err(why) = std::thread::Builder::new().name("relay".into()).spawn(run) {
        tracing::error!(%why, "could not start the thread for relayed connections");
    }
}

/// The source address and the certificate's common name for one connection to the server.
struct Route {
    source: Ipv4Addr,
    common_name: String,
    needs_trust: bool,
    /// The line of the cluster's rule under which the server asks for a password.
    line: Option<usize>,
}

/// Each session takes two file descriptors, and half of them are left to the rest of the agent.
fn sessions_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    (files.unwrap_or(usize::MAX) / 4).clamp(*SESSIONS_MAX.start(), *SESSIONS_MAX.end())
}

async fn relay(request: RelayRequest, config: Arc<HostConfig>, identity: Identity, store: Store) {
    let (from, login) = (request.from.clone(), RelayLogin::from_text(&request.user));
    let route = match route(&config, &store.state(), &login) {
        Ok(route) => route,
        Err(why) => return request.refuse(why).await,
    };
    let is_refused = |state: &ClusterState| route.needs_trust && !is_trusted(state, &from);
    if is_refused(&store.state()) {
        return request.refuse(format!("{from} is not listed in the setting trusted_proxies")).await;
    }
    let mut slot = None;
    if let Some(line) = route.line {
        slot = password_check::slot(line, login.user()).await;
        if slot.is_none() {
            return request.refuse(format!("{BUSY} too many logins that wait for a directory server")).await;
        }
    }
    let mut server = match timeout(CONNECT_LIMIT, connect(&config, &identity, &route)).await {
        Ok(Ok(server)) => server,
        Ok(Err(why)) if why.kind() == io::ErrorKind::Unsupported => {
            return request.refuse(why.to_string()).await;
        }
        // Send no answer, so that the proxy retries.
        failed => {
            return tracing::debug!(why = ?failed.map(Result::err), "could not open a relayed connection");
        }
    };
    if route.line.is_none() {
        tracing::info!(%from, user = ?login.user(), "relaying a connection without a password");
    }
    let session = async {
        let mut proxy = request.grant().await?;
        if let Some(_slot) = slot {
            password_check::relay(&mut proxy, &mut server).await?;
        }
        copy_bidirectional(&mut proxy, &mut server).await
    };
    let mut states = store.watch();
    tokio::select! {
        ended = session => tracing::debug!(?ended, "relayed connection closed"),
        _ = states.wait_for(|state| is_refused(state)) => {}
    }
}

fn route(config: &HostConfig, state: &ClusterState, login: &RelayLogin) -> Result<Route, String> {
    match login {
        _ if login.user().starts_with(RESERVED_PREFIX) => Err("the role belongs to Tanist".into()),
        RelayLogin::Certificate { .. } if config.client_tls.is_none() => {
            Err("its host has no [client_tls] section".into())
        }
        RelayLogin::Certificate { has_crl: false, .. }
            if config.client_tls.iter().any(|own| own.crl.is_some()) =>
        {
            Err("its host has a revocation list, but the proxy has no tls.client_crl".into())
        }
        RelayLogin::Authenticated { user } | RelayLogin::Certificate { user, .. } => {
            let dir = server_dir(config).map_err(|why| why.to_string())?;
            let common_name = client_ca::relay_prefix(config, &dir) + user;
            Ok(Route { source: RELAY_ADDRESS, common_name, needs_trust: true, line: None })
        }
        RelayLogin::Password { user, rule } => {
            // The rule may have moved since the proxy read it.
            let lines = &state.settings.hba;
            let is_same = |own: &HbaRule| *own == HbaRule { line: own.line, ..(**rule).clone() };
            let line = HbaRules::new(0, lines, &[]).hba.into_iter().find(is_same).map(|own| own.line);
            let source = line.and_then(|line| rule_address(lines, line - 1));
            let source = source.ok_or("the client's pg_hba.conf rule has changed")?;
            // Only the proxy has seen the client's certificate.
            let needs_trust = rule.certificate_names_user().is_some();
            Ok(Route { source, common_name: user.clone(), needs_trust, line })
        }
    }
}

pub(super) fn is_trusted(state: &ClusterState, proxy: &Principal) -> bool {
    match proxy {
        Principal::Node(name) => state.members.get(name).is_some_and(|member| member.has_membership()),
        Principal::Proxy(name) => {
            state.settings.trusted_proxies.iter().any(|listed| listed == "*" || listed == name.as_str())
        }
    }
}

/// Opens a TLS connection to the local server. An `Unsupported` error is permanent.
async fn connect(config: &HostConfig, identity: &Identity, route: &Route) -> io::Result<TlsStream> {
    let unsupported = |why| io::Error::new(io::ErrorKind::Unsupported, why);
    let address =
        server_address(config).await.ok_or_else(|| unsupported("PostgreSQL listens on no IPv4 address"))?;
    let ca =
        TrustStore::load(&config.tls.ca).and_then(|all| signer(config, &all)).map_err(io::Error::other)?;
    let ca = ca.ok_or_else(|| unsupported("it does not have the key of the cluster's CA"))?;
    let identity = identity.as_database_client(&ca, &route.common_name).map_err(io::Error::other)?;
    let socket = TcpSocket::new_v4()?;
    socket.bind((route.source, 0).into())?;
    let mut socket = socket.connect(address).await?;
    socket.set_nodelay(true)?;
    socket.write_all(&SSL_REQUEST).await?;
    if socket.read_u8().await? == b'N' {
        return Err(unsupported("PostgreSQL does not support TLS"));
    }
    Ok(identity.secure(socket, &address.to_string()).await.map_err(io::Error::other)?.0)
}

async fn server_address(config: &HostConfig) -> Option<SocketAddr> {
    let server = config.postgres.as_ref()?;
    for host in &server.listen {
        if host == "*" || host == "0.0.0.0" {
            return Some((Ipv4Addr::LOCALHOST, server.port).into());
        }
        if let Some(found) =
            lookup_host((host.as_str(), server.port)).await.into_iter().flatten().find(SocketAddr::is_ipv4)
        {
            return Some(found);
        }
    }
    None
}
