//! One operation under load with one fault, followed by a failover and a check of every member.

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::{Duration, Instant};

use api::operations::OperationStatus;
use checker::{CommitOutcome, History};
use cluster::operation::{OperationKind, Outcome};
use drill::load::{CLIENTS, INSERT_LIMIT, WriteLoad, WriterOptions};
use drill::verdict::examine;
use fault_matrix::fault::process;
use playground::layout::PlannedNode;
use postgres::layout::WORKSPACES;

use super::holds::{Hold, NEW_MAJOR, Point, slow_statistics};
use crate::backups::source::{self, sql};
use crate::harness::{TestCluster, try_local_sql, wait_until, wait_until_async};

pub const CONTENTS: &str = "CREATE EXTENSION amcheck;
    CREATE TABLE stock (id int PRIMARY KEY, note text);
    INSERT INTO stock SELECT n, md5(n::text) FROM generate_series(1, 1000) n";
const CHANGE_STOCK: &str = "UPDATE stock SET id = -id, note = md5(note) WHERE id % 3 = 0";
const CHECK_INDEXES: &str = "SELECT bt_index_check('stock_pkey', true), bt_index_check('ledger_pkey', true)";
const MAJOR: &str = "SELECT current_setting('server_version_num')::int / 10000";
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    Source,
    Partner,
    Other,
    All,
}

impl Victim {
    pub const ALL: [Self; 4] = [Self::Source, Self::Partner, Self::Other, Self::All];
}

#[derive(Clone, Copy)]
pub struct Round {
    pub kind: OperationKind,
    pub point: Point,
    pub victim: Victim,
}

impl Round {
    pub fn name(self) -> String {
        format!("{:?}/{:?}", self.point, self.victim).to_lowercase()
    }

    /// A single victim stays down until the operation has ended. If all die, they may resume it when they return.
    pub fn allows(self, outcome: Outcome) -> bool {
        let must_complete = self.point >= Point::Install || self.victim == Victim::Other;
        // This source has done its part, so the partner's report races with the election.
        let has_staged = self.kind == OperationKind::RestoreInPlace
            && (self.point, self.victim) == (Point::Stage, Victim::Source);
        match outcome {
            Outcome::Completed => must_complete || has_staged || self.victim == Victim::All,
            Outcome::RolledBack => !must_complete,
            Outcome::Canceled | Outcome::Failed => false,
        }
    }

    pub async fn run(self, cluster: &mut TestCluster, wrappers: &Path) -> Outcome {
        println!("{} {}", self.kind, self.name());
        let (began, source) = (Instant::now(), cluster.leader().await);
        let first_client: u32 = sql(cluster, &source, "SELECT max(client) + 1 FROM ledger").parse().unwrap();
        sql(cluster, &source, CHANGE_STOCK);
        sql(cluster, &source, &slow_statistics(wrappers));
        let (earlier_rows, old_major) =
            (sql(cluster, &source, &hash_below(first_client)), sql(cluster, &source, MAJOR));
        let options = |client| WriterOptions { client, pause: WRITE_INTERVAL, limit: INSERT_LIMIT };
        let clients: Vec<_> = (first_client..first_client + CLIENTS).map(options).collect();
        cluster.load = Some(WriteLoad::start_with(&cluster.stage.document().write_url, &clients).unwrap());
        cluster.writes_flow().await;
        let (before, target, after) = (now(cluster), sql(cluster, &source, "SELECT now()"), now(cluster));
        cluster.writes_flow().await;

        let first_hold = Hold::program(wrappers, Point::Prepare);
        let mut attempt = Attempt::start(self, cluster, &source, wrappers, &target);
        let (outcome, switch) = attempt.interrupt(first_hold).await;
        drop(attempt);
        cluster.lose_leader().await;
        cluster.whole().await;

        let (mut history, mut major) = (cluster.load.take().unwrap().finish().await, old_major.as_str());
        match (self.kind, outcome) {
            (OperationKind::MajorUpgrade, Outcome::Completed) => major = NEW_MAJOR,
            (_, Outcome::Completed) => discard(&mut history, &(before..after), &switch),
            _ => {}
        }
        let findings = examine(&cluster.stage, &history).await.unwrap();
        assert!(findings.is_clean(), "{findings:?}");
        let all_rows = sql(cluster, &cluster.leader().await, &hash_below(u32::MAX));
        for node in cluster.stage.plan.data_nodes() {
            assert_eq!(sql(cluster, node, MAJOR), major, "{}", node.name);
            assert_eq!(sql(cluster, node, &hash_below(first_client)), earlier_rows, "{}", node.name);
            let is_equal = || try_local_sql(cluster, node, &hash_below(u32::MAX)).as_ref() == Ok(&all_rows);
            wait_until(is_equal, &format!("{} to have the primary's rows", node.name)).await;
            sql(cluster, node, CHECK_INDEXES);
        }
        println!("  passed in {:.0?}", began.elapsed());
        outcome
    }
}

/// A running operation and the command that follows it.
struct Attempt<'a> {
    round: Round,
    cluster: &'a TestCluster,
    wrappers: &'a Path,
    /// The source, the partner and the other standby.
    members: Vec<&'a PlannedNode>,
    command: Child,
    log: PathBuf,
    id: Option<u64>,
}

impl<'a> Attempt<'a> {
    fn start(
        round: Round,
        cluster: &'a TestCluster,
        primary: &PlannedNode,
        wrappers: &'a Path,
        target: &str,
    ) -> Self {
        let (mut command, log) = (source::command(cluster, &[]), cluster.stage.plan.dir.join("command.log"));
        if round.kind == OperationKind::MajorUpgrade {
            command
                .args(["upgrade", "--accept-pause", "--to", NEW_MAJOR, "--pg-bin"])
                .arg(wrappers.join("bin"));
        } else {
            command.args(["restore", "--in-place", "--to", target]);
        }
        let output = File::create(&log).unwrap();
        let command =
            command.arg("--yes").stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        // Among equal standbys, the first by name becomes the partner.
        let mut members: Vec<_> = cluster.stage.plan.data_nodes().collect();
        members.sort_by_key(|node| node.name != primary.name);
        Self { round, cluster, wrappers, members, command, log, id: None }
    }

    /// Returns the outcome, and a period that contains the end of the old database if the operation completed.
    async fn interrupt(&mut self, mut hold: Hold) -> (Outcome, Range<Duration>) {
        let (Round { kind, point: last, victim }, cluster) = (self.round, self.cluster);
        self.wait_until_held(&mut hold, Point::Prepare).await;
        let (prepared, mut stopped) = (now(cluster), None);
        for point in Point::all(kind).skip(1).filter(|point| *point <= last) {
            hold = self.hold(point).await;
            self.wait_until_held(&mut hold, point).await;
            stopped.get_or_insert_with(|| now(cluster));
        }
        if last == Point::Finish {
            cluster.writes_flow().await;
        }
        self.kill_victims();
        drop(hold);
        let restart = || self.members.iter().for_each(|node| cluster.stage.start(node).unwrap());
        if victim == Victim::All {
            restart();
        }
        let outcome = self.wait_until_ended().await;
        let switch = stopped.map_or(prepared..now(cluster), |at| at..at);
        cluster.writes_flow().await;
        restart();
        cluster.whole().await;
        let succeeded = self.command.wait().unwrap().success();
        assert_eq!(succeeded, outcome == Outcome::Completed, "{}", self.printed());
        if outcome == Outcome::RolledBack {
            wait_until(|| self.members.iter().all(|node| !self.workspace(node).exists()), "the clean-up")
                .await;
        }
        (outcome, switch)
    }

    /// The operation must still be held at the previous point.
    async fn hold(&self, point: Point) -> Hold {
        let (source, partner) = (self.members[0], self.members[1]);
        // A restore runs no program in its pause, but reads this file before it stages and before it installs.
        let marker = |node| Hold::read(self.workspace(node).join("complete"));
        match (self.round.kind, point) {
            (_, Point::Stop) => Hold::shutdown(self.cluster, source).await,
            (OperationKind::RestoreInPlace, Point::Stage) => marker(partner),
            (OperationKind::RestoreInPlace, Point::Install) => marker(source),
            _ => Hold::program(self.wrappers, point),
        }
    }

    async fn wait_until_held(&mut self, hold: &mut Hold, point: Point) {
        let frozen = self.cluster.stage.plan.node_dir(self.members[0]).join("frozen.json");
        let is_held = async || {
            assert!(self.command.try_wait().unwrap().is_none(), "ended before {point:?}: {}", self.printed());
            if !hold.is_reached() || point == Point::Stage && !frozen.exists() {
                return false;
            }
            let status = self.status().await.filter(|status| status.step == Some(point.step().to_string()));
            self.id = self.id.or(status.as_ref().and_then(|status| status.id));
            status.is_some()
        };
        wait_until_async(is_held, &format!("the point {point:?}")).await;
    }

    async fn wait_until_ended(&self) -> Outcome {
        let (began, mut ended) = (Instant::now(), None);
        let has_ended = async || {
            ended = self.status().await.filter(|status| status.id == self.id && status.outcome.is_some());
            ended.is_some()
        };
        wait_until_async(has_ended, "the end of the operation").await;
        let status = ended.unwrap();
        let outcome = status.outcome.unwrap();
        println!("  {outcome} {:.0?} after the fault. {}", began.elapsed(), status.error.unwrap_or_default());
        assert!(self.round.allows(outcome), "{}", self.printed());
        outcome
    }

    /// Also kills the programs that would clean up after an agent.
    fn kill_victims(&self) {
        let (stage, victim) = (&self.cluster.stage, self.round.victim);
        let roles = self.members.iter().zip(Victim::ALL);
        let victims: Vec<_> = roles.filter(|(_, role)| [*role, Victim::All].contains(&victim)).collect();
        let guards = victims.iter().map(|(node, _)| stage.pids(node).guard.unwrap());
        process::end(&guards.flat_map(guard::tree::family).collect::<Vec<_>>());
        for (node, _) in victims {
            stage.kill(node);
        }
    }

    async fn status(&self) -> Option<OperationStatus> {
        let list = self.cluster.stage.client().call(api::endpoints::list_operations()).await.ok()?;
        list.operations.into_iter().find(|operation| operation.kind == self.round.kind)
    }

    fn workspace(&self, node: &PlannedNode) -> PathBuf {
        self.cluster
            .stage
            .plan
            .node_dir(node)
            .join(WORKSPACES)
            .join(format!("pgsql_tmp.{}", self.id.unwrap()))
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if matches!(self.command.try_wait(), Ok(None)) {
            process::end(&guard::tree::family(self.command.id().cast_signed()));
        }
    }
}

/// The time as the history of the load counts it.
fn now(cluster: &TestCluster) -> Duration {
    cluster.load.as_ref().unwrap().elapsed()
}

/// A query for the hashes of `stock` and of the rows of the clients below `client`.
fn hash_below(client: u32) -> String {
    format!(
        "SELECT md5(string_agg(ledger::text, '' ORDER BY ledger)) FROM ledger WHERE client < {client} \
         UNION ALL SELECT md5(string_agg(stock::text, '' ORDER BY stock)) FROM stock"
    )
}

/// Marks the writes between the target of a restore and its switch as ones that no member may have.
fn discard(history: &mut History, target: &Range<Duration>, switch: &Range<Duration>) {
    for write in &mut history.operations {
        if write.sent > target.end && write.ended < switch.start {
            write.fate = CommitOutcome::Failed;
        } else if write.ended >= target.start && write.sent <= switch.end {
            write.fate = CommitOutcome::Unknown;
        }
    }
    assert!(history.with(CommitOutcome::Failed).count() > 0, "the restore had nothing to discard");
}
