//! The way to etcd: one endpoint at a time, and the next one when it fails or is slow.
//!
//! Each call has a deadline, and each try of it a shorter one, so that an endpoint which accepts and never
//! answers costs half a second once, and then nobody asks it.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::config::EtcdOptions;
use super::gateway::{Endpoint, EndpointError, ResponseStream, decode, encode, number};
use super::value::CommandId;
use crate::handle::process_number;

/// Longest that one endpoint may take to answer before the next is asked.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long one endpoint may take to report its version.
const VERSION_LIMIT: Duration = Duration::from_secs(2);
/// After every endpoint has failed in a row.
const PAUSE: Duration = Duration::from_millis(50);

/// A key's value, and the revision of etcd that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredValue {
    /// The value.
    pub value: Vec<u8>,
    /// etcd's `mod_revision`.
    pub at: i64,
}

/// What stands in etcd, as far as we know: the last command that made it, or nothing. By its number alone
/// (`mod_revision`) one value can't be told from another: after the restore of a snapshot etcd counts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    /// There is no such key.
    Nothing,
    /// The value that this command made.
    Made(CommandId),
    /// Whatever etcd's revision of this number wrote, read a moment ago.
    At(i64),
}

/// What became of a question on a `Precondition`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnOutcome {
    /// It stands, and what was to be put has taken its place, at this revision of etcd.
    Stands(i64),
    /// Something else is there; also where an earlier try was taken and its answer lost.
    Other(Option<StoredValue>),
}

/// What a watch brings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// It has begun.
    Begun,
    /// What was written since, oldest first; `None` where the key was removed.
    Written(Vec<Option<StoredValue>>),
    /// It is over, and why.
    Over(String),
}

/// No endpoint did what it was asked in time; the reason that tells most.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("TAN0217: the request failed on every etcd endpoint ({endpoint}: {why})")]
pub struct EtcdUnavailable {
    /// Who.
    pub endpoint: String,
    /// Why.
    pub why: String,
}

/// The connections.
pub struct EtcdClient {
    config: EtcdOptions,
    /// The key that holds the cluster.
    pub key: String,
    endpoints: Vec<Endpoint>,
    /// Whom we ask now.
    turn: watch::Sender<usize>,
}

impl EtcdClient {
    /// For the key of `cluster`. Nothing is connected yet.
    ///
    /// # Panics
    /// Without an endpoint.
    #[must_use]
    pub fn new(config: &EtcdOptions, cluster: &str) -> Self {
        assert!(!config.endpoints.is_empty(), "a configuration names at least one");
        let key = format!("{}/{cluster}/state", config.prefix.trim_end_matches('/'));
        let endpoints: Vec<_> = config.endpoints.iter().map(|url| Endpoint::new(url)).collect();
        // Not everybody begins with the first.
        let first = usize::try_from(process_number() >> 10).unwrap_or(0) % endpoints.len();
        Self { config: config.clone(), key, endpoints, turn: watch::Sender::new(first) }
    }

    /// Another key of the same cluster.
    fn beside(&self, name: &str) -> String {
        format!("{}/{name}", self.key.trim_end_matches("/state"))
    }

    /// Returns when another endpoint is asked than that of `turn`.
    pub async fn moved_on(&self, turn: usize) {
        // It can't fail: the sender is ours.
        let _ = self.turn.subscribe().wait_for(|now| *now != turn).await;
    }

    /// What the endpoint of `turn` did not do.
    #[must_use]
    pub fn lost(&self, turn: usize, why: String) -> EtcdUnavailable {
        EtcdUnavailable { endpoint: self.endpoint(turn).url.clone(), why }
    }

    fn endpoint(&self, turn: usize) -> &Endpoint {
        &self.endpoints[turn % self.endpoints.len()]
    }

    /// Reads linearizably, and only what is not known already.
    pub async fn read(
        &self,
        known: Option<Precondition>,
        until: Instant,
    ) -> Result<TxnOutcome, EtcdUnavailable> {
        self.transact(known, None, until).await
    }

    /// Puts `value`, made by `mark`, in the place of `base`. Asked again it does no harm: it is taken once at
    /// most.
    ///
    /// # Errors
    /// `EtcdUnavailable`: it may have been taken.
    pub async fn swap(
        &self,
        base: Precondition,
        (mark, value): (CommandId, &[u8]),
        until: Instant,
    ) -> Result<TxnOutcome, EtcdUnavailable> {
        self.transact(Some(base), Some((mark, value)), until).await
    }

    /// If `base` stands: puts the value, if any. Else reads what is there.
    ///
    /// The read makes the whole transaction linearizable, also where nothing is put.
    async fn transact(
        &self,
        base: Option<Precondition>,
        put: Option<(CommandId, &[u8])>,
        until: Instant,
    ) -> Result<TxnOutcome, EtcdUnavailable> {
        // What names the last command is compared, as the state itself is too long for that.
        let (key, mark_key) = (encode(self.key.as_bytes()), encode(self.beside("mark").as_bytes()));
        let written =
            |key: &str, value: &[u8]| json!({ "request_put": { "key": key, "value": encode(value) } });
        let puts =
            put.map(|(mark, value)| vec![written(&key, value), written(&mark_key, mark.text().as_bytes())]);
        let compare = match base {
            Some(Precondition::Made(mark)) => {
                json!({ "key": mark_key, "target": "VALUE", "result": "EQUAL", "value": encode(mark.text().as_bytes()) })
            }
            Some(Precondition::Nothing) => {
                json!({ "key": key, "target": "VERSION", "result": "EQUAL", "version": "0" })
            }
            Some(Precondition::At(at)) => stands_at(&key, at),
            // That can't be, so it is read.
            None => json!({ "key": key, "target": "VERSION", "result": "LESS", "version": "0" }),
        };
        let body = json!({
            "compare": [compare],
            "success": puts.unwrap_or_default(),
            "failure": [{ "request_range": { "key": key } }],
        });
        let (turn, answer) = self.ask("/v3/kv/txn", &body, until).await?;
        if answer["succeeded"] == true {
            return Ok(TxnOutcome::Stands(number(&answer["header"]["revision"])));
        }
        let held = held(&answer["responses"][0]["response_range"]["kvs"][0]);
        held.map(TxnOutcome::Other).map_err(|why| self.lost(turn, why.to_string()))
    }

    /// Names `mark` again as what made the value of revision `at`, where nothing is named; whether that was so.
    ///
    /// # Errors
    /// `EtcdUnavailable`: it may be named.
    pub async fn mark_again(
        &self,
        mark: CommandId,
        at: i64,
        until: Instant,
    ) -> Result<bool, EtcdUnavailable> {
        let (key, mark_key) = (encode(self.key.as_bytes()), encode(self.beside("mark").as_bytes()));
        let body = json!({
            "compare": [
                { "key": mark_key, "target": "VERSION", "result": "EQUAL", "version": "0" },
                stands_at(&key, at),
            ],
            "success": [{ "request_put": { "key": mark_key, "value": encode(mark.text().as_bytes()) } }],
        });
        let (_, answer) = self.ask("/v3/kv/txn", &body, until).await?;
        Ok(answer["succeeded"] == true)
    }

    /// What was last written down for this member, if anything.
    pub async fn remembered(&self, node: &str, until: Instant) -> Result<Option<Vec<u8>>, EtcdUnavailable> {
        let body = json!({ "key": encode(self.beside(&format!("member/{node}")).as_bytes()) });
        let (turn, answer) = self.ask("/v3/kv/range", &body, until).await?;
        let held = held(&answer["kvs"][0]).map_err(|why| self.lost(turn, why.to_string()))?;
        Ok(held.map(|h| h.value))
    }

    /// Writes something down for this member.
    ///
    /// # Errors
    /// `EtcdUnavailable`: it may be written.
    pub async fn remember(&self, node: &str, what: &[u8], until: Instant) -> Result<(), EtcdUnavailable> {
        let key = encode(self.beside(&format!("member/{node}")).as_bytes());
        self.ask("/v3/kv/put", &json!({ "key": key, "value": encode(what) }), until).await.map(drop)
    }

    async fn ask(&self, path: &str, body: &Value, until: Instant) -> Result<(usize, Value), EtcdUnavailable> {
        self.in_turn(until, |turn| self.endpoint(turn).ask(&self.config, path, body)).await
    }

    /// Every change of the key from now on, and whose turn it was; what was before has to be read once it has
    /// begun.
    pub async fn watch(&self, until: Instant) -> Result<(usize, Watch), EtcdUnavailable> {
        let body = json!({ "create_request": { "key": encode(self.key.as_bytes()) } });
        self.in_turn(until, |turn| self.begin_watch(turn, &body)).await
    }

    async fn begin_watch(&self, turn: usize, body: &Value) -> Result<Watch, EndpointError> {
        // etcd answers a watch that has an expired token with status 200 and cancels it, in some versions for
        // "permission denied". A read reports the expiry as an error, which renews the login.
        if self.config.user.is_some() {
            let read = json!({ "key": encode(self.key.as_bytes()), "count_only": true });
            self.endpoint(turn).ask(&self.config, "/v3/kv/range", &read).await?;
        }
        let mut watch = Watch(self.endpoint(turn).follow(&self.config, "/v3/watch", body).await?);
        match watch.next().await? {
            WatchEvent::Begun => Ok(watch),
            WatchEvent::Written(_) => {
                Err(EndpointError::Other("received an event before the watch was created".into()))
            }
            WatchEvent::Over(why) => Err(EndpointError::Other(format!("could not create a watch: {why}"))),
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

    /// Tries one endpoint after the other until the time is over; rests a little when all were asked in vain.
    async fn in_turn<T, F>(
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
            let why = match tried.unwrap_or(Err(EndpointError::Late)) {
                Ok(answer) => return Ok((turn, answer)),
                Err(why) => why,
            };
            let (of, why) =
                reason.filter(|(_, earlier)| earlier.weight() > why.weight()).unwrap_or((turn, why));
            self.move_on(turn);
            if Instant::now() + PAUSE >= until {
                return Err(self.lost(of, why.to_string()));
            }
            (failed, reason) = (failed + 1, Some((of, why)));
            if failed.is_multiple_of(self.endpoints.len()) {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// The endpoint after that of `turn` is asked from now on, unless another call has moved on already.
    fn move_on(&self, turn: usize) {
        self.turn.send_if_modified(|now| {
            let ours = *now == turn;
            *now += usize::from(ours);
            ours
        });
    }
}

/// The comparison that holds while nobody has written `key` since.
fn stands_at(key: &str, at: i64) -> Value {
    json!({ "key": key, "target": "MOD", "result": "EQUAL", "mod_revision": at.to_string() })
}

fn held(kv: &Value) -> Result<Option<StoredValue>, EndpointError> {
    if kv.is_null() {
        return Ok(None);
    }
    Ok(Some(StoredValue { value: decode(&kv["value"])?, at: number(&kv["mod_revision"]) }))
}

/// A watch of the key.
pub struct Watch(ResponseStream);

impl Watch {
    /// What comes next.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn next(&mut self) -> Result<WatchEvent, EndpointError> {
        loop {
            let Some(said) = self.0.next().await? else {
                return Ok(WatchEvent::Over("the stream ended".into()));
            };
            let result = &said["result"];
            if result.is_null() || result["canceled"] == true {
                // Compacted, no leader, or the login has run out.
                let why = said["error"]["message"].as_str().or(result["cancel_reason"].as_str());
                let why = why.and_then(|why| self.0.shown(why));
                return Ok(WatchEvent::Over(why.unwrap_or_else(|| "the watch was canceled".into())));
            }
            if result["created"] == true {
                return Ok(WatchEvent::Begun);
            }
            let events = result["events"].as_array().map(Vec::as_slice).unwrap_or_default();
            let written = |e: &Value| if e["type"] == "DELETE" { Ok(None) } else { held(&e["kv"]) };
            if !events.is_empty() {
                return events.iter().map(written).collect::<Result<_, _>>().map(WatchEvent::Written);
            }
        }
    }
}
