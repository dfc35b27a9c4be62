//! Shifts the wall clock of one member's guard, agent and PostgreSQL, using libfaketime.
//!
//! The member must be started with `Clock::environment`. Only CLOCK_REALTIME is shifted, because the
//! monotonic clock never jumps on a real host either. Before PostgreSQL 16, libfaketime misses the
//! processes that the postmaster starts from a signal handler, such as the walreceiver.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::error::{PlaygroundError, dir_error};

#[derive(Clone, Debug)]
pub struct Clock {
    file: PathBuf,
}

/// The path of libfaketime; `None` if it is not installed.
#[must_use]
pub fn library() -> Option<PathBuf> {
    let found = fs::read_dir("/usr/lib").ok()?.flatten();
    found.map(|e| e.path().join("faketime/libfaketime.so.1")).find(|p| p.exists())
}

impl Clock {
    /// Creates a clock with offset 0. The offset is stored in `file`.
    pub fn new(file: &Path) -> Result<Clock, PlaygroundError> {
        let clock = Clock { file: file.to_path_buf() };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the offset from the real time.
    pub fn set(&self, seconds: i64) -> Result<(), PlaygroundError> {
        // Every reading of the clock opens the file, also as PostgreSQL's user, and must not find it empty.
        let next = self.file.with_extension("next");
        fs::write(&next, format!("{seconds:+}s\n")).map_err(dir_error(&next))?;
        fs::set_permissions(&next, Permissions::from_mode(0o644)).map_err(dir_error(&next))?;
        fs::rename(&next, &self.file).map_err(dir_error(&self.file))
    }

    /// The environment variables that make a program use this clock; empty without libfaketime. The agent
    /// passes exactly these on to PostgreSQL.
    #[must_use]
    pub fn environment(&self) -> Vec<(String, String)> {
        let Some(library) = library() else { return Vec::new() };
        let all = [
            ("LD_PRELOAD", library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.display().to_string()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_string()),
            ("FAKETIME_NO_CACHE", "1".to_string()),
        ];
        all.map(|(name, value)| (name.to_string(), value)).to_vec()
    }
}
