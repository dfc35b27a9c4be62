//! What was measured of this host: its PostgreSQL, disk, agent and part of the store.

use std::fmt::Display;

use api::NodeStats;
use api::exposition::MetricsPage;
use api::node_stats::{DiskStats, ProcessStats, ReplicationStats, ServerStats, StoreStats};

use super::seconds;

pub(super) fn write(page: &mut MetricsPage, v: &NodeStats, has_server: bool) {
    if has_server {
        let up = "1 while this node's PostgreSQL answers.";
        gauge(page, "postgres_up", up, u8::from(v.server.is_some()));
    }
    if let Some(s) = &v.server {
        server(page, s);
        sessions(page, s);
        streams(page, s);
        slots(page, s);
    }
    if let Some(d) = &v.disk {
        disk(page, d);
    }
    agent(page, &v.agent);
    store(page, &v.store);
}

fn gauge(page: &mut MetricsPage, name: &str, help: &str, value: impl Display) {
    page.one(name, "gauge", help, value);
}

fn counter(page: &mut MetricsPage, name: &str, help: &str, value: impl Display) {
    page.one(name, "counter", help, value);
}

fn server(page: &mut MetricsPage, s: &ServerStats) {
    gauge(page, "postgres_version", "Its version: 150018 is 15.18.", s.version);
    gauge(page, "postgres_start_time_seconds", "When it started, Unix seconds.", seconds(s.started_ms));
    gauge(page, "postgres_in_recovery", "1 while it is a standby.", u8::from(s.in_recovery));
    counter(page, "wal_written_bytes_total", "End of its WAL, as a number.", s.wal_bytes);
    counter(page, "commits_total", "Transactions committed, in all databases.", s.commits);
    counter(page, "rollbacks_total", "Transactions rolled back.", s.rollbacks);
    counter(page, "rows_read_total", "Rows that scans returned.", s.rows_read);
    counter(page, "rows_written_total", "Rows inserted, updated and deleted.", s.rows_written);
    let age = "Time since the last checkpoint began; on a standby, the one it would restart from.";
    gauge(page, "checkpoint_age_seconds", age, seconds(s.checkpoint_age_ms));
    let distance = "WAL since then: what it would replay after a crash.";
    gauge(page, "checkpoint_distance_bytes", distance, s.checkpoint_distance_bytes);
    if s.database_bytes > 0 {
        gauge(page, "database_bytes", "Size of all databases.", s.database_bytes);
    }
}

fn sessions(page: &mut MetricsPage, s: &ServerStats) {
    gauge(page, "sessions", "Sessions of clients.", s.sessions);
    gauge(page, "sessions_max", "Its max_connections.", s.sessions_max);
    gauge(page, "sessions_active", "Sessions that run a statement.", s.active);
    let waiting = "Sessions whose commit waits for a standby.";
    gauge(page, "sessions_waiting_for_sync", waiting, s.waiting_for_sync);
    let oldest = "Age of the oldest open transaction.";
    gauge(page, "oldest_transaction_seconds", oldest, seconds(s.oldest_transaction_ms));
}

fn streams(page: &mut MetricsPage, s: &ServerStats) {
    // Members have names of their own; of others that share one, the farthest behind stands for all.
    let mut all: Vec<&ReplicationStats> = s.streams.iter().collect();
    all.sort_by_key(|one| (&one.name, std::cmp::Reverse(one.flush_lag_bytes)));
    all.dedup_by_key(|one| &one.name);
    page.family("stream_state", "gauge", "1 for each standby that streams from here, with its state.");
    all.iter()
        .for_each(|one| page.value("stream_state", &[("standby", &one.name), ("state", &one.state)], 1));
    let help = "WAL that was not yet sent to, written, flushed, replayed by each.";
    page.family("stream_lag_bytes", "gauge", help);
    for one in &all {
        let stages = [
            ("sent", one.sent_lag_bytes),
            ("write", one.write_lag_bytes),
            ("flush", one.flush_lag_bytes),
            ("replay", one.replay_lag_bytes),
        ];
        for (stage, bytes) in stages {
            page.value("stream_lag_bytes", &[("standby", &one.name), ("stage", stage)], bytes);
        }
    }
    let help = "How long recent WAL took to be written, flushed, replayed there.";
    page.family("stream_lag_seconds", "gauge", help);
    for one in &all {
        let stages = [
            ("write", one.write_lag_ms, one.write_lag_bytes),
            ("flush", one.flush_lag_ms, one.flush_lag_bytes),
            ("replay", one.replay_lag_ms, one.replay_lag_bytes),
        ];
        for (stage, ms, bytes) in stages {
            // PostgreSQL says nothing once all has arrived, and nothing is missing then.
            if let Some(ms) = ms.or((bytes == 0).then_some(0.0)) {
                page.value("stream_lag_seconds", &[("standby", &one.name), ("stage", stage)], ms / 1e3);
            }
        }
    }
}

fn slots(page: &mut MetricsPage, s: &ServerStats) {
    page.family("slot_active", "gauge", "1 while somebody uses the replication slot.");
    s.slots.iter().for_each(|one| page.value("slot_active", &[("slot", &one.name)], u8::from(one.active)));
    page.family("slot_retained_bytes", "gauge", "WAL that is kept for the replication slot.");
    s.slots
        .iter()
        .for_each(|one| page.value("slot_retained_bytes", &[("slot", &one.name)], one.retained_bytes));
    page.family("slot_wal_status", "gauge", "1 for the slot's wal_status, from PostgreSQL 13 on.");
    for one in s.slots.iter().filter(|one| !one.wal_status.is_empty()) {
        page.value("slot_wal_status", &[("slot", &one.name), ("status", &one.wal_status)], 1);
    }
}

fn disk(page: &mut MetricsPage, d: &DiskStats) {
    gauge(page, "disk_free_bytes", "Room where the node's data is.", d.free_bytes);
    gauge(page, "disk_size_bytes", "Size of that file system.", d.total_bytes);
    gauge(page, "wal_files_bytes", "What the files of the WAL take.", d.wal_bytes);
}

fn agent(page: &mut MetricsPage, a: &ProcessStats) {
    gauge(page, "agent_resident_bytes", "Memory of the agent.", a.resident_bytes);
    counter(page, "agent_cpu_seconds_total", "Processor time of the agent.", a.cpu_seconds);
    gauge(page, "agent_start_time_seconds", "When the agent started, Unix seconds.", seconds(a.started_ms));
    let late = "How often the agent's loop ran late by more than 100 ms.";
    counter(page, "agent_late_turns_total", late, a.late_turns);
}

fn store(page: &mut MetricsPage, s: &StoreStats) {
    let leader = "1 while this node's part of the store knows a leader: without one nothing is agreed.";
    gauge(page, "store_has_leader", leader, u8::from(s.leader.is_some()));
    gauge(page, "store_voters", "Members that vote in the store.", s.voters.len());
    counter(page, "store_applied_total", "Entries of the store's log that were applied here.", s.applied);
    gauge(page, "store_write_seconds", "How long the store's last write to disk took.", s.write_ms / 1e3);
    let trouble = "1 while the store can't write: this node neither votes nor agrees then.";
    gauge(page, "store_trouble", trouble, u8::from(s.trouble.is_some()));
}
