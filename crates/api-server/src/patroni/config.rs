//! `/config`: the cluster's settings under Patroni's names. Unsupported keys are rejected, so that an
//! operator cannot assume that they took effect.

use std::collections::BTreeMap;

use api::endpoints::AccessRole;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use cluster::command::Change;
use cluster::policy::{CATCH_ALL_OFF, has_catch_all};
use cluster::{ClusterState, Durability, Settings};
use serde_json::{Map, Value, json};

use super::ApiState;
use crate::reply::{HttpResult, bad_request, parse_body, submit};
use crate::v1::settings;

const KNOWN: &str = "pause, synchronous_mode, synchronous_mode_strict, synchronous_node_count, and in postgresql: parameters, pg_hba, pg_ident";

/// Values that may contain a password are redacted for clients without the cluster's token.
pub(crate) async fn show(State(api): State<ApiState>, Extension(role): Extension<AccessRole>) -> Response {
    let state = api.store.state();
    let plain = role != AccessRole::Admin;
    let settings = if plain { settings::redacted_settings(&state.settings) } else { state.settings.clone() };
    Json(document(&settings, state.leadership.paused)).into_response()
}

fn document(settings: &Settings, paused: bool) -> Value {
    let mut all = json!({
        "pause": paused,
        "synchronous_mode": match settings.durability {
            Durability::Async => json!(false),
            Durability::Quorum | Durability::QuorumRelaxed => json!("quorum"),
        },
        "synchronous_mode_strict": settings.durability == Durability::Quorum,
        "synchronous_node_count": settings.acks,
        // Tanist always uses pg_rewind and replication slots.
        "postgresql": { "use_pg_rewind": true, "use_slots": true, "parameters": settings.parameters },
    });
    if !settings.hba.is_empty() {
        all["postgresql"]["pg_hba"] = json!(settings.hba);
    }
    if !settings.ident.is_empty() {
        all["postgresql"]["pg_ident"] = json!(settings.ident);
    }
    all
}

/// Changes only the given keys. `null` removes a value.
pub(crate) async fn patch(State(api): State<ApiState>, bytes: Bytes) -> HttpResult {
    let state = api.store.state();
    apply_request(api, &bytes, &state, state.settings.clone()).await
}

/// Changes the given keys, and resets Patroni's other keys to their defaults.
pub(crate) async fn put(State(api): State<ApiState>, bytes: Bytes) -> HttpResult {
    let state = api.store.state();
    // Patroni has no equivalent of the other settings.
    let Settings { durability, acks, parameters, hba, ident, .. } = Settings::default();
    let kept = Settings { durability, acks, parameters, hba, ident, ..state.settings.clone() };
    apply_request(api, &bytes, &state, kept).await
}

/// Applies the requested keys to the base settings, `from`. Fails if the cluster's settings have changed
/// since `state` was read.
async fn apply_request(api: ApiState, bytes: &Bytes, state: &ClusterState, from: Settings) -> HttpResult {
    let advice = format!("Nothing was changed. Supported keys are {KNOWN}; use 'tanist settings' for others");
    let asked: Map<String, Value> = parse_body(bytes, &advice)?;
    let ConfigChange { mut settings, pause } =
        wanted(from, &asked).map_err(|why| bad_request(&why, &advice))?;
    keep_catch_all_off(&state.settings, &mut settings);
    if settings != state.settings {
        settings::change(&api, settings, Some(state.settings_since), false).await?;
    }
    match pause {
        Some(true) if !state.leadership.paused => drop(submit(&api, Change::Pause).await?),
        Some(false) if state.leadership.paused => drop(submit(&api, Change::Resume).await?),
        _ => {}
    }
    Ok(show(State(api), Extension(AccessRole::Admin)).await)
}

/// Keeps Tanist's catch-all `pg_hba.conf` rule off if it was off. Patroni has no such rule, so its clients
/// never mean to enable it.
fn keep_catch_all_off(before: &Settings, after: &mut Settings) {
    if !has_catch_all(&before.hba) && has_catch_all(&after.hba) {
        after.hba.push(CATCH_ALL_OFF.to_string());
    }
}

#[derive(Debug, PartialEq)]
struct ConfigChange {
    settings: Settings,
    pause: Option<bool>,
}

/// Applies the requested keys to `from`. The error describes the first invalid key.
fn wanted(from: Settings, asked: &Map<String, Value>) -> Result<ConfigChange, String> {
    let mut wanted = ConfigChange { settings: from, pause: None };
    let s = &mut wanted.settings;
    let (mut mode, mut strict) =
        (s.durability != Durability::Async, s.durability != Durability::QuorumRelaxed);
    for (name, value) in asked {
        match (name.as_str(), value) {
            ("pause", _) => wanted.pause = Some(parse_bool(value).ok_or("pause must be true or false")?),
            ("synchronous_mode", Value::String(word)) if word == "quorum" => mode = true,
            ("synchronous_mode", _) => {
                mode = parse_bool(value).ok_or("synchronous_mode must be quorum, true or false")?
            }
            ("synchronous_mode_strict", _) => {
                strict = parse_bool(value).ok_or("synchronous_mode_strict must be true or false")?;
            }
            ("synchronous_node_count", Value::Null) => s.acks = Settings::default().acks,
            ("synchronous_node_count", _) => {
                let count = value.as_u64().and_then(|n| u32::try_from(n).ok());
                s.acks = count.ok_or("synchronous_node_count must be a non-negative integer")?;
            }
            ("postgresql", Value::Object(all)) => postgresql(s, all)?,
            _ => return Err(format!("unsupported setting '{name}'")),
        }
    }
    s.durability = match (mode, strict) {
        (false, _) => Durability::Async,
        (true, true) => Durability::Quorum,
        (true, false) => Durability::QuorumRelaxed,
    };
    Ok(wanted)
}

fn parse_bool(value: &Value) -> Option<bool> {
    match value {
        Value::Null => Some(false),
        Value::Bool(set) => Some(*set),
        Value::String(word) => match word.as_str() {
            "on" | "true" => Some(true),
            "off" | "false" => Some(false),
            _ => None,
        },
        _ => None,
    }
}

fn postgresql(s: &mut Settings, asked: &Map<String, Value>) -> Result<(), String> {
    for (name, value) in asked {
        match (name.as_str(), value) {
            ("parameters", Value::Null) => s.parameters.clear(),
            ("parameters", Value::Object(all)) => parameters(&mut s.parameters, all)?,
            ("pg_hba", _) => s.hba = lines(value).ok_or("pg_hba must be a list of strings")?,
            ("pg_ident", _) => s.ident = lines(value).ok_or("pg_ident must be a list of strings")?,
            ("use_pg_rewind" | "use_slots", Value::Bool(true)) => {}
            _ => return Err(format!("unsupported setting 'postgresql.{name}'")),
        }
    }
    Ok(())
}

fn parameters(into: &mut BTreeMap<String, String>, asked: &Map<String, Value>) -> Result<(), String> {
    for (name, value) in asked {
        let name = name.to_ascii_lowercase();
        match value {
            Value::Null => drop(into.remove(&name)),
            Value::String(text) => drop(into.insert(name, text.clone())),
            Value::Bool(set) => drop(into.insert(name, if *set { "on" } else { "off" }.to_string())),
            Value::Number(number) => drop(into.insert(name, number.to_string())),
            _ => return Err(format!("parameter '{name}' must be a string or a number")),
        }
    }
    Ok(())
}

fn lines(value: &Value) -> Option<Vec<String>> {
    serde_json::from_value::<Option<_>>(value.clone()).ok().map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(asked: &Value) -> Result<ConfigChange, String> {
        let parameters = BTreeMap::from([("work_mem".to_string(), "8MB".to_string())]);
        wanted(Settings { parameters, ..Settings::default() }, asked.as_object().unwrap())
    }

    #[test]
    fn patroni_keys_map_to_cluster_settings() {
        let asked = json!({
            "pause": true, "synchronous_mode": "off",
            "postgresql": { "parameters": { "work_mem": null, "Max_Connections": 200, "hot_standby": true } },
        });
        let found = after(&asked).unwrap();
        assert_eq!((found.pause, found.settings.durability), (Some(true), Durability::Async));
        let parameters: Vec<String> =
            found.settings.parameters.iter().map(|(n, v)| format!("{n}={v}")).collect();
        assert_eq!(parameters, ["hot_standby=on", "max_connections=200"]);
        let relaxed = after(&json!({ "synchronous_mode_strict": false })).unwrap();
        assert_eq!(relaxed.settings.durability, Durability::QuorumRelaxed);
    }

    #[test]
    fn unsupported_key_is_named_in_the_error() {
        let refused = |asked| after(&asked).unwrap_err();
        assert_eq!(refused(json!({ "ttl": 30 })), "unsupported setting 'ttl'");
        assert_eq!(
            refused(json!({ "postgresql": { "use_slots": false } })),
            "unsupported setting 'postgresql.use_slots'"
        );
    }

    #[test]
    fn replacing_pg_hba_keeps_the_catch_all_rule_off() {
        let closed = Settings { hba: vec![CATCH_ALL_OFF.to_string()], ..Settings::default() };
        let asked = json!({ "postgresql": { "pg_hba": ["host all app all md5"] } });
        let mut after = wanted(closed.clone(), asked.as_object().unwrap()).unwrap();
        keep_catch_all_off(&closed, &mut after.settings);
        assert_eq!(after.settings.hba, ["host all app all md5", CATCH_ALL_OFF]);
    }

    #[test]
    fn config_document_round_trips() {
        let settings =
            Settings { hba: vec!["host all all all scram-sha-256".to_string()], ..Settings::default() };
        let shown = document(&settings, true);
        assert_eq!(
            wanted(Settings::default(), shown.as_object().unwrap()).unwrap(),
            ConfigChange { settings, pause: Some(true) }
        );
    }
}
