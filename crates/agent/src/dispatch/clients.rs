//! One member's part of `tanist clients`: the sessions of its server, and the proxies that are subscribed to it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::proxies::ProxyStatus;
use api::proxies::activity::{Costliest, SessionWork};
use api::proxies::clients::{ClientFilter, ClientQuestion, ClientSession, ProxyClients, ServerProcess};
use futures_util::future::join_all;
use host_config::HostConfig;
use itertools::Itertools as _;
use peers::{Principal, Subscriber, Subscribers};
use postgres::roles::{SUPERUSER, is_link_role};
use postgres::sql::{SqlConnection, read, text};
use tokio::time::{Instant, sleep};

use super::statements::{self, STATEMENT};
use super::verifier::OWN_ROLES;
use crate::base::context::AgentContext;
use crate::base::paths;
use crate::rpc::{CallResult, ClientsCall, ProxyId, to_answer};

/// How long a proxy may take to answer, and a backend to exit. A call between agents has five seconds.
const WAIT_LIMIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a proxy that left while it had clients counts as unreachable. Nothing tells whether it still runs.
const DEPARTED_FOR: Duration = Duration::from_secs(24 * 3600);

pub type ProxyOutcome = (ProxyId, Result<ProxyClients, String>);

pub(super) async fn answer(context: Arc<AgentContext>, call: ClientsCall) -> CallResult {
    match call {
        ClientsCall::Sessions(filter) => to_answer(sessions(&context.config, &filter).await?),
        ClientsCall::Costliest => to_answer(costliest(&context.config).await?),
        ClientsCall::Terminate(pids) => terminate(&context.config, &pids).await,
        ClientsCall::Proxies { question, answered } => {
            let subscribers = context.shared.subscribers.get().ok_or("the agent is starting")?;
            to_answer(ask_proxies(subscribers, &question, &answered).await)
        }
    }
}

/// `None` if the member has no server, or if that is stopped.
async fn connect(config: &HostConfig) -> Result<Option<SqlConnection>, String> {
    let Some(postgres) = &config.postgres else { return Ok(None) };
    let dir = paths::server_dir(config).map_err(|why| why.to_string())?;
    if matches!(dir.pgdata().join("postmaster.pid").try_exists(), Ok(false)) {
        return Ok(None);
    }
    SqlConnection::connect(&dir, postgres.port).await.map(Some).map_err(|why| why.to_string())
}

async fn costliest(config: &HostConfig) -> Result<Costliest, String> {
    let Some(sql) = connect(config).await? else { return Ok(Costliest::default()) };
    statements::costliest(config.name.as_str(), &sql).await.map_err(|why| why.to_string())
}

async fn sessions(config: &HostConfig, filter: &ClientFilter) -> Result<Vec<ClientSession>, String> {
    let Some(sql) = connect(config).await? else { return Ok(Vec::new()) };
    let query = format!(
        "SELECT pid, usename, datname, host(client_addr), client_port, application_name, state, \
        abs(extract(epoch FROM now() - xact_start))::int8 AS age_s, {STATEMENT}, \
        CASE WHEN state = 'active' THEN wait_event_type || ':' || wait_event END AS wait, \
        CASE WHEN wait_event_type = 'Lock' THEN array_to_string(pg_blocking_pids(pid), ' ') END AS blockers \
        FROM pg_stat_activity WHERE backend_type IN ('client backend', 'walsender') AND usesysid IS NOT NULL"
    );
    let rows = sql.rows("list the sessions", &query).await.map_err(|why| why.to_string())?;
    let mut sessions = Vec::new();
    for row in &rows {
        let column = |name| text(row, name).unwrap_or_default().to_string();
        let session = ClientSession {
            role: column("usename"),
            database: column("datname"),
            address: read(row, "host")
                .zip(read(row, "client_port"))
                .map(|(ip, port)| SocketAddr::new(ip, port)),
            application: column("application_name"),
            state: column("state"),
            backend: read(row, "pid").map(|pid| ServerProcess { server: config.name.to_string(), pid }),
            work: read(row, "age_s").map(|age_s| SessionWork {
                age_s,
                wait: read(row, "wait"),
                blocked_by: column("blockers").split(' ').flat_map(str::parse).unique().collect(),
                statement: statements::decode(text(row, "statement")),
            }),
            ..ClientSession::default()
        };
        sessions.push(session);
    }
    let works = sessions.iter().filter_map(|session| session.work.as_ref());
    let blockers: BTreeSet<u32> = works.flat_map(|work| &work.blocked_by).copied().collect();
    sessions.retain(|one| is_listed(one, &blockers) && filter.matches(&one.role, &one.database, one.address));
    Ok(sessions)
}

/// A local superuser is listed only as part of a queue for locks, which would otherwise seem to have another cause.
fn is_listed(session: &ClientSession, blockers: &BTreeSet<u32>) -> bool {
    if is_local_superuser(session) {
        let is_waiting = session.work.as_ref().is_some_and(|work| !work.blocked_by.is_empty());
        return is_waiting || session.backend.as_ref().is_some_and(|process| blockers.contains(&process.pid));
    }
    !OWN_ROLES.contains(&session.role.as_str()) && !is_link_role(&session.role)
}

/// The agent, its backups and `tanist psql` are the superuser on the Unix socket. They are never disconnected.
#[must_use]
pub fn is_local_superuser(session: &ClientSession) -> bool {
    session.role == SUPERUSER && session.address.is_none()
}

async fn terminate(config: &HostConfig, pids: &[u32]) -> CallResult {
    let Some(sql) = connect(config).await? else { return to_answer(true) };
    let query = format!(
        "SELECT pid, pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid = ANY ('{{{}}}') \
         AND backend_type IN ('client backend', 'walsender')",
        pids.iter().join(",")
    );
    let deadline = Instant::now() + WAIT_LIMIT;
    loop {
        let running = sql
            .column_within("terminate sessions", &query, WAIT_LIMIT)
            .await
            .map_err(|why| why.to_string())?;
        let Some(pid) = running.first() else { return to_answer(true) };
        if Instant::now() >= deadline {
            return Err(format!("server process {pid} was told to terminate, but has not exited"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn ask_proxies(
    subscribers: &Subscribers,
    question: &ClientQuestion,
    answered: &[ProxyId],
) -> Vec<ProxyOutcome> {
    let body = &serde_json::to_vec(question).unwrap_or_default();
    let present = subscribers.present().borrow().clone();
    let mut asked = Vec::new();
    for (number, subscriber) in present {
        let Some(LastReport { id, .. }) = last_report(&subscriber) else { continue };
        if !answered.contains(&id) {
            asked.push(async move { (id.clone(), ask(subscribers, number, &id, body).await) });
        }
    }
    let mut outcomes = join_all(asked).await;
    for LastReport { id, clients, age } in subscribers.departed().values().filter_map(last_report) {
        if clients > 0 && age < DEPARTED_FOR {
            let ago = api::units::span(age.as_secs() * 1000);
            outcomes.push((id, Err(format!("it is stopped or cut off, and had clients {ago} ago"))));
        }
    }
    outcomes
}

async fn ask(
    subscribers: &Subscribers,
    number: u64,
    id: &ProxyId,
    body: &[u8],
) -> Result<ProxyClients, String> {
    if id.started_ms.is_none() {
        return Err("it runs an older version".into());
    }
    let answer = subscribers.ask(number, body, WAIT_LIMIT).await.ok_or("it did not answer")?;
    serde_json::from_slice(&answer).map_err(|_| "its answer is invalid".into())
}

struct LastReport {
    id: ProxyId,
    clients: u64,
    age: Duration,
}

/// `None` for a subscriber that is not a proxy, such as `tanist steer`.
fn last_report(subscriber: &Subscriber) -> Option<LastReport> {
    let (Principal::Node(name) | Principal::Proxy(name)) = &subscriber.who;
    let (body, at) = subscriber.presence.as_ref()?;
    let ProxyStatus { name, listens, started_ms, clients, .. } =
        ProxyStatus::from_bytes(name.as_str(), body)?;
    Some(LastReport { id: ProxyId { name, listens, started_ms }, clients, age: at.elapsed() })
}
