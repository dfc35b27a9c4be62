//! Gives each node separate disks for its WAL and for a tablespace, and names their faults.

use std::fs;
use std::path::{Path, PathBuf};

use playground::layout::PlannedNode;
use playground::volume::{move_and_link, run};
use playground::{LocalCluster, PlaygroundError, dir_error};

use super::disk::Disk;

/// What a volume holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volume {
    /// `pg_wal`.
    Wal,
    /// The tables that clients insert into.
    Tablespace,
}

/// What goes wrong with a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeFault {
    /// Writes do not complete.
    Hung,
    /// Files cannot grow.
    Full,
    /// The file system has become read-only after an error.
    ReadOnly,
    /// Reads and writes fail with I/O errors.
    Failing,
}

impl Volume {
    pub(crate) const ALL: [Self; 2] = [Self::Wal, Self::Tablespace];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Wal => "wal-volume",
            Self::Tablespace => "tablespace",
        }
    }

    pub(crate) fn mount_point(self, stage: &LocalCluster, node: &PlannedNode) -> PathBuf {
        stage.plan.dir.join(format!("{}-{}", node.name, self.label()))
    }
}

impl VolumeFault {
    pub(crate) const ALL: [Self; 4] = [Self::Hung, Self::Full, Self::ReadOnly, Self::Failing];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Hung => "hung",
            Self::Full => "full",
            Self::ReadOnly => "read-only",
            Self::Failing => "failing",
        }
    }
}

/// Moves the tables to a new tablespace. It is created inside each data directory, because the nodes of one
/// machine cannot share a location. Returns once both standbys have it.
pub(crate) fn create_tablespace(stage: &LocalCluster, primary: &PlannedNode) -> Result<(), PlaygroundError> {
    let psql = stage.plan.pg_bin.join("psql").display().to_string();
    let superuser = |node: &PlannedNode| {
        let socket = stage.plan.node_dir(node).join("run");
        format!("host={} port={} user=postgres dbname=postgres", socket.display(), node.postgres)
    };
    let create = [
        "-cSET allow_in_place_tablespaces = on",
        "-cCREATE TABLESPACE separate LOCATION ''",
        "-cGRANT CREATE ON TABLESPACE separate TO PUBLIC",
    ];
    run(&psql, &[&["-XvON_ERROR_STOP=1", &superuser(primary)][..], &create].concat())?;
    let alter = "ALTER TABLE ledger SET TABLESPACE separate; ALTER TABLE logins SET TABLESPACE separate";
    run(&psql, &["-Xc", alter, &superuser(primary)])?;
    let replayed = "DO $$ BEGIN WHILE NOT EXISTS (SELECT FROM pg_tablespace WHERE spcname = 'separate') \
        LOOP PERFORM pg_sleep(0.05); END LOOP; END $$";
    let wait = |node| run(&psql, &["-XcSET statement_timeout = '30s'", "-c", replayed, &superuser(node)]);
    stage.plan.data_nodes().try_for_each(wait)
}

/// Restarts the cluster with each node's WAL and tablespace on new disks, whose files go into `images`.
pub(crate) fn separate(stage: &LocalCluster, images: &Path) -> Result<Vec<Disk>, PlaygroundError> {
    stage.stop_all();
    let mut disks = Vec::new();
    for node in stage.plan.data_nodes() {
        let pgdata = stage.plan.node_dir(node).join("pgdata");
        let tablespaces = fs::read_dir(pgdata.join("pg_tblspc")).map_err(dir_error(&pgdata))?;
        let tablespace = tablespaces.flatten().map(|entry| (Volume::Tablespace, entry.path())).next();
        for (volume, dir) in tablespace.into_iter().chain([(Volume::Wal, pgdata.join("pg_wal"))]) {
            let image = images.join(format!("{}-{}.img", node.name, volume.label()));
            let disk = Disk::make(&image, &volume.mount_point(stage, node))?;
            move_and_link(&dir, &disk.at().join("data"))?;
            disks.push(disk);
        }
    }
    stage.plan.nodes.iter().try_for_each(|node| stage.start(node)).map(|()| disks)
}
