//! Logs who has requested a change, and which requests were refused for their token.

use std::time::{Duration, Instant};

use axum::extract::Request;
use os::sync::Mutex;

use super::caller::Caller;
use super::listener::ConnectionInfo;

const REFUSALS_PERIOD: Duration = Duration::from_secs(60);
const REFUSALS_PER_PERIOD: u64 = 20;
const PATH_CHARS_MAX: usize = 100;

/// What the log says about a request. The query and the body are omitted, because they can hold secrets.
pub struct Entry {
    pub from: String,
    request: String,
}

impl Entry {
    pub fn of(request: &Request) -> Self {
        let from = request.extensions().get().map(|connection: &ConnectionInfo| connection.peer.to_string());
        let path: String = request.uri().path().chars().take(PATH_CHARS_MAX).collect();
        Self { from: from.unwrap_or_default(), request: format!("{} {path}", request.method()) }
    }

    /// Call this before the change, because a client that disconnects ends its handler.
    pub fn log_change(&self, caller: &Caller) {
        tracing::info!(from = %self.from, with = caller.to_string(), request = self.request, "API request");
    }

    pub fn log_refusal(&self, limit: &Mutex<RefusalLimit>, caller: Option<Caller>) {
        if let Some(omitted) = limit.lock().admit(Instant::now()) {
            let with = caller.map(|caller| caller.to_string());
            tracing::warn!(from = %self.from, with, request = self.request, omitted, "TAN0615: refused an API request");
        }
    }
}

/// Keeps clients without a valid token from filling the log.
#[derive(Default)]
pub struct RefusalLimit {
    period_start: Option<Instant>,
    count: u64,
}

impl RefusalLimit {
    /// If a refusal may be logged, returns how many were omitted since the last one.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let mut omitted = 0;
        if self.period_start.is_none_or(|start| now >= start + REFUSALS_PERIOD) {
            omitted = self.count.saturating_sub(REFUSALS_PER_PERIOD);
            *self = Self { period_start: Some(now), count: 0 };
        }
        self.count += 1;
        (self.count <= REFUSALS_PER_PERIOD).then_some(omitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_beyond_the_limit_are_only_counted() {
        let (mut limit, now) = (RefusalLimit::default(), Instant::now());
        assert_eq!((0..1000).filter_map(|_| limit.admit(now)).count(), 20);
        assert_eq!([(); 2].map(|()| limit.admit(now + REFUSALS_PERIOD)), [Some(980), Some(0)]);
    }
}
