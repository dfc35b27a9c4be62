//! Metrics of the cluster as this agent sees it: roles, write availability, failover readiness and
//! heartbeats.

use api::exposition::MetricsPage;
use api::proxies::ProxyStatus;
use api::status::{Activity, Role};
use api::status::{MemberStatus, Status};
use cluster::operation::OperationKind;

use super::{MetricsInput, seconds, states};
use crate::base::snapshot::Snapshot;

pub(super) fn write(page: &mut MetricsPage, input: &MetricsInput<'_>, status: &Status) {
    page.family("build_info", "gauge", "Always 1. The label gives the agent's version.");
    page.value("build_info", &[("version", env!("CARGO_PKG_VERSION"))], 1);
    control(page, status, &input.stats.node);
    outlook(page, status);
    members(page, status, input.snapshot, &input.stats.node);
    page.family("problem", "gauge", "1 for each problem that `tanist status` reports, by error code.");
    let codes: std::collections::BTreeSet<&str> = status.problems.iter().map(|p| p.code.as_str()).collect();
    codes.iter().for_each(|code| page.value("problem", &[("code", code)], 1));
    proxies(page, input.proxies);
    expiries(page, input);
    operations(page, status);
}

fn operations(page: &mut MetricsPage, status: &Status) {
    page.family(
        "operation_running",
        "gauge",
        "1 while an operation of this kind runs, such as `backup`; otherwise 0.",
    );
    for kind in OperationKind::ALL.map(|kind| kind.to_string()) {
        let is_running = status.operations.iter().any(|operation| operation.kind == kind);
        page.value("operation_running", &[("kind", &kind)], u8::from(is_running));
    }
    let name = "operation_progress_ratio";
    page.family(
        name,
        "gauge",
        "The completed part of the current step, by `kind`, while it can be measured.",
    );
    for operation in &status.operations {
        if let Some(percent) = operation.percent {
            page.value(name, &[("kind", &operation.kind)], f64::from(percent) / 100.0);
        }
    }
}

fn expiries(page: &mut MetricsPage, input: &MetricsInput<'_>) {
    let name = "certificate_expiry_time_seconds";
    page.family(
        name,
        "gauge",
        "Expiry of each certificate and revocation list of this member, in Unix seconds.",
    );
    for file in input.expiries {
        page.value(name, &[("setting", &file.setting)], seconds(file.ends_ms));
    }
    let name = "subscriber_certificate_expiry_time_seconds";
    page.family(name, "gauge", "The same for each standalone proxy.");
    for proxy in input.proxies {
        for file in &proxy.expiries {
            let labels =
                [("proxy", proxy.name.as_str()), ("listens", &proxy.listens), ("setting", &file.setting)];
            page.value(name, &labels, seconds(file.ends_ms));
        }
    }
}

fn proxies(page: &mut MetricsPage, all: &[ProxyStatus]) {
    let mut each = |name: &str, help: &str, of: &dyn Fn(&ProxyStatus) -> Vec<(&'static str, f64)>| {
        page.family(name, "gauge", help);
        for p in all {
            let who = [("proxy", p.name.as_str()), ("listens", p.listens.as_str())];
            for (state, n) in of(p) {
                let labels: Vec<_> =
                    who.into_iter().chain((!state.is_empty()).then_some(("state", state))).collect();
                page.value(name, &labels, n);
            }
        }
    };
    each(
        "subscriber_clients",
        "Clients of each proxy that recently reported to this agent: `active` (has a server \
         connection), `waiting` (pool is full), `held` (no server is available, as in a failover) or \
         `idle`.",
        &|p| {
            let idle = p.clients.saturating_sub(p.active + p.waiting + p.held);
            let states = [("active", p.active), ("waiting", p.waiting), ("held", p.held), ("idle", idle)];
            states.map(|(state, n)| (state, n as f64)).to_vec()
        },
    );
    each(
        "subscriber_wait_seconds",
        "Longest current wait of a waiting or held client of each proxy.",
        &|p| vec![("", seconds(p.wait_ms))],
    );
    each("subscriber_servers", "Server connections of each proxy.", &|p| vec![("", p.servers as f64)]);
}

fn control(page: &mut MetricsPage, s: &Status, me: &str) {
    let role = s.members.iter().find(|m| m.name == me).map(|m| m.role.to_string()).unwrap_or_default();
    let roles = ["leader", "standby", "witness", "wal-witness"];
    states(
        page,
        "role",
        "1 for this member's role, 0 for the others: `leader` (primary), `standby`, `witness` or \
         `wal-witness`.",
        &roles,
        &role,
    );
    page.one("term", "gauge", "Current term. Increases with each failover or switchover.", s.term);
    let phases = ["revoking", "elected", "open", "following"];
    states(
        page,
        "phase",
        "1 for the phase of the current term: `revoking` (electing a primary), `elected` (promoting \
         it), `open` (promotion complete) or `following` (standby cluster).",
        &phases,
        &s.phase,
    );
    let began = "Start of the current phase, in Unix seconds.";
    page.one("phase_start_time_seconds", "gauge", began, seconds(s.since_ms));
    let writable = "1 if a new client can log in to the primary and commit.";
    page.one("writable", "gauge", writable, u8::from(s.writable));
    let lag = "In a standby cluster, this member's WAL lag behind the source. Absent if unknown.";
    page.family("source_lag_bytes", "gauge", lag);
    let own = s.members.iter().filter(|m| m.name == me && s.source.is_some());
    own.filter_map(|m| m.lag_bytes).for_each(|bytes| page.value("source_lag_bytes", &[], bytes));
    page.one("paused", "gauge", "1 if automatic failover is paused.", u8::from(s.paused));
    let planned = u8::from(s.switchover.is_some());
    page.one("switchover_planned", "gauge", "1 if a switchover is scheduled or in progress.", planned);
    page.one("commit_acks", "gauge", "Number of standbys that must acknowledge a commit.", s.sync.acks);
    let degraded = "1 if commits wait for fewer standbys than the durability settings request.";
    page.one("degraded", "gauge", degraded, u8::from(s.degraded));
}

fn outlook(page: &mut MetricsPage, s: &Status) {
    let may_fail = "Number of simultaneous host failures that the cluster tolerates. 0 if it is not writable or \
         failover is paused.";
    page.one("failures_survivable", "gauge", may_fail, s.outlook.may_fail);
    page.family(
        "promotion_seconds",
        "gauge",
        "Expected write downtime if the primary failed now. Absent if no standby can be promoted.",
    );
    s.outlook.away_ms.iter().for_each(|ms| page.value("promotion_seconds", &[], seconds(*ms)));
    let at_risk = "Acknowledged WAL that would be lost with the primary. 0 with quorum durability, unless \
         `synchronous_commit` is set below `on`.";
    page.one("at_risk_bytes", "gauge", at_risk, s.outlook.at_risk_bytes);
}

fn members(page: &mut MetricsPage, s: &Status, snapshot: &Snapshot, me: &str) {
    let mut each = |name: &str, help: &str, of: &dyn Fn(&MemberStatus) -> f64| {
        page.family(name, "gauge", help);
        // Instances of RDS have no agent.
        let agents = s.members.iter().filter(|m| s.rds.is_none() || m.role == Role::Witness);
        agents.for_each(|m| page.value(name, &[("member", &m.name)], of(m)));
    };
    let age =
        |node: &str| snapshot.reports.iter().find(|(n, _)| n.as_str() == node).map(|(_, (_, age))| *age);
    // A member that has never reported has been silent for at least this agent's uptime.
    let up = snapshot.reports.iter().find(|(n, _)| n.as_str() == me).map_or(0, |(_, (r, _))| r.up_ms);
    each(
        "heartbeat_age_seconds",
        "Time since the last heartbeat from each member, or this agent's uptime if none has arrived.",
        &|m| seconds(age(&m.name).unwrap_or(up)),
    );
    each("acknowledges", "1 for each synchronous standby, 0 for other members.", &|m| {
        f64::from(u8::from(m.sync))
    });
    each(
        "member_may_lag",
        "1 for each member that is under maintenance, or is a delayed standby that replays its own WAL.",
        &|m| f64::from(u8::from(m.maintenance || m.is_delayed() && m.state == Activity::CatchingUp)),
    );
    let name = "member_verified_time_seconds";
    page.family(
        name,
        "gauge",
        "When all data of each member was last verified, in Unix seconds; absent if never.",
    );
    for member in &s.members {
        if let Some(at_ms) = member.verified_ms {
            page.value(name, &[("member", &member.name)], seconds(at_ms));
        }
    }
    page.family("member_state", "gauge", "1 for each member, with its role and state as in `/v1/status`.");
    s.members.iter().for_each(|m| {
        page.value(
            "member_state",
            &[("member", &m.name), ("role", &m.role.to_string()), ("state", &m.state.to_string())],
            1,
        );
    });
}
