//! Chooses among the PostgreSQL installations of a host.
//!
//! A major upgrade does not edit `postgres.bin_dir`, so that setting may name an older version than the data
//! directory needs, or one that is no longer installed.

use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};

use os::sync::Mutex;
use os::{RunAs, durable};

use crate::blocking::off_loop;
use crate::error::{Error, Result};
use crate::layout::major_of;
use crate::programs::Programs;
use cluster::postgres_version::TABLE;

/// The file in the node's directory that names the programs selected last.
const RECORD: &str = "bin_dir";

/// The programs that a member uses now.
pub struct SelectedPrograms {
    search: Search,
    /// Leaked, so that callers can keep a reference. It changes only with the major version.
    current: Mutex<&'static Programs>,
}

#[derive(Clone)]
struct Search {
    configured: PathBuf,
    record: PathBuf,
}

impl Programs {
    /// The programs for the data directory of the member in `dir`, whose `postgres.bin_dir` is `configured`. If
    /// they are not installed, returns others with which the agent can run and re-clone the member.
    pub fn for_member(dir: &Path, configured: &Path) -> Result<Self> {
        let (search, major) = (Search::new(dir, configured), major_of(&dir.join("pgdata")));
        let fallback = Self::find(configured).or_else(|why| {
            // A mistyped setting stays an error, unless it looks like an uninstalled version.
            let newer = TABLE.iter().rev().filter(|row| Some(row.major) >= major);
            let mut others =
                search.recorded().into_iter().chain(newer.flat_map(|row| beside(configured, row.major)));
            others.find_map(|bin_dir| Self::find(&bin_dir).ok()).ok_or(why)
        })?;
        let needed = major.filter(|major| *major != fallback.version.major());
        Ok(needed.and_then(|major| search.locate(major, None).ok()).unwrap_or(fallback))
    }

    /// The major versions that the member in `dir` can find without further configuration.
    #[must_use]
    pub fn installed_majors(dir: &Path, configured: &Path) -> Vec<u32> {
        let search = Search::new(dir, configured);
        let mut all: Vec<PathBuf> = TABLE.iter().flat_map(|row| search.candidates(row.major)).collect();
        all.sort();
        all.dedup();
        all.iter().filter_map(|bin_dir| Some(Self::find(bin_dir).ok()?.version.major())).collect()
    }
}

impl SelectedPrograms {
    #[must_use]
    pub fn new(current: Programs, dir: &Path, configured: &Path) -> Self {
        Self { search: Search::new(dir, configured), current: Mutex::new(Box::leak(Box::new(current))) }
    }

    /// Finds the programs of version `major`, in `pg_bin` if that is given.
    pub async fn locate(&self, major: u32, pg_bin: Option<&str>) -> Result<Programs> {
        let (search, pg_bin) = (self.search.clone(), pg_bin.map(PathBuf::from));
        off_loop(move || search.locate(major, pg_bin)).await
    }

    /// Switches to version `major`, and records where the next agent finds it.
    pub async fn select(&self, major: u32, pg_bin: Option<&str>, owner: RunAs) -> Result<()> {
        if self.version.major() != major {
            // A host that was added or reinstalled after the upgrade need not have `pg_bin`.
            let programs = match self.locate(major, pg_bin).await {
                Err(_) if pg_bin.is_some() => self.locate(major, None).await,
                found => found,
            }?;
            let text = programs.bin_dir().display().to_string();
            durable::replace_if_changed(&self.search.record, text.as_bytes(), owner)?;
            tracing::info!("using PostgreSQL {major} in {text}");
            *self.current.lock() = Box::leak(Box::new(programs));
        }
        Ok(())
    }
}

impl Deref for SelectedPrograms {
    type Target = Programs;

    fn deref(&self) -> &Programs {
        *self.current.lock()
    }
}

impl Search {
    fn new(dir: &Path, configured: &Path) -> Self {
        Self { configured: configured.to_owned(), record: dir.join(RECORD) }
    }

    fn recorded(&self) -> Option<PathBuf> {
        fs::read_to_string(&self.record).ok().map(PathBuf::from).filter(|path| path.is_absolute())
    }

    fn candidates(&self, major: u32) -> Vec<PathBuf> {
        let mut all = vec![self.configured.clone()];
        all.extend(self.recorded());
        all.extend(beside(&self.configured, major));
        let packaged = ["lib/postgresql/", "pgsql-", "lib/postgresql"];
        all.extend(packaged.map(|prefix| PathBuf::from(format!("/usr/{prefix}{major}/bin"))));
        all.extend(["/usr/bin", "/usr/local/pgsql/bin"].map(PathBuf::from));
        all
    }

    fn locate(&self, major: u32, pg_bin: Option<PathBuf>) -> Result<Programs> {
        let mut place = "the usual directories".to_string();
        for bin_dir in pg_bin.clone().map_or_else(|| self.candidates(major), |given| vec![given]) {
            let problem = match Programs::find(&bin_dir) {
                Ok(found) if found.version.major() == major => return Ok(found),
                Ok(found) => format!("it has version {}", found.version.major()),
                Err(Error::NoPrograms { why, .. }) => why,
                Err(why) => why.to_string(),
            };
            if pg_bin.is_some() {
                place = format!("{} ({problem})", bin_dir.display());
            }
        }
        let why = format!(
            "could not find PostgreSQL {major} in {place}. Install it, or name its \
             directory with 'tanist upgrade --pg-bin' or, after an upgrade, in [postgres] bin_dir"
        );
        Err(Error::Cutover { code: "TAN1100", why })
    }
}

/// The directories that differ from `bin_dir` only in the version number of its parent, as `/opt/pg-18.1/bin`
/// does from `/opt/pg-15.4/bin`.
fn beside(bin_dir: &Path, major: u32) -> Vec<PathBuf> {
    let split = |path: &Path| {
        let name = path.file_name()?.to_str()?;
        let prefix = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        let numbers = name.strip_prefix(prefix)?.split('.').map(|number| number.parse().ok());
        Some((prefix.to_string(), numbers.collect::<Option<Vec<u32>>>()?))
    };
    let list = || {
        let (own, name) = (bin_dir.parent()?, bin_dir.file_name()?);
        let (prefix, _) = split(own)?;
        let mut all: Vec<PathBuf> =
            fs::read_dir(own.parent()?).ok()?.flatten().map(|entry| entry.path()).collect();
        all.retain(|path| split(path).is_some_and(|(other, version)| other == prefix && version[0] == major));
        all.sort_by_key(|path| split(path));
        Some(all.iter().rev().map(|path| path.join(name)).collect())
    };
    list().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_beside_an_uninstalled_one_are_found_newest_first() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["pg-18.9", "pg-18.10", "pg-180", "pg-17", "other-18", "pg-"] {
            fs::create_dir(dir.path().join(name)).unwrap();
        }
        let expected = ["pg-18.10/bin", "pg-18.9/bin"].map(|path| dir.path().join(path));
        assert_eq!(beside(&dir.path().join("pg-15.4/bin"), 18), expected);
        assert!(beside(&dir.path().join("pg-/bin"), 18).is_empty());
    }
}
