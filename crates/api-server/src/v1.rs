//! The handlers of `/v1`. Each has the name of its entry in [`api::endpoints`].
//!
//! A handler takes the [`ApiState`], the path parameter if there is one, and a [`Request`] of the declared body. It
//! returns the declared response, in a [`Reply`] if it sets headers. Any other signature does not compile.

mod backups;
mod bundle;
mod certificates;
mod clients;
mod databases;
mod diagnostics;
pub(crate) mod drill;
pub(crate) mod events;
mod join_tokens;
pub(crate) mod members;
mod new_store;
mod notifications;
mod operation_list;
pub(crate) mod operations;
pub(crate) mod rds;
mod restore;
mod routers;
mod secrets;
mod session;
pub(crate) mod settings;
mod site;
pub(crate) mod stats;
mod status;
pub(crate) mod switchover;
mod tags;
mod timeline;
mod tokens;
mod upgrade;
mod verification;

use std::marker::PhantomData;

use api::endpoints::{self, Endpoint, bodies};
use axum::Router;
use axum::extract::{Path, State};
use axum::http::Method;
use axum::http::request::Parts;
use axum::routing::{MethodFilter, MethodRouter, on};

use self::{
    backups::*, bundle::*, certificates::*, clients::*, databases::*, diagnostics::*, drill::*, events::*,
    join_tokens::*, members::*, new_store::*, notifications::*, operation_list::*, operations::*, rds::*,
    restore::*, routers::*, secrets::*, session::*, settings::*, site::*, stats::*, status::*, switchover::*,
    tags::*, tokens::*, upgrade::*, verification::*,
};
use super::ApiState;
use super::reply::{HttpResult, Reply, Request};

/// A router of the endpoints that `wanted` selects.
pub(super) fn routes(wanted: fn(&Endpoint) -> bool) -> Router<ApiState> {
    macro_rules! handlers {
        ($($name:ident $([$param:ident])?)*) => {
            &[$(|method| on(method, |State(api): State<ApiState>, $(Path($param): Path<String>,)? head: Parts, bytes| {
                let handler = move |request| $name(api, $($param,)? request);
                call(PhantomData::<bodies::$name>, Request::new(head, bytes), handler)
            })),*]
        };
    }
    let handlers: &[fn(MethodFilter) -> MethodRouter<ApiState>] = api::with_endpoint_names!(handlers);
    let selected = endpoints::ALL.iter().zip(handlers).filter(|(endpoint, _)| wanted(endpoint));
    selected.fold(Router::new(), |router, (endpoint, handler)| {
        let method = endpoint.method.parse::<Method>().ok().and_then(|method| method.try_into().ok());
        router.route(endpoint.path, handler(method.expect("the table has only standard methods")))
    })
}

/// Runs the handler of an endpoint that is declared to take a `B` and return an `R`.
async fn call<B, R, T: Into<Reply<R>>, F: Future<Output = HttpResult<T>>>(
    _declared: PhantomData<(B, R)>,
    request: Request<B>,
    handler: impl FnOnce(Request<B>) -> F,
) -> HttpResult {
    let reply: Reply<R> = handler(request).await?.into();
    Ok(reply.response)
}
