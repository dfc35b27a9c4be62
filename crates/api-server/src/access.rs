//! Authorizes every request. A route needs an administrator's token unless it is listed here or opened by its
//! entry in [`api::endpoints`].

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use api::endpoints::{AccessRole, Endpoint};
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http_body::Frame;
use os::sync::Mutex;
use sha2::{Digest, Sha256};
use store::Store;
use tokio::time::timeout;

use super::audit::{Entry, RefusalLimit};
use super::caller::{Caller, Tokens, is_token};
use super::credentials::ApiCredentials;
use super::listener::{ConnectionInfo, READ_LIMIT};
use super::origin;
use super::reply::problem;
use agent::base::requester::REQUESTER;
use api::BODY_BYTES_MAX;

/// How many bytes of a request body are kept if the sender may change nothing. Only the dashboard's
/// login reads such a body.
const UNTRUSTED_BYTES_KEPT: usize = 4 * 1024;

/// The read-only routes outside `/v1`. A GET needs a token only if this host has a read-only token
/// configured.
const READS: [&str; 5] = ["/metrics", "/cluster", "/history", "/config", "/patroni"];

/// The routes outside `/v1` that the role `operate` may change.
const OPERATIONS: [&str; 3] = ["/switchover", "/restart", "/reload"];
/// The operations that the role `operate` may start, and therefore cancel.
const CANCELLATIONS: [&str; 3] =
    ["/v1/operations/switchover", "/v1/operations/restart", "/v1/operations/verification"];
/// The reads that show secrets to an administrator.
const SECRET_READS: [&str; 2] = ["/v1/settings", "/config"];

/// A request that may proceed.
struct Admitted {
    role: AccessRole,
    caller: Option<Caller>,
}

#[derive(Clone)]
pub struct AccessPolicy {
    pub tokens: Tokens,
    pub refusals: Arc<Mutex<RefusalLimit>>,
    pub credentials: Arc<ApiCredentials>,
    pub require_tls: bool,
    pub reads_need_token: bool,
    /// The paths of the health checks, which are always open.
    pub health_checks: Arc<[&'static str]>,
}

/// The authorization middleware. It also reads the body, so that no handler waits for a slow client.
///
/// Handlers find the sender's [`AccessRole`] among the request's extensions.
pub async fn guard(State(policy): State<AccessPolicy>, request: Request, next: Next) -> Response {
    let entry = Entry::of(&request);
    // A browser sends a token for a read only after a refusal.
    let is_attempt = !request.method().is_safe() || request.headers().contains_key(header::AUTHORIZATION);
    let given = PresentedToken::of(request.headers());
    let (Ok(response) | Err(response)) = serve(&policy, &entry, request, next).await;
    if is_attempt && [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&response.status()) {
        entry.log_refusal(&policy.refusals, given.and_then(|given| policy.tokens.identify(&given.token)));
    }
    response
}

async fn serve(
    policy: &AccessPolicy,
    entry: &Entry,
    request: Request,
    next: Next,
) -> Result<Response, Response> {
    let admitted = policy.admit(&request);
    if let Some(connection) = request.extensions().get::<ConnectionInfo>() {
        connection.slot.touch(admitted.as_ref().is_ok_and(|admitted| admitted.role != AccessRole::Anonymous));
    }
    let Admitted { role, caller } = admitted?;
    let (mut head, body) = request.into_parts();
    head.extensions.insert(role);
    let refuse = |status, what: &str| problem(status, "TAN0678", what, "Nothing was changed");
    let kept = if role >= AccessRole::Operator { BODY_BYTES_MAX } else { UNTRUSTED_BYTES_KEPT };
    let body = timeout(READ_LIMIT, read(body, kept))
        .await
        .map_err(|_| refuse(StatusCode::REQUEST_TIMEOUT, "the request body did not arrive in time"))?
        .ok_or_else(|| {
            refuse(StatusCode::PAYLOAD_TOO_LARGE, "the request body is incomplete or larger than 64 kB")
        })?;
    let request = Request::from_parts(head, Body::from(body));
    let Some(caller) = caller else { return Ok(next.run(request).await) };
    if role >= AccessRole::Operator {
        policy.confirm(&caller).await?;
    }
    let reads = request.method().is_safe();
    if !reads {
        entry.log_change(&caller);
    }
    let response = REQUESTER.scope(format!("{caller} from {}", entry.from), next.run(request)).await;
    if !reads || response.body().size_hint().exact().is_some() {
        return Ok(response);
    }
    Ok(response.map(|body| Body::new(Revocable { body, caller, store: policy.tokens.store.clone() })))
}

/// A stream of events that ends with its caller's token.
struct Revocable {
    body: Body,
    caller: Caller,
    store: Store,
}

impl HttpBody for Revocable {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if !self.caller.is_valid_in(&self.store.state()) {
            return Poll::Ready(None);
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }
}

/// Reads the whole body, and returns at most its first `kept` bytes.
///
/// The bytes are copied into one buffer, because storing many tiny chunks would use far more memory than
/// their total length.
async fn read(mut body: Body, kept: usize) -> Option<Vec<u8>> {
    let (mut bytes, mut length) = (Vec::new(), 0);
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let chunk = frame.ok()?.into_data().unwrap_or_default();
        length += chunk.len();
        if length > BODY_BYTES_MAX {
            return None;
        }
        bytes.extend_from_slice(&chunk[..chunk.len().min(kept - bytes.len())]);
    }
    Some(bytes)
}

impl AccessPolicy {
    fn admit(&self, request: &Request) -> Result<Admitted, Response> {
        let (headers, reads) = (request.headers(), request.method().is_safe());
        let route = request.uri().path();
        let is_dashboard = route == "/" && origin::wants_page(headers);
        let is_health_check = self.health_checks.contains(&route) && !is_dashboard;
        if reads && (is_health_check || route.starts_with("/ui/")) {
            return Ok(Admitted { role: AccessRole::Anonymous, caller: None });
        }
        let given = PresentedToken::of(headers);
        let session = self.tokens.sessions(headers).into_iter().next().map(|session| session.caller);
        let access = match Endpoint::find(request.method().as_str(), route) {
            Some(_) if CANCELLATIONS.contains(&route) => AccessRole::Operator,
            Some(endpoint) => endpoint.access,
            None if reads && (is_dashboard || READS.contains(&route)) => AccessRole::Reader,
            None if OPERATIONS.contains(&route) => AccessRole::Operator,
            None => AccessRole::Admin,
        };
        let logs_in = access == AccessRole::Anonymous && !reads;
        if given.is_some() || session.is_some() || logs_in {
            self.check_transport(request)?;
        }
        // A browser can send a remembered token for reads beside the cookie of a higher role.
        let by_token = given.as_ref().and_then(|given| self.tokens.identify(&given.token));
        let by_token = by_token.filter(|caller| Some(caller.role()) >= session.as_ref().map(Caller::role));
        let (has_token, caller) = (by_token.is_some(), by_token.or(session));
        let mut role = match (&caller, &given) {
            (Some(caller), _) => caller.role(),
            (None, Some(given)) if self.is_read_token(&given.token) => AccessRole::Reader,
            (None, _) => AccessRole::Anonymous,
        };
        let needed = if access == AccessRole::Reader && !self.reads_need_token {
            AccessRole::Anonymous
        } else {
            access
        };
        if role < needed {
            return Err(unauthorized(role, needed, given.is_some()));
        }
        // A browser sends cookies and remembered passwords on behalf of any site.
        let is_explicit =
            has_token && !(given.is_some_and(|given| given.is_basic) && headers.contains_key(header::ORIGIN));
        if role >= AccessRole::Operator
            && !is_explicit
            && let Err(refusal) = origin::require_same_origin(headers)
        {
            if needed >= AccessRole::Operator {
                return Err(refusal);
            }
            role = AccessRole::Reader;
        }
        // A named token can then read without a quorum.
        let shows_secrets = role == AccessRole::Admin && SECRET_READS.contains(&route);
        if matches!(caller, Some(Caller::Named(..))) && needed < AccessRole::Operator && !shows_secrets {
            role = AccessRole::Reader;
        }
        Ok(Admitted { role, caller })
    }

    /// Checks a named token against the newest state, because this member may have missed its revocation.
    async fn confirm(&self, caller: &Caller) -> Result<(), Response> {
        if matches!(caller, Caller::Cluster) {
            return Ok(());
        }
        match self.tokens.store.read().await {
            Ok(state) if caller.is_valid_in(&state) => Ok(()),
            Ok(_) => Err(unauthorized(AccessRole::Anonymous, AccessRole::Admin, true)),
            Err(_) => {
                let what = "this member cannot check a named token, because it does not reach a majority";
                let advice =
                    "Nothing was changed. Select another member with --api URL, or use the cluster's token";
                Err(problem(StatusCode::MISDIRECTED_REQUEST, "TAN0142", what, advice))
            }
        }
    }

    fn check_transport(&self, request: &Request) -> Result<(), Response> {
        let is_private = request
            .extensions()
            .get::<ConnectionInfo>()
            .is_some_and(|c| c.is_tls || api::client::is_loopback(c.peer));
        if is_private || !self.require_tls {
            return Ok(());
        }
        let what = "this agent accepts tokens only over HTTPS";
        let advice = "Use https:// on the same port, or upgrade the client";
        Err(problem(StatusCode::FORBIDDEN, "TAN0677", what, advice))
    }

    fn is_read_token(&self, given: &str) -> bool {
        self.credentials.read_token().is_some_and(|token| is_token(&[Sha256::digest(token).into()], given))
    }
}

/// A token in the `Authorization` header: a bearer token, or the Basic password that Patroni's tools send.
struct PresentedToken {
    token: String,
    is_basic: bool,
}

impl PresentedToken {
    fn of(headers: &HeaderMap) -> Option<Self> {
        let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self { token: value.to_string(), is_basic: false });
        }
        let pair =
            BASE64_STANDARD.decode(value.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let token = String::from_utf8(pair).ok()?.split_once(':')?.1.to_string();
        Some(Self { token, is_basic: true })
    }
}

fn unauthorized(role: AccessRole, needed: AccessRole, has_token: bool) -> Response {
    let what = match (role, needed) {
        (AccessRole::Reader, _) => "the read-only token does not permit this request",
        (AccessRole::Operator, _) => "the role operate does not permit this request",
        _ if has_token => "the token is not valid for this cluster",
        (_, AccessRole::Reader) => "this agent requires a token for reads",
        _ => "this request requires the cluster's token",
    };
    let token = match needed {
        AccessRole::Anonymous | AccessRole::Reader => "the read-only token",
        AccessRole::Operator => "the cluster's token, or one with the role operate,",
        AccessRole::Admin => "the cluster's token, or one with the role admin,",
    };
    let advice = format!(
        "Specify {token} with --token-file FILE or $TANIST_TOKEN_FILE, or in the HTTP header 'Authorization: Bearer TOKEN'"
    );
    let mut answer = problem(StatusCode::UNAUTHORIZED, "TAN0615", what, &advice);
    if needed == AccessRole::Reader {
        // Makes a browser ask for the token.
        let challenge =
            HeaderValue::from_static("Basic realm=\"Tanist: any user name, the token as password\"");
        answer.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(value: &str) -> Option<String> {
        let headers = HeaderMap::from_iter([(header::AUTHORIZATION, value.parse().unwrap())]);
        PresentedToken::of(&headers).map(|given| given.token)
    }

    #[tokio::test]
    async fn only_the_beginning_of_an_untrusted_body_is_kept() {
        let kept = async |length, kept| read(vec![0; length].into(), kept).await.map(|bytes| bytes.len());
        assert_eq!(kept(BODY_BYTES_MAX, BODY_BYTES_MAX).await, Some(BODY_BYTES_MAX));
        assert_eq!(kept(BODY_BYTES_MAX, UNTRUSTED_BYTES_KEPT).await, Some(UNTRUSTED_BYTES_KEPT));
        assert_eq!(kept(BODY_BYTES_MAX + 1, UNTRUSTED_BYTES_KEPT).await, None);
    }

    #[test]
    fn token_is_accepted_as_bearer_or_basic_password() {
        assert_eq!(token("Bearer secret").as_deref(), Some("secret"));
        // This is Base64 for "admin:se:cret".
        assert_eq!(token("Basic YWRtaW46c2U6Y3JldA==").as_deref(), Some("se:cret"));
        assert_eq!((token("Basic YWRtaW4="), token("Basic !"), token("secret")), (None, None, None));
    }
}
