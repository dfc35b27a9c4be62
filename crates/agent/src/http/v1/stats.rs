//! This member's statistics as JSON, and the Prometheus metrics.

use api::Vitals;
use api::exposition::Form;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};

use crate::http::ApiState;
use crate::http::reply::{Answer, Request};
use crate::telemetry::metrics::{MetricsInput, page};

pub(crate) async fn vitals(api: ApiState, _: Request) -> Answer<Vitals> {
    Ok(Vitals::clone(&*api.stats.vitals().await))
}

pub(crate) async fn metrics(State(api): State<ApiState>, headers: HeaderMap) -> Response {
    let vitals = api.stats.vitals().await;
    let form = Form::wanted(headers.get(ACCEPT).and_then(|v| v.to_str().ok()));
    let snapshot = api.shared.aged();
    let proxies = api.shared.presences();
    let scene = MetricsInput {
        cluster: &api.config.cluster,
        snapshot: &snapshot,
        vitals: &vitals,
        proxies: &proxies,
    };
    ([(CONTENT_TYPE, form.content_type())], page(&scene, form)).into_response()
}
