//! A short selection from the fault matrix (`make faults`): one cell for each kind of fault, plus
//! regressions.

use std::num::NonZeroU8;
use std::path::PathBuf;
use std::process::Command;

use fault_matrix::results::{CellOutcome, read};
use fault_matrix::{RunOptions, run};

use crate::harness::{TestCluster, binary, pg_bin, require_root, run_test, turn};

/// The cells of each durability mode share one cluster.
const CELLS: [&str; 10] = [
    "quorum/leader/walsender/kill",
    "quorum/leader/guard/kill",
    "quorum/leader/node/stop-2",
    "quorum/standby/walreceiver/stop-2",
    "quorum/leader/link/one-way-out",
    "quorum/leader/disk/hung",
    "quorum/leader/disk/hung-unheard",
    "quorum/all/power",
    "async/leader/node/kill",
    "async/leader/link/partial",
];

#[test]
fn selected_fault_matrix_cells_pass() {
    if !require_root("the fault matrix") {
        return;
    }
    run_test(async {
        let _turn = turn().await;
        let dir = PathBuf::from(format!("/var/tmp/tanist-e2e-{}-faults", std::process::id()));
        crate::cleanup::track(&dir);
        let asked = RunOptions {
            dir: dir.clone(),
            binary: Some(binary()),
            pg_bin: Some(pg_bin()),
            state: dir.join("state.jsonl"),
            table: Some(dir.join("table.md")),
            commit: "under test".into(),
            only: CELLS.map(String::from).to_vec(),
            again: false,
            second_failure: false,
            time: None,
            jobs: NonZeroU8::MIN,
        };
        let lines = run(&asked, |line| println!("{line}")).await.unwrap();
        let failed: Vec<_> = lines.iter().filter(|l| l.verdict != CellOutcome::Pass).collect();
        assert!(failed.is_empty(), "logs are in {}/failed: {failed:#?}", dir.display());
        assert_eq!(lines.len(), CELLS.len());
        let table = std::fs::read_to_string(dir.join("table.md")).unwrap();
        assert!(table.contains("10 passed, 0 failed"), "{table}");
        // A second run skips the cells that passed.
        assert_eq!(read(&asked.state).unwrap().len(), CELLS.len());
        assert!(run(&asked, |_| ()).await.unwrap().is_empty());
        std::fs::remove_dir_all(&dir).unwrap();
    });
}

#[test]
fn wal_volume_drill_removes_its_temporary_volume_afterward() {
    if !require_root("a volume drill") {
        return;
    }
    run_test(async {
        let cluster = TestCluster::begin("volume-drill", 3).await;
        let (plan, standby) = (&cluster.stage.plan, cluster.standby().await);
        let file = plan.dir.join("volume.toml");
        let step = format!("fault = 'freeze-wal-volume', on = '{}', for_s = 1, calm_s = 0", standby.name);
        std::fs::write(&file, format!("name = 'volume'\nstep = [{{ {step} }}]")).unwrap();
        let output =
            Command::new(binary()).arg("drill").arg(&file).arg("--dir").arg(&plan.dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(!plan.node_dir(&standby).join("pgdata/pg_wal").is_symlink());
        assert!(!std::fs::read_to_string("/proc/mounts").unwrap().contains(plan.dir.to_str().unwrap()));
    });
}
