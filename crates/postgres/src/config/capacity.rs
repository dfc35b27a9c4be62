//! Measures the memory and the disk space that this host offers to PostgreSQL. An unknown size is 0.

use std::fs::read_to_string;
use std::path::Path;
use std::time::Duration;

use cluster::policy::Sizing;
use guard::cgroup::memory::{self, Spare};
use rustix::fs::{StatVfs, statvfs};

/// How long the agent waits for a measurement.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);

/// The limits that apply to the server's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemoryScope {
    /// The server runs within the cgroup of this process.
    #[default]
    Cgroup,
    /// The server has its own systemd unit, so the limits of this process do not apply.
    Host,
}

impl MemoryScope {
    #[must_use]
    pub fn memory_mb(self) -> u64 {
        self.limited_mb(meminfo_kb("MemTotal:"), memory::limit_bytes())
    }

    /// The memory, and the size of the WAL volume.
    #[must_use]
    pub fn capacity(self, pgdata: &Path) -> Sizing {
        Sizing { memory_mb: self.memory_mb(), wal_volume_mb: wal_volume_mb(pgdata, |volume| volume.f_blocks) }
    }

    /// The memory, and the free space on the WAL volume.
    #[must_use]
    pub fn available(self, pgdata: &Path) -> Sizing {
        Sizing { memory_mb: self.memory_mb(), wal_volume_mb: wal_volume_mb(pgdata, |volume| volume.f_bavail) }
    }

    /// Like `memory_mb`, but no more than the kernel grants if it does not overcommit memory.
    pub(crate) fn allocatable_mb(self) -> u64 {
        let is_strict = number_in("/proc/sys/vm/overcommit_memory") == 2;
        self.memory_mb().min(if is_strict { meminfo_kb("CommitLimit:") >> 10 } else { u64::MAX })
    }

    /// The total size of the huge pages of `page_kb` (0: the default size). Pages in use are included, because the
    /// running server releases its own before it restarts.
    pub(crate) fn huge_pages_mb(self, page_kb: u64) -> u64 {
        let page_kb = if page_kb == 0 { meminfo_kb("Hugepagesize:") } else { page_kb };
        let pages = |file: &str| number_in(&format!("/sys/kernel/mm/hugepages/hugepages-{page_kb}kB/{file}"));
        let total = pages("nr_hugepages").saturating_add(pages("nr_overcommit_hugepages"));
        self.limited_mb(total.saturating_mul(page_kb), memory::huge_page_limit_bytes(page_kb))
    }

    fn limited_mb(self, host_kb: u64, cgroup_bytes: Option<u64>) -> u64 {
        (host_kb >> 10).min(cgroup_bytes.filter(|_| self == Self::Cgroup).unwrap_or(u64::MAX) >> 20)
    }
}

/// The memory of this kind that is available to this process, on the host and within its cgroup.
pub(crate) fn spare_memory_bytes(kind: Spare) -> u64 {
    let inactive_kb = if kind == Spare::FreeOrInactive { meminfo_kb("Inactive(file):") } else { 0 };
    ((meminfo_kb("MemFree:") + inactive_kb) << 10).min(memory::spare_bytes(kind).unwrap_or(u64::MAX))
}

/// Examines the nearest existing directory if `pg_wal` has not been created yet.
fn wal_volume_mb(pgdata: &Path, blocks: fn(&StatVfs) -> u64) -> u64 {
    let volume = pgdata.join("pg_wal").ancestors().find_map(|dir| statvfs(dir).ok());
    volume.map_or(0, |volume| blocks(&volume).saturating_mul(volume.f_frsize) >> 20)
}

fn meminfo_kb(key: &str) -> u64 {
    let text = read_to_string("/proc/meminfo").unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

fn number_in(file: &str) -> u64 {
    read_to_string(file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}
