//! Reads the memory limits and usage of this process's cgroup (v1 or v2), including those of its ancestors.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};

use crate::cgroup::{locate, locate_v1};

/// The lowest limit on ordinary memory. Without a limit, cgroup v1 reports a huge number instead of `None`.
#[must_use]
pub fn limit_bytes() -> Option<u64> {
    limit_in(&own_group("memory")?)
}

/// Which memory counts as spare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spare {
    Free,
    /// Includes the cached files that the kernel would evict first.
    FreeOrInactive,
}

/// The least spare memory that the cgroup or any of its ancestors has below its limit.
#[must_use]
pub fn spare_bytes(kind: Spare) -> Option<u64> {
    spare_in(&own_group("memory")?, kind)
}

/// The lowest limit on huge pages of this size, which do not count toward `limit_bytes`.
#[must_use]
pub fn huge_page_limit_bytes(page_kb: u64) -> Option<u64> {
    let (shift, unit) =
        [(20, "GB"), (10, "MB"), (0, "KB")].into_iter().find(|(shift, _)| page_kb >> shift > 0)?;
    let file = |suffix: &str| format!("hugetlb.{}{unit}.{suffix}", page_kb >> shift);
    lowest(&own_group("hugetlb")?, &[&file("max"), &file("limit_in_bytes")])
}

fn own_group(controller: &str) -> Option<PathBuf> {
    let (own, mounts) =
        (read_to_string("/proc/self/cgroup").ok()?, read_to_string("/proc/self/mountinfo").ok()?);
    locate_v1(controller, &own, &mounts).or_else(|| locate(&own, &mounts))
}

fn limit_in(group: &Path) -> Option<u64> {
    // In cgroup v1, this also covers the ancestors that a container cannot see.
    let inherited = statistic(group, "hierarchical_memory_limit ");
    lowest(group, &["memory.max", "memory.high", "memory.limit_in_bytes"]).into_iter().chain(inherited).min()
}

fn spare_in(group: &Path, kind: Spare) -> Option<u64> {
    let spare = |dir: &Path| {
        let used = number_in(&dir.join("memory.current"))
            .or_else(|| number_in(&dir.join("memory.usage_in_bytes")))?;
        let inactive = statistic(dir, "total_inactive_file ").or_else(|| statistic(dir, "inactive_file "));
        let inactive = inactive.filter(|_| kind == Spare::FreeOrInactive).unwrap_or(0);
        Some(limit_in(dir)?.saturating_sub(used.saturating_sub(inactive)))
    };
    with_ancestors(group).filter_map(spare).min()
}

fn statistic(group: &Path, prefix: &str) -> Option<u64> {
    let stat = read_to_string(group.join("memory.stat")).ok()?;
    stat.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok())
}

fn lowest(group: &Path, files: &[&str]) -> Option<u64> {
    with_ancestors(group).flat_map(|dir| files.iter().filter_map(|file| number_in(&dir.join(file)))).min()
}

fn with_ancestors(group: &Path) -> impl Iterator<Item = &Path> {
    group.ancestors().take_while(|dir| dir.join("cgroup.procs").exists())
}

fn number_in(file: &Path) -> Option<u64> {
    read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_of_the_cgroup_and_its_ancestors_applies() {
        for (files, expected) in [
            ("own/memory.max=max,memory.max=max", None),
            ("own/memory.max=max,memory.max=7", Some(7)),
            ("own/memory.max=9,own/memory.high=5,memory.max=7", Some(5)),
            ("own/memory.limit_in_bytes=9223372036854771712,memory.limit_in_bytes=7", Some(7)),
            ("own/memory.limit_in_bytes=9,own/memory.stat=rss 1\nhierarchical_memory_limit 3", Some(3)),
        ] {
            assert_eq!(read_with(files, limit_in), expected, "{files}");
        }
    }

    #[test]
    fn spare_memory_is_that_of_the_fullest_cgroup() {
        for (files, expected) in [
            ("own/memory.max=max,own/memory.current=5", [None, None]),
            ("memory.max=20,own/memory.current=15,own/memory.stat=inactive_file 3", [Some(5), Some(8)]),
            ("memory.max=64,memory.current=60,own/memory.current=10", [Some(4), Some(4)]),
            ("own/memory.high=10,own/memory.current=15", [Some(0), Some(0)]),
            (
                "own/memory.limit_in_bytes=20,own/memory.usage_in_bytes=20,\
                 own/memory.stat=inactive_file 1\ntotal_inactive_file 4",
                [Some(0), Some(4)],
            ),
        ] {
            let spare = |kind| read_with(files, |group| spare_in(group, kind));
            assert_eq!([Spare::Free, Spare::FreeOrInactive].map(spare), expected, "{files}");
        }
    }

    fn read_with(files: &str, read: impl Fn(&Path) -> Option<u64>) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("own")).unwrap();
        for file in files.split(',').chain(["cgroup.procs=", "own/cgroup.procs="]) {
            let (name, text) = file.split_once('=').unwrap();
            std::fs::write(root.path().join(name), format!("{text}\n")).unwrap();
        }
        read(&root.path().join("own"))
    }
}
