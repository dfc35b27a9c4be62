//! `GET /v1/events`: the server-sent events that feed the dashboard.
//!
//! | Event | Content | Sent |
//! |---|---|---|
//! | `agent` | the agent's name and clock | once, first |
//! | `status` | `/v1/status` | on change; once a second if only measurements changed |
//! | `history` | recent entries, then new ones | on change |
//! | `settings` | the cluster's settings | on change |
//! | `drill` | the running drill, or null | on change |
//! | `vitals` | each member's `/v1/vitals` | once a second, also as a keepalive |
//!
//! One task serves all subscribers, and runs only while there are any. A stalled agent sends nothing, so that
//! its subscribers switch to another agent.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use api::endpoints::EventStream;
use api::proxies::ProxyStatus;
use api::requests::DrillProgress;
use api::{NodeStats, Status, endpoints};
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderName, StatusCode, header};
use axum::response::IntoResponse;
use cluster::command::MemberState;
use cluster::policy::Settings;
use http_body::Frame;
use os::sync::Mutex;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::settings::redacted_settings;
use super::stats::member_client;
use super::timeline::{TimelineEntry, entries};
use crate::reply::{HttpResult, Reply, Request, problem};
use crate::{ApiState, dashboard, origin};
use agent::base::clock;

pub const WATCHERS_MAX: usize = 32;
/// A subscriber with more unread events than this is disconnected.
pub const QUEUE_MAX: usize = 64;
/// The longest interval between checks for changes. A new snapshot usually triggers one earlier.
pub const POLL_INTERVAL: Duration = Duration::from_millis(220);
/// How often the members' statistics are collected and changed measurements are sent.
const STATS_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for a member's statistics. It exceeds the member's own timeout for a hung server, but ends
/// before the next collection.
pub const STATS_TIMEOUT: Duration = Duration::from_millis(950);

/// The subscribers, and the events that they last received.
#[derive(Debug, Default)]
pub(crate) struct EventSubscribers(Mutex<LastSent>);

#[derive(Debug, Default)]
struct LastSent {
    watchers: Vec<mpsc::Sender<Bytes>>,
    /// Whether the publishing task is running.
    is_publishing: bool,
    status: Option<Status>,
    settings: Option<Settings>,
    drill: Option<Option<DrillProgress>>,
    /// The revision up to which history has been sent.
    revision: u64,
    stats: Option<Bytes>,
}

pub(crate) async fn events(api: ApiState, request: Request) -> HttpResult<Reply<EventStream>> {
    if !api.shared.snapshot().is_live() {
        let what = format!("the agent on {} is stalled and its status is out of date", api.config.name);
        let advice = "Use another agent, and check the log and the disk of this host";
        return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "TAN0651", &what, advice));
    }
    let (watcher, queue) = mpsc::channel(QUEUE_MAX);
    let Some(first) = api.subscribers.join(&api, watcher) else {
        let what = format!("too many event streams are open on this agent (limit {WATCHERS_MAX})");
        let advice = "Close a dashboard, or use the dashboard of another agent";
        return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "TAN0650", &what, advice));
    };
    if first {
        tokio::spawn(publish_loop(api.clone()));
    }
    let headers_for_streaming = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    let answer = (headers_for_streaming, Body::new(EventBody(queue))).into_response();
    Ok(Reply::unchecked(origin::allow_member_origins(
        &api.shared.snapshot().state,
        &request.head.headers,
        answer,
    )))
}

/// A response body that streams until the client disconnects.
struct EventBody(mpsc::Receiver<Bytes>);

impl HttpBody for EventBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|said| said.map(|bytes| Ok(Frame::data(bytes))))
    }
}

/// Runs until the last subscriber disconnects.
async fn publish_loop(api: ApiState) {
    let (mut snapshots, mut due) = (api.shared.snapshots(), Instant::now());
    loop {
        let second = Instant::now() >= due;
        if !api.subscribers.publish_changes(&api, second) {
            return;
        }
        if second {
            due = (due + STATS_INTERVAL).max(Instant::now() + STATS_TIMEOUT);
            let api = api.clone();
            tokio::spawn(async move { api.subscribers.publish_stats(&api, &gather(&api).await) });
        }
        let _ = timeout(POLL_INTERVAL, snapshots.changed()).await;
    }
}

/// The statistics of every member that answers in time.
async fn gather(api: &ApiState) -> BTreeMap<String, NodeStats> {
    let state = api.shared.state();
    let mut asked = JoinSet::new();
    for (node, member) in state.members.iter().filter(|(_, m)| m.state != MemberState::Removed) {
        let name = node.to_string();
        if *node == api.config.name {
            let stats = api.stats.clone();
            asked.spawn(async move {
                Some((name, NodeStats::clone(&*timeout(STATS_TIMEOUT, stats.node_stats()).await.ok()?)))
            });
            continue;
        }
        let client = member_client(api, &member.addresses.api);
        asked.spawn(async move {
            let stats = timeout(STATS_TIMEOUT, client.call(endpoints::vitals())).await;
            stats.ok()?.ok().map(|v| (name, v))
        });
    }
    let mut all = BTreeMap::new();
    while let Some(answer) = asked.join_next().await {
        all.extend(answer.ok().flatten());
    }
    all
}

impl EventSubscribers {
    /// Adds a subscriber and sends it the current state. Returns whether the publishing task must be started,
    /// or `None` if there are too many subscribers.
    fn join(&self, api: &ApiState, watcher: mpsc::Sender<Bytes>) -> Option<bool> {
        let mut sent = self.0.lock();
        sent.watchers.retain(|w| !w.is_closed());
        if sent.watchers.len() >= WATCHERS_MAX {
            return None;
        }
        for event in sent.initial_events(api) {
            // The new queue has room for all initial events.
            let _ = watcher.try_send(event);
        }
        sent.watchers.push(watcher);
        Some(!std::mem::replace(&mut sent.is_publishing, true))
    }

    /// Sends an event for each change. Returns false if no subscribers remain.
    fn publish_changes(&self, api: &ApiState, with_measurements: bool) -> bool {
        let mut sent = self.0.lock();
        sent.watchers.retain(|w| !w.is_closed());
        if sent.watchers.is_empty() {
            *sent = LastSent::default();
            return false;
        }
        if !api.shared.snapshot().is_live() {
            return true;
        }
        for event in sent.changed_events(api, with_measurements) {
            sent.broadcast(&event);
        }
        true
    }

    fn publish_stats(&self, api: &ApiState, stats: &BTreeMap<String, NodeStats>) {
        if !api.shared.snapshot().is_live() {
            return;
        }
        let event = event("vitals", stats);
        let mut sent = self.0.lock();
        sent.broadcast(&event);
        sent.stats = (!sent.watchers.is_empty()).then_some(event);
    }
}

impl LastSent {
    fn broadcast(&mut self, event: &Bytes) {
        self.watchers.retain(|w| w.try_send(event.clone()).is_ok());
    }

    /// The events that bring a new subscriber up to date.
    fn initial_events(&self, api: &ApiState) -> Vec<Bytes> {
        let agent = AgentInfo {
            node: api.config.name.to_string(),
            at_ms: clock::unix_ms(),
            page: dashboard::version(),
        };
        let mut all = vec![event("agent", &agent)];
        all.extend(self.status.as_ref().map(|s| event("status", s)));
        all.extend(self.settings.as_ref().map(|s| event("settings", &redacted_settings(s))));
        all.extend(self.drill.as_ref().map(|d| event("drill", d)));
        if self.revision > 0 {
            let known: Vec<TimelineEntry> = entries(&api.shared.snapshot().state.history, 0)
                .filter(|e| e.entry.revision <= self.revision)
                .collect();
            all.push(event("history", &known));
        }
        all.extend(self.stats.clone());
        all
    }

    fn changed_events(&mut self, api: &ApiState, with_measurements: bool) -> Vec<Bytes> {
        let snapshot = api.shared.snapshot();
        let mut all = Vec::new();
        let status = api.shared.status(&snapshot);
        let is_news = |old: &Status| {
            *old != status
                && (with_measurements || without_measurements(old) != without_measurements(&status))
        };
        if self.status.as_ref().is_none_or(is_news) {
            all.push(event("status", &status));
            self.status = Some(status);
        }
        if self.revision < snapshot.state.revision {
            let new: Vec<TimelineEntry> = entries(&snapshot.state.history, self.revision).collect();
            all.extend((!new.is_empty()).then(|| event("history", &new)));
            self.revision = snapshot.state.revision;
        }
        if self.settings.as_ref() != Some(&snapshot.state.settings) {
            all.push(event("settings", &redacted_settings(&snapshot.state.settings)));
            self.settings = Some(snapshot.state.settings.clone());
        }
        let drill = api.drill.read();
        if self.drill.as_ref() != Some(&drill) {
            all.push(event("drill", &drill));
            self.drill = Some(drill);
        }
        all
    }
}

#[derive(Serialize)]
struct AgentInfo {
    node: String,
    at_ms: u64,
    /// The version of the dashboard that this agent serves.
    page: u32,
}

/// Clears values that change constantly under load, such as positions and lags, so that they trigger no
/// event.
fn without_measurements(status: &Status) -> Status {
    let mut plain = status.clone();
    (plain.outlook.away_ms, plain.outlook.at_risk_bytes) = (None, 0);
    plain.outlook.words.clear();
    plain.outlook.successor = None;
    for m in &mut plain.members {
        m.lsn.clear();
        (m.lag_bytes, m.replay_lag_ms) = (None, None);
    }
    if let Some(backups) = &mut plain.backups {
        (backups.last_archived_ms, backups.pending_wal_bytes) = (None, None);
    }
    plain.member_proxies.iter_mut().for_each(|proxy| proxy.pins.clear());
    // Client counts trigger an event only while a proxy is holding clients.
    for p in plain.proxies.iter_mut().filter(|p| p.held == 0) {
        *p = ProxyStatus {
            name: std::mem::take(&mut p.name),
            trouble: p.trouble.take(),
            ..ProxyStatus::default()
        };
    }
    plain
}

/// Encodes a server-sent event. Compact JSON has no line breaks, so one `data` line suffices.
fn event(name: &str, content: &impl Serialize) -> Bytes {
    let json = serde_json::to_string(content).expect("API documents always serialize to JSON");
    Bytes::from(format!("event: {name}\ndata: {json}\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_is_encoded_with_a_single_data_line() {
        let said = event("drill", &Some("a\nb"));
        assert_eq!(said.as_ref(), b"event: drill\ndata: \"a\\nb\"\n\n");
    }

    #[test]
    fn settings_event_redacts_secret_parameters() {
        let given = [("archive_command", "put --key s3cret %p"), ("s3.key", "s3cret"), ("work_mem", "8MB")];
        let parameters = given.map(|(name, value)| (name.to_string(), value.to_string()));
        let settings = Settings { parameters: BTreeMap::from(parameters), ..Settings::default() };
        let said = event("settings", &redacted_settings(&settings));
        let said = std::str::from_utf8(&said).unwrap();
        assert!(
            said.contains("archive_command") && said.contains("8MB") && !said.contains("s3cret"),
            "{said}"
        );
    }

    #[test]
    fn wal_position_change_alone_triggers_no_event() {
        let member = |lsn: &str, state: &str| api::status::MemberStatus {
            lsn: lsn.to_string(),
            state: serde_json::from_value(state.into()).unwrap(),
            ..Default::default()
        };
        let status = |m| without_measurements(&Status { members: vec![m], ..Status::default() });
        assert_eq!(status(member("0/1", "streaming")), status(member("0/2", "streaming")));
        assert_ne!(status(member("0/1", "streaming")), status(member("0/1", "stopped")));
    }

    #[test]
    fn subscriber_with_a_full_queue_is_dropped() {
        let (slow, _queue) = mpsc::channel(QUEUE_MAX);
        let mut sent = LastSent { watchers: vec![slow], ..LastSent::default() };
        for _ in 0..QUEUE_MAX {
            sent.broadcast(&Bytes::from_static(b"x"));
        }
        assert_eq!(sent.watchers.len(), 1);
        sent.broadcast(&Bytes::from_static(b"x"));
        assert!(sent.watchers.is_empty());
    }
}
