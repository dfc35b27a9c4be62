//! A cluster that any release created keeps working with this build.
//!
//! Each release is built from this repository's history, once, as `COMMIT/tanist` in the directory
//! `TANIST_E2E_RELEASED`, or else in `target/released`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use drill::load::Pace;
use fault_matrix::fault;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use playground::layout::PlannedNode;

use crate::harness::{
    TestCluster, binary, end_without_client_errors, run_test, tanist, try_local_sql, try_tanist, wait_until,
    wait_until_async,
};
use crate::proxy::client;

struct Release {
    commit: &'static str,
    /// The release's compatibility level.
    level: u32,
    /// The name of the package in `crates/cli`.
    package: &'static str,
}

const RELEASES: [Release; 4] = [
    Release { commit: "c2a09d6", level: 1, package: "cli" },
    Release { commit: "7a4e9bcd", level: 4, package: "tanist" },
    Release { commit: "86064053", level: 5, package: "tanist" },
    Release { commit: "6c4d8359", level: 6, package: "tanist" },
];
/// The compatibility level that introduced the `proxy.*` settings.
const PROXY_LEVEL: u32 = 3;

#[test]
fn each_release_builds_and_runs() {
    released().for_each(|(_, program)| run(Command::new(program).arg("--version")));
}

#[test]
fn a_cluster_of_each_release_is_upgraded_host_by_host_under_load() {
    released().for_each(|(release, program)| upgrade_host_by_host(release, program));
}

#[test]
fn a_cluster_of_each_release_is_upgraded_with_a_full_stop() {
    released().for_each(|(release, program)| upgrade_after_a_full_stop(release, program));
}

fn upgrade_host_by_host(release: &Release, program: &Path) {
    run_test(async {
        let cluster = created_by(release, program, "rolling").await;
        install_this_build(&cluster);
        let (first, term) = (cluster.standby().await, cluster.term().await);
        reload(&cluster, &first).await;
        assert_eq!(cluster.term().await, term, "a reload caused an election");

        // Switch over to each version in turn, so that each also runs as a standby of the other.
        let old: Vec<_> = cluster.stage.plan.data_nodes().filter(|n| n.name != first.name).collect();
        cluster.full_load().await;
        for to in [&first, old[0]] {
            switch_over(&cluster, release, to).await;
        }
        tanist(&cluster, &["settings", "set", "work_mem=7MB"]);
        match try_tanist(&cluster, &["settings", "set", "proxy.pool.size=5"]) {
            Ok(_) => assert!(release.level >= PROXY_LEVEL),
            Err(refused) => assert!(release.level < PROXY_LEVEL && refused.contains("TAN0130"), "{refused}"),
        }
        // Older members cannot read rotation progress in the cluster state, so none is recorded.
        let new_agent = cluster.stage.client().only(format!("http://{}:{}", first.address, first.api));
        new_agent.call(api::endpoints::rotate_certificates(&Default::default())).await.unwrap();
        new_agent
            .call(api::endpoints::rotate_secrets(&api::certificates::RotateSecretsBody {
                keep_superuser: true,
            }))
            .await
            .unwrap();
        assert!(old.iter().all(|node| !runs_this_build(&cluster, node)));

        // An old standby is upgraded by a restart, and the old primary by a reload.
        cluster.stage.stop(old[1]);
        cluster.stage.start(old[1]).unwrap();
        cluster.whole().await;
        reload(&cluster, old[0]).await;
        is_upgraded(&cluster, release, "7MB").await;
        cluster.hand_over().await;
        cluster.writes_flow().await;
        // The proxy is still the old one.
        end_without_client_errors(cluster).await;
    });
}

fn upgrade_after_a_full_stop(release: &Release, program: &Path) {
    run_test(async {
        let cluster = created_by(release, program, "full-stop").await;
        cluster.full_load().await;
        // One member is left with a crashed server, as by a power loss.
        fault::kill_node(&cluster.stage, &cluster.standby().await);
        cluster.stage.down(false).unwrap();
        install_this_build(&cluster);
        for node in &cluster.stage.plan.nodes {
            cluster.stage.start(node).unwrap();
        }
        cluster.whole().await;
        cluster.stage.start_proxy().unwrap();
        cluster.writes_flow().await;
        is_upgraded(&cluster, release, "6MB").await;
        cluster.lose_leader().await;
        cluster.end().await;
    });
}

/// Creates a cluster under load with the `released` binary, which writes all its files. Then changes a
/// setting and performs a switchover.
async fn created_by(release: &Release, released: &Path, name: &str) -> TestCluster {
    let cluster = TestCluster::begin_behind_proxy_with(name, |options| {
        let mut up = Command::new(released);
        up.args(["playground", "up", "--base-port", &options.base_port.unwrap().to_string(), "--dir"])
            .arg(&options.dir);
        if let Some(pg_bin) = &options.pg_bin {
            up.arg("--pg-bin").arg(pg_bin);
        }
        run(&mut up);
    });
    let cluster = cluster.await;
    tanist(&cluster, &["settings", "set", "work_mem=6MB"]);
    let pace = cluster.set_pace(Pace::Full);
    switch_over(&cluster, release, &cluster.standby().await).await;
    cluster.set_pace(pace);
    cluster
}

/// Switches over while some members run `release`.
async fn switch_over(cluster: &TestCluster, release: &Release, to: &PlannedNode) {
    // If the target lacks the old primary's last WAL after 500 ms, agents at level 1 elect any member that has it.
    // Later versions wait for the target. Only this outcome of that release is followed by another request.
    let mut repetitions = if release.level == 1 { 2 } else { 0 };
    loop {
        let term = cluster.term().await;
        let outcome = try_tanist(cluster, &["switchover", "--to", to.name.as_str()]);
        cluster.whole().await;
        cluster.writes_flow().await;
        let primary = cluster.leader().await;
        let was_passed_over = primary != *to && cluster.term().await > term;
        if !was_passed_over || repetitions == 0 {
            outcome.unwrap();
            assert_eq!(primary.name, to.name);
            return;
        }
        repetitions -= 1;
    }
}

/// Replaces the `tanist` binary as a package manager would. Running processes keep the old one.
fn install_this_build(cluster: &TestCluster) {
    let new = cluster.stage.plan.binary.with_extension("new");
    fs::copy(binary(), &new).unwrap();
    fs::File::open(&new).unwrap().sync_all().unwrap();
    fs::rename(&new, &cluster.stage.plan.binary).unwrap();
}

fn runs_this_build(cluster: &TestCluster, node: &PlannedNode) -> bool {
    let installed = fs::metadata(&cluster.stage.plan.binary).unwrap().ino();
    let runs = |pid: i32| fs::metadata(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe.ino() == installed);
    let pids = cluster.stage.pids(node);
    pids.guard.is_some_and(runs) && pids.agent.is_some_and(runs)
}

/// Upgrades a host as `systemctl reload tanist` does, which leaves its server running.
async fn reload(cluster: &TestCluster, node: &PlannedNode) {
    let before = cluster.stage.pids(node);
    kill(Pid::from_raw(before.guard.unwrap()), Signal::SIGUSR2).unwrap();
    wait_until(|| runs_this_build(cluster, node), "the new version").await;
    cluster.whole().await;
    cluster.writes_flow().await;
    assert_eq!(cluster.stage.pids(node).postmaster, before.postmaster, "{} was restarted", node.name);
}

/// Asserts that every member runs this build and has kept its settings, and that the compatibility level was
/// raised if necessary.
async fn is_upgraded(cluster: &TestCluster, release: &Release, work_mem: &str) {
    for node in cluster.stage.plan.data_nodes() {
        assert!(runs_this_build(cluster, node), "{}", node.name);
        let shown = || try_local_sql(cluster, node, "SHOW work_mem").as_deref() == Ok(work_mem);
        wait_until(shown, "the setting").await;
    }
    let through_proxy = client(&cluster.stage.document().write_url).await;
    assert_eq!(through_proxy.query_one("SHOW work_mem", &[]).await.unwrap().get::<_, &str>(0), work_mem);
    let level = cluster::state::LEVEL;
    if level > release.level {
        let raised = async || tanist(cluster, &["history"]).contains(&format!("level {level}"));
        wait_until_async(raised, "the level to be raised").await;
    }
    // The cluster has the recommended proxy settings only if the release that created it supported proxy
    // settings.
    let has_recommended = tanist(cluster, &["settings", "show"]).contains("resolve_autocommit");
    assert_eq!(has_recommended, release.level >= PROXY_LEVEL, "the defaults changed");
}

/// Each release with its binary, except those missing from the Git history. All are built before any cluster starts.
fn released() -> impl Iterator<Item = (&'static Release, &'static Path)> {
    static BUILT: OnceLock<Vec<Option<PathBuf>>> = OnceLock::new();
    let programs = BUILT.get_or_init(|| RELEASES.iter().map(find_or_build).collect());
    RELEASES.iter().zip(programs).filter_map(|(release, program)| Some((release, program.as_deref()?)))
}

fn find_or_build(release: &Release) -> Option<PathBuf> {
    let commit = release.commit;
    let target = binary().parent().and_then(Path::parent).unwrap().to_path_buf();
    let dir =
        std::env::var_os("TANIST_E2E_RELEASED").map_or(target.join("released"), PathBuf::from).join(commit);
    let program = dir.join("tanist");
    if program.exists() {
        return Some(program);
    }
    let git = || {
        let mut git = Command::new("git");
        git.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
        git
    };
    if !git().args(["cat-file", "-e", commit]).output().is_ok_and(|out| out.status.success()) {
        test_support::skip(
            &format!("an upgrade from {commit}"),
            "it needs that commit ('git fetch --unshallow')",
        );
        return None;
    }
    let source = target.join("released").join(commit).join("source");
    let archive = source.with_extension("tar");
    fs::create_dir_all(&source).unwrap();
    run(git().args(["archive", commit, "--output"]).arg(&archive));
    // With old modification times, Cargo would reuse the crates of the release that it built before.
    run(Command::new("tar").args(["--touch", "-xf"]).arg(&archive).current_dir(&source));
    build(release, &source, &target.join("released/build"));
    // Other checkouts may share the directory, and must not find a partial file.
    let partial = dir.join(format!("tanist.{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    fs::copy(source.join("target/debug/tanist"), &partial).unwrap();
    fs::rename(partial, &program).unwrap();
    fs::remove_dir_all(&source).and_then(|()| fs::remove_file(&archive)).unwrap();
    Some(program)
}

/// Builds the workspace in `source` into its own `target`. The releases share their dependencies in `shared`.
fn build(release: &Release, source: &Path, shared: &Path) {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--quiet", "--bin", "tanist", "--package", release.package]);
    cargo.args(["--config", concat!(env!("CARGO_MANIFEST_DIR"), "/../../.cargo/test-build.toml")]);
    for setting in ["debug=false", "package.redb.opt-level=1", "package.redb.debug-assertions=false"] {
        cargo.arg("--config").arg(format!("profile.dev.{setting}"));
    }
    cargo.env("CARGO_TARGET_DIR", source.join("target")).env("CARGO_BUILD_BUILD_DIR", shared);
    // Through rustup, a dependency's own rust-toolchain file would choose the compiler.
    cargo.env("RUSTC", Path::new(env!("CARGO")).with_file_name("rustc"));
    // A release denies some lints, and a later compiler finds more of them.
    cargo.env("RUSTFLAGS", "--cap-lints=allow").env("CARGO_INCREMENTAL", "0");
    run(cargo.current_dir(source));
}

fn run(command: &mut Command) {
    let out = command.output().unwrap();
    assert!(out.status.success(), "{command:?}: {}", String::from_utf8_lossy(&out.stderr));
}
