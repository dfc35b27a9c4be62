//! Compares `shared_buffers` with the memory of each member.

use api::units::bytes;

use crate::facts::MemberFacts;
use crate::{ClusterFacts, finding};
use api::units::names;
use cluster::Problem;

const PAGE_BYTES: u64 = 8192;
const DEFAULT_BUFFERS_BYTES: u64 = 128 << 20;
/// PostgreSQL's default is adequate for a host with less memory.
const ADVICE_MEMORY_BYTES_MIN: u64 = 1536 << 20;

pub fn memory(facts: &ClusterFacts) -> Vec<Problem> {
    facts.members().filter_map(too_large).chain(too_small(facts)).collect()
}

/// The member's `shared_buffers` and memory in bytes, unless a change is already pending.
fn sizes(member: MemberFacts<'_>) -> Option<(u64, u64)> {
    let pages: u64 = member.setting("shared_buffers").filter(|s| !s.pending)?.running.parse().ok()?;
    Some((pages * PAGE_BYTES, member.checkup.memory_bytes?))
}

fn too_small(facts: &ClusterFacts) -> Option<Problem> {
    let is_small = |(buffers, memory)| buffers <= DEFAULT_BUFFERS_BYTES && memory >= ADVICE_MEMORY_BYTES_MIN;
    let small = || facts.members().filter(|m| m.checkup.needs_sizing && sizes(*m).is_some_and(is_small));
    let memory = small().filter_map(|m| m.checkup.memory_bytes).min()?;
    let members = names(&small().map(|m| m.name).collect::<Vec<_>>());
    Some(finding::info(
        "TAN0787",
        format!("shared_buffers is at most 128 MB on {members}, with {} of memory", bytes(memory)),
        "Queries may be slower than the hardware allows.",
        format!(
            "on dedicated hosts, run 'tanist settings set memory_mb={} shared_buffers=' and 'tanist restart'",
            memory >> 20
        ),
    ))
}

fn too_large(member: MemberFacts<'_>) -> Option<Problem> {
    let ((buffers, memory), name) = (sizes(member)?, member.name);
    // Huge pages do not count toward the memory limit of a cgroup.
    let has_huge_pages = member.setting("huge_pages").is_some_and(|s| s.running == "on");
    (buffers > memory / 5 * 4 && !has_huge_pages).then(|| {
        finding::warning(
            "TAN0788",
            format!("{name} has {} of shared_buffers, but only {} of memory", bytes(buffers), bytes(memory)),
            format!("The kernel may kill PostgreSQL on {name} when the buffers fill."),
            format!(
                "run 'tanist settings set --member {name} shared_buffers={}MB' and 'tanist restart {name}'",
                (memory / 4) >> 20
            ),
        )
        .on(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    fn give(facts: &mut ClusterFacts, buffers_mb: u64, needs_sizing: bool) {
        facts.server("n2").settings.entry("shared_buffers".into()).or_default().running =
            (buffers_mb * 128).to_string();
        let checkup = &mut facts.host("n2").checkup;
        (checkup.memory_bytes, checkup.needs_sizing) = (Some(8 << 30), needs_sizing);
    }

    #[test]
    fn default_buffers_are_reported_unless_the_cluster_is_sized() {
        let found = fires(memory, "TAN0787", |f| give(f, 128, true), |f| give(f, 128, false));
        assert!(found[0].advice.contains("memory_mb=8192"), "{found:?}");
    }

    #[test]
    fn buffers_must_leave_memory_for_sessions() {
        let found = fires(memory, "TAN0788", |f| give(f, 7000, true), |f| give(f, 2048, true));
        assert!(found[0].advice.contains("--member n2 shared_buffers=2048MB"), "{found:?}");
    }
}
