//! Current and recorded statistics as JSON, and the Prometheus metrics.

use std::time::Duration;

use api::exposition::MetricsFormat;
use api::node_stats::StatsHistory;
use api::{Client, NodeStats, endpoints};
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use cluster::command::MemberState;
use tokio::time::timeout;

use crate::ApiState;
use crate::reply::{HttpResult, Request, parse_node};
use agent::telemetry::metrics::{MetricsInput, page};

/// Longest wait for another member's history.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn vitals(api: ApiState, _: Request) -> HttpResult<NodeStats> {
    Ok(NodeStats::clone(&*api.stats.node_stats().await))
}

pub(crate) async fn vitals_history(api: ApiState, _: Request) -> HttpResult<StatsHistory> {
    Ok(api.stats.history())
}

/// Relays a member's history, because a browser behind a tunnel or with a session cookie can use only one agent.
pub(crate) async fn member_vitals_history(
    api: ApiState,
    node: String,
    _: Request,
) -> HttpResult<StatsHistory> {
    let (node, state) = (parse_node(&node)?, api.shared.state());
    if node == api.config.name {
        return Ok(api.stats.history());
    }
    let Some(member) = state.members.get(&node).filter(|m| m.state != MemberState::Removed) else {
        return Ok(StatsHistory::default());
    };
    let client = member_client(&api, &member.addresses.api);
    let answer = timeout(RELAY_TIMEOUT, client.call(endpoints::vitals_history())).await;
    Ok(answer.ok().and_then(Result::ok).unwrap_or_default())
}

pub(crate) async fn metrics(State(api): State<ApiState>, headers: HeaderMap) -> Response {
    let stats = api.stats.node_stats().await;
    let form = MetricsFormat::wanted(headers.get(ACCEPT).and_then(|v| v.to_str().ok()));
    let (snapshot, proxies) = (&api.shared.aged(), &api.shared.proxy_statuses());
    let expiries = api.shared.inbox.expiries.lock().clone();
    let input =
        MetricsInput { cluster: &api.config.cluster, snapshot, stats: &stats, proxies, expiries: &expiries };
    ([(CONTENT_TYPE, form.content_type())], page(&input, form)).into_response()
}

/// A client that reads from the member whose API is at `address`.
pub(super) fn member_client(api: &ApiState, address: &str) -> Client {
    Client {
        token: api.credentials.read_token(),
        trust: api::TlsTrust::of_host(&api.config),
        ..Client::of(format!("http://{address}"))
    }
}
