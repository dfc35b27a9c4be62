//! One date for every process of a cluster: agents, the proxy, commands, PostgreSQL and pgBackRest.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use crate::backups::commands::{limited, stdout};
use crate::{cleanup, harness};

pub struct Calendar {
    /// Runs `tanist` with this date.
    pub program: PathBuf,
    offset_file: File,
    days: u64,
}

impl Calendar {
    pub fn new(name: &str) -> Self {
        let dir = test_support::data_dir().join(format!("tanist-e2e-{}-{name}-clock", std::process::id()));
        cleanup::track(&dir);
        os::durable::make_dir(&dir, 0o755, os::RunAs::current()).unwrap();
        let [offset, source, library, program] =
            ["offset", "clock.c", "clock.so", "tanist"].map(|file| dir.join(file));
        let offset_file = File::create(&offset).unwrap();
        offset_file.set_len(8).unwrap();
        fs::write(&source, include_str!("clock.c")).unwrap();
        let mut compile = limited("cc");
        compile.args([
            "-shared",
            "-fPIC",
            "-Wall",
            "-Wextra",
            "-Werror",
            &format!("-DOFFSET_FILE={offset:?}"),
        ]);
        stdout(compile.arg(&source).arg("-o").arg(&library).arg("-ldl"));
        // The agent passes `LD_PRELOAD` on only together with the other two.
        let variables =
            format!("LD_PRELOAD={library:?} NSS_WRAPPER_PASSWD=/etc/passwd NSS_WRAPPER_GROUP=/etc/group");
        fs::write(&program, format!("#!/bin/sh\nexport {variables}\nexec {:?} \"$@\"\n", harness::binary()))
            .unwrap();
        Self { program, offset_file, days: 0 }
    }

    /// Returns how far the date is now ahead, in seconds.
    pub fn advance_days(&mut self, days: u64) -> u64 {
        self.days += days;
        let seconds = self.days * 86_400;
        self.offset_file.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
        seconds
    }
}
