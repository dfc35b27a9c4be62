//! Damages the WAL of a node.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;

use playground::LocalCluster;
use playground::layout::PlannedNode;

/// Changes one bit of each occurrence of `marker` in the node's WAL, and returns whether there was any.
#[must_use]
pub fn damage(stage: &LocalCluster, node: &PlannedNode, marker: &str) -> bool {
    let mut is_damaged = false;
    let dir = stage.plan.node_dir(node);
    let wal = if dir.join("pgdata").exists() { dir.join("pgdata/pg_wal") } else { dir.join("wal") };
    for entry in fs::read_dir(wal).into_iter().flatten().flatten() {
        let Ok(bytes) = fs::read(entry.path()) else { continue };
        for (offset, _) in
            bytes.windows(marker.len()).enumerate().filter(|(_, text)| *text == marker.as_bytes())
        {
            let file = OpenOptions::new().write(true).open(entry.path());
            is_damaged |=
                file.and_then(|file| file.write_all_at(&[bytes[offset] ^ 1], offset as u64)).is_ok();
        }
    }
    is_damaged
}
