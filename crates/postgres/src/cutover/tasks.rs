//! Carries out each `CutoverTask` on the local data directory. Any of them may be canceled or repeated.

use std::path::Path;

use cluster::epoch::{ShutdownPoint, UpgradePlan};
use os::durable;
use wal::ScanStart;
use wal::control_file::ControlFile;

use super::install::CONTROL_FILES;
use super::pg_upgrade::PgUpgrade;
use super::prepare::check_locations;
use super::workspace::{MANIFEST, PREPARED, Workspace, unusable};
use crate::blocking::off_loop;
use crate::config::upstream;
use crate::error::{Error, Result};
use crate::instance::Frozen;
use crate::layout::{major_of, remove_tree, tablespace_links, version_directory};
use crate::rebuild::Rebuilder;
use crate::rebuild::volumes::rename;

/// Names the new major version once `pg_upgrade` may have changed the old directory.
pub(super) const CONVERTING: &str = "converting";

impl Rebuilder {
    /// Stops the server and reserves its directory. `previous` is where the old primary shut down.
    pub async fn freeze(&self, id: u64, previous: &ShutdownPoint, is_upgrade: bool) -> Result<()> {
        let workspace = self.workspace(id).await;
        if Frozen::is_for(&workspace.dir, id)? || workspace.is_installed() {
            return Ok(());
        }
        if is_upgrade {
            let replayed = self.replay_to(previous).await;
            self.lifecycle.stop().await?;
            replayed?;
        } else {
            let same = workspace.clone();
            off_loop(move || same.check_complete()).await?;
            // A shutdown would write all dirty buffers of a database that is being abandoned.
            self.lifecycle.kill_tree().await?;
        }
        let frozen = Frozen { id, at: previous.clone(), retraction: None };
        let reserve = move || {
            if is_upgrade {
                check_position(&workspace.dir.pgdata(), &frozen.at)?;
            }
            frozen.write(&workspace.dir, workspace.owner)
        };
        self.lifecycle.change_data_dir(reserve).await
    }

    /// Runs `pg_upgrade` on the frozen directory of the former primary.
    pub async fn convert(&self, id: u64, plan: &UpgradePlan) -> Result<ShutdownPoint> {
        let (workspace, site) = (self.workspace(id).await, &self.pg.site);
        if let Some(base) = workspace.completed() {
            return Ok(base);
        }
        let superuser = durable::text_if_exists(&workspace.root.join(PREPARED))?;
        if superuser.is_empty() || workspace.root.join(CONVERTING).exists() || !Frozen::is_for(&site.dir, id)?
        {
            return Err(unusable("the upgrade was interrupted. Run it again"));
        }
        let new = site.programs.locate(plan.to, plan.pg_bin.as_deref()).await?;
        let (old_data, new_data, work) = (&site.dir.pgdata(), &workspace.pgdata(), &workspace.scratch());
        check_locations(old_data, plan.to)?;
        workspace.mark(CONVERTING, plan.to.to_string().as_bytes())?;
        durable::remove(&site.dir.conf(upstream::standby_file(self.pg.differences())))?;
        guard::tree::remove_stale_pid_file(old_data);
        let upgrade = PgUpgrade {
            old: &site.programs,
            old_data,
            new: &new,
            new_data,
            superuser: &superuser,
            work,
            live_check: false,
        };
        upgrade.run(&self.pg).await?;
        tracing::info!("pg_upgrade has finished");
        self.lifecycle.change_data_dir(move || workspace.mark_converted()).await
    }

    /// On a standby: empties the workspace for the manifest and the catalogs, unless it is complete or empty.
    pub async fn clear_for_catalogs(&self, id: u64) -> Result<Workspace> {
        let workspace = self.workspace(id).await;
        let clear = move || {
            let is_empty = std::fs::read_dir(workspace.pgdata()).is_ok_and(|mut all| all.next().is_none())
                && workspace.root.join("volumes").exists()
                && !workspace.root.join(MANIFEST).exists();
            if !is_empty && workspace.completed().is_none() {
                workspace.reset()?;
            }
            Ok(workspace)
        };
        self.lifecycle.change_data_dir(clear).await
    }

    /// On a frozen standby that has the manifest and the catalogs: stages the upgraded database `base`.
    pub async fn link_upgraded(&self, workspace: Workspace, base: ShutdownPoint) -> Result<()> {
        let link = move || {
            let frozen =
                Frozen::read(&workspace.dir)?.ok_or_else(|| unusable("the server may be running"))?;
            // The host may have been down since the first check, and its volume replaced.
            check_position(&workspace.dir.pgdata(), &frozen.at)?;
            workspace.link_upgraded(&base)
        };
        self.lifecycle.change_data_dir(link).await
    }

    /// Replaces the frozen directory with the staged one.
    pub async fn install_staged(&self, id: u64, upgrade: Option<&UpgradePlan>) -> Result<()> {
        let (workspace, site) = (self.workspace(id).await, &self.pg.site);
        if !Frozen::is_for(&site.dir, id)? {
            return Ok(());
        }
        if let Some(major) = major_of(&workspace.pgdata()).or_else(|| major_of(&site.dir.pgdata())) {
            site.programs.select(major, upgrade.and_then(|plan| plan.pg_bin.as_deref()), site.run_as).await?;
        }
        self.lifecycle
            .change_data_dir(move || workspace.check_complete().and_then(|()| workspace.install()))
            .await?;
        self.release()
    }

    /// Makes the frozen directory usable again. An interrupted installation is completed, or else counts as empty.
    /// `upgrade` led to the cluster's current version, and may name the directory of its programs.
    pub async fn thaw(&self, id: u64, upgrade: Option<&UpgradePlan>) -> Result<()> {
        let (workspace, site) = (self.workspace(id).await, &self.pg.site);
        if !Frozen::is_for(&site.dir, id)? {
            return Ok(());
        }
        let same = workspace.clone();
        self.lifecycle.change_data_dir(move || same.kill_processes()).await?;
        site.guard.kill_tree().await?;
        let undo = move || workspace.owner.with_file_permissions(|| undo_conversion(&workspace));
        self.lifecycle.change_data_dir(undo).await?;
        let pg_bin = upgrade.and_then(|plan| plan.pg_bin.as_deref());
        if let Some(major) = major_of(&site.dir.pgdata())
            && let Err(why) = site.programs.select(major, pg_bin, site.run_as).await
        {
            tracing::warn!(%why, "the data directory cannot be started");
        }
        self.release()
    }

    /// Removes the workspaces that a rebuild would damage or leave useless. `epoch` is the current epoch's ID.
    pub async fn discard_workspaces(&self, epoch: Option<u64>, is_rewind: bool) -> Result<()> {
        let (dir, owner) = (self.pg.site.dir.clone(), self.pg.site.run_as);
        let is_useless = move |workspace: &Workspace| {
            let was_given_up = Some(workspace.id()) == epoch && !workspace.is_installed();
            was_given_up || if is_rewind { workspace.is_within_database() } else { workspace.shares_files() }
        };
        off_loop(move || {
            Workspace::all(&dir, owner).into_iter().filter(is_useless).try_for_each(|one| one.discard())
        })
        .await
    }

    /// The workspace, once a canceled task has stopped changing it.
    pub(super) async fn workspace(&self, id: u64) -> Workspace {
        self.lifecycle.wait_for_data_dir().await;
        Workspace::new(&self.pg.site.dir, self.pg.site.run_as, id)
    }

    /// Lets a standby replay the old primary's shutdown checkpoint, if it has received it.
    async fn replay_to(&self, previous: &ShutdownPoint) -> Result<()> {
        let (is_running, pgdata, at) =
            (self.pg.is_running().await?, self.pg.site.dir.pgdata(), previous.clone());
        if !is_running && off_loop(move || check_position(&pgdata, &at)).await.is_ok() {
            return Ok(());
        }
        if self.pg.config().delay_s > 0 || self.scanner.wal_end().await?.end != previous.end {
            return Ok(());
        }
        if !is_running {
            self.lifecycle.start_without_upstream().await?;
        }
        self.follower.resume_replay().await?;
        self.wait_until_replayed(previous.end).await
    }

    fn release(&self) -> Result<()> {
        let (dir, features, owner) = (&self.pg.site.dir, self.pg.differences(), self.pg.site.run_as);
        if self.pg.check_version().is_ok() {
            upstream::write(dir, None, features, owner)?;
            upstream::make_standby(dir, features, owner)?;
        }
        self.scanner.forget_stopped_end();
        self.scanner.forget_scans();
        Frozen::clear(dir)
    }
}

/// Proves that the data files of a stopped server have every change up to `at`, and no other. Only the control file
/// shows that: a standby that lacks one record has files of the same sizes, and would start with corrupt data.
pub(super) fn check_position(pgdata: &Path, at: &ShutdownPoint) -> Result<()> {
    let (control, wal) = (ControlFile::read(pgdata)?, wal::scan_end(pgdata, ScanStart::Redo)?);
    let is_flushed = wal.record.is_shutdown_checkpoint() && wal.record.start == control.checkpoint;
    if is_flushed && (control.sysid, control.timeline, wal.end) == (at.sysid, at.lineage.timeline, at.end) {
        return Ok(());
    }
    let why = format!(
        "the data directory cannot be upgraded: its last checkpoint is at {} and its WAL ends at {}, but the \
         primary shut down at {}",
        control.checkpoint, wal.end, at.end
    );
    Err(Error::Cutover { code: "TAN1104", why })
}

/// Reverts what `pg_upgrade` did outside the workspace.
fn undo_conversion(workspace: &Workspace) -> Result<()> {
    let live = workspace.dir.pgdata();
    if workspace.has_begun_install() {
        if let Err(why) = workspace.check_complete().and_then(|()| workspace.install()) {
            tracing::warn!(%why, "could not complete the installation of the new data directory");
        }
        return Ok(());
    }
    let [control, disabled] = CONTROL_FILES.map(|name| live.join(name));
    if !control.exists() && disabled.exists() {
        rename(&disabled, &control)?;
        durable::sync_dir(&live.join("global"))?;
    }
    let major = durable::text_if_exists(&workspace.root.join(CONVERTING))?.parse().ok();
    for (link, _) in tablespace_links(&live) {
        if let Some(created) = version_directory(&link, major).filter(|_| major != major_of(&live)) {
            remove_tree(&created)?;
            durable::sync_dir(&link)?;
        }
    }
    Ok(())
}
