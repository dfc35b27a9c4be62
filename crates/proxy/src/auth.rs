//! Authenticates clients with the method that the access rules select, and derives a credential for server
//! logins.
//!
//! An unknown user goes through the same exchange and fails as with a wrong password, so that a client cannot
//! discover which users exist.

mod auth_query;
pub(crate) mod cluster_hba;
pub(crate) mod cluster_role;
pub(crate) mod delegated;
mod password;
pub(crate) mod recheck;
pub(crate) mod secrets;
pub(crate) mod verifiers;

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use api::hba::HbaRule;
use wire::back::{self, Authentication};
use wire::front;
use wire::scram::server::{MechanismOffer, Server};
use wire::scram::{Keys, Mechanism, Verifier};

use self::auth_query::LookupResult;
use self::cluster_hba::{HbaRejection, HbaVerdict};
use self::password::Secret;
use self::secrets::{SecretSource, Secrets, SharedSecrets};
use crate::config::Config;
use crate::config::live::LiveConfig;
use crate::config::target::Target;
use crate::config::types::AuthMethod;
use crate::net::buffered::BufferedSocket;
use crate::net::origin::Origin;
use crate::pool::context::PoolContext;
use crate::server::credential::ServerCredential;
use crate::server::login::nonce;
use crate::topology::hba_source::HbaSource;

const SASL_BYTES_MAX: u64 = 2_000;
/// PostgreSQL's `PG_MAX_AUTH_TOKEN_LENGTH`. A token that is used as a password can be long.
const PASSWORD_BYTES_MAX: u64 = 65_535;
/// The SASL mechanism list on the wire: NUL-terminated names in order of preference, then a final NUL.
const OFFER_PLUS: &[u8] = b"SCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0";
const OFFER_PLAIN: &[u8] = b"SCRAM-SHA-256\0\0";

/// One thread's configuration and secrets for authenticating clients.
pub struct Authenticator {
    pub config: Rc<LiveConfig>,
    /// The pools through which `auth_query` runs.
    pub pooler: Rc<PoolContext>,
    /// The passwords and access rules. A reload replaces them as a whole.
    pub secrets: RefCell<Rc<Secrets>>,
    /// The cluster's `pg_hba.conf` rules; `None` without a cluster.
    pub cluster_hba: Option<Arc<HbaSource>>,
}

impl Authenticator {
    /// Whether this user's password is checked against the verifier that the cluster has.
    pub fn uses_cluster_verifier(&self, user: &str) -> bool {
        let secrets = self.secrets.borrow();
        matches!(secrets.source, SecretSource::Cluster(_)) && !secrets.common.list.contains_key(user)
    }

    /// The method that the proxy's own rules select for a client.
    pub fn method_for(&self, request: AuthRequest<'_>) -> AuthMethod {
        let common = &self.secrets.borrow().common;
        let Some(hba) = &common.hba else { return common.method };
        hba.find(request.origin, request.database, request.user)
            .map_or(AuthMethod::Reject, |(_, method)| method)
    }

    /// The user for server logins and, if the database forces a user, that user's credential.
    #[must_use]
    pub fn server_identity(&self, database: &str, user: &str) -> (String, Option<ServerCredential>) {
        let entry = self.config.database(database).0;
        let Some((entry, forced)) = entry.and_then(|d| Some((d, d.user.as_ref()?))) else {
            return (user.to_string(), None);
        };
        let own = entry
            .password
            .as_ref()
            .map(|password| ServerCredential::Password(password.0.clone().into_bytes()));
        let listed =
            || self.secrets.borrow().common.list.get(forced).and_then(|secret| secret.server_credential());
        (forced.clone(), own.or_else(listed))
    }
}

/// Why a login failed.
#[derive(Debug)]
pub enum LoginError {
    /// The client disconnected.
    Disconnected,
    /// The SQLSTATE and the message, for the client and the log.
    Rejected(&'static str, String),
}

impl From<getrandom::Error> for LoginError {
    fn from(e: getrandom::Error) -> Self {
        Self::new("58000", format!("could not generate random bytes: {e}"))
    }
}

impl From<HbaRejection> for LoginError {
    fn from((code, message): HbaRejection) -> Self {
        Self::Rejected(code, message)
    }
}

impl From<io::Error> for LoginError {
    fn from(e: io::Error) -> Self {
        if e.kind() == io::ErrorKind::InvalidData {
            return Self::new("08P01", "invalid message length during authentication");
        }
        Self::Disconnected
    }
}

impl LoginError {
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self::Rejected(code, message.into())
    }
}

#[derive(Clone, Copy, Debug)]
pub struct AuthRequest<'a> {
    pub origin: &'a Origin,
    pub user: &'a str,
    /// The database name as clients use it, which may differ from the name on the server.
    pub database: &'a str,
    pub target: Target,
}

/// Applies the cluster's `pg_hba.conf` rules. `user` and `database` are the names on the server.
pub async fn check_cluster_hba(
    auth: &Authenticator,
    origin: &Origin,
    database: &str,
    user: &str,
) -> Result<HbaVerdict, LoginError> {
    let config: &Config = &auth.config;
    let applies = !config.auth.ignore_cluster_hba && config.rds.is_none();
    let Some(source) = auth.cluster_hba.as_ref().filter(|_| applies) else {
        return Ok(HbaVerdict::Unchecked);
    };
    let limit = config.hold.timeout.min(config.timeouts.client_login.mul_f32(0.95));
    let deadline = tokio::time::Instant::now() + limit;
    let server_tls = config.cluster.as_ref().is_some_and(|cluster| cluster.server_tls);
    // Boxed to keep the login future small, because every connection holds one until it has logged in.
    let checked = Box::pin(cluster_hba::check(source, deadline, server_tls, origin, (database, user))).await;
    Ok(checked?)
}

/// Authenticates a client, and returns the credential with which the proxy can log in to a server as that
/// user. `rule_method` is the method of the cluster's rule, if one was applied.
pub async fn authenticate(
    auth: &Authenticator,
    socket: &mut BufferedSocket,
    request: AuthRequest<'_>,
    rule_method: Option<AuthMethod>,
) -> Result<Option<ServerCredential>, LoginError> {
    let secrets = auth.secrets.borrow().clone();
    let method = check_own_rules(&secrets, request).await?;
    if matches!(method, AuthMethod::Scram | AuthMethod::Md5 | AuthMethod::Password) {
        if let SecretSource::Cluster(verifiers) = &secrets.source
            && auth.uses_cluster_verifier(request.user)
        {
            let role = cluster_role::look_up(auth, verifiers, request.user).await?;
            return cluster_role::by_password(auth, socket, request, &role, method, rule_method).await;
        }
        return by_secret(auth, &secrets, socket, request, method).await;
    }
    if auth.config.auth.known_users_only && !secrets.common.names.contains(request.user) {
        let Some(secret) = find(auth, &secrets, request).await? else {
            return Err(unknown(request.user, method));
        };
        return Ok(secret.as_ref().and_then(Secret::server_credential));
    }
    Ok(secrets.common.list.get(request.user).and_then(Secret::server_credential))
}

/// Applies the proxy's own rules, except that no password is requested. Returns the method that they select.
async fn check_own_rules(secrets: &Secrets, request: AuthRequest<'_>) -> Result<AuthMethod, LoginError> {
    let found =
        secrets.common.hba.as_ref().map(|hba| hba.find(request.origin, request.database, request.user));
    let (rule, method) = found.transpose().map_err(|why| LoginError::Rejected("28000", why))?.unzip();
    let method = method.unwrap_or(secrets.common.method);
    match method {
        AuthMethod::Trust | AuthMethod::Scram | AuthMethod::Md5 | AuthMethod::Password => {}
        // `Hba::find` has already refused such a client.
        AuthMethod::Reject => return Err(failed(request.user)),
        AuthMethod::Cert => certificate(secrets, rule, request)?,
        AuthMethod::Peer => peer(secrets, rule, request).await?,
    }
    Ok(method)
}

fn unknown(user: &str, method: AuthMethod) -> LoginError {
    tracing::info!(user, "no such user: add it to the authentication file");
    let method = match method {
        AuthMethod::Cert => "certificate",
        AuthMethod::Peer => "Peer",
        _ => "\"trust\"",
    };
    LoginError::Rejected("28000", format!("{method} authentication failed for user \"{user}\""))
}

fn failed(user: &str) -> LoginError {
    LoginError::Rejected("28P01", format!("password authentication failed for user \"{user}\""))
}

fn is_mapped(secrets: &Secrets, rule: Option<&HbaRule>, system: &str, user: &str) -> bool {
    let map = rule.and_then(|rule| rule.map.as_deref());
    match &secrets.common.hba {
        Some(hba) => hba.maps.allow(map, system, user),
        None => system == user,
    }
}

fn certificate(
    secrets: &Secrets,
    rule: Option<&HbaRule>,
    request: AuthRequest<'_>,
) -> Result<(), LoginError> {
    let name = request.origin.certificate.as_deref();
    if name.is_some_and(|name| is_mapped(secrets, rule, name, request.user)) {
        return Ok(());
    }
    tracing::info!(user = request.user, certificate = ?name, "client certificate does not match the user");
    let message = match name {
        Some(_) => format!("certificate authentication failed for user \"{}\"", request.user),
        None => "connection requires a valid client certificate".to_string(),
    };
    Err(LoginError::Rejected("28000", message))
}

async fn peer(secrets: &Secrets, rule: Option<&HbaRule>, request: AuthRequest<'_>) -> Result<(), LoginError> {
    let name = match request.origin.uid {
        // The user lookup can block, for example on LDAP.
        Some(uid) => tokio::task::spawn_blocking(move || nix::unistd::User::from_uid(uid.into())).await,
        None => Ok(Ok(None)),
    };
    let name = name.ok().and_then(Result::ok).flatten().map(|user| user.name);
    if name.as_deref().is_some_and(|name| is_mapped(secrets, rule, name, request.user)) {
        return Ok(());
    }
    tracing::info!(user = request.user, process = ?name, "operating system user does not match the user");
    Err(LoginError::Rejected("28000", format!("Peer authentication failed for user \"{}\"", request.user)))
}

async fn by_secret(
    auth: &Authenticator,
    secrets: &Secrets,
    socket: &mut BufferedSocket,
    request: AuthRequest<'_>,
    method: AuthMethod,
) -> Result<Option<ServerCredential>, LoginError> {
    let secret = find(auth, secrets, request).await?.flatten();
    let proven = exchange(secrets, socket, request, secret.as_ref(), method).await;
    if let (Err(LoginError::Rejected("28P01", _)), SecretSource::Query) = (&proven, &secrets.source) {
        // The cached password may be out of date.
        secrets.common.lookup_cache.forget(request.user);
    }
    proven
}

/// Asks for the password. Without a `secret`, the exchange looks the same and fails.
async fn exchange(
    secrets: &Secrets,
    socket: &mut BufferedSocket,
    request: AuthRequest<'_>,
    secret: Option<&Secret>,
    method: AuthMethod,
) -> Result<Option<ServerCredential>, LoginError> {
    let shown = match method {
        AuthMethod::Password => password(socket, secret, request.user).await?,
        AuthMethod::Md5 => match secret.and_then(|s| s.md5(request.user)) {
            Some(stored) => md5(socket, &stored, request.user).await.map(|()| None)?,
            None => by_scram(secrets, socket, secret, request).await?,
        },
        _ => by_scram(secrets, socket, secret, request).await?,
    };
    Ok(secret.and_then(Secret::server_credential).or(shown))
}

async fn find(
    auth: &Authenticator,
    secrets: &Secrets,
    request: AuthRequest<'_>,
) -> Result<LookupResult, LoginError> {
    if let Some(secret) = secrets.common.list.get(request.user) {
        return Ok(Some(Some(secret.clone())));
    }
    match &secrets.source {
        SecretSource::FileOnly => Ok(None),
        SecretSource::Cluster(verifiers) => {
            let role = cluster_role::look_up(auth, verifiers, request.user).await?;
            Ok(if role.can_log_in { cluster_role::verifier(&role).map(Some) } else { None })
        }
        SecretSource::Query => {
            let SharedSecrets { list, lookup_cache, .. } = &secrets.common;
            lookup_cache.get(&auth.pooler, list, request).await
        }
    }
}

async fn password(
    socket: &mut BufferedSocket,
    secret: Option<&Secret>,
    user: &str,
) -> Result<Option<ServerCredential>, LoginError> {
    send(socket, Authentication::Cleartext).await?;
    let body = expect(socket, "password", PASSWORD_BYTES_MAX).await?;
    let said = body.strip_suffix(b"\0").filter(|p| !p.is_empty() && !p.contains(&0));
    match said.filter(|said| secret.is_some_and(|s| s.is_password(user, said))) {
        Some(right) => Ok(Some(ServerCredential::Password(right.to_vec()))),
        None => Err(failed(user)),
    }
}

async fn md5(socket: &mut BufferedSocket, stored: &str, user: &str) -> Result<(), LoginError> {
    let mut salt = [0; wire::md5::SALT_BYTES];
    getrandom::fill(&mut salt)?;
    send(socket, Authentication::Md5(salt)).await?;
    let body = expect(socket, "password", PASSWORD_BYTES_MAX).await?;
    let is_right = body.strip_suffix(b"\0").is_some_and(|said| wire::md5::verify(stored, salt, said));
    if is_right { Ok(()) } else { Err(failed(user)) }
}

async fn by_scram(
    secrets: &Secrets,
    socket: &mut BufferedSocket,
    secret: Option<&Secret>,
    request: AuthRequest<'_>,
) -> Result<Option<ServerCredential>, LoginError> {
    let known = secret.and_then(Secret::verifier).cloned();
    let verifier = known.unwrap_or_else(|| Verifier::mock(request.user.as_bytes(), &secrets.mock_key));
    scram(socket, &verifier, request).await.map(|keys| Some(ServerCredential::Keys(keys)))
}

/// Runs a SCRAM exchange. If the certificate permits channel binding, it is offered and a downgrade is
/// detected.
async fn scram(
    socket: &mut BufferedSocket,
    verifier: &Verifier,
    request: AuthRequest<'_>,
) -> Result<Keys, LoginError> {
    let end_point = request.origin.end_point.as_deref();
    let denied = |e| match e {
        wire::scram::Error::Proof => failed(request.user),
        e => LoginError::Rejected(e.sqlstate(), e.to_string()),
    };
    send(socket, Authentication::Sasl(if end_point.is_some() { OFFER_PLUS } else { OFFER_PLAIN })).await?;
    let body = expect(socket, "SASL", SASL_BYTES_MAX).await?;
    let malformed = || LoginError::new("08P01", "malformed SASL message");
    let (name, rest) = wire::frame::cstr(&body).ok_or_else(malformed)?;
    let offered = |m: &Mechanism| *m == Mechanism::Plain || end_point.is_some();
    let chosen = Mechanism::from_name(name).filter(offered).ok_or_else(|| {
        LoginError::new("08P01", "client selected an invalid SASL authentication mechanism")
    })?;
    let (_, client_first) = wire::frame::int32(rest).ok_or_else(malformed)?;
    let nonce = nonce().map_err(|r| LoginError::Rejected("58000", r.message))?;
    let offer = MechanismOffer { chosen, end_point };
    let (server, first) = Server::begin(verifier, offer, &nonce, client_first).map_err(denied)?;
    send(socket, Authentication::SaslContinue(first.as_bytes())).await?;
    let body = expect(socket, "SASL", SASL_BYTES_MAX).await?;
    let accepted = server.finish(&body).map_err(denied)?;
    send(socket, Authentication::SaslFinal(accepted.server_final.as_bytes())).await?;
    Ok(accepted.keys)
}

async fn send(socket: &mut BufferedSocket, message: Authentication<'_>) -> io::Result<()> {
    let mut out = Vec::new();
    message.put(&mut out);
    socket.write_all(&out).await
}

async fn expect(socket: &mut BufferedSocket, what: &str, bytes_max: u64) -> Result<Vec<u8>, LoginError> {
    let (tag, body) = socket.message(bytes_max).await?;
    if tag != front::PASSWORD {
        return Err(LoginError::new("08P01", format!("expected {what} response, got message type {tag}")));
    }
    Ok(body)
}

/// Appends the messages that complete a successful login, up to ReadyForQuery.
pub fn greeting<'a>(
    out: &mut Vec<u8>,
    told: impl Iterator<Item = (&'a String, &'a String)>,
    pid: u32,
    secret: &[u8],
) {
    Authentication::Ok.put(out);
    for (name, value) in told {
        back::parameter_status(out, name.as_bytes(), value.as_bytes());
    }
    back::backend_key(out, pid, secret);
    back::ready(out, back::TransactionStatus::Idle);
}

/// Converts a SQLSTATE to a static string. An unlisted code becomes 08006.
pub(crate) fn known_code(code: &str) -> &'static str {
    const CODES: [&str; 16] = [
        "28000", "28P01", "3D000", "57014", "42501", "53300", "57P03", "55000", "22023", "0A000", "42704",
        "42602", "55P02", "22021", "22P05", "25001",
    ];
    CODES.into_iter().find(|c| *c == code).unwrap_or("08006")
}
