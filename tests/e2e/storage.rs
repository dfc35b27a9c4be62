//! Re-cloning on hosts with separate volumes, and starts after a power loss.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use fault_matrix::fault;
use playground::layout::PlannedNode;
use postgres::RunAs;

use crate::harness::{
    TestCluster, local_sql, require_root, run_test, tanist, try_local_sql, try_tanist, wait_until,
};

/// Moves `path` to `volume` and leaves a link in its place.
fn move_and_link(path: &Path, volume: &Path) {
    fs::rename(path, volume).unwrap();
    symlink(volume, path).unwrap();
}

fn server_directory(path: PathBuf) -> PathBuf {
    os::durable::make_dir(&path, 0o700, RunAs::for_server().unwrap()).unwrap();
    path
}

/// Runs `cause` and waits until `node` streams again with none of the files of its old copy.
pub async fn is_recloned_by(cluster: &TestCluster, node: &PlannedNode, cause: impl AsyncFnOnce()) {
    let pgdata = cluster.stage.plan.node_dir(node).join("pgdata");
    // Use a subdirectory, because a re-clone keeps unknown files directly in a symlinked `pg_wal`.
    let old = [pgdata.join("base/old"), pgdata.join("pg_wal/archive_status/old")];
    old.iter().for_each(|file| fs::write(file, "").unwrap());
    cause().await;
    wait_until(|| !old.iter().any(|file| file.exists()), "the old copy to be replaced").await;
    wait_until_streaming(cluster, node).await;
}

async fn wait_until_streaming(cluster: &TestCluster, node: &PlannedNode) {
    let streams = || try_local_sql(cluster, node, "SELECT status FROM pg_stat_wal_receiver");
    wait_until(|| streams().as_deref() == Ok("streaming"), "the new copy to stream").await;
    cluster.whole().await;
}

#[test]
fn reclone_keeps_linked_volumes_and_server_starts_despite_damaged_lock_files() {
    run_test(async {
        let cluster = TestCluster::begin("volumes", 3).await;
        let (primary, standby) = (cluster.leader().await, cluster.standby().await);
        let (dir, name) = (cluster.stage.plan.node_dir(&standby), standby.name.as_str());
        let (pgdata, data, wal) = (dir.join("pgdata"), dir.join("data-volume"), dir.join("wal-volume"));
        let theirs = server_directory(cluster.stage.plan.node_dir(&primary).join("space"));
        local_sql(&cluster, &primary, &format!("CREATE TABLESPACE space LOCATION '{}'", theirs.display()));
        let has_space =
            || try_local_sql(&cluster, &standby, "SELECT count(*) FROM pg_tablespace").as_deref() == Ok("3");
        wait_until(has_space, "the tablespace to be replayed").await;
        // On one host the standby's copy would overwrite the primary's tablespace.
        let refusal = try_tanist(&cluster, &["reinit", name]).unwrap_err();
        assert!(refusal.contains("TAN0492") && refusal.contains("Nothing was changed"), "{refusal}");

        fault::kill_node(&cluster.stage, &standby);
        move_and_link(&pgdata.join("pg_wal"), &wal);
        move_and_link(&pgdata, &data);
        fs::write(pgdata.join("postmaster.pid"), b"\xff\xfe\0\0").unwrap();
        fs::write(dir.join(format!("run/.s.PGSQL.{}.lock", standby.postgres)), "").unwrap();
        let (ours, config) = (server_directory(dir.join("space")), dir.join("tanist.toml"));
        let section = format!("\n[replica]\ntablespaces = {{ space = '{}' }}\n", ours.display());
        fs::write(&config, fs::read_to_string(&config).unwrap() + &section).unwrap();
        cluster.stage.start(&standby).unwrap();
        wait_until(has_space, "a start despite the lock files").await;
        cluster.whole().await;

        let interrupted_reinit = async || {
            tanist(&cluster, &["reinit", name]);
            wait_until(|| wal.join("tanist.new").exists(), "a copy to begin").await;
            fault::kill_node(&cluster.stage, &standby);
            cluster.stage.start(&standby).unwrap();
        };
        is_recloned_by(&cluster, &standby, interrupted_reinit).await;
        assert_eq!(fs::read_link(&pgdata).unwrap(), data);
        assert_eq!(fs::read_link(pgdata.join("pg_wal")).unwrap(), wal);
        let location = "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'space'";
        assert_eq!(local_sql(&cluster, &standby, location), ours.display().to_string());
        assert!([&data, &wal, &ours].iter().all(|volume| !volume.join("tanist.new").exists()));
        cluster.end().await;
    });
}

/// A tmpfs mount that is unmounted when dropped.
struct Mount(PathBuf);

impl Mount {
    fn new(at: PathBuf) -> Mount {
        fs::create_dir_all(&at).unwrap();
        let args = ["-t", "tmpfs", "-o", "size=256m,mode=755", "tmpfs"];
        assert!(Command::new("mount").args(args).arg(&at).status().unwrap().success());
        os::durable::make_dir(&at.join("lost+found"), 0o700, RunAs::current()).unwrap();
        Mount(at)
    }

    /// Shrinks the file system so that `free_mb` megabytes remain free.
    fn leave_free(&self, free_mb: u64) {
        let stat = nix::sys::statvfs::statvfs(&self.0).unwrap();
        let size = (stat.blocks() - stat.blocks_free()) * stat.fragment_size() + (free_mb << 20);
        let options = format!("remount,size={size}");
        assert!(Command::new("mount").args(["-o", &options]).arg(&self.0).status().unwrap().success());
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
fn a_mounted_data_directory_is_cloned_in_place_and_only_if_there_is_room() {
    if !require_root("a data directory that is a mount point") {
        return;
    }
    run_test(async {
        let cluster = TestCluster::begin("mounted", 3).await;
        let standby = cluster.standby().await;
        let (dir, name) = (cluster.stage.plan.node_dir(&standby), standby.name.as_str());
        cluster.stage.stop(&standby);
        fs::remove_dir_all(dir.join("pgdata")).unwrap();
        let mount = Mount::new(dir.join("pgdata"));
        cluster.stage.start(&standby).unwrap();
        wait_until_streaming(&cluster, &standby).await;
        assert!(!mount.0.join("lost+found").exists(), "a base backup of this member would fail");

        mount.leave_free(20);
        let started = || local_sql(&cluster, &standby, "SELECT pg_postmaster_start_time()");
        let before = started();
        let refusal = try_tanist(&cluster, &["reinit", name]).unwrap_err();
        assert!(refusal.contains("TAN0461") && refusal.contains("Free up space"), "{refusal}");
        cluster.writes_flow().await;
        cluster.whole().await;
        assert_eq!(started(), before, "the refused reinit restarted the server");

        // A data directory that cannot be started may be deleted to make room.
        cluster.stage.stop(&standby);
        fs::write(mount.0.join("PG_VERSION"), "9.6\n").unwrap();
        cluster.stage.start(&standby).unwrap();
        let unfit = |m: &api::status::MemberStatus| m.trouble.as_ref().is_some_and(|t| t.contains("TAN0404"));
        cluster.wait_until("the refusal to start", |s| s.members.iter().any(unfit)).await;
        // Until the member has left the synchronous set, its old copy may not be deleted to make room.
        let is_accepted = || {
            let answer = try_tanist(&cluster, &["reinit", name]);
            answer.inspect_err(|refusal| assert!(refusal.contains("TAN0461"), "{refusal}")).is_ok()
        };
        let reinit = async || wait_until(is_accepted, "reinit to be accepted").await;
        is_recloned_by(&cluster, &standby, reinit).await;
        assert_ne!(fs::metadata(&mount.0).unwrap().dev(), fs::metadata(&dir).unwrap().dev());
        cluster.end().await;
        drop(mount);
    });
}

#[test]
fn a_clone_drops_its_rate_limit_before_wal_fills_the_volume() {
    if !require_root("a clone onto a small volume") {
        return;
    }
    run_test(async {
        let cluster = TestCluster::begin("busy-clone", 3).await;
        let primary = cluster.leader().await;
        let standby = cluster.standby().await;
        let dir = cluster.stage.plan.node_dir(&standby);
        // The limited clone would take a minute.
        local_sql(
            &cluster,
            &primary,
            "CREATE TABLE wide WITH (fillfactor = 10) AS SELECT generate_series(1, 110000)",
        );
        tanist(&cluster, &["settings", "set", "clone_rate_mb=1"]);
        cluster.stage.stop(&standby);
        fs::remove_dir_all(dir.join("pgdata")).unwrap();
        let mount = Mount::new(dir.join("pgdata"));
        mount.leave_free(300);
        cluster.stage.start(&standby).unwrap();
        let log = || fs::read_to_string(dir.join("tanist.log")).unwrap();
        let is_unlimited = || {
            local_sql(
                &cluster,
                &primary,
                "SELECT pg_logical_emit_message(true, '', repeat('x', 2000000)), pg_sleep(0.1)",
            );
            log().contains("without clone_rate_mb")
        };
        wait_until(is_unlimited, "the clone to start again").await;
        wait_until_streaming(&cluster, &standby).await;
        assert!(!log().contains("No space left"), "{}", log());
        cluster.end().await;
        drop(mount);
    });
}
