//! Plans where each part of a clone is stored, and rejects an impossible clone before the server is stopped.

use cluster::Timeline;

use crate::blocking::off_loop;
use crate::command::watchdog::STALL_LIMIT;
use crate::config::replica::ReplicaMethods;
use crate::error::{Error, Result};
use crate::layout::remove_tree;
use crate::rebuild::space::{ClonePart, ClonePlacement, SIZES, Sizes, WAL_BYTES_MIN};
use crate::rebuild::tablespaces::Tablespace;
use crate::rebuild::volumes::Volumes;
use crate::rebuild::{CloneParams, Rebuilder, space, tablespaces};

/// Where a clone is stored on this host.
pub struct ClonePlan {
    pub(super) volumes: Volumes,
    pub(super) spaces: Vec<Tablespace>,
    /// The size of the database; 0 if the primary could not be asked.
    pub(super) bytes: u64,
    pub(super) parts: Vec<ClonePart>,
    placement: ClonePlacement,
}

impl Rebuilder {
    /// Returns the storage problem, if any, that would prevent cloning the primary at `address`. Touches
    /// neither the server nor its data. If `address` is empty, checks only the layout of the data directory.
    pub async fn copy_obstacle(
        &self,
        address: &str,
        replica: &ReplicaMethods,
        may_discard: bool,
    ) -> Result<Option<Error>> {
        let params = CloneParams {
            address,
            timeline: Timeline(0),
            sysid: 0,
            rate_mb: 0,
            is_needed: false,
            may_discard,
            allows_invalid_pages: false,
            replica,
        };
        let checked = match Volumes::of(&self.pg.site.dir, self.pg.site.run_as) {
            Ok(volumes) if address.is_empty() || volumes.is_interrupted() => Ok(()),
            Ok(volumes) => self.plan_copy(params, volumes).await.map(drop),
            Err(why) => Err(why),
        };
        match checked {
            Err(why) if why.is_storage_fault() => Ok(Some(why)),
            other => other.map(|()| None),
        }
    }

    /// Checks that the primary accepts this member and that a copy fits. Touches neither the server nor its
    /// data.
    pub async fn check_copy(&self, params: CloneParams<'_>) -> Result<()> {
        self.sources.try_replication(params.address).await?;
        self.copy_obstacle(params.address, params.replica, params.may_discard).await?.map_or(Ok(()), Err)
    }

    /// Returns this host's volumes. If a crash interrupted the installation of a new data directory,
    /// completes that first.
    pub(super) async fn settled_volumes(&self) -> Result<Volumes> {
        self.lifecycle.wait_for_data_dir().await;
        let volumes = Volumes::of(&self.pg.site.dir, self.pg.site.run_as)?;
        if !volumes.is_interrupted() {
            return Ok(volumes);
        }
        self.change_volumes(&volumes, Volumes::resume).await?;
        Volumes::of(&self.pg.site.dir, self.pg.site.run_as)
    }

    pub(super) async fn plan_copy(&self, params: CloneParams<'_>, volumes: Volumes) -> Result<ClonePlan> {
        let (spaces, sizes) = tokio::join!(
            tablespaces::locate(&self.pg, &self.sources, params),
            // The query reads the size of every file.
            self.sources.query_remote_within::<Sizes>(params.address, SIZES, STALL_LIMIT)
        );
        let spaces = spaces?;
        let sizes = match sizes {
            Ok(sizes) => sizes,
            // A backup can be restored without the primary.
            Err(why) => {
                tracing::warn!(%why, "skipping the free space check: the database size is unknown");
                return Ok(ClonePlan {
                    volumes,
                    spaces,
                    bytes: 0,
                    parts: Vec::new(),
                    placement: ClonePlacement::Beside,
                });
            }
        };
        let (dir, size) = (&self.pg.site.dir, |oid: &str| sizes.get(oid).copied().unwrap_or(0));
        let mut data = ClonePart { staging: dir.pgdata_new(), bytes: size(""), old: Some(dir.pgdata()) };
        let of_space =
            |s: &Tablespace| ClonePart { staging: s.fresh(), bytes: size(&s.oid), old: s.old.clone() };
        let mut parts: Vec<ClonePart> = spaces.iter().map(of_space).collect();
        match volumes.wal_staging() {
            Some(staging) => {
                parts.push(ClonePart { staging, bytes: WAL_BYTES_MIN, old: Some(dir.conf("pg_wal")) })
            }
            None => data.bytes += WAL_BYTES_MIN,
        }
        parts.insert(0, data);
        let may_discard = params.may_discard;
        let checked = parts.clone();
        let placement = off_loop(move || space::check(&checked, may_discard)).await?;
        if placement != ClonePlacement::Beside {
            // Do not delete the old data unless the primary accepts a replication connection.
            self.sources.try_replication(params.address).await?;
        }
        Ok(ClonePlan { volumes, spaces, bytes: sizes.values().sum(), parts, placement })
    }

    /// Frees disk space for the clone, deleting the old data directory if both copies do not fit. The server
    /// must be stopped.
    pub(super) async fn prepare_copy(&self, plan: &ClonePlan) -> Result<()> {
        self.lifecycle.wait_for_data_dir().await;
        self.clear_copy(plan)?;
        if plan.placement == ClonePlacement::Beside {
            return Ok(());
        }
        tracing::warn!("not enough disk space for two copies; deleting the old data directory first");
        let (old, owner): (Vec<_>, _) =
            (plan.spaces.iter().filter_map(|s| s.old.clone()).collect(), self.pg.site.run_as);
        let discard = move |volumes: &Volumes| {
            volumes.discard_old()?;
            owner.with_file_permissions(|| old.iter().try_for_each(|path| remove_tree(path)))
        };
        self.change_volumes(&plan.volumes, discard).await
    }

    /// Replaces the old copy with the staged one.
    pub(super) async fn install_copy(&self, plan: &ClonePlan) -> Result<()> {
        let outdated: Vec<_> =
            plan.spaces.iter().filter(|s| s.is_outdated).filter_map(|s| s.old.clone()).collect();
        let owner = self.pg.site.run_as;
        let install = move |volumes: &Volumes| {
            volumes.install()?;
            owner.with_file_permissions(|| outdated.iter().try_for_each(|path| remove_tree(path)))
        };
        self.change_volumes(&plan.volumes, install).await?;
        // An earlier release may have left this behind.
        remove_tree(&self.pg.site.dir.dir().join("pgdata.old"))
    }

    /// Removes whatever an unfinished copy has staged.
    pub(super) fn clear_copy(&self, plan: &ClonePlan) -> Result<()> {
        plan.volumes.clear_staging()?;
        self.clear_increment(&plan.spaces)?;
        plan.spaces.iter().try_for_each(|space| remove_tree(&space.fresh()))
    }

    /// Runs the `change` closure to completion, even if the action is canceled. Neither the server nor
    /// another clone can start until it returns.
    pub(super) async fn change_volumes(
        &self,
        volumes: &Volumes,
        change: impl FnOnce(&Volumes) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let volumes = volumes.clone();
        self.lifecycle.change_data_dir(move || change(&volumes)).await
    }
}
