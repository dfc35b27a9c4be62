//! Creates and upgrades the stanza.

use std::path::Path;

use crate::config::normalized;
use crate::error::{Error, Result};
use crate::pgbackrest::Pgbackrest;
use crate::process::REQUEST_LIMIT;

/// The first version of pgBackRest without the command `repo-put`.
pub(crate) const LACKS_PUT_SINCE: (u32, u32) = (2, 60);

impl Pgbackrest {
    /// Also completes a creation that was interrupted, which pgBackRest takes for a corrupt repository.
    pub(crate) async fn create_stanza(&self) -> Result<()> {
        match self.change_stanza(&["stanza-create"]).await {
            Err(Error::Repository(why)) if why.contains(".info is missing") || why.contains("not empty") => {
                let scratch = self.dir.join("new-stanza");
                let _ = std::fs::remove_dir_all(&scratch);
                let added = self.add_missing_info_files(&scratch).await;
                let _ = std::fs::remove_dir_all(&scratch);
                added?;
                self.change_stanza(&["stanza-create"]).await
            }
            other => other,
        }
    }

    pub(crate) async fn upgrade_stanza(&self) -> Result<()> {
        self.change_stanza(&["stanza-upgrade"]).await
    }

    /// Uploads the files from a stanza that it creates in the directory `scratch`. It adds none beside backups or WAL,
    /// whose encryption key would be in the missing file.
    async fn add_missing_info_files(&self, scratch: &Path) -> Result<()> {
        let path = format!("--repo1-path={}", normalized(scratch));
        self.change_stanza(&["stanza-create", "--repo1-type=posix", &path]).await?;
        for part in ["archive", "backup"] {
            let directory = format!("{part}/{}", self.stanza);
            let entries = self.request(&["repo-ls", &directory], REQUEST_LIMIT).await?;
            if entries.split_whitespace().all(|name| name.ends_with("pgbackrest.tmp")) {
                let file = format!("{directory}/{part}.info");
                self.upload_raw(&scratch.join(&file), &file).await?;
            }
        }
        Ok(())
    }

    /// Copies a local file into the repository, without encrypting it.
    pub(crate) async fn upload_raw(&self, from: &Path, to: &str) -> Result<()> {
        const PUT: &str = r#""$@" repo-put --raw "$to" <"$from""#;
        const COPY: &str =
            r#"new=$to.pgbackrest.tmp; install -D -m 640 "$from" "$new"; sync "$new"; mv "$new" "$to""#;
        let from = &*from.to_string_lossy();
        if self.version().await? < LACKS_PUT_SINCE {
            return self.script(PUT, &[("from", from), ("to", to)]).await.map(drop);
        }
        let config = os::durable::text_if_exists(&self.config_file())?;
        let option = |name| config.lines().find_map(|line| line.strip_prefix(name));
        let (None, Some(directory)) = (option("repo1-type="), option("repo1-path=")) else {
            return Err(Error::Repository(format!("{to} is missing; set backup.repository to a new prefix")));
        };
        self.script(COPY, &[("from", from), ("to", &format!("{directory}/{to}"))]).await.map(drop)
    }

    async fn change_stanza(&self, args: &[&str]) -> Result<()> {
        // An asynchronous upload that finds its lock taken ends without a result, and the archiver then waits a
        // minute for it.
        let lock = format!("--lock-path={}", normalized(&self.dir.join("stanza-lock")));
        self.request(&[args, &["--no-online", &lock]].concat(), REQUEST_LIMIT).await.map(drop)
    }
}
