//! Which programs the next start of a server takes: an upgrade replaces them under one that runs.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use os::sync::Mutex;

use crate::blocking::off_loop;
use crate::programs::Programs;

/// The file as it was when it was last asked: its number, and when it was changed.
type FileStamp = (u64, i64, i64);

/// Asks again only when the file is another one.
#[derive(Debug, Default)]
pub struct InstalledVersion {
    known: Mutex<Option<(FileStamp, u32)>>,
}

impl InstalledVersion {
    /// As in `server_version_num`; 0 while it can't be told, as in the middle of an upgrade.
    pub async fn version(&self, programs: &Programs) -> u32 {
        let postgres = programs.path("postgres");
        let Some(stamp) = stamp(&postgres) else { return 0 };
        let known = *self.known.lock();
        if let Some((_, version)) = known.filter(|(of, _)| *of == stamp) {
            return version;
        }
        let folder = postgres.parent().unwrap_or(Path::new("/")).to_path_buf();
        let asked = off_loop(move || Programs::find(&folder)).await;
        let version = asked.map_or(0, |found| found.version.0);
        *self.known.lock() = Some((stamp, version));
        version
    }
}

fn stamp(file: &Path) -> Option<FileStamp> {
    let about = std::fs::metadata(file).ok()?;
    Some((about.ino(), about.mtime(), about.mtime_nsec()))
}
