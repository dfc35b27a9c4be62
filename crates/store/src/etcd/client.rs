//! The etcd client. It uses one endpoint at a time, and moves to the next after an error or a timeout.
//!
//! Each attempt has a shorter timeout than the whole call, so an endpoint that hangs costs half a second once
//! and is then avoided.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::config::EtcdOptions;
use super::gateway::{Endpoint, EndpointError, ResponseStream, decode, encode, number};
use super::value::CommandId;
use crate::handle::process_number;

/// Timeout for one attempt on one endpoint.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long one endpoint may take to report its version.
const VERSION_LIMIT: Duration = Duration::from_secs(2);
/// The pause after a round in which every endpoint failed.
const PAUSE: Duration = Duration::from_millis(50);

/// A key's value, and the revision of etcd that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredValue {
    pub value: Vec<u8>,
    /// etcd's `mod_revision`.
    pub at: i64,
}

/// The condition of a compare-and-swap. It normally compares the ID of the command that wrote the value, not
/// the revision, because etcd reuses revision numbers after a snapshot is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// There is no such key.
    Absent,
    /// The value was written by this command.
    WrittenBy(CommandId),
    /// The key has this `mod_revision`. Safe only directly after a read.
    At(i64),
}

/// The result of a transaction with a `Precondition`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOutcome {
    /// The precondition held, and any new value was written at this etcd revision.
    Succeeded(i64),
    /// The precondition failed, and this is the current value. That also happens if an earlier attempt
    /// succeeded but its response was lost.
    Conflict(Option<StoredValue>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    Created,
    /// The new values, oldest first; `None` for a deletion.
    Written(Vec<Option<StoredValue>>),
    /// The watch has ended, for this reason.
    Ended(String),
}

/// No endpoint completed the request in time. Holds the most informative error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("TAN0217: the request failed on every etcd endpoint ({endpoint}: {why})")]
pub struct EtcdUnavailable {
    pub endpoint: String,
    pub why: String,
}

pub struct EtcdClient {
    config: EtcdOptions,
    /// The key that holds the cluster.
    pub key: String,
    endpoints: Vec<Endpoint>,
    /// Counts endpoint switches. Modulo the number of endpoints, it selects the current one.
    turn: watch::Sender<usize>,
}

impl EtcdClient {
    /// Does not connect yet. Panics if no endpoint is configured.
    #[must_use]
    pub fn new(config: &EtcdOptions, cluster: &str) -> Self {
        assert!(!config.endpoints.is_empty(), "at least one endpoint is configured");
        let key = format!("{}/{cluster}/state", config.prefix.trim_end_matches('/'));
        let endpoints: Vec<_> = config.endpoints.iter().map(|url| Endpoint::new(url)).collect();
        // Start at a pseudorandom endpoint, to spread the load.
        let first = usize::try_from(process_number() >> 10).unwrap_or(0) % endpoints.len();
        Self { config: config.clone(), key, endpoints, turn: watch::Sender::new(first) }
    }

    /// The full etcd key for `name` under this cluster's prefix.
    fn beside(&self, name: &str) -> String {
        format!("{}/{name}", self.key.trim_end_matches("/state"))
    }

    /// Waits until the client switches endpoints. `turn` is the value of the endpoint switch counter that the
    /// caller last saw.
    pub async fn wait_for_endpoint_change(&self, turn: usize) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.turn.subscribe().wait_for(|now| *now != turn).await;
    }

    #[must_use]
    pub fn lost(&self, turn: usize, why: String) -> EtcdUnavailable {
        EtcdUnavailable { endpoint: self.endpoint(turn).url.clone(), why }
    }

    fn endpoint(&self, turn: usize) -> &Endpoint {
        &self.endpoints[turn % self.endpoints.len()]
    }

    /// Reads the state linearizably. If the precondition `known` holds, the caller's copy is current and the
    /// value is not transferred.
    pub async fn read(
        &self,
        known: Option<Precondition>,
        until: Instant,
    ) -> Result<TxnOutcome, EtcdUnavailable> {
        self.transact(known, None, until).await
    }

    /// Writes the value and its command ID if the precondition holds. After an error, the write might still
    /// have succeeded. Retrying is safe, because the write is applied at most once.
    pub async fn swap(
        &self,
        base: Precondition,
        (mark, value): (CommandId, &[u8]),
        until: Instant,
    ) -> Result<TxnOutcome, EtcdUnavailable> {
        self.transact(Some(base), Some((mark, value)), until).await
    }

    /// Runs an etcd transaction that writes the new value, if any, when the precondition holds, and otherwise
    /// reads the current value. The read makes the transaction linearizable even if it writes nothing.
    async fn transact(
        &self,
        base: Option<Precondition>,
        put: Option<(CommandId, &[u8])>,
        until: Instant,
    ) -> Result<TxnOutcome, EtcdUnavailable> {
        // The key `mark` holds the id of the last command, because the state itself is too large to compare.
        let (key, mark_key) = (encode(self.key.as_bytes()), encode(self.beside("mark").as_bytes()));
        let written =
            |key: &str, value: &[u8]| json!({ "request_put": { "key": key, "value": encode(value) } });
        let puts =
            put.map(|(mark, value)| vec![written(&key, value), written(&mark_key, mark.text().as_bytes())]);
        let compare = match base {
            Some(Precondition::WrittenBy(mark)) => {
                json!({ "key": mark_key, "target": "VALUE", "result": "EQUAL", "value": encode(mark.text().as_bytes()) })
            }
            Some(Precondition::Absent) => {
                json!({ "key": key, "target": "VERSION", "result": "EQUAL", "version": "0" })
            }
            Some(Precondition::At(at)) => revision_equals(&key, at),
            // This comparison always fails, which forces the read.
            None => json!({ "key": key, "target": "VERSION", "result": "LESS", "version": "0" }),
        };
        let body = json!({
            "compare": [compare],
            "success": puts.unwrap_or_default(),
            "failure": [{ "request_range": { "key": key } }],
        });
        let (turn, answer) = self.ask("/v3/kv/txn", &body, until).await?;
        if answer["succeeded"] == true {
            return Ok(TxnOutcome::Succeeded(number(&answer["header"]["revision"])));
        }
        let held = held(&answer["responses"][0]["response_range"]["kvs"][0]);
        held.map(TxnOutcome::Conflict).map_err(|why| self.lost(turn, why.to_string()))
    }

    /// Recreates the `mark` key, which holds the last command's ID, if it is missing and the state is still
    /// at the given etcd revision. Returns whether the key was written.
    pub async fn restore_mark(
        &self,
        mark: CommandId,
        at: i64,
        until: Instant,
    ) -> Result<bool, EtcdUnavailable> {
        let (key, mark_key) = (encode(self.key.as_bytes()), encode(self.beside("mark").as_bytes()));
        let body = json!({
            "compare": [
                { "key": mark_key, "target": "VERSION", "result": "EQUAL", "version": "0" },
                revision_equals(&key, at),
            ],
            "success": [{ "request_put": { "key": mark_key, "value": encode(mark.text().as_bytes()) } }],
        });
        let (_, answer) = self.ask("/v3/kv/txn", &body, until).await?;
        Ok(answer["succeeded"] == true)
    }

    /// Tests whether etcd would accept a write. The transaction passes the checks of quota and permissions, and goes
    /// through etcd's Raft log. Its comparison always fails, so it uses up no space.
    pub async fn test_write(&self, until: Instant) -> Result<(), EtcdUnavailable> {
        let key = encode(self.beside("mark").as_bytes());
        let body = json!({
            "compare": [{ "key": key, "target": "VERSION", "result": "LESS", "version": "0" }],
            "success": [{ "request_put": { "key": key, "value": encode(b"test") } }],
        });
        self.ask("/v3/kv/txn", &body, until).await.map(drop)
    }

    /// Reads the key `member/NODE`.
    pub async fn read_member_record(
        &self,
        node: &str,
        until: Instant,
    ) -> Result<Option<Vec<u8>>, EtcdUnavailable> {
        let body = json!({ "key": encode(self.beside(&format!("member/{node}")).as_bytes()) });
        let (turn, answer) = self.ask("/v3/kv/range", &body, until).await?;
        let held = held(&answer["kvs"][0]).map_err(|why| self.lost(turn, why.to_string()))?;
        Ok(held.map(|h| h.value))
    }

    /// Writes the key `member/NODE`. After an error the write may have succeeded.
    pub async fn write_member_record(
        &self,
        node: &str,
        what: &[u8],
        until: Instant,
    ) -> Result<(), EtcdUnavailable> {
        let key = encode(self.beside(&format!("member/{node}")).as_bytes());
        self.ask("/v3/kv/put", &json!({ "key": key, "value": encode(what) }), until).await.map(drop)
    }

    async fn ask(&self, path: &str, body: &Value, until: Instant) -> Result<(usize, Value), EtcdUnavailable> {
        self.try_endpoints(until, |turn| self.endpoint(turn).ask(&self.config, path, body)).await
    }

    /// Watches the state for future changes, and also returns the `turn` counter that identifies the
    /// endpoint. The caller must then read the current value.
    pub async fn watch(&self, until: Instant) -> Result<(usize, Watch), EtcdUnavailable> {
        let body = json!({ "create_request": { "key": encode(self.key.as_bytes()) } });
        self.try_endpoints(until, |turn| self.begin_watch(turn, &body)).await
    }

    async fn begin_watch(&self, turn: usize, body: &Value) -> Result<Watch, EndpointError> {
        // Read first, so that an expired token causes an error and a new login. A watch request would not:
        // etcd answers it with status 200 and then cancels the watch, in some versions with "permission
        // denied".
        if self.config.user.is_some() {
            let read = json!({ "key": encode(self.key.as_bytes()), "count_only": true });
            self.endpoint(turn).ask(&self.config, "/v3/kv/range", &read).await?;
        }
        let mut watch = Watch(self.endpoint(turn).follow(&self.config, "/v3/watch", body).await?);
        match watch.next().await? {
            WatchEvent::Created => Ok(watch),
            WatchEvent::Written(_) => {
                Err(EndpointError::Other("received an event before the watch was created".into()))
            }
            WatchEvent::Ended(why) => Err(EndpointError::Other(format!("could not create a watch: {why}"))),
        }
    }

    /// The versions of the endpoints that answer, sorted and without duplicates.
    pub async fn versions(&self) -> Vec<String> {
        let mut versions = BTreeSet::new();
        for endpoint in &self.endpoints {
            let asked = timeout_at(Instant::now() + VERSION_LIMIT, endpoint.version(&self.config)).await;
            versions.extend(asked.ok().and_then(Result::ok));
        }
        versions.into_iter().collect()
    }

    /// Tries the endpoints in rotation until one succeeds or the deadline passes.
    async fn try_endpoints<T, F>(
        &self,
        until: Instant,
        ask: impl Fn(usize) -> F,
    ) -> Result<(usize, T), EtcdUnavailable>
    where
        F: Future<Output = Result<T, EndpointError>>,
    {
        let (mut failed, mut reason) = (0_usize, None::<(usize, EndpointError)>);
        loop {
            let turn = *self.turn.borrow();
            let tried = timeout_at(until.min(Instant::now() + ATTEMPT_TIMEOUT), ask(turn)).await;
            let why = match tried.unwrap_or(Err(EndpointError::Timeout)) {
                Ok(answer) => return Ok((turn, answer)),
                Err(why) => why,
            };
            if matches!(why, EndpointError::Timeout) {
                self.endpoint(turn).doubt_token();
            }
            let (of, why) =
                reason.filter(|(_, earlier)| earlier.weight() > why.weight()).unwrap_or((turn, why));
            self.next_endpoint(turn);
            if Instant::now() + PAUSE >= until {
                return Err(self.lost(of, why.to_string()));
            }
            (failed, reason) = (failed + 1, Some((of, why)));
            if failed.is_multiple_of(self.endpoints.len()) {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Switches to the next endpoint, unless a concurrent call has already done so.
    fn next_endpoint(&self, turn: usize) {
        self.turn.send_if_modified(|now| {
            let ours = *now == turn;
            *now += usize::from(ours);
            ours
        });
    }
}

/// A comparison that holds if `key` was last written at revision `at`.
fn revision_equals(key: &str, at: i64) -> Value {
    json!({ "key": key, "target": "MOD", "result": "EQUAL", "mod_revision": at.to_string() })
}

fn held(kv: &Value) -> Result<Option<StoredValue>, EndpointError> {
    if kv.is_null() {
        return Ok(None);
    }
    Ok(Some(StoredValue { value: decode(&kv["value"])?, at: number(&kv["mod_revision"]) }))
}

pub struct Watch(ResponseStream);

impl Watch {
    pub async fn next(&mut self) -> Result<WatchEvent, EndpointError> {
        loop {
            let Some(said) = self.0.next().await? else {
                return Ok(WatchEvent::Ended("the stream ended".into()));
            };
            let result = &said["result"];
            if result.is_null() || result["canceled"] == true {
                // The cause is compaction, a lost etcd leader or an expired token.
                let why = said["error"]["message"].as_str().or(result["cancel_reason"].as_str());
                let why = why.and_then(|why| self.0.sanitize(why));
                return Ok(WatchEvent::Ended(why.unwrap_or_else(|| "the watch was canceled".into())));
            }
            if result["created"] == true {
                return Ok(WatchEvent::Created);
            }
            let events = result["events"].as_array().map(Vec::as_slice).unwrap_or_default();
            let written = |e: &Value| if e["type"] == "DELETE" { Ok(None) } else { held(&e["kv"]) };
            if !events.is_empty() {
                return events.iter().map(written).collect::<Result<_, _>>().map(WatchEvent::Written);
            }
        }
    }
}
