//! Figures: this member's own as JSON, and all that it knows for Prometheus.
//!
//! Reading is free, as with everything that changes nothing.

use api::exposition::Form;
use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};

use crate::http::Desk;
use crate::telemetry::metrics::{Scene, page};

pub(crate) async fn vitals(State(desk): State<Desk>) -> Response {
    Json(&*desk.meter.vitals().await).into_response()
}

pub(crate) async fn metrics(State(desk): State<Desk>, headers: HeaderMap) -> Response {
    let vitals = desk.meter.vitals().await;
    let form = Form::wanted(headers.get(ACCEPT).and_then(|v| v.to_str().ok()));
    let picture = desk.shared.aged();
    let proxies = desk.shared.presences();
    let scene =
        Scene { cluster: &desk.config.cluster, picture: &picture, vitals: &vitals, proxies: &proxies };
    ([(CONTENT_TYPE, form.content_type())], page(&scene, form)).into_response()
}
