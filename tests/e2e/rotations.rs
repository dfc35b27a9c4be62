//! A rotation ends without an operator after its coordinator is killed, and rolls back when it is canceled.

use std::fs;

use api::certificates::RotateSecretsBody;
use api::endpoints;
use fault_matrix::fault;
use nix::sys::signal::Signal;
use playground::layout::PlannedNode;

use crate::harness::{TestCluster, run_test, tanist, try_tanist, wait_until};

/// The files of a member that show the progress of one kind of rotation.
struct Rotation {
    kind: &'static str,
    command: &'static [&'static str],
    /// The file that changes when the member accepts the new credentials, and again when it retires the old
    /// ones.
    accepted: &'static str,
    /// The file that changes when the member starts using the new credentials.
    used: &'static str,
}

const CA: Rotation = Rotation {
    kind: "ca-rotation",
    command: &["certs", "rotate", "--authority", "--finish"],
    accepted: "ca.crt",
    used: "node.crt",
};
const PASSWORDS: Rotation = Rotation {
    kind: "password-rotation",
    command: &["certs", "rotate", "--secrets", "--keep-superuser"],
    accepted: "secrets.between",
    used: "secrets/replication.pass",
};

fn read(cluster: &TestCluster, node: &PlannedNode, file: &str) -> String {
    fs::read_to_string(cluster.stage.plan.node_dir(node).join(file)).unwrap_or_default()
}

impl Rotation {
    fn accepts_two(&self, cluster: &TestCluster, node: &PlannedNode) -> bool {
        let text = read(cluster, node, self.accepted);
        !text.is_empty() && text.matches("BEGIN CERTIFICATE").count() != 1
    }

    /// Starts the rotation on the first member, and calls `kill` as soon as any member has taken `steps` steps.
    fn interrupt(&self, cluster: &TestCluster, steps: u32, kill: impl FnOnce()) {
        let nodes = &cluster.stage.plan.nodes;
        let before: Vec<_> = nodes.iter().map(|node| read(cluster, node, self.used)).collect();
        let taken = |(node, old): (_, &String)| match (
            read(cluster, node, self.used) != *old,
            self.accepts_two(cluster, node),
        ) {
            (false, accepts_two) => u32::from(accepts_two),
            (true, true) => 2,
            (true, false) => 3,
        };
        let is_due = || nodes.iter().zip(&before).map(taken).max() >= Some(steps);
        std::thread::scope(|scope| {
            let request = scope.spawn(|| try_tanist(cluster, self.command));
            while !is_due() && !request.is_finished() {}
            assert!(is_due(), "{:?}", request.join());
            kill();
        });
    }

    async fn wait_until_outcome(&self, cluster: &TestCluster, nodes: &[PlannedNode], outcome: &str) {
        let has_outcome = |list: String| {
            list.lines()
                .any(|line| line.starts_with(self.kind) && line.split_whitespace().nth(1) == Some(outcome))
        };
        wait_until(|| try_tanist(cluster, &["operation", "list"]).is_ok_and(has_outcome), self.kind).await;
        for node in nodes {
            assert!(!self.accepts_two(cluster, node), "{}", node.name);
            for file in [CA.accepted, PASSWORDS.used] {
                assert_eq!(read(cluster, node, file), read(cluster, &nodes[0], file));
            }
        }
    }
}

#[test]
fn a_rotation_completes_after_its_coordinator_is_killed_at_any_step() {
    run_test(async {
        let cluster = TestCluster::begin("rotations", 3).await;
        let nodes = &cluster.stage.plan.nodes;
        for rotation in [CA, PASSWORDS] {
            for steps in 1..=3 {
                let (agent, old) =
                    (cluster.stage.pids(&nodes[0]).agent.unwrap(), read(&cluster, &nodes[2], rotation.used));
                rotation.interrupt(&cluster, steps, || {
                    assert!(playground::processes::send(agent, Signal::SIGKILL))
                });
                // The rotation may have completed just before the kill, which the others notice only later.
                let is_back = || cluster.stage.pids(&nodes[0]).agent.is_some_and(|pid| pid != agent);
                wait_until(is_back, "the next agent").await;
                let api = &cluster.stage.document().nodes[0].api;
                wait_until(
                    || std::net::TcpStream::connect(api.trim_start_matches("http://")).is_ok(),
                    "its API",
                )
                .await;
                wait_until(|| read(&cluster, &nodes[2], rotation.used) != old, "the new credentials").await;
                rotation.wait_until_outcome(&cluster, nodes, "completed").await;
                cluster.whole().await;
            }
        }

        // The coordinator's host is lost for good, so another agent has to continue.
        let term = cluster.term().await;
        let was_primary = cluster.leader().await.name == nodes[0].name;
        CA.interrupt(&cluster, 2, || fault::kill_node(&cluster.stage, &nodes[0]));
        if was_primary {
            cluster.next_term(term).await;
        }
        wait_until(|| try_tanist(&cluster, &["member", "remove", "n1", "--yes"]).is_ok(), "the removal")
            .await;
        CA.wait_until_outcome(&cluster, &nodes[1..], "completed").await;
        tanist(&cluster, &["operation", "follow", CA.kind]);
        cluster.writes_flow().await;
    });
}

#[test]
fn blocked_password_rotation_reports_the_cause_and_rolls_back_on_cancel() {
    run_test(async {
        let cluster = TestCluster::begin("rotation-cancel", 3).await;
        let nodes = &cluster.stage.plan.nodes;
        let old = read(&cluster, &nodes[0], PASSWORDS.used);
        let obstacle = cluster.stage.plan.node_dir(&nodes[2]).join(PASSWORDS.accepted);
        fs::create_dir(&obstacle).unwrap();
        let request = endpoints::rotate_secrets(&RotateSecretsBody { keep_superuser: true });
        let error = cluster.stage.client().call(request).await.unwrap_err().to_string();
        assert!(error.contains("TAN0666"), "{error}");
        // The request stops waiting after a fixed time, possibly before the rotation has reached the obstacle.
        let is_reported = || tanist(&cluster, &["operation", "list"]).contains(obstacle.to_str().unwrap());
        wait_until(is_reported, "the obstacle to be reported").await;
        wait_until(|| PASSWORDS.accepts_two(&cluster, &nodes[1]), "the new passwords on n2").await;

        tanist(&cluster, &["operation", "cancel", PASSWORDS.kind]);
        PASSWORDS.wait_until_outcome(&cluster, nodes, "rolled-back").await;
        assert!(
            try_tanist(&cluster, &["operation", "follow", PASSWORDS.kind]).unwrap_err().contains("TAN0134")
        );
        assert_eq!(read(&cluster, &nodes[0], PASSWORDS.used), old);
        fs::remove_dir(obstacle).unwrap();
        tanist(&cluster, &["switchover", "--to", "n2"]);
        tanist(&cluster, &["operation", "follow", "switchover"]);
        cluster.whole().await;

        let pids = cluster.stage.pids(&nodes[2]);
        let signal =
            |signal| [pids.guard, pids.agent].map(|pid| playground::processes::send(pid.unwrap(), signal));
        signal(Signal::SIGSTOP);
        let refusal = try_tanist(&cluster, &["certs", "rotate"]);
        signal(Signal::SIGCONT);
        assert!(
            refusal.as_ref().is_err_and(|why| why.contains("TAN0660") && why.contains("n3")),
            "{refusal:?}"
        );
        cluster.whole().await;

        cluster.end().await;
    });
}
