//! Serves health checks over HTTP, and metrics in the Prometheus text format.
//!
//! The first thread collects the counters of all threads for each request, so metrics cost nothing between
//! requests.

mod catalog;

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
use route::reader::Reason;
use strum::VariantArray;
use tokio::net::TcpListener;
use tokio::time::timeout;

use self::catalog::Metric;
use super::show::{self, ObjectCounts};
use super::stats;
use super::tally::{self, PoolCounts};
use crate::base::RunError;
use crate::base::stats::{PoolStat, StatsSnapshot};
use crate::config::Config;
use crate::config::target::Target;
use crate::pool::PoolKey;
use crate::reactor::{Reactor, ReactorMailboxes};
use crate::readiness;
use crate::topology::routing::RouteRequest;

/// The maximum number of concurrent HTTP connections. Further ones are closed at once.
const CONNECTIONS_MAX: usize = 16;
/// The timeout for receiving a request's headers.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
/// The maximum lifetime of a connection, so that it cannot occupy a slot forever.
const CONNECTION_LIMIT: Duration = Duration::from_secs(60);

/// Starts the HTTP listener if `[metrics]` is configured.
pub async fn serve(config: &Config, reactor: &Rc<Reactor>) -> Result<(), RunError> {
    let Some(metrics) = &config.metrics else { return Ok(()) };
    let failed = |e: std::io::Error| RunError::Listen { address: metrics.listen.clone(), why: e.to_string() };
    let listener = TcpListener::bind(&metrics.listen).await.map_err(failed)?;
    let connections = Rc::new(Cell::new(0));
    let reactor = reactor.clone();
    let owner = reactor.clone();
    let task = tokio::task::spawn_local(async move {
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            if connections.get() >= CONNECTIONS_MAX {
                continue;
            }
            connections.set(connections.get() + 1);
            let (connections, reactor) = (connections.clone(), reactor.clone());
            tokio::task::spawn_local(async move {
                let answers = service_fn(move |request| answer(reactor.clone(), request));
                let served = http1::Builder::new()
                    .timer(TokioTimer::new())
                    .header_read_timeout(REQUEST_LIMIT)
                    .serve_connection(TokioIo::new(socket), answers);
                let _ = timeout(CONNECTION_LIMIT, served).await;
                connections.set(connections.get() - 1);
            });
        }
    });
    // Close this listener with the others, so that the next proxy can start while this one drains.
    owner.lifecycle.add_listener(task.abort_handle());
    Ok(())
}

async fn answer(
    reactor: Rc<Reactor>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (status, text) = match (request.method(), request.uri().path()) {
        (&Method::GET | &Method::HEAD, "/metrics") => (StatusCode::OK, text(&reactor).await),
        (&Method::GET | &Method::HEAD, "/liveness") => (StatusCode::OK, "alive\n".to_string()),
        (&Method::GET | &Method::HEAD, "/readiness") => match readiness::obstacle(&reactor) {
            Some(why) => (StatusCode::SERVICE_UNAVAILABLE, why + "\n"),
            None => (StatusCode::OK, "ready\n".to_string()),
        },
        (&Method::GET | &Method::HEAD, _) => {
            (StatusCode::NOT_FOUND, "not found: metrics are at /metrics\n".to_string())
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

/// Counters summed over all threads.
#[derive(Clone, Copy, Debug, derive_more::Add, derive_more::Sum)]
struct MetricTotals {
    cancels: u64,
    logins_failed: u64,
    catalog_readings: u64,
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
        catalog_readings: reactor.pooler.pools().iter().map(|pool| pool.functions.borrow().readings).sum(),
        committed: reactor.frontend.counters.settled[0].get(),
        not_committed: reactor.frontend.counters.settled[1].get(),
        unknown: reactor.frontend.counters.settled[2].get(),
        lease_waits: reactor.frontend.lease.waits.get(),
        busy: reactor.frontend.transactions_on_primary(),
    };
    threads.call_all(here).await.into_iter().sum()
}

pub async fn text(reactor: &Rc<Reactor>) -> String {
    let threads = &reactor.threads;
    let (totals, objects) = (sums(threads).await, show::object_counts(threads).await);
    let (by_pool, done) = (tally::by_key(threads).await, stats::by_database(threads).await);
    let mut page = MetricsPage::new("tanist_proxy_", MetricsFormat::Text, &[]);
    process(&mut page, reactor, &totals, objects);
    cluster(&mut page, reactor, &totals);
    reads(&mut page, threads).await;
    pools(&mut page, &by_pool);
    databases(&mut page, reactor, &by_pool, &done);
    page.end()
}

fn process(page: &mut MetricsPage, reactor: &Reactor, totals: &MetricTotals, objects: ObjectCounts) {
    catalog::BUILD_INFO.begin(page);
    page.value(catalog::BUILD_INFO.name, &[("version", env!("CARGO_PKG_VERSION"))], 1);
    let started = reactor.started.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs();
    catalog::START_TIME_SECONDS.write(page, started);
    catalog::CLIENTS_MAX.write(page, reactor.config.clients_max);
    catalog::THREADS.write(page, reactor.threads.count());
    catalog::CONSOLES.write(page, objects.consoles);
    catalog::PREPARED_STATEMENTS.write(page, objects.prepared);
    catalog::CANCELS_TOTAL.write(page, totals.cancels);
    catalog::LOGINS_FAILED_TOTAL.write(page, totals.logins_failed);
    catalog::FUNCTION_CATALOG_READS_TOTAL.write(page, totals.catalog_readings);
    catalog::COMMITS_SETTLED_TOTAL.begin(page);
    let outcomes = [
        ("committed", totals.committed),
        ("not_committed", totals.not_committed),
        ("unknown", totals.unknown),
    ];
    for (outcome, n) in outcomes {
        page.value(catalog::COMMITS_SETTLED_TOTAL.name, &[("fate", outcome)], n);
    }
}

fn cluster(page: &mut MetricsPage, reactor: &Reactor, totals: &MetricTotals) {
    let routing = reactor.pooler.routing.borrow();
    catalog::TERM.write(page, routing.term);
    let failovers = reactor.frontend.counters.terms.get();
    catalog::FAILOVERS_TOTAL.write(page, failovers);
    catalog::HAS_PRIMARY.write(page, u8::from(routing.primary.is_some()));
    catalog::REPLICAS.write(page, routing.replicas().len());
    catalog::HOLDING.begin(page);
    let lag_ms_max = reactor.config.pool.lag_ms_max;
    for kind in [Target::Primary, Target::Replica, Target::Any] {
        let holds = routing.holds(RouteRequest::new(kind, lag_ms_max));
        page.value(catalog::HOLDING.name, &[("target", kind.into())], u8::from(holds));
    }
    let held = reactor.pooler.global.held.load(Ordering::Relaxed);
    catalog::HELD_BYTES.write(page, held);
    if reactor.subscriber.as_ref().is_some_and(|subscriber| subscriber.leases().is_wanted()) {
        let valid = u8::from(reactor.frontend.lease.covers(routing.term));
        catalog::LEASE_VALID.write(page, valid);
        catalog::LEASE_WAITS_TOTAL.write(page, totals.lease_waits);
    }
    catalog::BUSY_CLIENTS.write(page, totals.busy);
}

async fn reads(page: &mut MetricsPage, threads: &ReactorMailboxes) {
    let here = |reactor: &Rc<Reactor>| {
        let counters = &reactor.frontend.counters;
        let on_primary = counters.fresh_on_primary.each_ref().map(Cell::get);
        (counters.fresh_on_standby.get(), on_primary, reactor.pooler.positions.queries.get())
    };
    let all = threads.call_all(here).await;
    let metric = catalog::FRESH_READS_TOTAL;
    metric.begin(page);
    let on_standby: u64 = all.iter().map(|(count, _, _)| count).sum();
    page.value(metric.name, &[("server", "standby"), ("reason", "none")], on_standby);
    for reason in Reason::VARIANTS {
        let count: u64 = all.iter().map(|(_, counts, _)| counts[*reason as usize]).sum();
        page.value(metric.name, &[("server", "primary"), ("reason", reason.into())], count);
    }
    catalog::POSITION_QUERIES_TOTAL.write(page, all.iter().map(|(_, _, queries)| queries).sum::<u64>());
}

/// Writes the per-pool metrics.
fn pools(page: &mut MetricsPage, all: &BTreeMap<PoolKey, PoolCounts>) {
    let mut each = |metric: Metric, of: &dyn Fn(&PoolCounts) -> String| {
        metric.begin(page);
        all.iter().for_each(|(key, counts)| page.value(metric.name, &labels(key), of(counts)));
    };
    each(catalog::CLIENTS, &|t| t.clients.to_string());
    each(catalog::CLIENTS_WAITING, &|t| t.waiting.to_string());
    each(catalog::LONGEST_WAIT_SECONDS, &|t| seconds(t.longest_wait_ms * 1_000));
    each(catalog::POOL_SIZE, &|t| t.size.to_string());
    each(catalog::POOL_PAUSED, &|t| u8::from(t.paused).to_string());
    each(catalog::SERVER_LOGINS, &|t| t.logins.to_string());
    catalog::SERVERS.begin(page);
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
            page.value(catalog::SERVERS.name, &labels, n);
        }
    }
}

fn labels(key: &PoolKey) -> [(&'static str, &str); 3] {
    [("database", &key.database), ("user", &key.user), ("target", key.target.into())]
}

/// Writes the per-database counters.
fn databases(
    page: &mut MetricsPage,
    reactor: &Reactor,
    by_pool: &BTreeMap<PoolKey, PoolCounts>,
    all: &BTreeMap<String, stats::SnapshotPair>,
) {
    let plain = |what: PoolStat| move |s: &StatsSnapshot| s[what as usize].to_string();
    let time = |what: PoolStat| move |s: &StatsSnapshot| seconds(s[what as usize]);
    let mut each = |metric: Metric, of: &dyn Fn(&StatsSnapshot) -> String| {
        metric.begin(page);
        all.iter()
            .for_each(|(database, (now, _))| page.value(metric.name, &[("database", database)], of(now)));
    };
    each(catalog::TRANSACTIONS_TOTAL, &plain(PoolStat::Transactions));
    each(catalog::QUERIES_TOTAL, &plain(PoolStat::Queries));
    each(catalog::RECEIVED_BYTES_TOTAL, &plain(PoolStat::Received));
    each(catalog::SENT_BYTES_TOTAL, &plain(PoolStat::Sent));
    each(catalog::ASSIGNMENTS_TOTAL, &plain(PoolStat::Assignments));
    each(catalog::TRANSACTION_SECONDS_TOTAL, &time(PoolStat::TransactionUs));
    each(catalog::QUERY_SECONDS_TOTAL, &time(PoolStat::QueryUs));
    each(catalog::WAIT_SECONDS_TOTAL, &time(PoolStat::WaitUs));
    each(catalog::CLIENT_PARSES_TOTAL, &plain(PoolStat::ClientParses));
    each(catalog::SERVER_PARSES_TOTAL, &plain(PoolStat::ServerParses));
    each(catalog::BINDS_TOTAL, &plain(PoolStat::Binds));
    each(catalog::SERVERS_CLOSED_TOTAL, &plain(PoolStat::Closed));
    catalog::DATABASE_DISABLED.begin(page);
    for name in show::database_names(reactor, by_pool) {
        let disabled = reactor.pooler.global.admin.is_disabled(&name);
        page.value(catalog::DATABASE_DISABLED.name, &[("database", &name)], u8::from(disabled));
    }
}

fn seconds(micros: u64) -> String {
    format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn microseconds_are_formatted_as_seconds() {
        assert_eq!(seconds(1_500_000), "1.500000");
    }
}
