//! Finds the PostgreSQL installations of this host.

use std::path::{Path, PathBuf};

use cluster::postgres_version::NEWEST_MAJOR;

/// A note for the operator if [`find_postgres`] passes over a version that is too new.
#[must_use]
pub fn note_on_newer_postgres() -> Option<String> {
    note_below(Path::new("/"))
}

/// The directory with the programs of the newest supported PostgreSQL that is installed in a usual place.
#[must_use]
pub fn find_postgres() -> Option<PathBuf> {
    find_postgres_below(Path::new("/"), None)
}

/// As [`find_postgres`], but chooses version `major` if it is installed.
#[must_use]
pub fn find_postgres_preferring(major: u32) -> Option<PathBuf> {
    find_postgres_below(Path::new("/"), Some(major))
}

/// Prefers the major version of the database in `pgdata`, so that installing a newer one changes nothing.
pub(crate) fn find_postgres_for(pgdata: &Path) -> Option<PathBuf> {
    let major =
        std::fs::read_to_string(pgdata.join("PG_VERSION")).ok().and_then(|text| text.trim().parse().ok());
    find_postgres_below(Path::new("/"), major)
}

fn note_below(root: &Path) -> Option<String> {
    let (major, newest) = versioned_below(root).max()?;
    let chosen = find_postgres_below(root, None)?;
    if major <= NEWEST_MAJOR || chosen == newest {
        return None;
    }
    Some(format!(
        "this release does not support PostgreSQL {major}, so --pg-bin defaults to {}",
        chosen.display()
    ))
}

/// An unsupported major version is chosen only for its own data, or if no other is installed.
fn find_postgres_below(root: &Path, preferred: Option<u32>) -> Option<PathBuf> {
    let best = versioned_below(root)
        .max_by_key(|(major, _)| (Some(*major) == preferred, *major <= NEWEST_MAJOR, *major));
    let unversioned = ["usr/bin", "usr/local/pgsql/bin"].map(|bin| root.join(bin));
    best.map(|(_, bin)| bin).or_else(|| unversioned.into_iter().find(|bin| has_server(bin)))
}

fn has_server(bin: &Path) -> bool {
    bin.join("initdb").exists()
}

fn versioned_below(root: &Path) -> impl Iterator<Item = (u32, PathBuf)> {
    // The directory prefixes before the major version on SUSE, with the PGDG RPMs, and on Debian.
    let versioned = [("usr/lib", "postgresql"), ("usr", "pgsql-"), ("usr/lib/postgresql", "")];
    let installed = versioned.into_iter().flat_map(|(parent, prefix)| {
        std::fs::read_dir(root.join(parent)).into_iter().flatten().flatten().filter_map(move |entry| {
            let major = entry.file_name().to_str()?.strip_prefix(prefix)?.parse::<u32>().ok()?;
            Some((major, entry.path().join("bin")))
        })
    });
    installed.filter(|(_, bin)| has_server(bin))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postgresql_is_found_where_distributions_install_it() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(find_postgres_below(root.path(), None), None);
        // Each installation takes precedence over those listed before it.
        for bin in [
            "usr/bin",
            "usr/pgsql-14/bin",
            "usr/lib/postgresql/15/bin",
            "usr/lib/postgresql16/bin",
            "usr/pgsql-17/bin",
        ] {
            let bin = root.path().join(bin);
            std::fs::create_dir_all(&bin).unwrap();
            std::fs::write(bin.join("initdb"), "").unwrap();
            assert_eq!(find_postgres_below(root.path(), None), Some(bin));
        }
        assert_eq!(find_postgres_below(root.path(), Some(14)), Some(root.path().join("usr/pgsql-14/bin")));

        assert_eq!(note_below(root.path()), None);
        std::fs::rename(root.path().join("usr/pgsql-14"), root.path().join("usr/pgsql-99")).unwrap();
        let note = note_below(root.path()).unwrap();
        assert!(note.contains("PostgreSQL 99") && note.ends_with("usr/pgsql-17/bin"), "{note}");
        assert_eq!(find_postgres_below(root.path(), Some(99)), Some(root.path().join("usr/pgsql-99/bin")));
    }
}
