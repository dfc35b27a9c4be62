//! The name and description of every proxy metric, for `/metrics` and `docs/reference/proxy-metrics.md`.

use std::fmt::Display;

use api::exposition::MetricsPage;

/// A metric family. It is a counter if its name ends in `_total`, and otherwise a gauge.
#[derive(Clone, Copy, Debug)]
pub(super) struct Metric {
    pub name: &'static str,
    help: &'static str,
}

impl Metric {
    /// Writes the header that precedes the values of the family.
    pub fn begin(self, page: &mut MetricsPage) {
        page.family(self.name, self.kind(), self.help);
    }

    /// Writes a family that has one value and no labels.
    pub fn write(self, page: &mut MetricsPage, value: impl Display) {
        page.one(self.name, self.kind(), self.help, value);
    }

    fn kind(self) -> &'static str {
        if self.name.ends_with("_total") { "counter" } else { "gauge" }
    }
}

/// Defines a constant for each row, so that a metric that is never written is reported as dead code.
macro_rules! metrics {
    ($($constant:ident = $name:literal [$($label:ident),*] $help:literal;)+) => {
        $(pub(super) const $constant: Metric = Metric { name: $name, help: $help };)+

        #[cfg(test)]
        const ALL: &[(Metric, &[&str])] = &[$(($constant, &[$(stringify!($label)),*])),+];
    };
}

metrics! {
    BUILD_INFO = "build_info" [version]
        "Always 1. The label gives the Tanist version.";
    START_TIME_SECONDS = "start_time_seconds" []
        "Start time of the proxy, in seconds since the Unix epoch.";
    CLIENTS_MAX = "clients_max" []
        "Maximum number of client connections.";
    THREADS = "threads" []
        "Number of worker threads.";
    CONSOLES = "consoles" []
        "Number of console connections.";
    PREPARED_STATEMENTS = "prepared_statements" []
        "Number of prepared statements cached by the proxy.";
    CANCELS_TOTAL = "cancels_total" []
        "Cancel requests that matched a client.";
    LOGINS_FAILED_TOTAL = "logins_failed_total" []
        "Failed client logins.";
    FUNCTION_CATALOG_READS_TOTAL = "function_catalog_reads_total" []
        "Readings of the definitions of a database's functions.";
    COMMITS_SETTLED_TOTAL = "commits_settled_total" [fate]
        "In-doubt commits, by outcome: committed, not_committed or unknown.";
    TERM = "term" []
        "Current term of the cluster, or 0 without a cluster.";
    FAILOVERS_TOTAL = "failovers_total" []
        "Term changes since the proxy started, including switchovers.";
    HAS_PRIMARY = "has_primary" []
        "1 if the proxy knows a primary that accepts writes.";
    REPLICAS = "replicas" []
        "Number of standbys available to read-only clients.";
    HOLDING = "holding" [target]
        "1 while new transactions wait for a server of this target.";
    HELD_BYTES = "held_bytes" []
        "Total size of the statements waiting for a server connection.";
    LEASE_VALID = "lease_valid" []
        "1 while the proxy holds a valid read lease. Only with strict reads, or for ten minutes after the read port needed a lease.";
    LEASE_WAITS_TOTAL = "lease_waits_total" []
        "Strict and fresh reads that waited for a read lease. Only with strict reads, or for ten minutes after the read port needed a lease.";
    FRESH_READS_TOTAL = "fresh_reads_total" [server, reason]
        "Transactions with fresh reads, by server: standby or primary. The reason for the primary is lag, no_standby, no_position or session_mode.";
    POSITION_QUERIES_TOTAL = "position_queries_total" []
        "Queries for a server's WAL position. Readers that wait at the same time share them.";
    BUSY_CLIENTS = "busy_clients" []
        "Number of clients with an open transaction on the primary.";
    CLIENTS = "clients" [database, user, target]
        "Number of client connections.";
    CLIENTS_WAITING = "clients_waiting" [database, user, target]
        "Number of clients waiting for a server connection.";
    LONGEST_WAIT_SECONDS = "longest_wait_seconds" [database, user, target]
        "Wait time of the longest-waiting client.";
    POOL_SIZE = "pool_size" [database, user, target]
        "Maximum number of server connections in the pool.";
    POOL_PAUSED = "pool_paused" [database, user, target]
        "1 while the pool is paused by PAUSE or KILL.";
    SERVER_LOGINS = "server_logins" [database, user, target]
        "Number of server logins in progress.";
    SERVERS = "servers" [database, user, target, state]
        "Number of server connections, by state: active, idle, warm, active_cancel or being_canceled.";
    TRANSACTIONS_TOTAL = "transactions_total" [database]
        "Transactions, including autocommit statements.";
    QUERIES_TOTAL = "queries_total" [database]
        "Simple queries and extended-protocol batches, each ended by Sync.";
    RECEIVED_BYTES_TOTAL = "received_bytes_total" [database]
        "Bytes received from clients.";
    SENT_BYTES_TOTAL = "sent_bytes_total" [database]
        "Bytes sent to clients.";
    ASSIGNMENTS_TOTAL = "assignments_total" [database]
        "Assignments of a server connection to a client.";
    TRANSACTION_SECONDS_TOTAL = "transaction_seconds_total" [database]
        "Time spent in transactions on servers.";
    QUERY_SECONDS_TOTAL = "query_seconds_total" [database]
        "Time that clients spent waiting for query results.";
    WAIT_SECONDS_TOTAL = "wait_seconds_total" [database]
        "Time that clients spent waiting for a server connection.";
    CLIENT_PARSES_TOTAL = "client_parses_total" [database]
        "Named statements prepared by clients.";
    SERVER_PARSES_TOTAL = "server_parses_total" [database]
        "Statements prepared on servers on behalf of clients.";
    BINDS_TOTAL = "binds_total" [database]
        "Bind messages received from clients.";
    SERVERS_CLOSED_TOTAL = "servers_closed_total" [database]
        "Server connections closed.";
    DATABASE_DISABLED = "database_disabled" [database]
        "1 while DISABLE rejects new clients of the database.";
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::ALL;

    const INTRODUCTION: &str = r#"# Proxy metrics

If [`metrics.listen`](proxy-settings.md#metrics) is set, for example to `127.0.0.1:9187`, the proxy serves `GET /metrics` in the Prometheus text format. The endpoint has no authentication, so use a private address.

All names have the prefix `tanist_proxy_`. The labels `database`, `user` and `target` (`write`, `read` or `any`) identify a pool. A `warm` connection is kept open to a standby for use after a failover. Times are measured in steps of 100 ms, so they are accurate only over many queries.

A commit is in doubt if the server connection is lost before the reply arrives. Alert on `commits_settled_total{fate="unknown"}`: each increase is a transaction whose outcome the application does not know.

| Name | Type | Labels | Description |
|---|---|---|---|
"#;

    #[test]
    fn reference_page_is_current() {
        let mut page = INTRODUCTION.to_string();
        for (metric, labels) in ALL {
            let (name, kind, help) = (metric.name, metric.kind(), reference_page::cell(metric.help));
            assert!(!metric.help.is_empty(), "{name} has no description");
            let labels = labels.iter().map(|label| format!("`{label}`")).collect::<Vec<_>>().join(", ");
            writeln!(page, "| `{name}` | {kind} | {labels} | {help} |").unwrap();
        }
        reference_page::check("proxy-metrics.md", &page);
    }
}
