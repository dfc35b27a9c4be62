//! Logs a client in: authentication, limits, its cancel key and its greeting.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;

use route::Session;
use route::login::Verification;
use route::settings::RESOLVE_AUTOCOMMIT;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use wire::back::Diagnostic;
use wire::start::{Startup, Version, negotiate};

use super::admission::{Admission, reinstate_if_current};
use super::context::{ClientContext, ClientEntry, ClientSlot};
use super::info::ClientInfo;
use super::startup_params::{HEARTBEAT, switch};
use super::startup_settings::{self, APPLICATION_NAME, add_host, login_parameters};
use super::task::ClientTask;
use super::{CLOSE_TIMEOUT, Client, startup_params};
use crate::auth::cluster_hba::HbaVerdict;
use crate::auth::recheck::Evidence;
use crate::auth::{self, AuthRequest, LoginError, cluster_role, delegated};
use crate::base::control::ClientControl;
use crate::base::stats::{TICK, count};
use crate::config::settings::ClientTls;
use crate::config::target::Target;
use crate::net::buffered::BufferedSocket;
use crate::net::cancel_key::{self, Owner};
use crate::net::origin::Origin;
use crate::pool::{Pool, PoolKey};
use crate::server::credential;
use crate::topology::routing::RouteRequest;

pub(crate) type ClientHandles = (Rc<ClientControl>, Rc<ClientInfo>);

/// One connection whose login is in progress.
pub struct Login<'a> {
    pub ctx: &'a Rc<ClientContext>,
    /// The routing target (primary, replica or any) of the listener that accepted the connection.
    pub target: Target,
    /// The identifier in `PendingLogins`.
    pub id: u64,
}

impl Login<'_> {
    /// Logs an ordinary client in and starts its task.
    pub async fn admit(&self, mut socket: BufferedSocket, startup: Startup, origin: Origin) {
        let limit = self.ctx.config.timeouts.client_login;
        let result = timeout(limit, self.log_in(&mut socket, &startup, &origin)).await;
        match self.outcome(result, &startup, &origin) {
            Ok((pool, session, handles, admission, slot)) => {
                // Spawn a new task, so that an idle client does not keep the large login future alive.
                let client = Client::new(self.ctx.clone(), pool, socket, session, handles, admission);
                tokio::task::spawn_local(ClientTask::new(client, slot));
            }
            Err(error) => close_with(&mut socket, &error).await,
        }
    }

    /// Passes a successful login through. A failure is counted, logged and encoded as an ErrorResponse.
    pub(crate) fn outcome<T>(
        &self,
        result: Result<Result<T, LoginError>, Elapsed>,
        startup: &Startup,
        origin: &Origin,
    ) -> Result<T, Vec<u8>> {
        let late = |_| Err(LoginError::new("08006", "authentication timed out (client_login_timeout)"));
        result.unwrap_or_else(late).map_err(|denied| {
            count(&self.ctx.counters.logins_failed);
            let LoginError::Rejected(code, why) = denied else { return Vec::new() };
            // The names are untrusted, so they are escaped for the log.
            let text = |name: &[u8]| String::from_utf8_lossy(name).escape_debug().to_string();
            let (user, database) = (text(startup.user()), text(startup.database()));
            let from = origin.host_label();
            tracing::info!(target: "proxy::auth", %from, user, database, code, %why, "login failed");
            Diagnostic::fatal(code, &why).to_bytes()
        })
    }

    async fn log_in(
        &self,
        socket: &mut BufferedSocket,
        startup: &Startup,
        origin: &Origin,
    ) -> Result<(Rc<Pool>, Session, ClientHandles, Rc<Admission>, ClientSlot), LoginError> {
        let version = self.begin(socket, startup).await?;
        let (mut user, database) = names(startup)?;
        if self.ctx.auth.uses_cluster_verifier(&user) {
            user.truncate(auth::cluster_hba::truncated(&user).len());
        }
        self.ctx.has_slot(false)?;
        let mut settings = startup_settings::parse(startup)?;
        let asked = startup_params::take(&mut settings)?;
        let heartbeats = switch(&settings, HEARTBEAT)? == Some(true);
        settings.remove(HEARTBEAT);
        switch(&settings, RESOLVE_AUTOCOMMIT)?;
        let (name, by_name) = self.ctx.config.resolve_database(&database);
        let target = asked.or(by_name).unwrap_or(self.target);
        let request = AuthRequest { origin, user: &user, database: name, target };
        if target == Target::Replica {
            settings.insert(route::settings::READ_ONLY.to_string(), "on".to_string());
        }
        if self.ctx.config.application_name_add_host {
            add_host(&mut settings, origin);
        }
        let admission = async {
            let (pool, admission) = self.authenticate(socket, request).await?;
            login_parameters(&self.ctx.pooler, &pool, &mut settings)
                .await
                .map(|parameters| (pool, admission, parameters))
        };
        let route_request = RouteRequest::of(&self.ctx.config, name, target);
        let (pool, admission, parameters) = tokio::select! {
            biased;
            refusal = self.until_cut_off(route_request, origin, heartbeats) => return Err(refusal),
            admitted = admission => admitted?,
        };
        let application = settings.get(APPLICATION_NAME).cloned().unwrap_or_default();
        let (handles, secret, slot) = self.register(&pool, version, origin, application)?;
        self.log_login(request, &admission, &handles.1);
        let mut out = Vec::new();
        auth::greeting(&mut out, parameters.iter(), handles.1.id, &secret);
        socket.write_all(&out).await?;
        let options = self.ctx.session_options(&pool.key.database, &pool.key.user);
        let mut session = Session::new(options, Arc::new(settings), parameters);
        if self.ctx.config.pool.track_functions {
            session.track_functions(pool.functions.clone());
        }
        if target == Target::Replica {
            session.force_read_only();
        }
        if heartbeats {
            session.enable_heartbeats();
            handles.1.heartbeats.set(true);
        }
        Ok((pool, session, handles, admission, slot))
    }

    /// Completes with 57P03 once the proxy is cut off from the cluster and the client should try another.
    /// Only that SQLSTATE makes libpq try its next host.
    async fn until_cut_off(
        &self,
        route_request: RouteRequest,
        origin: &Origin,
        heartbeats: bool,
    ) -> LoginError {
        loop {
            if let Some(message) = self.ctx.refusal(route_request, origin.addresses.0, heartbeats) {
                return LoginError::Rejected("57P03", message);
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Authenticates a client and returns its pool.
    pub(super) async fn authenticate(
        &self,
        socket: &mut BufferedSocket,
        request: AuthRequest<'_>,
    ) -> Result<(Rc<Pool>, Rc<Admission>), LoginError> {
        let (auth, began) = (&self.ctx.auth, credential::now());
        let (database, target) = (request.database, request.target);
        let (user, forced) = auth.server_identity(database, request.user);
        let dbname = self.ctx.config.database(database).dbname(database);
        let verdict = auth::check_cluster_hba(auth, request.origin, dbname, &user).await;
        let failures = &self.ctx.pooler.global.failures;
        let client = (&user, dbname, request.origin.host(), &request.origin.certificate);
        match &verdict {
            Ok(_) => failures.lock().admitted(client),
            Err(LoginError::Rejected("28000", why)) => {
                failures.lock().refused(client, why, std::time::Instant::now())
            }
            Err(_) => {}
        }
        let mut verdict = verdict?;
        let is_forced = forced.is_some() || user != request.user;
        let rule_method = if is_forced { None } else { verdict.method() };
        if request.origin.is_physical || is_forced {
            verdict = verdict.without_server()?;
        }
        // Boxed, because every connection that has yet to log in holds this future.
        let checked = Box::pin(delegated::authenticate(auth, socket, request, &verdict)).await?;
        let credential = match checked {
            Some(_) => None,
            None => auth::authenticate(auth, socket, request, rule_method).await?,
        };
        if credential.is_some() && !request.origin.is_physical && !is_forced {
            cluster_role::check_limits(auth, &user, dbname)?;
        }
        self.ctx.check_admission(database, &user, false)?;
        let pool = self.ctx.pooler.pool(&PoolKey { database: database.to_string(), user, target });
        let verification = match verdict {
            _ if !auth.uses_cluster_verifier(request.user) => Verification::None,
            HbaVerdict::Authenticate { is_named: true, .. } => Verification::Certificate,
            HbaVerdict::Authenticate { is_named: false, .. } => Verification::Rules,
            _ => Verification::Verifier,
        };
        if let Some(credential) = &credential
            && verification != Verification::None
        {
            reinstate_if_current(&self.ctx.pooler, &pool, credential).await;
        }
        let admission = match checked {
            Some(checked) => Admission::by_server(&pool, checked, began),
            None if is_forced => Admission::forced(&pool, forced.or(credential), began)?,
            None => Admission::by_proxy(&pool, credential, verification, began)?,
        };
        Ok((pool, Rc::new(admission)))
    }

    /// Registers a client and creates its cancel key. The client connection limits are checked again, because
    /// other clients may have logged in meanwhile.
    pub(crate) fn register(
        &self,
        pool: &Rc<Pool>,
        version: Version,
        origin: &Origin,
        application: String,
    ) -> Result<(ClientHandles, Vec<u8>, ClientSlot), LoginError> {
        let secret = cancel_key::secret(version)?;
        let owner = Owner::at(self.ctx.config.peer_id, self.ctx.pooler.index);
        let pid = owner.free_pid(|pid| !self.ctx.clients.borrow().contains_key(&pid))?;
        let pid = pid.ok_or_else(|| LoginError::new("53300", "sorry, too many clients already"))?;
        let control = Rc::new(ClientControl::default());
        let info = ClientInfo::new(pid, origin, application, self.ctx.pooler.now.get());
        let handles = (control.clone(), info.clone());
        let entry = ClientEntry { control, secret: secret.clone(), pool: pool.clone(), info };
        self.ctx.clients.borrow_mut().insert(pid, entry);
        self.end_login();
        let slot = ClientSlot::new(self.ctx, pool, pid);
        self.ctx.check_admission(&pool.key.database, &pool.key.user, true)?;
        Ok((handles, secret, slot))
    }

    pub(super) fn log_login(&self, request: AuthRequest<'_>, admission: &Admission, info: &ClientInfo) {
        if !self.ctx.config.log_connections {
            return;
        }
        let method = match &admission.evidence {
            Evidence::Directory(password) => password.rule.method.to_string(),
            Evidence::Certificate => "cert".to_string(),
            Evidence::Password(secret) if matches!(**secret, credential::ServerCredential::Md5(_)) => {
                "md5".to_string()
            }
            Evidence::Local | Evidence::Password(_) => self.ctx.auth.method_for(request).to_string(),
        };
        let (AuthRequest { user, database, origin, .. }, application) = (request, &info.application_name);
        let (id, from, certificate) = (info.id, info.address_label(), origin.certificate.as_deref());
        tracing::info!(
            target: "proxy::auth", id, %from, user, database, method, certificate, application, "connection authorized"
        );
    }

    /// Negotiates the protocol version, and enforces `tls.required`.
    pub(crate) async fn begin(
        &self,
        socket: &mut BufferedSocket,
        startup: &Startup,
    ) -> Result<Version, LoginError> {
        let tls_required = self.ctx.config.tls.as_ref().is_some_and(ClientTls::is_required);
        let negotiation = negotiate(startup);
        if negotiation.owed {
            let mut out = Vec::new();
            negotiation.encode(&mut out);
            socket.write_all(&out).await?;
        }
        if tls_required && !socket.stream().is_tls() && !socket.stream().is_unix() {
            return Err(LoginError::new("28000", "this proxy requires TLS (tls.required)"));
        }
        Ok(negotiation.version)
    }

    /// Removes the connection from the pending logins.
    pub(crate) fn end_login(&self) {
        self.ctx.global.logins.end(self.id);
    }
}

/// Sends the error of a failed login, and closes the connection.
pub(super) async fn close_with(socket: &mut BufferedSocket, error: &[u8]) {
    let _ = timeout(CLOSE_TIMEOUT, socket.write_all(error)).await;
    let _ = timeout(CLOSE_TIMEOUT, poll_fn(|cx| socket.poll_close(cx))).await;
}

/// The user and database names in the startup message, which must be UTF-8.
pub(crate) fn names(startup: &Startup) -> Result<(String, String), LoginError> {
    let text = |b: &[u8]| String::from_utf8(b.to_vec());
    match (text(startup.user()), text(startup.database())) {
        (Ok(user), Ok(database)) => Ok((user, database)),
        _ => Err(LoginError::new("22021", "user or database name is not valid UTF-8")),
    }
}
