//! The standby cluster `west` of a life, and the steps that involve it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::backups::commands::stdout;
use crate::backups::host::Host;
use crate::backups::source::{archive_wal, list, wait_until_problem};
use crate::harness::{TestCluster, local_sql, tanist, wait_until};

pub const CONTENTS: &str = "SELECT count(*), sum(hashtext(ledger::text)) FROM ledger";

pub struct West(Host<'static>);

fn new_name(prefix: &str) -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    format!("{prefix}{}", COUNT.fetch_add(1, Ordering::Relaxed))
}

fn new_file(cluster: &TestCluster) -> String {
    cluster.stage.plan.dir.join(new_name("link")).display().to_string()
}

fn renew_link(cluster: &TestCluster) -> String {
    let (file, proxy) = (new_file(cluster), format!("127.0.0.1:{}", cluster.stage.plan.proxy.unwrap().write));
    tanist(cluster, &["site", "link", "west", "--renew", "--proxy", &proxy, "--output", &file]);
    file
}

/// Discarded commits are reported until the operator does this.
fn remove_saved_wal(data_dir: &Path) {
    let _ = std::fs::remove_dir_all(data_dir.join("lost"));
}

impl West {
    pub async fn create(cluster: &TestCluster) -> Self {
        let plan = Box::leak(Box::new(cluster.stage.plan.clone()));
        let mut host = Host::new(plan, &new_name("west"));
        let restore_command = format!(
            "pgbackrest --no-config --stanza={} --repo1-path={} --pg1-path={} archive-get %f %p",
            list(cluster).stanza,
            plan.dir.join("repository").display(),
            host.data_dir().join("pgdata").display(),
        );
        host.init_standby_cluster(&PathBuf::from(renew_link(cluster)), &restore_command);
        host.spawn();
        let west = Self(host);
        west.wait_until_streaming().await;
        west.assert_declaration_is_skipped(&new_file(cluster));
        west
    }

    fn assert_declaration_is_skipped(&self, file: &str) {
        std::fs::write(file, "roles.declared = {}").unwrap();
        let said = self.tanist(&["databases", "apply", file, "--json"]);
        let outcome: api::databases::DatabasesOutcome = serde_json::from_str(&said).unwrap();
        assert!(outcome.skipped.is_some() && !outcome.changed, "{said}");
    }

    fn tanist(&self, args: &[&str]) -> String {
        stdout(self.0.tanist().args(args))
    }

    async fn wait_until_streaming(&self) {
        let follows = || {
            remove_saved_wal(&self.0.data_dir());
            self.0.status().is_some_and(|status| status.source.is_some() && status.problems.is_empty())
        };
        wait_until(follows, "west to stream").await;
    }

    pub async fn wait_until_equal(&self, cluster: &TestCluster) {
        let contents = Some(local_sql(cluster, &cluster.leader().await, CONTENTS));
        wait_until(|| self.0.try_sql(CONTENTS) == contents, "the same rows in west").await;
        self.wait_until_streaming().await;
    }

    /// Settings are changed on both sides.
    pub async fn apply(&self, setting: &str, cluster: &TestCluster) {
        let table = new_name("resized");
        local_sql(cluster, &cluster.leader().await, &format!("CREATE TABLE {table} ()"));
        wait_until(|| self.0.try_sql(&format!("TABLE {table}")).is_some(), "west to replay the change").await;
        self.wait_until_streaming().await;
        self.tanist(&["settings", "set", setting]);
        self.tanist(&["restart", "--yes"]);
    }

    pub fn follow_new_link(&self, cluster: &TestCluster, flags: &[&str]) -> String {
        self.tanist(&[&["site", "follow", &renew_link(cluster), "--yes"], flags].concat())
    }

    /// Promotes `west` beside the running source, destroys its data, and returns.
    pub async fn exercise(&self, cluster: &TestCluster) {
        self.tanist(&["site", "promote", "--force", "--yes"]);
        self.0.sql("DELETE FROM ledger");
        wait_until_problem(cluster, "TAN1300", true).await;
        cluster.writes_flow().await;
        let said = self.follow_new_link(cluster, &["--rewind", "--force"]);
        assert!(said.contains("commits that 'west' made"), "{said}");
    }

    /// Switches to `west` and back.
    pub async fn switch(&self, cluster: &TestCluster) {
        let said = self.demote_source(cluster);
        assert!(said.contains("logical slots cdc") && said.contains("backups stop"), "{said}");
        assert!(self.tanist(&["site", "promote"]).contains("no data is lost"));
        self.switch_back(cluster).await;
    }

    /// The source is down while `west` is promoted. It returns, accepts no writes, and later takes over again.
    pub async fn take_over(&self, cluster: &TestCluster) {
        self.wait_until_equal(cluster).await;
        cluster.stage.stop_all();
        let is_long_ago = "SELECT now() - pg_last_xact_replay_timestamp() > '20 s'";
        wait_until(|| self.0.try_sql(is_long_ago).as_deref() == Some("t"), "a long outage").await;
        self.tanist(&["site", "promote", "--yes"]);
        cluster.stage.plan.nodes.iter().for_each(|node| cluster.stage.start(node).unwrap());
        cluster.stage.start_proxy().unwrap();
        let has_yielded = |status: &api::Status| {
            assert!(!status.writable, "both sites accept writes");
            status.problems.iter().any(|problem| problem.code == "TAN1303")
        };
        cluster.wait_until("the source to yield", has_yielded).await;
        let file = new_file(cluster);
        self.tanist(&["site", "link", "playground", "--renew", "--output", &file]);
        tanist(cluster, &["site", "follow", &file, "--rewind", "--yes"]);
        self.switch_back(cluster).await;
    }

    fn demote_source(&self, cluster: &TestCluster) -> String {
        let file = new_file(cluster);
        self.tanist(&["site", "link", "playground", "--output", &file]);
        tanist(cluster, &["site", "follow", &file, "--yes"])
    }

    async fn switch_back(&self, cluster: &TestCluster) {
        self.0.sql("CREATE TABLE IF NOT EXISTS visits (n int); INSERT INTO visits VALUES (1)");
        let visits = self.0.sql("SELECT count(*) FROM visits");
        let follows = |status: &api::Status| {
            cluster
                .stage
                .plan
                .data_nodes()
                .for_each(|node| remove_saved_wal(&cluster.stage.plan.node_dir(node)));
            status.source.is_some() && status.problems.is_empty()
        };
        cluster.wait_until("the source to follow", follows).await;
        let file = new_file(cluster);
        tanist(cluster, &["site", "link", "west", "--output", &file]);
        self.tanist(&["site", "follow", &file, "--yes"]);
        assert!(tanist(cluster, &["site", "promote"]).contains("no data is lost"));
        assert_eq!(local_sql(cluster, &cluster.leader().await, "SELECT count(*) FROM visits"), visits);
        // The link of the way back has the role of the way there.
        self.follow_new_link(cluster, &[]);
    }

    /// Only the archive links the sites for a while, and the source reports the link.
    pub async fn read_from_archive(&self, cluster: &TestCluster) {
        let primary = cluster.leader().await;
        local_sql(cluster, &primary, "ALTER ROLE tanist_link_west NOLOGIN");
        let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'tanist_link_west'";
        local_sql(cluster, &primary, end);
        let table = new_name("archived");
        local_sql(cluster, &primary, &format!("CREATE TABLE {table} ()"));
        archive_wal(cluster).await;
        wait_until(|| self.0.try_sql(&format!("TABLE {table}")).is_some(), "WAL from the archive").await;
        wait_until_problem(cluster, "TAN1301", true).await;
        local_sql(cluster, &primary, "ALTER ROLE tanist_link_west LOGIN");
    }
}
