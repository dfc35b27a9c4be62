//! A consumer of a logical slot, which streams through the proxy and reconnects by itself.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use checker::History;
use checker::invariant::ack_durable;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::harness::{TestCluster, local_sql, wait_until};

pub const CREATE_SLOT: &str = "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding');";

pub struct Consumer {
    process: Child,
    output: PathBuf,
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.process.id().cast_signed()), Signal::SIGKILL);
        let _ = self.process.wait();
    }
}

impl Consumer {
    pub fn start(cluster: &TestCluster) -> Self {
        let output = cluster.stage.plan.dir.join("decoded");
        // Its own retries would continue at its last position, which a failover or a restore may have discarded.
        let mut command = Command::new("sh");
        command
            .args(["-c", r#"while kill -0 $PPID; do "$@" --no-loop; sleep 0.5; done"#, "sh"])
            .process_group(0);
        command.arg(cluster.stage.plan.pg_bin.join("pg_recvlogical"));
        command
            .args(["--start", "--slot=cdc", "--fsync-interval=1", "--status-interval=1", "--file"])
            .arg(&output);
        command.args(["--dbname", &cluster.stage.document().write_url]).stdin(Stdio::null());
        Self { process: command.spawn().unwrap(), output }
    }

    pub async fn wait_until_received(&self, history: &History) {
        let has_all = || {
            let text = std::fs::read_to_string(&self.output).unwrap_or_default();
            ack_durable::lost(history, &text.lines().filter_map(inserted_row).collect()).is_empty()
        };
        wait_until(has_all, "the consumer to have every acknowledged row").await;
    }
}

/// Waits until the slot needs only WAL that a new standby has. Without checkpoints, that takes half a minute.
pub async fn wait_until_slot_is_current(cluster: &TestCluster) {
    let primary = cluster.leader().await;
    let now = local_sql(cluster, &primary, "SELECT pg_current_wal_lsn()");
    let query = format!(
        "CHECKPOINT; SELECT restart_lsn >= '{now}' FROM pg_sleep(0.5), pg_replication_slots WHERE slot_name = 'cdc'"
    );
    wait_until(|| local_sql(cluster, &primary, &query) == "t", "the slot to advance").await;
}

/// The client and the sequence number in a line of `test_decoding`.
fn inserted_row(line: &str) -> Option<(u32, u64)> {
    let columns = line.strip_prefix("table public.ledger: INSERT: ")?;
    let mut values = columns.split(' ').filter_map(|column| Some(column.split_once(':')?.1));
    Some((values.next()?.parse().ok()?, values.next()?.parse().ok()?))
}
