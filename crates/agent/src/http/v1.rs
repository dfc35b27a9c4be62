//! The handlers of `/v1`. Each has the name of its entry in [`api::endpoints`]; a missing one does not compile.

pub(crate) mod certificates;
pub(crate) mod diagnostics;
pub(crate) mod drill;
pub(crate) mod events;
pub(crate) mod join_tokens;
pub(crate) mod members;
pub(crate) mod new_store;
pub(crate) mod operations;
pub(crate) mod rds;
pub(crate) mod secrets;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod site;
pub(crate) mod stats;
pub(crate) mod status;
pub(crate) mod switchover;
pub(crate) mod tags;
mod timeline;

use api::endpoints::{self, Endpoint};
use axum::Router;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter, on};

use self::{
    certificates::*, diagnostics::*, drill::*, events::*, join_tokens::*, members::*, new_store::*,
    operations::*, rds::*, secrets::*, session::*, settings::*, site::*, stats::*, status::*, switchover::*,
    tags::*,
};
use super::ApiState;

/// A router of the endpoints that `wanted` selects.
pub(super) fn routes(wanted: fn(&Endpoint) -> bool) -> Router<ApiState> {
    macro_rules! handlers {
        ($($name:ident)*) => { &[$(|method| on(method, $name)),*] };
    }
    let handlers: &[fn(MethodFilter) -> MethodRouter<ApiState>] = api::with_endpoint_names!(handlers);
    let selected = endpoints::ALL.iter().zip(handlers).filter(|(endpoint, _)| wanted(endpoint));
    selected.fold(Router::new(), |router, (endpoint, handler)| {
        let method = endpoint.method.parse::<Method>().ok().and_then(|method| method.try_into().ok());
        router.route(endpoint.path, handler(method.expect("the table has only standard methods")))
    })
}
