//! The operations and faults of a life.

use std::process::Stdio;

use fault_matrix::fault;
use playground::layout::PlannedNode;

use super::checks::{restart_for_slot, settle};
use super::consumer::CREATE_SLOT;
use super::hosts::{Layout, Life, Role};
use super::standby_cluster::West;
use crate::backups::commands::stdout;
use crate::backups::source::{backup, command, list, unix_time, wait_until_problem, wait_until_summary};
use crate::harness::{local_sql, tanist, wait_until};
use crate::major_upgrade::upgrade;
use crate::operations::release;
use crate::restore_in_place::restore;

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Switchover,
    CrashPrimary,
    LoseHost,
    StopEverything,
    /// Changes `max_connections`, and restarts the servers.
    Resize,
    RotatePasswords,
    ExpireBackups,
    LoseHostDuringBackup,
    SwitchoverDuringClone,
    RestoreInPlace,
    ReplaceAllHosts,
    Upgrade,
    /// Advances the date past the end of all member certificates, while the witness and a standby are off.
    Years(u64),
    RenewCertificates,
    RestartEtcd,
    /// To the second site and back, as are the next two.
    MoveSite,
    SwitchClusters,
    LoseSource,
    Exercise,
    ArchiveAsLink,
}

impl Layout {
    /// The steps that it has besides `ROUTINE`.
    pub fn steps(self) -> &'static [Step] {
        match self {
            Self::Full => &[],
            Self::TwoHosts => &[Step::RenewCertificates],
            Self::Etcd => &[Step::RenewCertificates, Step::RestartEtcd],
            Self::SecondSite => &[Step::RenewCertificates, Step::MoveSite, Step::MoveSite],
            Self::StandbyCluster => &[
                Step::RenewCertificates,
                Step::SwitchClusters,
                Step::LoseSource,
                Step::Exercise,
                Step::ArchiveAsLink,
            ],
        }
    }
}

impl Step {
    /// Whether the step consists of Tanist's own commands, without a fault or a jump of the clock.
    pub fn is_planned(self) -> bool {
        matches!(
            self,
            Self::Switchover
                | Self::Resize
                | Self::RotatePasswords
                | Self::SwitchoverDuringClone
                | Self::RestoreInPlace
                | Self::ReplaceAllHosts
                | Self::Upgrade
                | Self::RenewCertificates
                | Self::MoveSite
        )
    }
}

pub const ROUTINE: [Step; 10] = [
    Step::Switchover,
    Step::CrashPrimary,
    Step::LoseHost,
    Step::StopEverything,
    Step::Resize,
    Step::RotatePasswords,
    Step::ExpireBackups,
    Step::LoseHostDuringBackup,
    Step::SwitchoverDuringClone,
    Step::RestoreInPlace,
];

pub async fn take(life: &mut Life, step: Step) {
    let primary = life.cluster.leader().await;
    let standbys: Vec<_> =
        life.members(Role::Candidate).into_iter().filter(|node| *node != primary).collect();
    let standby = life.random.choose(&standbys);
    let cluster = &life.cluster;
    match step {
        Step::Switchover => cluster.hand_over().await,
        Step::CrashPrimary => {
            let term = cluster.term().await;
            assert!(fault::kill_postmaster(&cluster.stage, &primary));
            cluster.next_term(term).await;
        }
        Step::LoseHost => cluster.lose_leader().await,
        Step::StopEverything => {
            cluster.stage.stop_all();
            cluster.stage.plan.nodes.iter().for_each(|node| cluster.stage.start(node).unwrap());
            cluster.stage.start_proxy().unwrap();
        }
        Step::Resize => {
            let setting = format!("max_connections={}", 100 + life.random.below(100));
            for args in [&["settings", "set", &setting][..], &["restart", "--yes"]] {
                tanist(cluster, args);
            }
            if let Some(west) = &life.west {
                west.apply(&setting, cluster).await;
            }
        }
        Step::RotatePasswords => drop(tanist(cluster, &["certs", "rotate", "--secrets", "--keep-superuser"])),
        Step::ExpireBackups => expire_backups(life).await,
        Step::LoseHostDuringBackup => {
            let mut client =
                command(cluster, &["backup", "now", "--full"]).stdout(Stdio::null()).spawn().unwrap();
            wait_until(|| tanist(cluster, &["operation", "list"]).contains("backup"), "the backup to begin")
                .await;
            cluster.lose_leader().await;
            assert!(client.wait().unwrap().success());
        }
        Step::SwitchoverDuringClone => {
            let since = cluster.revision().await;
            cluster.reinit(&standby).await;
            cluster.hand_over().await;
            cluster.wait_until_rejoined(&standby, since).await;
        }
        Step::RestoreInPlace => restore_in_place(life, &primary).await,
        Step::ReplaceAllHosts => replace_all_hosts(life).await,
        Step::Upgrade => upgrade_postgresql(life).await,
        Step::Years(years) => pass_years(life, years, standby).await,
        Step::RenewCertificates => drop(tanist(cluster, &["certs", "rotate"])),
        Step::RestartEtcd => restart_etcd(life).await,
        Step::MoveSite => move_site(life).await,
        Step::SwitchClusters | Step::LoseSource => change_clusters(life, step).await,
        Step::Exercise => life.west.as_ref().unwrap().exercise(cluster).await,
        Step::ArchiveAsLink => life.west.as_ref().unwrap().read_from_archive(cluster).await,
    }
}

async fn restart_etcd(life: &mut Life) {
    let etcd = life.etcd.as_mut().unwrap();
    etcd.kill(0);
    wait_until_problem(&life.cluster, "TAN0217", true).await;
    life.cluster.writes_flow().await;
    etcd.run(0);
}

async fn move_site(life: &Life) {
    for _ in 0..2 {
        tanist(&life.cluster, &["site", "move"]);
        life.cluster.writes_flow().await;
        settle(life).await;
    }
}

/// The clients stop meanwhile. The consumer starts again with a new slot, as the commands say.
async fn change_clusters(life: &mut Life, step: Step) {
    life.stop_load().await;
    life.consumer.wait_until_received(&life.history).await;
    let (cluster, west) = (&life.cluster, life.west.as_ref().unwrap());
    if matches!(step, Step::LoseSource) {
        west.take_over(cluster).await
    } else {
        west.switch(cluster).await
    }
    let create = "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding') \
        WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = 'cdc')";
    local_sql(cluster, &cluster.leader().await, create);
    life.start_load().await;
    restart_for_slot(life).await;
}

/// A standby cluster cannot follow a restore in place or a major upgrade.
async fn recreate_standby_cluster(life: &mut Life) {
    if life.west.take().is_some() {
        life.west = Some(West::create(&life.cluster).await);
    }
}

/// Some days pass, because nothing expires while a restore can be undone.
async fn expire_backups(life: &mut Life) {
    let cluster = &life.cluster;
    let first = backup(cluster, &["now", "--full"]).await;
    life.calendar.advance_days(4);
    for _ in 0..2 {
        backup(cluster, &["now", "--full"]).await;
    }
    // A restore test prefers a backup of the day before, which then does not expire.
    life.calendar.advance_days(1);
    backup(cluster, &["verify"]).await;
    backup(cluster, &["now"]).await;
    wait_until(|| list(cluster).backups.iter().all(|entry| entry.label != first), "the expiry").await;
}

async fn restore_in_place(life: &mut Life, primary: &PlannedNode) {
    life.stop_load().await;
    life.consumer.wait_until_received(&life.history).await;
    let cluster = &life.cluster;
    backup(cluster, &["now"]).await;
    let name = format!("point{}", cluster.revision().await);
    local_sql(cluster, primary, &format!("SELECT pg_create_restore_point('{name}')"));
    local_sql(cluster, primary, "DELETE FROM ledger");
    stdout(&mut restore(cluster, &format!("name:{name}")));
    local_sql(cluster, &cluster.leader().await, CREATE_SLOT);
    recreate_standby_cluster(life).await;
    life.start_load().await;
    restart_for_slot(life).await;
}

async fn replace_all_hosts(life: &mut Life) {
    let old = life.cluster.stage.plan.nodes.clone();
    let new: Vec<_> = life.layout.roles().iter().map(|role| life.add_host(*role)).collect();
    settle(life).await;
    tanist(&life.cluster, &["switchover", "--to", new[0].name.as_str(), "--yes"]);
    for node in &old {
        life.remove_host(node).await;
    }
    life.cluster.stage.stop_proxy();
    life.cluster.stage.start_proxy().unwrap();
    if let Some(west) = &life.west {
        west.follow_new_link(&life.cluster, &[]);
    }
}

async fn upgrade_postgresql(life: &mut Life) {
    // An upgrade is refused while a restore test is pending.
    backup(&life.cluster, &["verify"]).await;
    life.stop_load().await;
    life.consumer.wait_until_received(&life.history).await;
    let new = release("15");
    let script = life.cluster.stage.plan.dir.join("after.sql");
    std::fs::write(&script, CREATE_SLOT).unwrap();
    stdout(
        upgrade(&life.cluster, &new)
            .args(["--accept-pause", "--drop-slots", "--detach-standby-clusters", "--sql-file"])
            .arg(script),
    );
    life.cluster.stage.plan.pg_bin = new;
    recreate_standby_cluster(life).await;
    life.start_load().await;
    restart_for_slot(life).await;
}

async fn pass_years(life: &mut Life, years: u64, standby: PlannedNode) {
    let off = [vec![standby], life.members(Role::Witness)].concat();
    let cluster = &life.cluster;
    off.iter().for_each(|node| cluster.stage.stop(node));
    let now_ms = (unix_time().as_secs() + life.calendar.advance_days(years * 366)) * 1000;
    off.iter().for_each(|node| cluster.stage.start(node).unwrap());
    wait_until_summary(cluster, "a scheduled backup", |backups| backups.last_backup_ms >= Some(now_ms)).await;
}
