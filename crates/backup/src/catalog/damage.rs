//! Stores the result of a verification beside the archived WAL.
//!
//! An annotation would not do: a backup that runs on another member overwrites `backup.info` when it ends.

use failover::backup::Damage;
use os::durable;

use crate::error::{Error, Result, reports_damage};
use crate::pgbackrest::Pgbackrest;
use crate::process::TRANSFER_LIMIT;
use crate::stanza::LACKS_PUT_SINCE;

const FILE: &str = "tanist-verified.json";

impl Pgbackrest {
    /// The result of the last verification.
    pub async fn damage(&self) -> Result<Damage> {
        self.damage_in(&self.archive().await?).await
    }

    /// Replaces the result of the last verification.
    pub async fn store_damage(&self, damage: &Damage) -> Result<()> {
        let local = self.dir.join(FILE);
        durable::replace(
            &local,
            &serde_json::to_vec(damage).expect("it has only plain values"),
            self.run_as,
        )?;
        if self.version().await? < LACKS_PUT_SINCE {
            // Release 0.2.0 can read the file only if it is not encrypted.
            return self.upload_raw(&local, &format!("{}/{FILE}", self.archive().await?)).await;
        }
        // The archive takes any file that is not named like a segment. Without `pg1-path`, no database is needed.
        let push = ["archive-push", "--no-archive-async", "--reset-pg1-path", &local.to_string_lossy()];
        self.request(&push, TRANSFER_LIMIT).await.map(drop)
    }

    /// Returns whether the manifest of the backup `label` can be read. If not, marks that backup as found damaged by `run`.
    pub async fn verify_manifest(&self, label: &str, run: u64) -> Result<bool> {
        if self.has_readable_manifest(label).await? {
            return Ok(true);
        }
        let mut damage = self.damage().await?;
        damage.names.entry(label.into()).or_insert(run);
        self.store_damage(&damage).await.map(|()| false)
    }

    /// Reads the manifest of the backup `label` as a restore does.
    pub(crate) async fn has_readable_manifest(&self, label: &str) -> Result<bool> {
        match self.tablespaces(label).await {
            Err(Error::Manifest(_)) => Ok(false),
            read => read.map(|_| true),
        }
    }

    /// Reads the verification result stored in `archive`. An invalid file counts as empty, so that it cannot
    /// prevent a restore; the next verification replaces it.
    pub(super) async fn damage_in(&self, archive: &str) -> Result<Damage> {
        const GET: &str = r#""$@" repo-get --raw --ignore-missing "$file" || [ $? = 1 ]"#;
        let file = format!("{archive}/{FILE}");
        let mut text = self.script(GET, &[("file", &file)]).await?;
        // `archive-push` has encrypted it.
        if !text.is_empty() && !text.starts_with('{') {
            match self.request(&["repo-get", &file], TRANSFER_LIMIT).await {
                Err(Error::Repository(why)) if reports_damage(&why) => {}
                decrypted => text = decrypted?,
            }
        }
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }
}
