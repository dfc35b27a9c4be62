//! The JSON documents of `/patroni`, `/cluster` and `/history`.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use cluster::address::host_and_port;
use cluster::command::{Kind, Member};
use cluster::report::{Report, ServerState};
use cluster::{ClusterState, NodeId, Reason};
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::ApiState;
use super::node::{LocalNode, SyncRole};
use agent::base::clock;

/// Formats a timestamp as Patroni does: `2026-12-22 13:51:29.000000+00:00`.
pub(super) fn timestamp(unix_ms: u64) -> Value {
    let at = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    at.map_or(Value::Null, |at| json!(at.strftime("%Y-%m-%d %H:%M:%S%.6f+00:00").to_string()))
}

/// A member's tags under Patroni's names. Default values are omitted.
pub(super) fn tags(m: &Member) -> Map<String, Value> {
    let mut tags = Map::new();
    let mut tag = |name: &str, value: Option<Value>| tags.extend(value.map(|v| (name.to_string(), v)));
    let on = |set: bool| set.then_some(json!(true));
    tag("nofailover", on(!m.leads()));
    tag("nosync", on(!m.acknowledges()));
    tag("noloadbalance", on(m.maintenance));
    tag("failover_priority", (m.tags.priority != 0).then(|| json!(m.tags.priority)));
    tag("replicatefrom", m.tags.upstream.as_ref().map(|up| json!(up.as_str())));
    tag("zone", (!m.tags.zone.is_empty()).then(|| json!(m.tags.zone)));
    tags
}

/// Patroni's name for the state of a server.
fn state(report: Option<&Report>) -> &'static str {
    let working = report.and_then(|r| r.progress.as_ref()).map(|p| p.what.as_str());
    match report.and_then(|r| r.server.as_ref()).map(|s| s.state) {
        _ if working == Some("clone") => "creating replica",
        _ if working == Some("rewind") => "running pg_rewind",
        Some(ServerState::Primary | ServerState::Standby | ServerState::Promoting) => "running",
        Some(ServerState::Starting) => "starting",
        Some(ServerState::Down | ServerState::Empty) | None => "stopped",
    }
}

pub(super) async fn patroni(State(api): State<ApiState>) -> Response {
    Json(document(&api, &LocalNode::of(&api))).into_response()
}

/// The `/patroni` document, which is also the body of every health check.
pub(super) fn document(api: &ApiState, local: &LocalNode) -> Value {
    let snapshot = &local.snapshot;
    let server = local.server().cloned().unwrap_or_default();
    let primary = server.state == ServerState::Primary;
    let mut all = Map::new();
    let mut set = |name: &str, value: Value| all.insert(name.to_string(), value);
    set("state", json!(state(local.report.as_ref())));
    set("role", json!(if primary { "primary" } else { "replica" }));
    if local.server().is_some() && local.runs() {
        set("postmaster_start_time", started(api));
        set("server_version", json!(server.version));
        set("timeline", json!(server.lineage.timeline.0));
        let shown = clock::unix_ms().saturating_sub(server.replay_lag_ms);
        let xlog = match primary {
            true => json!({ "location": server.end.0 }),
            false => json!({
                "received_location": server.end.0, "replayed_location": server.replay.0, "paused": server.replay_paused,
                // The time of the last replayed commit is unknown once the standby has caught up.
                "replayed_timestamp": if server.replay_lag_ms > 0 { timestamp(shown) } else { Value::Null },
            }),
        };
        set("xlog", xlog);
    }
    if local.streams() {
        set("replication_state", json!("streaming"));
    }
    if !primary && local.runs() {
        match local.sync_role(&local.name) {
            SyncRole::Always => drop(set("sync_standby", json!(true))),
            SyncRole::Quorum => drop(set("quorum_standby", json!(true))),
            SyncRole::Never => {}
        }
    }
    let standbys = standbys(local);
    if !standbys.is_empty() {
        set("replication", json!(standbys));
    }
    if snapshot.state.leadership.paused {
        set("pause", json!(true));
    }
    if snapshot.state.leadership.leader.is_none()
        || snapshot.state.leadership.phase != cluster::state::Phase::Open
    {
        set("cluster_unlocked", json!(true));
    }
    if api.store.health().leader != 0 {
        set("dcs_last_seen", json!(clock::unix_ms() / 1000));
    }
    if let Some(tags) = local.member().map(tags).filter(|tags| !tags.is_empty()) {
        set("tags", json!(tags));
    }
    if !server.pending_restart.is_empty() {
        set("pending_restart", json!(true));
    }
    if server.sysid != 0 {
        set("database_system_identifier", json!(server.sysid.to_string()));
    }
    let (version, scope) = (env!("CARGO_PKG_VERSION"), &snapshot.state.cluster);
    set("patroni", json!({ "version": version, "scope": scope, "name": local.name.as_str() }));
    Value::Object(all)
}

/// Reads the server's start time from line 3 of `postmaster.pid`.
fn started(api: &ApiState) -> Value {
    let file = api.dispatcher.context.local.site().dir.pgdata().join("postmaster.pid");
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines()
        .nth(2)
        .and_then(|s| s.trim().parse::<u64>().ok())
        .map_or(Value::Null, |s| timestamp(s * 1000))
}

/// The standbys that stream from this server. Only a primary reports them.
fn standbys(local: &LocalNode) -> Vec<Value> {
    let leading = local.report.as_ref().and_then(|r| r.leading.as_ref());
    let streaming = leading.into_iter().flat_map(|l| &l.standbys).filter(|s| s.streaming);
    let one = |s: &cluster::report::StandbyProgress| {
        let address = local.snapshot.state.members.get(&s.member.node).map(|m| m.addresses.postgres.as_str());
        let sync = local.sync_role(&s.member.node);
        json!({
            "usename": "tanist_replication", "application_name": s.member.node.as_str(),
            "client_addr": address.and_then(host_and_port).map(|(host, _)| host), "state": "streaming",
            "sync_state": match sync { SyncRole::Never => "async", SyncRole::Quorum | SyncRole::Always => "quorum" },
            "sync_priority": u8::from(sync != SyncRole::Never),
        })
    };
    streaming.map(one).collect()
}

/// Lists the data members.
pub(super) async fn cluster(State(api): State<ApiState>) -> Response {
    let snapshot = api.shared.aged();
    let local = LocalNode { snapshot: snapshot.clone(), report: None, name: api.config.name.clone() };
    let cluster_state = &snapshot.state;
    let with_data = cluster_state.members.iter().filter(|(_, m)| m.kind == Kind::Data && m.has_membership());
    let members: Vec<Value> = with_data.map(|(node, m)| member(&local, node, m)).collect();
    let mut all = json!({ "members": members, "scope": cluster_state.cluster });
    if cluster_state.leadership.paused {
        all["pause"] = json!(true);
    }
    if let Some((target, at)) =
        cluster_state.leadership.target.as_ref().and_then(|t| t.at_ms.map(|at| (t, at)))
    {
        all["scheduled_switchover"] = json!({ "at": timestamp(at) });
        if let Some(from) = &cluster_state.leadership.leader {
            all["scheduled_switchover"]["from"] = json!(from.node.as_str());
        }
        if let Some(to) = &target.to {
            all["scheduled_switchover"]["to"] = json!(to.as_str());
        }
    }
    Json(all).into_response()
}

fn member(local: &LocalNode, node: &NodeId, m: &Member) -> Value {
    let snapshot = &local.snapshot;
    let fresh =
        |(report, age): &(Report, u64)| (*age < api::status::REPORT_AGE_MS_MAX).then(|| report.clone());
    let report = snapshot.reports.get(node).and_then(fresh);
    let server = report.as_ref().and_then(|r| r.server.as_ref());
    let leads =
        snapshot.state.is_led_by(node) && snapshot.state.leadership.phase == cluster::state::Phase::Open;
    let streams = server.is_some_and(|s| s.streaming.is_some());
    let role = match local.sync_role(node) {
        _ if leads => "leader",
        SyncRole::Always => "sync_standby",
        SyncRole::Quorum => "quorum_standby",
        SyncRole::Never => "replica",
    };
    let state = if streams && !leads { "streaming" } else { state(report.as_ref()) };
    let mut all = json!({
        "name": node.as_str(), "role": role, "state": state,
        "api_url": format!("http://{}/patroni", m.addresses.api),
    });
    if let Some((host, port)) = host_and_port(&m.addresses.postgres) {
        (all["host"], all["port"]) = (json!(host), json!(port));
    }
    if let Some(server) = server {
        all["timeline"] = json!(server.lineage.timeline.0);
        if !server.pending_restart.is_empty() {
            all["pending_restart"] = json!(true);
        }
    }
    let tags = tags(m);
    if !tags.is_empty() {
        all["tags"] = json!(tags);
    }
    if !leads {
        let of_one = LocalNode { snapshot: snapshot.clone(), report: report.clone(), name: node.clone() };
        let (received, replayed) = (server.map(|s| s.end), server.map(|s| s.replay));
        for (what, lsn, lag) in [
            ("receive_", received, of_one.lag(true)),
            ("replay_", replayed, of_one.lag(false)),
            ("", received, of_one.lag(true)),
        ] {
            let known = lsn.zip(lag);
            all[format!("{what}lsn")] = known.map_or(json!("unknown"), |(lsn, _)| json!(lsn.to_string()));
            all[format!("{what}lag")] = known.map_or(json!("unknown"), |(_, lag)| json!(lag));
        }
    }
    all
}

pub(super) async fn history(State(api): State<ApiState>) -> Response {
    Json(terms(&api.shared.snapshot().state)).into_response()
}

/// One entry for each timeline switch: `[old timeline, switch LSN, reason, time, new primary]`.
fn terms(state: &ClusterState) -> Vec<Value> {
    let opened =
        |term| state.history.iter().find(|e| e.term == term && matches!(e.reason, Reason::Opened { .. }));
    let why = |term| {
        let began = |r: &Reason| matches!(r, Reason::TermBegan { .. });
        state.history.iter().find(|e| e.term == term && began(&e.reason)).map(|e| e.reason.to_string())
    };
    let grown = state.elections.iter().filter(|e| e.parent_tli.0 != 0 && e.parent_tli != e.tli);
    let line = |e: &cluster::state::Election| {
        let end = e.opened?.switch_lsn.0;
        let at = opened(e.term).map_or(Value::Null, |e| timestamp(e.at_ms));
        Some(json!([e.parent_tli.0, end, why(e.term).unwrap_or_default(), at, e.leader.node.as_str()]))
    };
    grown.filter_map(line).collect()
}
