//! Authenticates a client of an `ldap`, `pam`, `radius` or `cert` rule by logging in to a server.
//!
//! Every client gets a login of its own, outside the pool, and no result is cached. A password that the server
//! rejects therefore never reaches the pool, and a pooled connection never vouches for a client.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use api::hba::{HbaRule, RelayLogin};
use peers::relay::CheckLimits;
use route::Backend;
use tokio::time::{sleep, timeout};
use wire::back::Authentication;

use super::cluster_hba::{self, HbaVerdict};
use super::cluster_role;
use super::secrets::SecretSource;
use super::{
    AuthRequest, Authenticator, LoginError, PASSWORD_BYTES_MAX, check_own_rules, expect, failed, known_code,
    send,
};
use crate::net::buffered::BufferedSocket;
use crate::server::credential::{RulePassword, ServerCheck};
use crate::server::login::{self, LoginRequest};
use crate::server::relayed::{self, PASSWORD_CHECKS, RelayError};
use crate::server::role::ROLE;
use crate::server::{ConnectError, ServerConnection};
use crate::topology::routing::RouteRequest;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a check waits for the client's own servers. A standby may lack a new role or rule.
const STANDBY_DELAY: Duration = Duration::from_secs(3);

/// These checks do not queue behind those that wait for a directory server.
static CERTIFICATE_CHECKS: LazyLock<CheckLimits> = LazyLock::new(CheckLimits::default);

/// Has a server check the client, if `verdict` calls for it. `None` leaves the client to the proxy's own
/// authentication.
pub async fn authenticate(
    auth: &Authenticator,
    socket: &mut BufferedSocket,
    request: AuthRequest<'_>,
    verdict: &HbaVerdict,
) -> Result<Option<ServerCheck>, LoginError> {
    let user = request.user.to_string();
    let has_crl = auth.config.tls.as_ref().is_some_and(|tls| tls.client_crl.is_some());
    let (login, rule) = match verdict {
        HbaVerdict::Delegate(rule) => (RelayLogin::Password { user, rule: rule.clone() }, Some(rule)),
        HbaVerdict::Certificate if auth.uses_cluster_verifier(&user) => {
            (RelayLogin::Certificate { user, has_crl }, None)
        }
        HbaVerdict::Certificate | HbaVerdict::Authenticate { .. } | HbaVerdict::Unchecked => return Ok(None),
    };
    let secrets = auth.secrets.borrow().clone();
    check_own_rules(&secrets, request).await?;
    let password = match rule {
        Some(_) => Some(ask_password(auth, socket, request).await?),
        None => None,
    };
    let mut why = "earlier checks have not finished; a directory server may be slow".to_string();
    let limit = auth.config.hold.timeout.min(auth.config.timeouts.client_login.mul_f32(0.95));
    let check = Check { auth, request, login: &login, password: password.as_deref() };
    let checked = tokio::select! {
        checked = timeout(limit, check.until_answered(&mut why)) => checked,
        // A client that has given up must not keep its place in the queue.
        Ok(0) | Err(_) = poll_fn(|cx| socket.poll_fill(cx)) => return Err(LoginError::Disconnected),
    };
    let unchecked = |code, why: &str| {
        LoginError::new(
            code,
            format!("TAN0852: could not check the login of user \"{}\": {why}", request.user),
        )
    };
    match checked.map_err(|_| unchecked("57P03", &why))? {
        Ok(role) => {
            // A connection limit may have ended the login.
            if let (None, SecretSource::Cluster(verifiers)) = (role, &secrets.source) {
                cluster_role::look_up(auth, verifiers, request.user).await?;
                let dbname = auth.config.database(request.database).dbname(request.database);
                cluster_role::check_limits(auth, request.user, dbname)?;
            }
            let keep = |(rule, value)| {
                Arc::new(RulePassword { rule, value: Some(value).into(), recheck: ().into() })
            };
            Ok(Some(ServerCheck { role, password: rule.cloned().zip(password).map(keep) }))
        }
        Err(RelayError::Failed(error)) => Err(LoginError::Rejected(known_code(&error.code), error.message)),
        Err(RelayError::Refused(why)) if rule.is_some() => {
            Err(unchecked("28000", &format!("the server's agent refused, or runs an older version: {why}")))
        }
        Err(RelayError::Refused(why)) => {
            tracing::info!(user = request.user, %why, "the server's agent requires a password besides the certificate");
            Ok(None)
        }
    }
}

/// Presents a client's password again. After a rejection, no client that shares it does so, which could lock the account.
pub(super) async fn recheck(
    auth: &Authenticator,
    request: AuthRequest<'_>,
    rule: Box<HbaRule>,
    password: &RulePassword,
) -> Result<(), LoginError> {
    let login = RelayLogin::Password { user: request.user.to_string(), rule };
    let _turn = password.recheck.lock().await;
    let Some(value) = password.value.lock().await.clone() else { return Err(failed(request.user)) };
    match (Check { auth, request, login: &login, password: Some(&value) })
        .until_answered(&mut String::new())
        .await
    {
        Ok(_) => Ok(()),
        Err(RelayError::Refused(why)) => Err(LoginError::new("28000", why)),
        Err(RelayError::Failed(error)) => {
            password.value.lock().await.take_if(|_| error.code.starts_with("28"));
            Err(LoginError::Rejected(known_code(&error.code), error.message))
        }
    }
}

async fn ask_password(
    auth: &Authenticator,
    socket: &mut BufferedSocket,
    AuthRequest { origin, user, .. }: AuthRequest<'_>,
) -> Result<Vec<u8>, LoginError> {
    let is_private =
        origin.is_tls || origin.is_unix || auth.config.tls.is_none() && cluster_hba::is_local(origin);
    if !is_private {
        let message = format!(
            "TAN0851: user \"{user}\" must connect with TLS, because the authentication method sends the password itself"
        );
        return Err(LoginError::new("28000", message));
    }
    send(socket, Authentication::Cleartext).await?;
    match expect(socket, "password", PASSWORD_BYTES_MAX).await?.strip_suffix(b"\0") {
        // An LDAP server may take an empty password for a successful anonymous bind.
        Some([]) => Err(LoginError::new("28P01", "empty password returned by client")),
        Some(password) if !password.contains(&0) => Ok(password.to_vec()),
        Some(_) | None => Err(LoginError::new("08P01", "invalid password packet size")),
    }
}

struct Check<'a> {
    auth: &'a Authenticator,
    request: AuthRequest<'a>,
    login: &'a RelayLogin,
    password: Option<&'a [u8]>,
}

impl Check<'_> {
    /// Tries the servers in turn until one accepts or rejects the client. Returns the role's OID, if known.
    /// The caller sets the deadline; `why` says what the check is waiting for.
    async fn until_answered(&self, why: &mut String) -> Result<Option<u32>, RelayError> {
        let _slot = match self.login {
            RelayLogin::Password { user, rule } => PASSWORD_CHECKS.acquire(rule.line, user).await,
            other => CERTIFICATE_CHECKS.acquire(0, other.user()).await,
        };
        *why = "no server with a running agent is available".into();
        let begun = Instant::now();
        loop {
            for server in self.servers(begun) {
                *why = format!(
                    "no answer from the server at {server}, which may be waiting for the directory server"
                );
                let lost = async {
                    while self.servers(begun).contains(&server) {
                        sleep(RETRY_INTERVAL).await;
                    }
                };
                tokio::select! {
                    result = self.log_in(&server) => match result {
                        Err(RelayError::Failed(error)) if !error.is_fatal => *why = error.message,
                        answer => return answer,
                    },
                    () = lost => {}
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// The client's own servers, and after a while also the standbys.
    fn servers(&self, begun: Instant) -> Vec<Rc<str>> {
        let (pooler, AuthRequest { database, target, .. }) = (&self.auth.pooler, self.request);
        let routing = pooler.routing.borrow();
        let own = routing.candidates(RouteRequest::of(&self.auth.config, database, target));
        own.iter()
            .chain(routing.standbys.iter().filter(|_| begun.elapsed() > STANDBY_DELAY))
            .filter(|server| pooler.dialer.agent_of(server).is_some())
            .cloned()
            .collect()
    }

    async fn log_in(&self, server: &Rc<str>) -> Result<Option<u32>, RelayError> {
        let (dialer, AuthRequest { user, database, .. }) = (&self.auth.pooler.dialer, self.request);
        let dbname = self.auth.config.database(database).dbname(database).to_string().into();
        let request = LoginRequest { dialer, user, dbname: &dbname, credential: &os::sync::Mutex::default() };
        let mut socket = relayed::start(&request, server, self.login, &[]).await?;
        if let Some(password) = self.password {
            relayed::send_password(&mut socket, password).await?;
        }
        let (reported, key) = match login::finish(&mut socket, &request, server).await {
            // The client has authenticated, so the password is not sent again. The pool may, for example, hold
            // all the connections that the role is allowed.
            Err(ConnectError { is_fatal: false, .. }) => return Ok(None),
            finished => finished?,
        };
        let backend = Backend::new(0, reported, self.auth.config.pool.prepared_max);
        let mut connection = ServerConnection::new(socket, backend, server.clone(), key, Instant::now());
        let rows = connection.query(ROLE).await.unwrap_or_default();
        // Wait for the backend to exit, so that it does not count against the limits of the next login.
        connection.finish().await;
        Ok(rows.into_iter().flatten().next().flatten().and_then(|oid| oid.parse().ok()))
    }
}
