//! Disks that fill up, or come back empty.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use fault_matrix::fault;
use fault_matrix::fault::disk::Disk;
use playground::layout::{ClusterOptions, PlannedNode};

use crate::harness::{TestCluster, require_root, run_test, try_local_sql, wait_until_quiet};

#[test]
fn member_with_a_wiped_disk_rejoins() {
    run_test(async {
        let cluster = TestCluster::begin("wiped", 3).await;
        let standby = cluster.standby().await;
        fault::kill_node(&cluster.stage, &standby);
        let dir = cluster.stage.plan.node_dir(&standby);
        std::fs::remove_dir_all(dir.join("store")).unwrap();
        std::fs::remove_dir_all(dir.join("pgdata")).unwrap();
        cluster.stage.start(&standby).unwrap();
        cluster.whole().await;
        cluster.writes_flow().await;
        cluster.end().await;
    });
}

/// A 160 MB tmpfs that is unmounted when dropped.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    pub fn mount(dir: &Path) -> SmallDisk {
        std::fs::create_dir_all(dir).unwrap();
        let args = ["-t", "tmpfs", "-o", "size=160m,mode=755", "tmpfs"];
        assert!(Command::new("mount").args(args).arg(dir).status().unwrap().success(), "tmpfs");
        SmallDisk(dir.to_path_buf())
    }

    pub fn fill(&self) {
        let mut file = File::create(self.0.join("fill")).unwrap();
        for block in [1 << 20, 1 << 12] {
            while file.write_all(&vec![1u8; block]).is_ok() {}
        }
    }

    pub fn free(&self) {
        std::fs::remove_file(self.0.join("fill")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return; // Keep the logs of the failed test.
        }
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

async fn on_small_disks(name: &str) -> (TestCluster, Vec<SmallDisk>) {
    let mut disks = Vec::new();
    let mount =
        |o: &mut ClusterOptions| disks.extend(["n1", "n2", "n3"].map(|n| SmallDisk::mount(&o.dir.join(n))));
    let cluster = TestCluster::begin_with(name, mount).await;
    (cluster, disks)
}

/// Writes only WAL. A full disk then causes a PANIC, whereas extending a table would only abort the
/// transaction.
fn write_log(cluster: &TestCluster, leader: &PlannedNode) {
    let write =
        "SELECT count(pg_logical_emit_message(false, 'x', repeat('y', 1000000))) FROM generate_series(1, 60)";
    // The statement may crash the server or time out; it has written enough WAL in either case.
    let _ = try_local_sql(cluster, leader, write);
}

#[test]
fn primary_with_a_full_disk_is_replaced_and_rejoins_when_space_is_freed() {
    if !require_root("a full disk") {
        return;
    }
    run_test(async {
        let (cluster, disks) = on_small_disks("full").await;
        cluster.full_load().await;
        for _ in 0..2 {
            let (leader, term) = (cluster.leader().await, cluster.term().await);
            let dir = cluster.stage.plan.node_dir(&leader);
            let disk = disks.iter().find(|d| d.0 == dir).unwrap();
            disk.fill();
            write_log(&cluster, &leader);
            cluster.next_term(term).await;
            disk.free();
            cluster.whole().await;
        }
        cluster.end().await;
        drop(disks);
    });
}

#[test]
fn full_disks_on_all_members_stop_writes_until_two_are_freed() {
    if !require_root("full disks under all") {
        return;
    }
    run_test(async {
        let (cluster, disks) = on_small_disks("all-full").await;
        let leader = cluster.leader().await;
        disks.iter().for_each(SmallDisk::fill);
        write_log(&cluster, &leader);
        wait_until_quiet(cluster.load.as_ref().unwrap()).await;
        disks[0].free();
        disks[1].free();
        cluster.writes_flow().await;
        disks[2].free();
        cluster.whole().await;
        cluster.end().await;
        drop(disks);
    });
}

/// A process that is blocked on a frozen file system cannot exit, even after SIGKILL.
#[test]
fn primary_with_a_hung_disk_is_replaced_and_later_rejoins() {
    if !require_root("a disk that hangs") {
        return;
    }
    run_test(async {
        let images = tempfile::tempdir_in("/var/tmp").unwrap();
        let mut disks = Vec::new();
        let cluster = TestCluster::begin_with("hung", |o| {
            let disk = |n: &str| Disk::make(&images.path().join(n), &o.dir.join(n)).unwrap();
            disks.extend(["n1", "n2", "n3"].map(disk));
        })
        .await;
        let (leader, term) = (cluster.leader().await, cluster.term().await);
        let dir = cluster.stage.plan.node_dir(&leader);
        cluster.full_load().await;
        let hung = disks.iter().find(|d| d.at() == dir).unwrap().hang().unwrap();
        cluster.next_term(term).await;
        drop(hung);
        cluster.whole().await;
        cluster.end().await;
        drop(disks);
    });
}

#[test]
fn standby_with_a_full_disk_does_not_stop_writes_and_rejoins_when_space_is_freed() {
    if !require_root("a full disk under a standby") {
        return;
    }
    run_test(async {
        let mut disk = None;
        let cluster =
            TestCluster::begin_with("full-standby", |o| disk = Some(SmallDisk::mount(&o.dir.join("n2"))))
                .await;
        let disk = disk.unwrap();
        if cluster.leader().await.name.as_str() == "n2" {
            cluster.hand_over().await;
            cluster.whole().await;
        }
        let term = cluster.term().await;
        disk.fill();
        let leader = cluster.leader().await;
        write_log(&cluster, &leader);
        cluster.writes_flow().await;
        cluster
            .wait_until("its removal from the sync set", |s| !s.sync.names.contains(&"n2".to_string()))
            .await;
        cluster.writes_flow().await;
        disk.free();
        cluster.whole().await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}

#[test]
fn wal_witness_with_a_full_disk_does_not_stop_writes_and_rejoins_when_space_is_freed() {
    if !require_root("a full disk under a WAL witness") {
        return;
    }
    run_test(async {
        let mut disk = None;
        let cluster = TestCluster::begin_with("full-witness", |o| {
            (o.nodes, o.wal_witness) = (Some(2), true);
            disk = Some(SmallDisk::mount(&o.dir.join("w1")));
        })
        .await;
        let (disk, term) = (disk.unwrap(), cluster.term().await);
        disk.fill();
        let leader = cluster.leader().await;
        write_log(&cluster, &leader);
        cluster.writes_flow().await;
        cluster
            .wait_until("its removal from the sync set", |s| !s.sync.names.contains(&"w1".to_string()))
            .await;
        cluster.writes_flow().await;
        disk.free();
        cluster.whole().await;
        assert_eq!(cluster.term().await, term, "unexpected election");
        cluster.end().await;
    });
}
