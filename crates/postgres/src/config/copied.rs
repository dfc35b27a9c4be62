//! Reads a cluster's settings back from a copy of a member's data directory, for a new cluster.
//!
//! Backups outlive releases, so the headers and section titles of the generated files are a stored format.
//!
//! Never writes a file, and needs no running server.

use std::collections::BTreeMap;
use std::path::Path;

use cluster::policy::Sizing;
use os::durable;

use crate::config::hba::{self, AuthFileKind};
use crate::config::{CLUSTER_SECTION, MEMORY_COMMENT, WAL_VOLUME_COMMENT, parameters};
use crate::error::{Error, Result};
use crate::layout::MAIN_CONF;

/// The settings of the cluster that a data directory was copied from. It has no `Debug`, because
/// parameters and rules may hold passwords.
#[derive(Default)]
pub struct CopiedSettings {
    /// The cluster-wide parameters, without those for WAL archiving.
    pub parameters: BTreeMap<String, String>,
    /// The cluster's lines of `pg_hba.conf`.
    pub hba: Vec<String>,
    /// The cluster's lines of `pg_ident.conf`.
    pub ident: Vec<String>,
    pub sizing: Sizing,
    /// The value that `tanist.conf` gives to each name, except those that `sizing` determines.
    written: BTreeMap<String, String>,
}

impl CopiedSettings {
    /// Reads the generated files in `pgdata`; `None` if it has no `tanist.conf`.
    pub fn read(pgdata: &Path) -> Result<Option<Self>> {
        let Some(main) = durable::read_if_exists(&pgdata.join(MAIN_CONF))? else { return Ok(None) };
        let lines = |file: AuthFileKind| -> Result<Vec<String>> {
            let path = pgdata.join(file.name());
            // A missing file is an error: without the rules, the catch-all would admit every client.
            let bytes =
                text_file::read_bytes(&path, text_file::BYTES_MAX).map_err(Error::file("read", &path))?;
            let text = hba::with_secrets(&path, &String::from_utf8_lossy(&bytes));
            let mut lines: Vec<String> =
                text.lines().filter(|l| !l.trim().is_empty()).map(String::from).collect();
            hba::remove_built_in(file, &mut lines, String::as_str);
            Ok(lines)
        };
        let mut found =
            Self { hba: lines(AuthFileKind::Hba)?, ident: lines(AuthFileKind::Ident)?, ..Self::default() };
        let mut is_cluster_wide = false;
        for line in String::from_utf8_lossy(&main).lines() {
            if let Some(title) = line.strip_prefix("# ") {
                is_cluster_wide = title == CLUSTER_SECTION;
            } else if let Some((name, value)) = parse_setting(line) {
                if is_cluster_wide && !parameters::is_owned(&name) && !parameters::is_member_only(&name) {
                    found.parameters.insert(name.clone(), value.clone());
                }
                found.written.insert(name, value);
            }
        }
        let number = |name: &str| found.written.get(name).and_then(|mb| mb.parse().ok()).unwrap_or(0);
        found.sizing =
            Sizing { memory_mb: number(MEMORY_COMMENT), wal_volume_mb: number(WAL_VOLUME_COMMENT) };
        // An adopted copy is not sized, so it must carry these values as parameters.
        for (name, _) in found.sizing.megabytes() {
            found.written.remove(name);
        }
        Ok(Some(found))
    }

    /// The value that the new cluster inherits for a parameter. `running` is its current value on the copied
    /// server. `None` if Tanist alone set the parameter.
    #[must_use]
    pub fn carried<'a>(&'a self, name: &str, running: &'a String) -> Option<&'a String> {
        if self.written.get(name) == Some(running) { self.parameters.get(name) } else { Some(running) }
    }
}

/// The inverse of `setting_line`, with the name in lower case.
fn parse_setting(line: &str) -> Option<(String, String)> {
    let (name, value) = line.strip_suffix('\'')?.split_once(" = '")?;
    Some((name.to_ascii_lowercase(), value.replace("''", "'").replace("\\\\", "\\")))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use cluster::policy::CATCH_ALL_OFF;
    use os::RunAs;

    use super::*;
    use crate::config::host::HostCapabilities;
    use crate::config::tests::config;
    use crate::layout::NodeDir;
    use cluster::postgres_version::TABLE;

    #[test]
    fn copied_data_directory_yields_cluster_settings_but_not_managed_ones() {
        let (copy, dir) = (tempfile::tempdir().unwrap(), NodeDir::new("/n1").unwrap());
        assert!(CopiedSettings::read(copy.path()).unwrap().is_none());
        let kept = [("application_name", r"it''s \\ = 'x'"), ("wal_receiver_timeout", "7min")];
        let kept = BTreeMap::from(kept.map(|(name, value)| (name.to_string(), value.to_string())));
        let mut config = config();
        config.parameters.clone_from(&kept);
        config.parameters.insert("archive_command".into(), "push %p".into());
        config.ident = vec!["staff ann app".into()];
        config.sizing = Sizing { memory_mb: 256, wal_volume_mb: 1 << 40 };
        config.own_parameters.insert("jit".into(), "off".into());
        for row in &TABLE {
            for (listen, last) in [("::1", "# note"), ("*", "local a b peer"), ("*", CATCH_ALL_OFF)] {
                config.listen = vec![listen.into()];
                config.hba = vec!["host all eve all reject".into(), last.into()];
                let main = config.render(&dir, row, HostCapabilities::default(), true);
                fs::write(copy.path().join(MAIN_CONF), main).unwrap();
                for (file, text) in config.access(row, RunAs::current()) {
                    fs::write(copy.path().join(file.name()), text).unwrap();
                }
                let found = CopiedSettings::read(copy.path()).unwrap().unwrap();
                assert_eq!(
                    (&found.parameters, &found.hba, &found.ident),
                    (&kept, &config.hba, &config.ident)
                );
                let carried = |name: &str, value: &str| found.carried(name, &value.to_string()).cloned();
                assert_eq!(carried("wal_receiver_timeout", "5s").as_deref(), Some("7min"));
                assert_eq!(carried("max_connections", "200"), None);
                assert_eq!(found.sizing, config.sizing);
                assert_eq!(carried("shared_buffers", "64MB").as_deref(), Some("64MB"));
                assert_eq!(carried("max_connections", "300").as_deref(), Some("300"));
            }
        }
        fs::remove_file(copy.path().join("pg_hba.conf")).unwrap();
        assert!(CopiedSettings::read(copy.path()).is_err());
    }
}
