//! Checks that a repository is usable and does not belong to another cluster.

use std::path::Path;

use cluster::backup::Repository;
use wal::control_file::ControlFile;
use wal::segment::Segment;

use crate::config::{normalized, pgdata_option};
use crate::error::{Error, Result};
use crate::pgbackrest::Pgbackrest;
use crate::process::{self, REQUEST_LIMIT, TRANSFER_LIMIT};

/// The prefix of temporary files and stanzas.
const PROBE: &str = "_tanist-probe-";
/// A directory with less free space counts as full.
const FREE_MB_MIN: u64 = 64;
const NO_STANZA: &str = "no backups were found there. Use the value of backup.repository, which is the \
                         directory or prefix that contains 'archive' and 'backup'";

impl Pgbackrest {
    /// Checks the program, and that the repository is reachable, writable, not full and not another cluster's.
    /// For an object store, `pgdata` must have a control file.
    pub async fn check(&self, repository: &Repository, pgdata: &Path) -> Result<()> {
        self.check_version().await?;
        self.check_major(pgdata).await?;
        self.check_owner().await?;
        if !self.stanza.is_empty() {
            // This fails if the key is wrong.
            self.info(&[]).await?;
        }
        let Repository::Directory(path) = repository else { return self.check_bucket(pgdata).await };
        if Path::new(path).starts_with(pgdata) {
            return Err(Error::Repository("it is inside the data directory".into()));
        }
        let token = process::unique("");
        let sizes = self.in_directory(repository, &token, "stat -f -c '%b %a %S' .").await?;
        let sizes: Vec<u64> = sizes.split_whitespace().filter_map(|number| number.parse().ok()).collect();
        // Some FUSE file systems report no blocks at all.
        if let [1..=u64::MAX, available, block_bytes] = sizes[..] {
            let free_mb = available.saturating_mul(block_bytes) >> 20;
            if free_mb < FREE_MB_MIN {
                return Err(Error::NoRoom(path.into(), free_mb, FREE_MB_MIN));
            }
        }
        let written = self.write_probe(repository, &token).await;
        written.and(self.remove_probe(repository, &token).await)
    }

    /// Writes a file for [`Self::check_probe`] on the other members. Does nothing for an object store.
    pub async fn write_probe(&self, repository: &Repository, token: &str) -> Result<()> {
        const WRITE: &str =
            r#"why=$({ echo probe >"$2"; } 2>&1) || fail "cannot write to directory $1: ${why##*: }""#;
        self.in_directory(repository, token, WRITE).await.map(drop)
    }

    /// Checks that this host sees the file of [`Self::write_probe`].
    pub async fn check_probe(&self, repository: &Repository, token: &str) -> Result<()> {
        let missing = self.in_directory(repository, token, r#"[ -e "$2" ] || echo missing"#).await?;
        if missing.is_empty() { Ok(()) } else { Err(Error::NotShared(repository.to_string().into())) }
    }

    /// Removes the file of [`Self::write_probe`].
    pub async fn remove_probe(&self, repository: &Repository, token: &str) -> Result<()> {
        self.in_directory(repository, token, r#"rm -f "$2""#).await.map(drop)
    }

    pub async fn stanzas(&self) -> Result<Vec<String>> {
        let names = self.request(&["repo-ls", "backup"], REQUEST_LIMIT).await?;
        let is_stanza = |name: &&str| !(name.is_empty() || name.starts_with(PROBE) || name.starts_with('.'));
        Ok(names.lines().filter(is_stanza).map(String::from).collect())
    }

    /// Selects the stanza `wanted`, or else the only one, for reading and restoring.
    pub async fn choose_stanza(&mut self, wanted: Option<&str>) -> Result<()> {
        self.check_version().await?;
        let found = self.stanzas().await?;
        self.stanza = match (wanted, found.as_slice()) {
            (_, []) => return Err(Error::Stanza(NO_STANZA.into())),
            (None, [only]) => only.clone(),
            (Some(name), _) if found.iter().any(|stanza| stanza == name) => name.into(),
            _ => return Err(Error::Stanza(format!("use --stanza with one of: {}", found.join(", ")))),
        };
        Ok(())
    }

    /// Checks that the stanza, if it exists, is that of the database `system_id`.
    pub async fn check_database(&self, system_id: u64) -> Result<()> {
        let other = self
            .info(&[])
            .await?
            .database(None)
            .map(|database| database.system_id)
            .filter(|id| *id != system_id);
        other.map_or(Ok(()), |id| Err(Error::OtherCluster(format!("system identifier {id}"))))
    }

    /// Fails if the repository has other stanzas but not ours. An existing stanza may share a repository, but
    /// a new one may not.
    pub(crate) async fn check_owner(&self) -> Result<()> {
        let stanzas = self.stanzas().await?;
        let other = stanzas.first().filter(|_| !stanzas.contains(&self.stanza));
        other.map_or(Ok(()), |stanza| Err(Error::OtherCluster(format!("stanza {stanza}"))))
    }

    /// Proves that pgBackRest can archive the WAL of the stopped database in `pgdata`, with a repository in the
    /// directory `scratch`. A release that precedes a version of PostgreSQL may accept its control file, but not its WAL.
    pub async fn try_archiving(&self, pgdata: &Path, scratch: &Path) -> Result<()> {
        self.check_version().await?;
        let control = ControlFile::read(pgdata).map_err(postgres::Error::from)?;
        let number = control.checkpoint.0 / u64::from(control.segment_bytes);
        let name = Segment { timeline: control.timeline, number }.file_name(control.segment_bytes);
        let segment = normalized(&pgdata.join("pg_wal").join(name));
        for args in
            [&["stanza-create", "--no-online"][..], &["archive-push", "--compress-type=none", &segment]]
        {
            let mut command = process::background(&self.program, 0, self.run_as);
            command.args([
                "--no-config",
                "--stanza=trial",
                "--log-level-file=off",
                "--log-level-stderr=error",
            ]);
            command.args(["repo1-path", "lock-path"].map(|name| format!("--{name}={}", normalized(scratch))));
            command.arg(pgdata_option(pgdata)).args(args);
            if let Err(why) = process::output(command, TRANSFER_LIMIT).await {
                let major = os::durable::text_if_exists(&pgdata.join("PG_VERSION"))?;
                return Err(Error::UnsupportedMajor(format!("{} ({why})", major.trim())));
            }
        }
        Ok(())
    }

    /// Checks that pgBackRest supports this PostgreSQL version, by creating a stanza in a local directory.
    /// Other failures are ignored, because a member that is being cloned has no control file.
    async fn check_major(&self, pgdata: &Path) -> Result<()> {
        let probe = Self { stanza: process::unique(PROBE), ..self.clone() };
        let local = self.dir.join(&probe.stanza);
        let (path, data) = (format!("--repo1-path={}", normalized(&local)), pgdata_option(pgdata));
        let args = ["stanza-create", "--no-online", "--repo1-type=posix", path.as_str(), data.as_str()];
        let created = probe.request(&args, REQUEST_LIMIT).await;
        let _ = std::fs::remove_dir_all(&local);
        if matches!(created, Err(Error::Repository(why)) if why.contains("unexpected control version")) {
            let major = os::durable::text_if_exists(&pgdata.join("PG_VERSION"))?;
            return Err(Error::UnsupportedMajor(major.trim().into()));
        }
        Ok(())
    }

    /// Creates and deletes a stanza, which takes all the permissions that backups need.
    async fn check_bucket(&self, pgdata: &Path) -> Result<()> {
        let (probe, pgdata) =
            (Self { stanza: process::unique(PROBE), ..self.clone() }, pgdata_option(pgdata));
        probe.request(&["stanza-create", "--no-online", &pgdata], REQUEST_LIMIT).await?;
        probe.request(&["stop"], REQUEST_LIMIT).await?;
        probe.request(&["stanza-delete", "--force", &pgdata], REQUEST_LIMIT).await.map(drop)
    }

    /// Runs `script` in the repository's directory, `$1`, with the name of the probe file in `$2`.
    async fn in_directory(&self, repository: &Repository, token: &str, script: &str) -> Result<String> {
        const ENTER: &str = r#"fail() { echo "user $(id -un 2>/dev/null) $1" >&2; exit 1; }
            cd "$1" 2>/dev/null || fail "cannot enter directory $1: it does not exist or is not accessible""#;
        let Repository::Directory(path) = repository else { return Ok(String::new()) };
        let mut command = process::shell(&format!("{ENTER}; {script}"), self.run_as);
        command.arg(path).arg(format!("{PROBE}{}", token.replace('/', "_")));
        process::output(command, REQUEST_LIMIT).await.map_err(Error::Repository)
    }
}
