//! The HTTP handlers of the sample application. Successful responses of one kind all have the same length.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Method, Request, Response, StatusCode};

use super::records::{RecordError, RecordStore};

pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// The timeout for receiving a request body, so that a stalled client cannot hold its slot forever.
const BODY_LIMIT: Duration = Duration::from_secs(10);
pub const KEY_BYTES_MAX: usize = 255;
pub const KEY_HEADER: &str = "idempotency-key";

type HttpResponse = Response<Full<Bytes>>;

/// Handles one request. Failures become error responses.
pub async fn answer(records: &RecordStore, request: Request<Incoming>) -> HttpResponse {
    let path = request.uri().path().to_string();
    let key = path.strip_prefix("/api/").filter(|k| !k.is_empty());
    let key = key.map(|k| percent_encoding::percent_decode_str(k).decode_utf8_lossy());
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let said = match (path.as_str(), key.as_deref()) {
        ("/api", _) if reads => records.newest().await.map(|id| done("newest", id)),
        ("/api", _) if request.method() == Method::POST => return write(records, request).await,
        ("/health", _) if reads => {
            records.newest().await.map(|_| json(StatusCode::OK, r#"{"well":true}"#.into()))
        }
        (_, Some(key)) if reads => records.find(key).await.map(|id| match id {
            Some(id) => done("id", id),
            None => refuse(StatusCode::NOT_FOUND, "no write exists with this key"),
        }),
        ("/api" | "/health", _) | (_, Some(_)) => {
            let mut no = refuse(StatusCode::METHOD_NOT_ALLOWED, "method not allowed for this path");
            no.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, POST"));
            Ok(no)
        }
        (_, None) => Ok(refuse(StatusCode::NOT_FOUND, "path not found")),
    };
    said.unwrap_or_else(|why| failed(&why))
}

async fn write(records: &RecordStore, request: Request<Incoming>) -> HttpResponse {
    let key = match request.headers().get(KEY_HEADER).map(|k| k.to_str()) {
        // Without an idempotency key, every request is a new write.
        None => random(),
        Some(Ok(key)) if (1..=KEY_BYTES_MAX).contains(&key.len()) => key.to_string(),
        Some(_) => {
            return refuse(StatusCode::BAD_REQUEST, "Idempotency-Key must be 1 to 255 printable characters");
        }
    };
    let coming = Limited::new(request.into_body(), BODY_BYTES_MAX).collect();
    let Ok(come) = tokio::time::timeout(BODY_LIMIT, coming).await else {
        return refuse(StatusCode::REQUEST_TIMEOUT, "the request body was not received within 10 s");
    };
    let body = match come {
        Ok(body) => body.to_bytes(),
        Err(why) if why.is::<LengthLimitError>() => {
            return refuse(StatusCode::PAYLOAD_TOO_LARGE, "the request body exceeds 64 kB");
        }
        Err(_) => return refuse(StatusCode::BAD_REQUEST, "the request body is incomplete"),
    };
    match records.write(&key, &body).await {
        Ok(Some(id)) => done("id", id),
        Ok(None) => refuse(StatusCode::UNPROCESSABLE_ENTITY, "the key was already used with another body"),
        Err(why) => failed(&why),
    }
}

/// Generates a random 128-bit key.
fn random() -> String {
    let mut bytes = [0u8; 16];
    getrandom::fill(&mut bytes).expect("the system has random bytes once it is up");
    format!("{:032x}", u128::from_ne_bytes(bytes))
}

/// Pads the ID to a fixed width, because ApacheBench counts a response of another length as failed.
fn done(name: &str, id: i64) -> HttpResponse {
    json(StatusCode::OK, format!(r#"{{"{name}":"{id:020}"}}"#))
}

fn failed(why: &RecordError) -> HttpResponse {
    let status = match why {
        RecordError::Timeout(_) => StatusCode::SERVICE_UNAVAILABLE,
        RecordError::Sql(_) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let mut answer = problem(status, why.code(), &why.what(), why.advice());
    if status == StatusCode::SERVICE_UNAVAILABLE {
        answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
    }
    answer
}

fn refuse(status: StatusCode, what: &str) -> HttpResponse {
    problem(
        status,
        "TAN0025",
        what,
        "Use GET /api to read, POST /api to write, or GET /api/KEY to look up a write",
    )
}

fn problem(status: StatusCode, code: &str, what: &str, advice: &str) -> HttpResponse {
    let body = serde_json::json!({ "code": code, "what": what, "do": advice });
    json(status, body.to_string())
}

fn json(status: StatusCode, body: String) -> HttpResponse {
    let mut answer = Response::new(Full::from(body + "\n"));
    *answer.status_mut() = status;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::body::Body;

    #[test]
    fn response_length_is_independent_of_the_id() {
        let long = |id| done("id", id).body().size_hint().exact();
        assert_eq!(long(1), long(i64::MAX));
        assert_eq!(random().len(), 32);
        assert_ne!(random(), random());
    }
}
