//! A placeholder for the HTTP API while a host is still joining or creating its cluster, so that a liveness
//! probe does not kill it.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use axum::Json;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use failover::founding::{Applicant, SeedReply};
use host_config::{HostConfig, split_addresses};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use peers::Admission;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use agent::base::error::StartError;

const CONNECTIONS_MAX: usize = 64;
const REQUEST_LIMIT: Duration = Duration::from_secs(5);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The greatest `Evidence` that this process has seen.
static EVIDENCE: AtomicU8 = AtomicU8::new(Evidence::None as u8);

/// What the seeds' replies say about the existence of the cluster.
enum Evidence {
    None,
    /// This host waits for the first seed, and another empty seed does too or no other seed is running.
    Founding,
    Exists,
}

/// Notes a round of replies for `/readiness?founding=ok`. That check lets a rolling update pass the waiting hosts
/// and reach a first seed that needs a corrected declaration.
pub(super) fn observe(me: &Applicant, replies: &[SeedReply]) {
    let of_reply = |reply: &SeedReply| match reply {
        SeedReply::Member => Evidence::Exists,
        SeedReply::Waiting(seed) if me.has_data || seed.has_data || seed.objector.is_some() => {
            Evidence::Exists
        }
        SeedReply::Waiting(seed) if seed.name != me.name && me.seed != Some(0) => Evidence::Founding,
        SeedReply::Waiting(_) | SeedReply::Unreachable(_) | SeedReply::WrongSecret => Evidence::None,
    };
    // A value that every host rejects keeps the other seeds from starting at all.
    let refused = std::io::Error::from(rustix::io::Errno::CONNREFUSED).to_string();
    let is_stopped =
        |reply: &SeedReply| matches!(reply, SeedReply::Unreachable(why) if why.contains(&refused));
    let is_alone = replies.iter().enumerate().all(|(at, reply)| me.seed == Some(at) || is_stopped(reply));
    let own =
        if is_alone && !me.has_data && me.seed != Some(0) { Evidence::Founding } else { Evidence::None };
    let greatest = replies.iter().map(|reply| of_reply(reply) as u8).fold(own as u8, u8::max);
    EVIDENCE.fetch_max(greatest, Ordering::Relaxed);
}

/// Listens until the tasks are shut down. Does nothing on a host without seeds.
pub async fn serve(config: &HostConfig) -> Result<JoinSet<()>, StartError> {
    let mut tasks = JoinSet::new();
    if !config.is_declared() {
        return Ok(tasks);
    }
    for address in split_addresses(&config.listen.api) {
        let failed = |e: std::io::Error| StartError::Listen { address: address.into(), why: e.to_string() };
        tasks.spawn(accept(TcpListener::bind(address).await.map_err(failed)?));
    }
    Ok(tasks)
}

pub(super) async fn accept(listener: TcpListener) {
    let admission = Admission::new(CONNECTIONS_MAX);
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Some(permit) = admission.admit().await else { continue };
        let service = service_fn(|request: hyper::Request<Incoming>| {
            std::future::ready(Ok::<_, Infallible>(respond(request.uri())))
        });
        let served = http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), service);
        tokio::spawn(async move { permit.hold(timeout(REQUEST_LIMIT, served)).await });
    }
}

fn respond(uri: &Uri) -> Response {
    let is_founding = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "founding=ok"))
        && EVIDENCE.load(Ordering::Relaxed) == Evidence::Founding as u8;
    if uri.path() == "/liveness" || uri.path() == "/readiness" && is_founding {
        return Json(json!({ "state": "starting" })).into_response();
    }
    let (what, advice) = (
        "this host is waiting to create or join its cluster",
        "See its log and that of the first seed, which creates or restores the database",
    );
    let problem = json!({ "code": "TAN0063", "what": what, "do": advice });
    (StatusCode::SERVICE_UNAVAILABLE, Json(problem)).into_response()
}
