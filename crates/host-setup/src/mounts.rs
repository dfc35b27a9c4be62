//! Tells a volume that is not mounted yet from a lost disk. Both leave an empty directory.
//!
//! A mount point is expected if `/etc/fstab` lists it, or if it held this member's files at the last start. The
//! record of those is kept with the configuration, since `data_dir` may be on the missing volume. A new disk is
//! mounted and empty, so it passes. Files below a recorded mount point may be an outdated copy that the volume
//! normally hides, so they do not. Files below one that only `/etc/fstab` lists show that the line is unused.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Component, Path, PathBuf};

use host_config::HostConfig;
use os::{RunAs, durable};
use postgres::layout::is_vacant;

const FSTAB: &str = "/etc/fstab";
const MOUNTED: &str = "/proc/self/mounts";
/// The kernel's limit on symbolic links in one path.
const LINKS_MAX: u32 = 40;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "TAN0634: the volume of '{dir}' is not mounted on '{mount_point}'. Nothing was started; mount \
     the volume or its replacement. If it is no longer used, remove its line from '{source_file}'"
)]
pub struct NotMounted {
    dir: PathBuf,
    mount_point: PathBuf,
    source_file: PathBuf,
}

/// Checks the volumes of the host whose configuration file is `file`. Writes nothing.
pub fn check(config: &HostConfig, file: &Path) -> Result<(), NotMounted> {
    check_new(&config.data_dir)?;
    let Some(record) = record_file(config, file) else { return Ok(()) };
    let expected: Vec<_> = read(&record).split(['\n', '\r']).map(|line| PathBuf::from(line.trim())).collect();
    require(&config.data_dir, &mount_points(&read(MOUNTED.as_ref())), &expected, &record, |_| true)
}

/// Records the mount points in use, for the next `check`.
pub fn record(config: &HostConfig, file: &Path) {
    let Some(record) = record_file(config, file) else { return };
    let mounted = mount_points(&read(MOUNTED.as_ref()));
    let used: BTreeSet<_> =
        directories(&config.data_dir).filter_map(|dir| innermost(&mounted, &dir)).collect();
    let text = used.iter().map(|point| format!("{}\n", point.display())).collect::<Vec<_>>().concat();
    if text != read(&record) {
        // The configuration of a container is read-only, and its runtime mounts the volumes first.
        let _ = durable::replace(&record, text.as_bytes(), RunAs::current());
    }
}

/// Checks the volumes of a host that has not run yet.
pub(crate) fn check_new(data_dir: &Path) -> Result<(), NotMounted> {
    let [mut listed, mounted] = [FSTAB, MOUNTED].map(|table| mount_points(&read(table.as_ref())));
    // A mounted file system is not touched, because an unrelated one may hang.
    for point in listed.iter_mut().filter(|point| !mounted.contains(point)) {
        *point = resolve(point, &mut { LINKS_MAX });
    }
    require(data_dir, &mounted, &listed, FSTAB.as_ref(), is_vacant)
}

/// Fails if a directory for which `needs_volume` is true lies under an expected mount point that is not
/// mounted. A mount point is exempt if it also holds a directory for which `needs_volume` is false.
fn require(
    data_dir: &Path,
    mounted: &[PathBuf],
    expected: &[PathBuf],
    source: &Path,
    needs_volume: fn(&Path) -> bool,
) -> Result<(), NotMounted> {
    let (needy, others): (Vec<_>, Vec<_>) = directories(data_dir).partition(|dir| needs_volume(dir));
    for dir in needy {
        let Some(point) = innermost(expected, &dir) else { continue };
        let is_mounted = innermost(mounted, &dir).is_some_and(|found| found.starts_with(point));
        if !is_mounted && !others.iter().any(|other| innermost(expected, other) == Some(point)) {
            return Err(NotMounted { dir, mount_point: point.clone(), source_file: source.to_owned() });
        }
    }
    Ok(())
}

fn record_file(config: &HostConfig, file: &Path) -> Option<PathBuf> {
    let beside = Some(file).filter(|file| file.is_file()).or(config.secret_file.as_deref())?;
    Some(std::path::absolute(beside).ok()?.with_file_name(format!("{}.mounts", config.name)))
}

/// The real paths of the state store, the database, the WAL and the tablespaces.
fn directories(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let tablespaces = fs::read_dir(data_dir.join("pgdata/pg_tblspc")).into_iter().flatten().flatten();
    let own = ["store", "pgdata", "pgdata/pg_wal", "wal"].map(|name| data_dir.join(name));
    own.into_iter().chain(tablespaces.map(|link| link.path())).map(|dir| resolve(&dir, &mut { LINKS_MAX }))
}

/// The deepest of `points` that contains `dir`, other than the root.
fn innermost<'a>(points: &'a [PathBuf], dir: &Path) -> Option<&'a PathBuf> {
    points.iter().filter(|point| point.parent().is_some() && dir.starts_with(point)).max()
}

/// Like `canonicalize`, but also for a missing path and a dangling link.
fn resolve(path: &Path, links_left: &mut u32) -> PathBuf {
    let mut real = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            real.pop();
            continue;
        }
        real.push(component);
        if let Some(target) = real.read_link().ok().filter(|_| *links_left > 0) {
            *links_left -= 1;
            real.pop();
            real = resolve(&real.join(target), links_left);
        }
    }
    real
}

/// The second column of a table in the format of fstab(5).
fn mount_points(table: &str) -> Vec<PathBuf> {
    let lines = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points =
        lines.filter_map(|line| line.split_whitespace().nth(1)).filter(|point| point.starts_with('/'));
    points
        .map(|point| point.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\").into())
        .collect()
}

fn read(file: &Path) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fstab_yields_only_mount_points() {
        let table = " # a /old\nUUID=1\t/my\\040data/ xfs nofail 0 2\r\n/swap none swap\n\nbroken";
        assert_eq!(mount_points(table), [Path::new("/my data")]);
    }

    #[test]
    fn fstab_counts_only_for_an_empty_directory() {
        let root = tempfile::tempdir().unwrap();
        let [data, wal] = ["data", "wal"].map(|name| root.path().canonicalize().unwrap().join(name));
        let both = [data.clone(), wal.clone()];
        let missing =
            |mounted| require(&data, mounted, &both, FSTAB.as_ref(), is_vacant).err().map(|e| e.mount_point);
        assert_eq!([missing(&[]), missing(&both[..1])], [Some(data.clone()), None]);
        fs::create_dir_all(data.join("pgdata/base")).unwrap();
        assert_eq!(missing(&[]), None, "the files were moved to the root file system");
        std::os::unix::fs::symlink("../../wal/shop", data.join("pgdata/pg_wal")).unwrap();
        assert_eq!([missing(&both[..1]), missing(&both)], [Some(wal), None]);
    }
}
