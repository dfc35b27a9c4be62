//! Reads what a repository holds.

mod commits;
mod damage;
mod download;
mod info;
mod listing;
mod search;

use cluster::{Lineage, Lsn, Timeline};
use failover::backup::{Backup, Catalog, Target};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use wal::history;
use wal::segment::Segment;

use crate::error::{Error, Result, reports_damage};
use crate::pgbackrest::Pgbackrest;
use crate::process::{REQUEST_LIMIT, REQUESTS_MAX, TRANSFER_LIMIT};
pub use info::Tablespace;
pub(crate) use info::{HOLD_ANNOTATION, Info, RUN_ANNOTATION};
use listing::Listing;
pub use listing::Scope;

impl Pgbackrest {
    /// The backups of [`Self::catalog`], without the cost of listing every WAL file.
    pub async fn backups(&self) -> Result<Vec<Backup>> {
        let info = self.info(&[]).await?;
        Ok(info.database(None).map(|database| info.backups(database)).unwrap_or_default())
    }

    /// Lists the backups and WAL since the last major upgrade, and leaves `commits` empty. The catalog is
    /// empty if the stanza does not exist.
    pub async fn catalog(&self, scope: Scope) -> Result<Catalog> {
        self.catalog_of(None, scope).await
    }

    /// As [`Self::catalog`], but of PostgreSQL version `major` if the stanza has it.
    pub async fn catalog_of(&self, major: Option<u32>, scope: Scope) -> Result<Catalog> {
        let info = self.info(&[]).await?;
        let Some(database) = info.database(major) else { return Ok(Catalog::default()) };
        let (archive, segment_bytes) = (database.archive(&self.stanza), info.segment_bytes(database));
        let list = ["repo-ls", &archive];
        let (entries, mut damage) =
            tokio::try_join!(self.request(&list, TRANSFER_LIMIT), self.damage_in(&archive))?;
        if scope == Scope::Unmarked {
            damage.names.clear();
        }
        let mut catalog = Catalog {
            segment_bytes: segment_bytes.into(),
            backups: info.backups(database),
            earlier: info.earlier_backups(),
            ..Catalog::default()
        };
        catalog.mark_backups(&damage);
        let last = info.last_segment(database).unwrap_or_default();
        // Without this, the archive would seem to end before a damaged last segment.
        let damaged =
            Segment::from_file_name(&last, segment_bytes).filter(|_| damage.names.contains_key(&last));
        catalog.archived = damaged.map(|segment| Lsn((segment.number + 1) * catalog.segment_bytes));
        let listing = Listing { tool: self, archive: &archive, segment_bytes, last, damage };
        let oldest = catalog.backups.iter().map(|backup| backup.timeline).min();
        let timeline =
            |name: &str| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok().map(Timeline);
        let needed = entries
            .lines()
            .filter_map(timeline)
            .filter(|timeline| oldest.is_some_and(|oldest| *timeline >= oldest));
        let histories: Vec<_> = needed.map(|timeline| self.history(&archive, timeline)).collect();
        let histories = stream::iter(histories).buffered(REQUESTS_MAX).try_collect::<Vec<_>>();
        let (segments, histories) = tokio::try_join!(listing.segments(&entries, scope), histories)?;
        Ok(Catalog { segments, histories: histories.into_iter().flatten().collect(), ..catalog })
    }

    /// Reads a timeline history file. Returns `None`, which shows as a gap, if the file is damaged or has
    /// expired since it was listed.
    async fn history(&self, archive: &str, timeline: Timeline) -> Result<Option<Lineage>> {
        match self
            .request(&["repo-get", &format!("{archive}/{}", history::file_name(timeline))], REQUEST_LIMIT)
            .await
        {
            Err(Error::Repository(why)) if reports_damage(&why) || why.starts_with("[055]") => Ok(None),
            text => Ok(history::parse(timeline, text?.as_bytes()).ok()),
        }
    }

    /// The repository path of the WAL archived since the last major upgrade.
    pub(crate) async fn archive(&self) -> Result<String> {
        let archive = self.info(&[]).await?.database(None).map(|database| database.archive(&self.stanza));
        archive.ok_or_else(|| Error::StanzaMissing(self.stanza.clone()))
    }

    /// The major version of PostgreSQL since the last upgrade; `None` if the stanza is empty.
    pub async fn newest_major(&self) -> Result<Option<u32>> {
        Ok(self.info(&[]).await?.database(None).and_then(|database| database.version.parse().ok()))
    }

    /// The major version of the backup `label`, or else the one that `target` needs, if that is not the newest.
    pub async fn earlier_major(&self, target: &Target, label: Option<&str>) -> Result<Option<u32>> {
        let current = self.backups().await?;
        let fits = |backup: &Backup| match (target, label) {
            (Target::Backup(label), _) => backup.label == *label,
            (_, Some(label)) => backup.label == label,
            (Target::Time(time), None) => backup.started_ms <= time.as_ms(),
            (Target::Latest | Target::Lsn(_) | Target::Name(_), None) => false,
        };
        let earlier = self.info(&[]).await?.earlier_backups().into_iter().rfind(|(_, backup)| fits(backup));
        Ok(earlier.filter(|_| !current.iter().any(fits)).map(|(major, _)| major))
    }

    /// The tablespaces of the backup `label`, from its manifest.
    pub async fn tablespaces(&self, label: &str) -> Result<Vec<Tablespace>> {
        match self.info(&[&format!("--set={label}")]).await.map(Info::tablespaces) {
            Ok(Some(all)) => Ok(all),
            Err(Error::Repository(why)) if !reports_damage(&why) => Err(Error::Repository(why)),
            // Report a damaged manifest only if the stanza is otherwise readable.
            Ok(None) | Err(_) => Self { pinned_info: None, ..self.clone() }
                .archive()
                .await
                .and(Err(Error::Manifest(label.into()))),
        }
    }

    /// Reads the list of backups once for all later calls. Each reading takes several requests to an object store.
    pub async fn pin_info(&mut self) -> Result<()> {
        self.pinned_info = Some(self.request_info(&[]).await?);
        Ok(())
    }

    pub(crate) async fn info(&self, options: &[&str]) -> Result<Info> {
        match &self.pinned_info {
            Some(json) if options.is_empty() => Info::parse(json),
            _ => Info::parse(&self.request_info(options).await?),
        }
    }

    async fn request_info(&self, options: &[&str]) -> Result<String> {
        if self.stanza.is_empty() {
            return Err(Error::Stanza("no stanza was named".into()));
        }
        self.request(&[&["info", "--output=json"], options].concat(), REQUEST_LIMIT * 3).await
    }
}
