//! This member's statistics as JSON, and the Prometheus metrics.

use api::NodeStats;
use api::exposition::MetricsFormat;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};

use crate::http::ApiState;
use crate::http::reply::{HttpResult, Request};
use crate::telemetry::metrics::{MetricsInput, page};

pub(crate) async fn vitals(api: ApiState, _: Request) -> HttpResult<NodeStats> {
    Ok(NodeStats::clone(&*api.stats.node_stats().await))
}

pub(crate) async fn metrics(State(api): State<ApiState>, headers: HeaderMap) -> Response {
    let stats = api.stats.node_stats().await;
    let form = MetricsFormat::wanted(headers.get(ACCEPT).and_then(|v| v.to_str().ok()));
    let (snapshot, proxies) = (&api.shared.aged(), &api.shared.proxy_statuses());
    let input = MetricsInput { cluster: &api.config.cluster, snapshot, stats: &stats, proxies };
    ([(CONTENT_TYPE, form.content_type())], page(&input, form)).into_response()
}
