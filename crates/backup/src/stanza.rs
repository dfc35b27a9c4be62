//! Creates and upgrades the stanza.

use std::path::Path;

use crate::config::normalized;
use crate::error::{Error, Result};
use crate::pgbackrest::Pgbackrest;
use crate::process::REQUEST_LIMIT;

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

    async fn change_stanza(&self, args: &[&str]) -> Result<()> {
        // An asynchronous upload that finds its lock taken ends without a result, and the archiver then waits a
        // minute for it.
        let lock = format!("--lock-path={}", normalized(&self.dir.join("stanza-lock")));
        self.request(&[args, &["--no-online", &lock]].concat(), REQUEST_LIMIT).await.map(drop)
    }
}
