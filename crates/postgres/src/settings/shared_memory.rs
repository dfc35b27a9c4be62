//! Checks that a server's shared memory fits this host, without allocating it.
//!
//! An allocation proves little: it succeeds above a cgroup's limit, and fails if the running server holds the huge
//! pages. It could also make the kernel kill the running server.

use crate::config::capacity::MemoryScope;

/// The share of ordinary memory that shared memory may take. Sessions and Tanist need the rest.
const PERCENT_MAX: u64 = 90;
/// Bytes of shared memory for each buffer, process, lock and predicate lock, as in PostgreSQL 15.
const BUFFER_BYTES: u64 = 8192 + 256;
const PROCESS_BYTES: u64 = 8192;
const LOCK_BYTES: u64 = 400;
const PREDICATE_LOCK_BYTES: u64 = 250;
const FIXED_MB: u64 = 16;
/// The parameters whose sum determines the size of the lock tables.
const PROCESSES: [&str; 5] = [
    "max_connections",
    "max_prepared_transactions",
    "max_worker_processes",
    "max_wal_senders",
    "autovacuum_max_workers",
];

/// Why the shared memory does not fit. `proposed` and `current` return the value of a parameter in its base unit.
pub(crate) fn objection(
    scope: MemoryScope,
    proposed: impl Fn(&str) -> Option<String>,
    current: impl Fn(&str) -> Option<String>,
) -> Option<String> {
    let needed_mb = size_mb(&proposed)?;
    let huge_mb =
        || scope.huge_pages_mb(proposed("huge_page_size").and_then(|kb| kb.parse().ok()).unwrap_or(0));
    let why = compare(needed_mb, scope.allocatable_mb(), &proposed("huge_pages")?, huge_mb)?;
    // A member that is already above the limit must not block other changes.
    let is_no_worse = size_mb(&current).is_some_and(|current_mb| needed_mb <= current_mb)
        && ["huge_pages", "huge_page_size"].into_iter().all(|name| proposed(name) == current(name));
    (!is_no_worse).then_some(why)
}

/// PostgreSQL computes the size since version 15. For older versions, it is estimated.
fn size_mb(show: &impl Fn(&str) -> Option<String>) -> Option<u64> {
    let number = |name: &str| show(name)?.parse::<u64>().ok();
    number("shared_memory_size").or_else(|| {
        let count = |name: &str| number(name).unwrap_or(0);
        let buffers = number("shared_buffers")? + count("wal_buffers");
        let processes: u64 = PROCESSES.into_iter().map(count).sum();
        let process_bytes = PROCESS_BYTES
            + count("track_activity_query_size")
            + count("max_locks_per_transaction") * LOCK_BYTES
            + count("max_pred_locks_per_transaction") * PREDICATE_LOCK_BYTES;
        Some(((buffers * BUFFER_BYTES + processes * process_bytes) >> 20) + FIXED_MB)
    })
}

fn compare(needed_mb: u64, memory_mb: u64, huge_pages: &str, huge_mb: impl Fn() -> u64) -> Option<String> {
    let fits_memory = memory_mb == 0 || needed_mb <= memory_mb * PERCENT_MAX / 100;
    if huge_pages != "on" && fits_memory || huge_pages != "off" && needed_mb <= huge_mb() {
        return None;
    }
    Some(if huge_pages == "on" {
        format!(
            "they need {needed_mb} MB of huge pages, but the member has {} MB; reserve more, or set huge_pages=try",
            huge_mb()
        )
    } else {
        format!(
            "they need {needed_mb} MB of shared memory, more than {PERCENT_MAX}% of the member's {memory_mb} MB; \
             reduce shared_buffers, wal_buffers, max_connections or max_locks_per_transaction"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(settings: &str) -> impl Fn(&str) -> Option<String> {
        move |name| {
            settings.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).map(String::from)
        }
    }

    #[test]
    fn estimate_is_close_to_the_size_that_postgresql_15_computes() {
        let defaults = "shared_buffers=16384 max_connections=100 max_worker_processes=8 max_wal_senders=10 \
            autovacuum_max_workers=3 track_activity_query_size=1024 max_locks_per_transaction=64 \
            max_pred_locks_per_transaction=64";
        for (setting, actual_mb) in [
            ("max_connections=20000", 1095),
            ("max_prepared_transactions=20000", 1061),
            ("max_locks_per_transaction=100000", 4762),
            ("max_pred_locks_per_transaction=100000", 3023),
        ] {
            let estimate = size_mb(&show(&format!("{setting} {defaults}"))).unwrap();
            assert!(estimate.abs_diff(actual_mb) < actual_mb / 10, "{setting}: {estimate}");
        }
    }

    #[test]
    fn member_over_the_shared_memory_limit_rejects_only_an_increase_or_a_huge_pages_change() {
        for (current, objects) in [
            ("shared_memory_size=900000000 huge_pages=off", false),
            ("shared_memory_size=900000001 huge_pages=off", false),
            ("shared_memory_size=899999999 huge_pages=off", true),
            ("shared_memory_size=900000000 huge_pages=on", true),
            ("", true),
        ] {
            let proposed = show("shared_memory_size=900000000 huge_pages=off");
            assert_eq!(objection(MemoryScope::Host, proposed, show(current)).is_some(), objects, "{current}");
        }
    }

    #[test]
    fn shared_memory_must_fit_the_kind_of_memory_that_it_uses() {
        for (memory_mb, huge_pages, huge_mb, fits) in [
            (1000, "try", 0, true),
            (999, "try", 899, false),
            (100, "try", 900, true),
            (100, "off", 900, false),
            (9000, "on", 899, false),
            (100, "on", 900, true),
            (0, "off", 0, true),
        ] {
            let found = compare(900, memory_mb, huge_pages, || huge_mb);
            assert_eq!(found.is_none(), fits, "{memory_mb} {huge_pages} {huge_mb}");
        }
    }
}
