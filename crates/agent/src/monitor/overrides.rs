//! Takes back what a superuser sets of ours by ALTER SYSTEM or in `postgresql.conf`: an empty
//! `synchronous_standby_names` would acknowledge what nobody else has.
//!
//! A thread that sleeps in the kernel until PostgreSQL renames a file in the
//! data directory, which is how it writes `postgresql.auto.conf`, or somebody writes either file.
//! It also restores `MEMBER_CONF` when that file is removed.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use postgres::layout::MEMBER_CONF;
use postgres::{Error, LocalServer};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::runtime::Handle;

/// Between two looks for what no watch tells of, such as a directory that is mounted over the old one.
const LOOK: Timespec = Timespec { tv_sec: 10, tv_nsec: 0 };
/// Between two looks where the kernel has no watch to give.
const LOOK_BLIND: Duration = Duration::from_millis(200);

/// Starts the thread; it ends with the agent.
pub fn watch(local: Arc<LocalServer>, runtime: Handle) {
    let watching = move || {
        let files =
            ["postgresql.auto.conf", "postgresql.conf", MEMBER_CONF].map(|name| local.site().dir.conf(name));
        let look = || files.each_ref().map(|file| written_at(file));
        let mut seen = [None; 3];
        loop {
            // The watch comes before the look, so nothing falls between the two.
            let pgdata = local.site().dir.pgdata();
            let watched = FileWatch::begin(&pgdata, &files);
            let written = look();
            if written != seen {
                match runtime.block_on(local.settings.take_back_overrides()) {
                    // Our own writing is looked at once more, and found to be ours.
                    Ok(_) => seen = written,
                    Err(Error::NotReady(why)) => {
                        tracing::debug!(%why, "postponed the reset of overridden settings")
                    }
                    Err(why) => {
                        tracing::warn!(%why, "could not reset overridden settings yet")
                    }
                }
            }
            match watched {
                Some(watched) if seen == written => {
                    // A new watch for each look would cost more than all else that this thread does.
                    while watched.stays_quiet() && look() == seen {}
                }
                Some(_) | None => std::thread::sleep(LOOK_BLIND),
            }
        }
    };
    let spawned = std::thread::Builder::new().name("overrides".into()).spawn(watching);
    spawned.expect("the agent cannot run without the settings monitor thread");
}

/// Two writings may fall into one tick of the file system's clock: inode or length tell them apart.
fn written_at(path: &Path) -> Option<(u64, u64, SystemTime)> {
    let found = std::fs::metadata(path).ok()?;
    Some((found.ino(), found.len(), found.modified().ok()?))
}

/// A watch on the renamed, new and removed files in one directory, and on files that an editor may write in place.
struct FileWatch(rustix::fd::OwnedFd);

impl FileWatch {
    fn begin(dir: &Path, files: &[impl AsRef<Path>]) -> Option<Self> {
        let fd = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
        let renames = WatchFlags::MOVED_TO | WatchFlags::MOVE_SELF | WatchFlags::DELETE_SELF;
        let removals = WatchFlags::DELETE | WatchFlags::MOVED_FROM;
        inotify::add_watch(&fd, dir, renames | WatchFlags::CREATE | removals).ok()?;
        // Where there is none yet, the directory tells when it comes.
        for file in files {
            let _ = inotify::add_watch(&fd, file.as_ref(), WatchFlags::CLOSE_WRITE);
        }
        Some(Self(fd))
    }

    /// Waits until it tells of something, or for `LOOK`; whether it did not.
    fn stays_quiet(&self) -> bool {
        poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&LOOK)) == Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_noticed_when_it_is_made_and_when_it_is_written_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("postgresql.auto.conf");
        for text in ["", "fsync = off"] {
            let (watched, before) = (FileWatch::begin(dir.path(), &[&file]).unwrap(), written_at(&file));
            std::fs::write(&file, text).unwrap();
            assert!(!watched.stays_quiet() && written_at(&file) != before, "{text:?}");
        }
    }
}
