//! A new cluster is sized for its host, and a member can have parameters of its own.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use playground::layout::PlannedNode;
use postgres::config::capacity::MemoryScope;
use serde_json::{Value, json};

use crate::harness::{
    TestCluster, binary, options, pg_bin, run_test, tanist, try_local_sql, try_tanist, turn, wait_until,
};

/// The only member of a cluster that `tanist init` created.
struct Host {
    dir: PathBuf,
    guard: Child,
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = kill(Pid::from_raw(self.guard.id().try_into().unwrap()), Signal::SIGINT);
        let _ = self.guard.wait();
        crate::cleanup::remove_stamp_records("main", &self.dir);
        if !std::thread::panicking() {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }
}

#[test]
fn init_sizes_the_cluster_unless_first_start_overrides_it() {
    run_test(async {
        let (_turn, dir) = (turn().await, options("sized").dir);
        let [api, peers, port] = [(); 3].map(|()| test_support::free_port().to_string());
        let flags = format!(
            "init --json --name db1 --address 127.0.0.1 --no-proxy --api-port {api} --peers-port {peers} --pg-port {port}"
        );
        let mut init = Command::new(binary());
        init.args(flags.split(' ')).arg("--pg-bin").arg(pg_bin());
        let output =
            init.arg("--dir").arg(dir.join("etc")).arg("--data-dir").arg(dir.join("data")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let shown = serde_json::from_slice::<Value>(&output.stdout).unwrap()["sizing"].take();
        let config = dir.join("etc/tanist.toml");
        let section =
            "[first_start]\nwal_volume_mb = 2048\nparameters = { work_mem = '5MB', huge_pages = 'off' }\n";
        fs::write(&config, fs::read_to_string(&config).unwrap() + section).unwrap();
        let log = File::create(dir.join("log")).unwrap();
        let host = Host {
            guard: Command::new(binary()).args(["run", "--config"]).arg(&config).stderr(log).spawn().unwrap(),
            dir,
        };
        let query = |sql: &str| {
            let mut psql = Command::new(pg_bin().join("psql"));
            psql.args(["-XqAt", "-U", "postgres", "-p", &port, "-c", sql, "-h"])
                .arg(host.dir.join("data/run"));
            String::from_utf8_lossy(&psql.output().unwrap().stdout).trim().to_string()
        };
        wait_until(|| query("SELECT pg_is_in_recovery()") == "f", "the first start").await;
        assert_eq!(shown["parameters"]["shared_buffers"], query("SHOW shared_buffers"));
        assert_eq!([query("SHOW work_mem"), query("SHOW max_wal_size")], ["5MB", "204MB"]);
        let for_slots = "SELECT current_setting('server_version_num')::int < 130000 \
            OR current_setting('max_slot_wal_keep_size', true) = '1GB'";
        assert_eq!(query(for_slots), "t");
        let of_initdb = "SELECT setting FROM pg_file_settings WHERE name = 'huge_pages' AND sourcefile LIKE '%/postgresql.conf'";
        assert_eq!(query(of_initdb), "off");
    });
}

fn set(cluster: &TestCluster, words: &str) -> Result<String, String> {
    try_tanist(cluster, &["settings", "set"].into_iter().chain(words.split(' ')).collect::<Vec<_>>())
}

async fn wait_until_shown(cluster: &TestCluster, node: &PlannedNode, name: &str, value: &str) {
    let shows = || try_local_sql(cluster, node, &format!("SHOW {name}")).as_deref() == Ok(value);
    wait_until(shows, &format!("{name} = {value} on {}", node.name)).await;
}

fn assert_bad_parameters_change_nothing(cluster: &TestCluster, member: &str) {
    let before = tanist(cluster, &["settings", "show"]);
    // The kernel would grant this allocation.
    let most_memory = format!("shared_buffers={}MB", MemoryScope::Cgroup.memory_mb() / 100 * 93);
    for (bad, why) in [
        ("Max_Connections=300", "same value"),
        ("wal_level=logical", "same value"),
        ("fsync=off", "TAN0409"),
        ("work_mem=much", "TAN0409"),
        ("superuser_reserved_connections=500", "could not start"),
        (most_memory.as_str(), "MB of shared memory"),
        ("max_pred_locks_per_transaction=1000000000", "MB of shared memory"),
        ("huge_pages=on shared_buffers=1TB", "MB of huge pages"),
        ("timing.shrink_ms=3s", "TAN0031"),
    ] {
        let refused = set(cluster, &format!("--member {member} {bad}")).unwrap_err();
        assert!(refused.contains(why), "{bad}: {refused}");
    }
    assert!(set(cluster, "--member n9 work_mem=8MB").unwrap_err().contains("n9"));
    assert_eq!(tanist(cluster, &["settings", "show"]), before);
}

#[test]
fn parameters_of_a_member_apply_only_there_and_leave_with_it() {
    run_test(async {
        let cluster = TestCluster::begin("own-parameters", 3).await;
        set(&cluster, "failure_detection_ms=3000").unwrap();
        let (primary, standby, term) =
            (cluster.leader().await, cluster.standby().await, cluster.term().await);
        let (first, second) = (primary.name.as_str(), standby.name.as_str());
        assert_bad_parameters_change_nothing(&cluster, first);

        let said = set(&cluster, &format!("--member {first} work_mem=7MB app.key=hush")).unwrap();
        let public = api::Client { token: None, ..cluster.stage.client() };
        let public = public.call(api::endpoints::show_settings()).await.unwrap();
        assert!(!format!("{said} {public:?}").contains("hush"), "{said} {public:?}");
        wait_until_shown(&cluster, &primary, "work_mem", "7MB").await;
        set(&cluster, &format!("--member {second} shared_buffers=40MB")).unwrap();
        let only_second = |s: &api::Status| {
            s.members.iter().all(|m| m.note.contains("shared_buffers") == (m.name == second))
        };
        cluster.wait_until("the pending restart", only_second).await;
        cluster.reinit(&standby).await;
        wait_until_shown(&cluster, &standby, "shared_buffers", "40MB").await;
        wait_until_shown(&cluster, &standby, "work_mem", "4MB").await;
        wait_until_shown(&cluster, &primary, "shared_buffers", "128MB").await;

        // Every member is smaller than this, and must size itself for the memory that it has.
        assert!(set(&cluster, "memory_mb=100TB").unwrap().contains("'tanist restart' to apply"));
        let share = format!(
            "SELECT setting::int8 / 128 * 100 / {} BETWEEN 72 AND 75 AND source <> 'default' \
            FROM pg_settings WHERE name = 'effective_cache_size'",
            MemoryScope::Cgroup.memory_mb()
        );
        wait_until(|| try_local_sql(&cluster, &primary, &share).as_deref() == Ok("t"), "the sizing").await;
        wait_until_shown(&cluster, &primary, "work_mem", "7MB").await;

        cluster.stage.stop(&standby);
        assert!(set(&cluster, &format!("--member {second} work_mem=8MB")).unwrap_err().contains("TAN0686"));
        wait_until(|| try_tanist(&cluster, &["member", "remove", second, "--yes"]).is_ok(), "the removal")
            .await;
        tanist(&cluster, &["settings", "undo"]);
        set(&cluster, &format!("--member {first} app.key=")).unwrap();
        let shown: Value = serde_json::from_str(&tanist(&cluster, &["settings", "show", "--json"])).unwrap();
        assert_eq!(shown["settings"]["member_parameters"], json!({ first: { "work_mem": "7MB" } }));
        cluster.writes_flow().await;
        assert_eq!(cluster.term().await, term);
    });
}
