//! A disk that answers slowly, for the server alone: so many writes a second and
//! no more, by the kernel's own limit on its cgroup.
//!
//! | cgroups | where the limit is set |
//! |---|---|
//! | v1 | a group of ours in `blkio`, which the server's processes are in while it lasts |
//! | v2 | the server's own cgroup, where the host has given it the `io` controller |
//!
//! Never limits a cgroup that somebody else made, nor a disk that is not the server's.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::stat::{major, minor};

use crate::cgroup::{locate, locate_v1};

/// Writes that the disk still does in a second: a commit takes two or three.
const WRITES_A_SECOND: u32 = 25;
/// The limit of v1, and that of v2.
const LIMITS: (&str, &str) = ("blkio.throttle.write_iops_device", "io.max");

/// A disk that is slow until `end`.
#[derive(Debug)]
pub struct DiskThrottle {
    target: ThrottleTarget,
    device: String,
}

#[derive(Debug, PartialEq, Eq)]
enum ThrottleTarget {
    /// The server's own cgroup.
    Own(PathBuf),
    /// A group of ours, and whence its processes came.
    Beside { group: PathBuf, home: PathBuf },
}

/// Makes the disk below `pgdata` slow for the server's processes.
///
/// # Errors
/// Why it can't be done here.
pub fn slow(pgdata: &Path, postmaster: i32, pids: &[i32]) -> Result<DiskThrottle, String> {
    let throttle = DiskThrottle { device: device(pgdata)?, target: target(postmaster)? };
    let wrong = |path: &Path, e: std::io::Error| format!("{}: {e}", path.display());
    match &throttle.target {
        ThrottleTarget::Own(group) => {
            let path = group.join(LIMITS.1);
            let limit = format!("{} wiops={WRITES_A_SECOND}", throttle.device);
            fs::write(&path, limit).map_err(|e| wrong(&path, e))?;
        }
        ThrottleTarget::Beside { group, .. } => {
            fs::create_dir_all(group).map_err(|e| wrong(group, e))?;
            let path = group.join(LIMITS.0);
            let limited = fs::write(&path, format!("{} {WRITES_A_SECOND}", throttle.device));
            if let Err(why) = limited {
                let _ = fs::remove_dir(group);
                return Err(wrong(&path, why));
            }
            move_to(group, pids);
        }
    }
    Ok(throttle)
}

impl DiskThrottle {
    /// The disk is as it was.
    pub fn end(&mut self) {
        match &self.target {
            ThrottleTarget::Own(group) => {
                let _ = fs::write(group.join(LIMITS.1), format!("{} wiops=max", self.device));
            }
            ThrottleTarget::Beside { group, home } => {
                let _ = fs::write(group.join(LIMITS.0), format!("{} 0", self.device));
                let inside = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
                move_to(home, &inside.lines().filter_map(|l| l.parse().ok()).collect::<Vec<i32>>());
                // One that was forked meanwhile keeps an unlimited group alive, which harms nobody.
                let _ = fs::remove_dir(group);
            }
        }
    }
}

/// Lifts what a guard that was killed has left on the server's own cgroup, which outlives it.
/// A limit that is not ours stays.
pub(crate) fn lift_left(group: &Path) {
    let path = group.join(LIMITS.1);
    let ours = format!("wiops={WRITES_A_SECOND}");
    let limits = fs::read_to_string(&path).unwrap_or_default();
    for limit in limits.lines().filter(|l| l.split(' ').any(|word| word == ours)) {
        let device = limit.split(' ').next().unwrap_or_default();
        let _ = fs::write(&path, format!("{device} wiops=max"));
    }
}

/// Whoever has ended since is not there to be moved.
fn move_to(group: &Path, pids: &[i32]) {
    for pid in pids {
        let _ = fs::write(group.join("cgroup.procs"), pid.to_string());
    }
}

/// Why the disk can't be made slow here, if it can't. Changes nothing.
#[must_use]
pub fn why_not(pgdata: &Path) -> Option<String> {
    let pid = fs::read_to_string(pgdata.join("postmaster.pid")).unwrap_or_default();
    let Some(pid) = pid.lines().next().and_then(|l| l.trim().parse().ok()) else {
        return Some("no postmaster is running".to_string());
    };
    device(pgdata).and_then(|_| target(pid)).err()
}

/// The whole disk, as `major:minor`: limits are not given to partitions.
fn device(pgdata: &Path) -> Result<String, String> {
    let dev = fs::metadata(pgdata.join("pg_wal")).map_err(|e| format!("pg_wal: {e}"))?.dev();
    let at = format!("/sys/dev/block/{}:{}", major(dev), minor(dev));
    let mut at = fs::canonicalize(at).map_err(|_| "pg_wal is not on a block device".to_string())?;
    if at.join("partition").exists() {
        at.pop();
    }
    let told = fs::read_to_string(at.join("dev")).map_err(|e| format!("{}: {e}", at.display()))?;
    Ok(told.trim().to_string())
}

fn target(postmaster: i32) -> Result<ThrottleTarget, String> {
    let read = |path: &str| fs::read_to_string(path).map_err(|e| format!("{path}: {e}"));
    let mounts = read("/proc/self/mountinfo")?;
    let server = read(&format!("/proc/{postmaster}/cgroup"))?;
    let own = locate(&server, &mounts).filter(|dir| {
        // One that is a service's has a dot in its name, and the guard may be in it too.
        let ours = |name: &str| name.starts_with("tanist-") && !name.contains('.');
        dir.file_name().is_some_and(|n| ours(&n.to_string_lossy())) && dir.join(LIMITS.1).exists()
    });
    if let Some(own) = own {
        return Ok(ThrottleTarget::Own(own));
    }
    let home = locate_v1("blkio", &read("/proc/self/cgroup")?, &mounts);
    let none = "the 'io' controller is not enabled for the server's cgroup";
    let home = home.filter(|home| writable(&home.join("cgroup.procs"))).ok_or(none)?;
    Ok(ThrottleTarget::Beside { group: home.join(format!("tanist-drill-{postmaster}")), home })
}

fn writable(path: &Path) -> bool {
    fs::OpenOptions::new().write(true).open(path).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_of_a_guard_that_was_killed_is_lifted_and_no_other() {
        let check = |found: &str, left: &str| {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(LIMITS.1), found).unwrap();
            lift_left(dir.path());
            assert_eq!(fs::read_to_string(dir.path().join(LIMITS.1)).unwrap(), left);
        };
        check("8:0 rbps=max wbps=max riops=max wiops=25\n", "8:0 wiops=max");
        let others = "8:0 rbps=max wbps=max riops=max wiops=250\n";
        check(others, others);
        lift_left(Path::new("/nowhere"));
    }
}
