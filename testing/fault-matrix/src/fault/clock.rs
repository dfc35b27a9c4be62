//! Shifts the clock of every process of a member.
//!
//! libfaketime suspends itself during `select()`. Before PostgreSQL 16, the postmaster starts the walreceiver
//! from a signal handler inside that call, so the walreceiver would keep the real time. A library that is
//! loaded first takes the call away from libfaketime.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use playground::clock::Clock;
use playground::{PlaygroundError, dir_error};

pub struct HostClock {
    clock: Clock,
    library: PathBuf,
}

impl HostClock {
    /// Creates a clock with offset 0, and its files beside `file`.
    pub fn new(file: &Path) -> Result<Self, PlaygroundError> {
        let (source, library) = (file.with_extension("c"), file.with_extension("so"));
        fs::write(&source, include_str!("select.c")).map_err(dir_error(&source))?;
        let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
        if !compiled.map_err(dir_error(&source))?.success() {
            return Err(dir_error(&source)(io::Error::other("cc could not compile it")));
        }
        Ok(Self { clock: Clock::new(file)?, library })
    }

    /// Sets the offset from the real time.
    pub fn set(&self, seconds: i64) -> Result<(), PlaygroundError> {
        self.clock.set(seconds)
    }

    /// The environment variables with which the member must be started.
    #[must_use]
    pub fn environment(&self) -> Vec<(String, String)> {
        let mut environment = self.clock.environment();
        for (name, value) in &mut environment {
            if name == "LD_PRELOAD" {
                *value = format!("{}:{value}", self.library.display());
            }
        }
        environment
    }
}
