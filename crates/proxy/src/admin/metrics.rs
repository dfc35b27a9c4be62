//! Figures for Prometheus, in its text format, over HTTP.
//!
//! Answered by the first thread, from what all of them count anyway: nothing is kept
//! up to date for the case that somebody asks.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::exposition::{MetricsFormat, MetricsPage};
use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::show::{self, ObjectCounts};
use super::stats;
use super::tally::{self, PoolCounts};
use crate::base::RunError;
use crate::base::stats::{PoolStat, StatsSnapshot};
use crate::config::Config;
use crate::config::target::Target;
use crate::pool::PoolKey;
use crate::reactor::{Reactor, ReactorMailboxes};
use crate::topology::routing::RouteRequest;

/// Those who may ask at a time; whoever comes then is closed at once.
const ASKING_MAX: usize = 16;
/// Longest that a connection may wait before it has sent a request.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// Longest that one connection may last: it must leave room for others.
const CONNECTION_LIMIT: Duration = Duration::from_secs(60);

/// Begins to answer, if that is configured.
///
/// # Errors
/// When the address can't be listened on.
pub async fn serve(config: &Config, reactor: &Rc<Reactor>) -> Result<(), RunError> {
    let Some(metrics) = &config.metrics else { return Ok(()) };
    let failed = |e: std::io::Error| RunError::Listen { address: metrics.listen.clone(), why: e.to_string() };
    let listener = TcpListener::bind(&metrics.listen).await.map_err(failed)?;
    let asking = Rc::new(Cell::new(0));
    let reactor = reactor.clone();
    let owner = reactor.clone();
    let task = tokio::task::spawn_local(async move {
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            if asking.get() >= ASKING_MAX {
                continue;
            }
            asking.set(asking.get() + 1);
            let (asking, reactor) = (asking.clone(), reactor.clone());
            tokio::task::spawn_local(async move {
                let answers = service_fn(move |request| answer(reactor.clone(), request));
                let served = http1::Builder::new()
                    .timer(TokioTimer::new())
                    .header_read_timeout(REQUEST_LIMIT)
                    .serve_connection(TokioIo::new(socket), answers);
                let _ = timeout(CONNECTION_LIMIT, served).await;
                asking.set(asking.get() - 1);
            });
        }
    });
    // Closed with the others: the next proxy begins while this one drains.
    owner.lifecycle.add_listener(task.abort_handle());
    Ok(())
}

async fn answer(
    reactor: Rc<Reactor>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (status, text) = match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/metrics") => (StatusCode::OK, text(&reactor).await),
        (&Method::GET | &Method::HEAD, _) => {
            (StatusCode::NOT_FOUND, "the figures are at /metrics\n".to_string())
        }
        _ => (StatusCode::METHOD_NOT_ALLOWED, String::new()),
    };
    let mut response = Response::new(Full::new(Bytes::from(text)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MetricsFormat::Text.content_type()));
    if status == StatusCode::METHOD_NOT_ALLOWED {
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    }
    Ok(response)
}

/// What is counted on all threads.
#[derive(Clone, Copy, Debug, derive_more::Add, derive_more::Sum)]
struct MetricTotals {
    cancels: u64,
    logins_failed: u64,
    committed: u64,
    not_committed: u64,
    unknown: u64,
    lease_waits: u64,
    busy: usize,
}

async fn sums(threads: &ReactorMailboxes) -> MetricTotals {
    let here = |reactor: &Rc<Reactor>| MetricTotals {
        cancels: reactor.frontend.counters.cancels.get(),
        logins_failed: reactor.frontend.counters.logins_failed.get(),
        committed: reactor.frontend.counters.settled[0].get(),
        not_committed: reactor.frontend.counters.settled[1].get(),
        unknown: reactor.frontend.counters.settled[2].get(),
        lease_waits: reactor.frontend.lease.waits.get(),
        busy: reactor.frontend.busy.get(),
    };
    threads.call_all(here).await.into_iter().sum()
}

pub async fn text(reactor: &Rc<Reactor>) -> String {
    let threads = &reactor.threads;
    let (totals, objects) = (sums(threads).await, show::object_counts(threads).await);
    let (by_pool, done) = (tally::by_key(threads).await, stats::by_database(threads).await);
    let mut page = MetricsPage::new("tanist_proxy_", MetricsFormat::Text, &[]);
    whole(&mut page, reactor, &totals, objects);
    cluster(&mut page, reactor, &totals);
    pools(&mut page, &by_pool);
    databases(&mut page, reactor, &by_pool, &done);
    page.end()
}

fn whole(page: &mut MetricsPage, reactor: &Reactor, totals: &MetricTotals, objects: ObjectCounts) {
    page.family("build_info", "gauge", "Always 1; its labels say what runs.");
    page.value("build_info", &[("version", env!("CARGO_PKG_VERSION"))], 1);
    let started = reactor.started.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs();
    page.one("start_time_seconds", "gauge", "When it started, in Unix seconds.", started);
    page.one("clients_max", "gauge", "Clients that may be connected.", reactor.config.clients_max);
    page.one("threads", "gauge", "Threads that serve clients.", reactor.threads.count());
    page.one("consoles", "gauge", "Administrators at the console.", objects.consoles);
    page.one("prepared_statements", "gauge", "Texts kept to be prepared where needed.", objects.prepared);
    page.one("cancels_total", "counter", "Cancels that named a client.", totals.cancels);
    page.one("logins_failed_total", "counter", "Logins refused.", totals.logins_failed);
    page.family("commits_settled_total", "counter", "Commits whose answer was lost, by what became of them.");
    let outcomes = [
        ("committed", totals.committed),
        ("not_committed", totals.not_committed),
        ("unknown", totals.unknown),
    ];
    for (outcome, n) in outcomes {
        page.value("commits_settled_total", &[("fate", outcome)], n);
    }
}

fn cluster(page: &mut MetricsPage, reactor: &Reactor, totals: &MetricTotals) {
    let routing = reactor.pooler.routing.borrow();
    page.one("term", "gauge", "The term that is followed; 0 without a cluster.", routing.term);
    let failovers = reactor.frontend.counters.terms.get();
    page.one("failovers_total", "counter", "Changes of the term since the start.", failovers);
    page.one("has_primary", "gauge", "1 while somebody takes writes.", u8::from(routing.primary.is_some()));
    page.one("replicas", "gauge", "Replicas that may be read from.", routing.replicas().len());
    page.family("holding", "gauge", "1 while new transactions of this kind are held back.");
    let lag_ms_max = reactor.config.pool.lag_ms_max;
    for kind in [Target::Primary, Target::Replica, Target::Any] {
        let holds = routing.holds(RouteRequest::new(kind, lag_ms_max));
        page.value("holding", &[("target", kind.into())], u8::from(holds));
    }
    let held = reactor.pooler.global.held.load(Ordering::Relaxed);
    page.one("held_bytes", "gauge", "Bytes of statements that wait for a server.", held);
    if reactor.config.needs_leases() {
        let valid = u8::from(reactor.frontend.lease.covers(routing.term));
        page.one("lease_valid", "gauge", "1 while strict reads may be given.", valid);
        let waits = "Statements that waited for a lease.";
        page.one("lease_waits_total", "counter", waits, totals.lease_waits);
    }
    page.one("busy_clients", "gauge", "Clients with a transaction on the primary.", totals.busy);
}

/// Figures of each pool: a database, a user, and what for.
fn pools(page: &mut MetricsPage, all: &BTreeMap<PoolKey, PoolCounts>) {
    let mut each = |name: &str, help: &str, of: &dyn Fn(&PoolCounts) -> String| {
        page.family(name, "gauge", help);
        all.iter().for_each(|(key, counts)| page.value(name, &labels(key), of(counts)));
    };
    each("clients", "Clients that are connected.", &|t| t.clients.to_string());
    each("clients_waiting", "Clients that wait for a connection to a server.", &|t| t.waiting.to_string());
    each("longest_wait_seconds", "How long the first of those waits.", &|t| {
        seconds(t.longest_wait_ms * 1_000)
    });
    each("pool_size", "Connections to servers at most.", &|t| t.size.to_string());
    each("pool_paused", "1 while an administrator has paused it.", &|t| u8::from(t.paused).to_string());
    each("server_logins", "Logins at servers that are under way.", &|t| t.logins.to_string());
    page.family("servers", "gauge", "Connections to servers, by what they do.");
    for (key, counts) in all {
        let states = [
            ("active", counts.active),
            ("idle", counts.idle),
            ("warm", counts.warm),
            ("active_cancel", counts.active_cancel),
            ("being_canceled", counts.being_canceled),
        ];
        for (state, n) in states {
            let labels = labels(key).into_iter().chain([("state", state)]).collect::<Vec<_>>();
            page.value("servers", &labels, n);
        }
    }
}

fn labels(key: &PoolKey) -> [(&'static str, &str); 3] {
    [("database", &key.database), ("user", &key.user), ("target", key.target.into())]
}

/// What was done in each database since the start.
fn databases(
    page: &mut MetricsPage,
    reactor: &Reactor,
    by_pool: &BTreeMap<PoolKey, PoolCounts>,
    all: &BTreeMap<String, stats::SnapshotPair>,
) {
    let plain = |what: PoolStat| move |s: &StatsSnapshot| s[what as usize].to_string();
    let time = |what: PoolStat| move |s: &StatsSnapshot| seconds(s[what as usize]);
    let mut each = |name: &str, help: &str, of: &dyn Fn(&StatsSnapshot) -> String| {
        page.family(name, "counter", help);
        all.iter().for_each(|(database, (now, _))| page.value(name, &[("database", database)], of(now)));
    };
    each(
        "transactions_total",
        "Transactions, and statements outside of any.",
        &plain(PoolStat::Transactions),
    );
    each("queries_total", "Queries, and batches up to Sync.", &plain(PoolStat::Queries));
    each("received_bytes_total", "Bytes from clients.", &plain(PoolStat::Received));
    each("sent_bytes_total", "Bytes to clients.", &plain(PoolStat::Sent));
    each("assignments_total", "Connections to servers given to clients.", &plain(PoolStat::Assignments));
    each("transaction_seconds_total", "Time with a transaction on a server.", &time(PoolStat::TransactionUs));
    each("query_seconds_total", "Time in which clients waited for answers.", &time(PoolStat::QueryUs));
    each("wait_seconds_total", "Time in which clients waited for a server.", &time(PoolStat::WaitUs));
    each("client_parses_total", "Statements that clients prepared.", &plain(PoolStat::ClientParses));
    each("server_parses_total", "Statements prepared at servers.", &plain(PoolStat::ServerParses));
    each("binds_total", "Portals that were bound.", &plain(PoolStat::Binds));
    each("servers_closed_total", "Connections to servers that ended.", &plain(PoolStat::Closed));
    page.family("database_disabled", "gauge", "1 while an administrator lets nobody in.");
    for name in show::database_names(reactor, by_pool) {
        let disabled = reactor.pooler.global.admin.is_disabled(&name);
        page.value("database_disabled", &[("database", &name)], u8::from(disabled));
    }
}

/// Microseconds as seconds.
fn seconds(micros: u64) -> String {
    format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_in_seconds() {
        assert_eq!(seconds(1_500_000), "1.500000");
    }
}
