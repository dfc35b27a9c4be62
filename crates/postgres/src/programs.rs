//! Locates PostgreSQL's programs and queries them without starting a server.

pub(crate) mod installed;
pub(crate) mod promotion;
pub(crate) mod selected;

use std::path::{Path, PathBuf};
use std::process::Output;

use os::RunAs;

use crate::blocking::off_loop;
use crate::command;
use crate::error::{Error, Result};
use cluster::postgres_version::{NEWEST_MAJOR, Version, VersionFeatures};

/// PostgreSQL's programs, of one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Programs {
    bin_dir: PathBuf,
    pub version: Version,
    pub differences: &'static VersionFeatures,
}

impl Programs {
    /// Asks `bin_dir/postgres` for its version.
    pub fn find(bin_dir: &Path) -> Result<Self> {
        let fail = |why: String| Error::NoPrograms { bin_dir: bin_dir.to_path_buf(), why };
        for program in ["postgres", "initdb"] {
            if !bin_dir.join(program).is_file() {
                return Err(fail(format!("'{program}' does not exist")));
            }
        }
        let answer = ask(bin_dir, &["--version"]);
        let answer = answer.map_err(|e| fail(e.to_string()))?;
        let printed = String::from_utf8_lossy(&answer.stdout).into_owned();
        let version = Version::parse(&printed)
            .ok_or_else(|| fail(format!("unrecognized version string '{}'", printed.trim())))?;
        let differences =
            VersionFeatures::of(version.major()).ok_or(Error::UnsupportedVersion(version.major()))?;
        Ok(Self { bin_dir: bin_dir.to_path_buf(), version, differences })
    }

    /// Whether PostgreSQL was built with TLS support. The check needs no data directory, because a build
    /// without TLS rejects `--ssl=on` first.
    #[must_use]
    pub fn supports_tls(&self) -> bool {
        let answer = ask(&self.bin_dir, &["-C", "ssl", "--ssl=on"]);
        answer.is_ok_and(|answer| !String::from_utf8_lossy(&answer.stderr).contains("not supported"))
    }

    /// A placeholder for a witness, which runs no PostgreSQL programs.
    #[must_use]
    pub fn none() -> Self {
        let features = VersionFeatures::nearest(NEWEST_MAJOR);
        Self { bin_dir: PathBuf::new(), version: Version(features.major * 10_000), differences: features }
    }

    #[must_use]
    pub fn bin_dir(&self) -> &Path {
        &self.bin_dir
    }

    #[must_use]
    pub fn path(&self, program: &str) -> PathBuf {
        self.bin_dir.join(program)
    }

    /// The path of `pg_rewind`. Fails if it is missing or too old, in which case the member is re-cloned.
    pub fn rewind(&self) -> Result<PathBuf> {
        let (path, row) = (self.path("pg_rewind"), self.differences);
        let why = if !path.is_file() {
            "the program is not installed".to_string()
        } else if !self.version.rewinds_standbys() {
            format!(
                "versions before PostgreSQL {}.{} can miss a standby's latest changes",
                row.major, row.rewind_from_minor
            )
        } else {
            return Ok(path);
        };
        Err(Error::ProgramFailed {
            program: "pg_rewind",
            why: format!("{why}; the member will be re-cloned"),
        })
    }

    /// Validates a parameter with `postgres -C`, and returns its value as `pg_settings` would show it.
    pub async fn normalized_value(&self, name: &str, value: &str, run_as: RunAs) -> Result<String> {
        // `-C` prints a setting and exits. It wants a configuration file; an empty one will do.
        let args = ["-C", name, "-c", &format!("{name}={value}"), "-c", "config_file=/dev/null", "-D", "/"];
        let args: Vec<String> = args.iter().map(ToString::to_string).collect();
        let mut asked = command::command(&self.path("postgres"), &args, run_as, Path::new("/"));
        let output = off_loop(move || {
            asked.output().map_err(|e| Error::ProgramFailed { program: "postgres", why: e.to_string() })
        });
        let output = output.await?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).trim().to_string());
        }
        Err(Error::BadParameter { name: name.to_string(), why: command::output_text(&output) })
    }
}

/// Runs `postgres` without root privileges, because `bin_dir` may have come through the API.
fn ask(bin_dir: &Path, args: &[&str]) -> std::io::Result<Output> {
    const NOBODY: RunAs = RunAs { uid: 65534, gid: 65534 };
    let program = std::path::absolute(bin_dir.join("postgres"))?;
    command::command(&program, &[], RunAs::for_server().unwrap_or(NOBODY), Path::new("/")).args(args).output()
}
