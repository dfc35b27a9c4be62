//! The admin console, which serves the databases `tanist` and `pgbouncer`.
//!
//! `session` handles the protocol, `command` parses commands, and `show` and `execute` run them. Commands,
//! columns and tags match PgBouncer's, so that its exporters and scripts keep working; Tanist's columns come
//! last. Users must be listed in `[admin]`, even with `trust` authentication. The only exception is
//! `LOCAL_ADMINISTRATOR`.

pub mod command;
mod config;
pub(crate) mod execute;
pub(crate) mod metrics;
mod session;
mod set;
mod show;
mod sockets;
mod stats;
mod table;
pub(crate) mod tally;

use std::rc::Rc;

use subtle::ConstantTimeEq;
use tokio::time::timeout;
use wire::start::Startup;

use crate::auth::{self, AuthRequest, LoginError, cluster_hba};
use crate::client::info::ClientInfo;
use crate::client::login::Login;
use crate::client::startup_settings;
use crate::config::CONSOLE_NAMES;
use crate::net::buffered::BufferedSocket;
use crate::net::cancel_key::Owner;
use crate::net::origin::Origin;
use crate::reactor::{ConsoleEntry, Interrupt, Reactor};

/// The maximum number of console connections on one thread.
pub(crate) const CONSOLES_MAX: usize = 100;
pub(crate) const VERSION: &str =
    concat!("Tanist ", env!("CARGO_PKG_VERSION"), " (console of PgBouncer 1.25)");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConsoleRole {
    Admin,
    ReadOnly,
}

/// Authenticates a console client and serves it until it disconnects.
pub(crate) async fn serve(
    reactor: &Rc<Reactor>,
    login: &Login<'_>,
    mut socket: BufferedSocket,
    startup: &Startup,
    origin: &Origin,
) {
    let limit = reactor.config.timeouts.client_login;
    let result = timeout(limit, enter(reactor, login, &mut socket, startup, origin)).await;
    match login.outcome(result, startup, origin) {
        Ok((role, guard, interrupt)) => {
            let disconnect = reactor.consoles.borrow()[&guard.1].disconnect.clone();
            session::run(reactor, &mut socket, role, &interrupt, &disconnect).await;
        }
        Err(error) => drop(timeout(crate::client::CLOSE_TIMEOUT, socket.write_all(&error)).await),
    }
}

/// Unregisters a console connection when dropped.
struct ConsoleGuard(Rc<Reactor>, u32);

impl Drop for ConsoleGuard {
    fn drop(&mut self) {
        self.0.consoles.borrow_mut().remove(&self.1);
    }
}

/// Delivers a cancel request, and returns whether it matched a console connection.
pub(crate) fn cancel(reactor: &Reactor, pid: u32, secret: &[u8]) -> bool {
    let consoles = reactor.consoles.borrow();
    let console = consoles.get(&pid).filter(|c| bool::from(c.secret.as_slice().ct_eq(secret)));
    console.map(|c| c.interrupt.notify_one()).is_some()
}

/// Registers a console connection under an unused process ID, and creates its cancel secret.
fn list(
    reactor: &Rc<Reactor>,
    user: &str,
    origin: &Origin,
    application: String,
) -> Result<(ConsoleGuard, [u8; 4], Interrupt), LoginError> {
    let mut secret = [0; 4];
    getrandom::fill(&mut secret)?;
    let owner = Owner::at(reactor.config.peer_id, reactor.pooler.index);
    let is_free = |pid: u32| {
        !reactor.consoles.borrow().contains_key(&pid) && !reactor.frontend.clients.borrow().contains_key(&pid)
    };
    let pid = owner
        .free_pid(is_free)?
        .ok_or_else(|| LoginError::new("53300", "sorry, too many clients already"))?;
    let interrupt = Interrupt::default();
    let info = ClientInfo::new(pid, origin, application, reactor.pooler.now.get());
    let console = ConsoleEntry {
        user: user.to_string(),
        info,
        secret,
        interrupt: interrupt.clone(),
        disconnect: Rc::default(),
    };
    reactor.consoles.borrow_mut().insert(pid, console);
    Ok((ConsoleGuard(reactor.clone(), pid), secret, interrupt))
}

async fn enter(
    reactor: &Rc<Reactor>,
    login: &Login<'_>,
    socket: &mut BufferedSocket,
    startup: &Startup,
    origin: &Origin,
) -> Result<(ConsoleRole, ConsoleGuard, Interrupt), LoginError> {
    login.begin(socket, startup).await?;
    let user = String::from_utf8(startup.user().to_vec())
        .map_err(|_| LoginError::new("22021", "user name is not valid UTF-8"))?;
    if reactor.consoles.borrow().len() >= CONSOLES_MAX {
        return Err(LoginError::new("53300", "too many console connections"));
    }
    // Authenticate before checking the role, so that errors do not reveal the administrators' names.
    let request = AuthRequest { origin, user: &user, database: CONSOLE_NAMES[1], target: login.target };
    // The OS user that runs the proxy needs no password, because it can already signal the proxy and rewrite
    // its configuration.
    let role = if user == LOCAL_ADMINISTRATOR && origin.uid == Some(nix::unistd::geteuid().as_raw()) {
        ConsoleRole::Admin
    } else {
        // Local clients skip the cluster's `pg_hba.conf`, so that they can reach the console even when no
        // agent is available.
        if !cluster_hba::is_local(origin) {
            auth::check_cluster_hba(&reactor.frontend.auth, origin, CONSOLE_NAMES[1], &user)
                .await?
                .without_server()?;
        }
        auth::authenticate(&reactor.frontend.auth, socket, request, None).await?;
        role_of(reactor, &user)?
    };
    tracing::info!(from = %origin.host_label(), user, may = ?role, "console connection authorized");
    let told = STARTUP_PARAMETERS.map(|(name, value)| (name.to_string(), value.to_string()));
    let (guard, secret, interrupt) =
        list(reactor, &user, origin, startup_settings::application_name(startup))?;
    login.end_login();
    let mut out = Vec::new();
    auth::greeting(&mut out, told.iter().map(|(n, v)| (n, v)), guard.1, &secret);
    socket.write_all(&out).await?;
    Ok((role, guard, interrupt))
}

/// The user name that needs no password on a Unix socket if the client runs as the same user as the proxy.
const LOCAL_ADMINISTRATOR: &str = "pgbouncer";

/// The parameters that drivers expect a server to report at login.
const STARTUP_PARAMETERS: [(&str, &str); 8] = [
    ("server_version", concat!(env!("CARGO_PKG_VERSION"), "/tanist")),
    ("client_encoding", "UTF8"),
    ("server_encoding", "UTF8"),
    ("DateStyle", "ISO, MDY"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("integer_datetimes", "on"),
    ("standard_conforming_strings", "on"),
];

fn role_of(reactor: &Reactor, user: &str) -> Result<ConsoleRole, LoginError> {
    let admin = &reactor.config.admin;
    let named = |list: &[String]| list.iter().any(|u| u == user);
    match (named(&admin.users), named(&admin.stats_users)) {
        (true, _) => Ok(ConsoleRole::Admin),
        (false, true) => Ok(ConsoleRole::ReadOnly),
        (false, false) => Err(LoginError::Rejected(
            "28000",
            format!(
                "user \"{user}\" is not allowed to use the console: add the user to admin.users or \
                 admin.stats_users in the proxy configuration"
            ),
        )),
    }
}
