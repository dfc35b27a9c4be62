//! The allowed dependencies between workspace crates. ARCHITECTURE.md shows their groups.
//!
//! A new dependency fails the check until it is added to this table, which makes it visible in review.

/// Each crate with the workspace crates that it may depend on, including in tests.
#[rustfmt::skip]
pub const EDGES: &[(&str, &[&str])] = &[
    // Shared types and pure state machines.
    ("cluster", &[]),
    ("failover", &["cluster"]),
    ("checker", &["cluster"]),
    ("verify", &["cluster"]),
    ("consensus", &[]),
    ("wire", &[]),
    ("route", &["wire", "cluster"]),
    ("documents", &["route", "cluster"]),
    ("assess", &["documents", "failover", "route", "cluster"]),
    // I/O.
    ("text-file", &[]),
    ("os", &[]),
    ("http-client", &[]),
    ("host-config", &["text-file", "cluster", "reference-page"]),
    ("api", &["documents", "http-client", "host-config", "peers", "failover", "route", "os", "text-file", "cluster", "reference-page"]),
    ("peers", &["os", "text-file", "cluster"]),
    ("guard", &["test-support", "os"]),
    ("wal", &["os", "cluster"]),
    ("postgres", &["test-support", "guard", "wal", "verify", "wire", "os", "text-file", "cluster"]),
    ("backup", &["test-support", "postgres", "guard", "wal", "os", "text-file", "failover", "cluster"]),
    ("rds", &["text-file", "cluster"]),
    ("integrations", &["cluster", "route", "reference-page"]),
    ("store", &["test-support", "http-client", "consensus", "peers", "text-file", "cluster"]),
    // Programs.
    ("doctor", &["assess", "api", "cluster"]),
    ("agent", &["assess", "failover", "verify", "store", "peers", "postgres", "guard", "wal", "os", "api", "backup", "doctor",
        "host-config", "text-file", "cluster", "reference-page"]),
    ("api-server", &["agent", "assess", "failover", "store", "peers", "postgres", "guard", "os", "api", "host-config",
        "text-file", "cluster"]),
    ("host-setup", &["agent", "failover", "store", "peers", "postgres", "guard", "wal", "os", "api", "backup", "host-config",
        "text-file", "cluster"]),
    ("rds-observer", &["agent", "failover", "store", "rds", "os", "cluster"]),
    ("proxy", &["test-support", "route", "wire", "peers", "rds", "api", "host-config", "os", "text-file", "cluster", "reference-page"]),
    ("playground", &["test-support", "api", "host-config", "peers", "postgres", "guard", "cluster"]),
    ("drill", &["http-client", "playground", "checker", "api", "host-config", "text-file", "cluster"]),
    ("cli", &["assess", "agent", "api-server", "host-setup", "rds-observer", "proxy", "drill", "doctor", "playground", "store", "peers", "postgres", "guard", "os", "rds",
        "integrations", "api", "host-config", "failover", "route", "checker", "consensus", "wire", "text-file",
        "backup", "cluster", "reference-page"]),
    // Development only.
    ("sim", &["assess", "failover", "route", "wire", "consensus", "checker", "cluster"]),
    ("model", &["cluster"]),
    ("fuzz", &["proxy", "wal", "route", "wire", "cluster"]),
    // The AWS fake shares no code with the client, so that a common bug cannot go unnoticed.
    ("fake-aws", &[]),
    ("fault-matrix", &["drill", "playground", "checker", "api", "guard", "cluster"]),
    ("e2e", &["test-support", "fault-matrix", "drill", "playground", "checker", "api", "host-config", "peers", "postgres", "guard",
        "wal", "os", "cluster"]),
    ("reference-page", &[]),
    ("test-support", &["os"]),
    ("xtask", &[]),
];

/// Crates in which the compiler keeps clocks and sockets out (`no_std`).
pub const PURE_CRATES: &[&str] = &["cluster", "failover", "route", "wire", "checker", "verify"];

/// The workspace crates that crate `name` may depend on, or `None` if it is not in `EDGES`.
pub fn allowed(name: &str) -> Option<&'static [&'static str]> {
    EDGES.iter().find(|(from, _)| *from == name).map(|(_, to)| *to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dependencies_are_known_crates_and_form_no_cycle() {
        // A dependency chain longer than `EDGES` must contain a cycle.
        fn depth(name: &str, budget: usize) -> usize {
            assert!(budget > 0, "a cycle through {name}");
            let to = allowed(name).unwrap_or_else(|| panic!("{name} is not in the table"));
            to.iter().map(|t| 1 + depth(t, budget - 1)).max().unwrap_or(0)
        }
        for (name, _) in EDGES {
            depth(name, EDGES.len());
        }
    }

    #[test]
    fn pure_crates_depend_only_on_pure_crates() {
        for name in PURE_CRATES {
            assert!(allowed(name).expect("known").iter().all(|to| PURE_CRATES.contains(to)), "{name}");
        }
    }
}
