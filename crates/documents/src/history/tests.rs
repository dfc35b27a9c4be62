//! The short history of typical sequences of events.

use std::collections::{BTreeSet, VecDeque};

use cluster::command::{MemberState, Trigger};
use cluster::election_state::RebuildMethod;
use cluster::incident::{Incident, IncidentSubject};
use cluster::state::{HistoryEvent, Phase};
use cluster::{Lsn, NodeId, Position, Reason, SyncRule, Term, Timeline};

use super::entries;

fn id(name: &str) -> cluster::MemberId {
    cluster::MemberId::new(cluster::NodeId::new(name).unwrap(), 1)
}

/// A history with 100 ms between events. n1 is the primary, and n2 and n3 are synchronous.
struct History {
    events: VecDeque<HistoryEvent>,
    now_ms: u64,
    term: Term,
    sync: SyncRule,
    /// The summary of each event at the time it was recorded.
    followed: Vec<Option<String>>,
}

fn node(name: &str) -> NodeId {
    id(name).node
}

fn any_one(names: &[&str]) -> SyncRule {
    SyncRule::new(names.iter().copied().map(id).collect(), u32::from(!names.is_empty())).unwrap()
}

fn crash() -> Trigger {
    Trigger::Resigned { leader: id("n1"), term: Term(1), killed_because: None }
}

impl History {
    fn new() -> Self {
        let rule = any_one(&["n2", "n3"]);
        let mut history = Self {
            events: VecDeque::new(),
            now_ms: 0,
            term: Term(1),
            sync: rule.clone(),
            followed: Vec::new(),
        };
        history.push(Reason::RuleInForce { rule, lsn: Lsn(1) });
        history
    }

    fn push(&mut self, reason: Reason) -> &mut Self {
        self.now_ms += 100;
        let last = self.events.back().map_or(0, |e| e.revision);
        let (at_ms, term) = (self.now_ms, self.term);
        self.events.push_back(HistoryEvent {
            requester: None,
            at_ms,
            revision: last + 1,
            term,
            by: node("n1"),
            reason,
        });
        self.followed.extend(entries(&self.events, last).map(|(_, entry)| entry.summary));
        self
    }

    fn sync(&mut self, names: &[&str]) -> &mut Self {
        let from = std::mem::replace(&mut self.sync, any_one(names));
        self.push(Reason::RuleBegan { from, to: any_one(names), agreed_by: BTreeSet::new() });
        self.push(Reason::RuleInForce { rule: any_one(names), lsn: Lsn(1) })
    }

    fn request(&mut self, to: Option<&str>) -> &mut Self {
        self.push(Reason::SwitchoverAsked { to: to.map(node), at_ms: None })
    }

    fn elect(&mut self, from: &str, trigger: Trigger, to: &str, sync: &[&str]) -> &mut Self {
        (self.term, self.sync) = (self.term.next(), any_one(sync));
        let (planned, position) =
            (matches!(trigger, Trigger::HandedOver { .. }), Position::new(Term(1), Lsn(1)));
        self.push(Reason::TermBegan { trigger, old_leader: Some(node(from)) });
        self.push(Reason::Elected {
            leader: node(to),
            position,
            evidence: Vec::new(),
            rule: any_one(sync),
            planned,
        })
    }

    fn open(&mut self, name: &str) -> &mut Self {
        self.push(Reason::Opened { leader: node(name), timeline: Timeline(2), switch_lsn: Lsn(1) })
    }

    fn state(&mut self, name: &str, state: &MemberState, rebuilt: Option<RebuildMethod>) -> &mut Self {
        self.push(Reason::MemberStateChanged { member: id(name), state: state.to_string(), rebuilt })
    }

    fn catch_up(&mut self, name: &str, method: Option<RebuildMethod>) -> &mut Self {
        self.state(name, &MemberState::Catchup, method).state(name, &MemberState::Voter, None)
    }

    fn restart_all(&mut self) -> &mut Self {
        self.push(Reason::RestartAsked { nodes: ["n1", "n2", "n3"].map(node).into(), leader_first: false })
    }

    /// The history's summary lines after the first event. Also checks that a polling client saw each of them.
    fn short(&self) -> Vec<String> {
        assert_eq!(entries(&self.events, 0).count(), self.events.len());
        for ((_, entry), followed) in entries(&self.events, 0).zip(&self.followed) {
            assert_eq!(entry.short_line(), entry.summary.as_deref());
            assert!(entry.folded || entry.summary == *followed, "{entry:?}");
        }
        entries(&self.events, 1).filter_map(|(_, entry)| entry.summary).collect()
    }
}

#[test]
fn a_rolling_restart_has_one_line_for_each_step() {
    let mut h = History::new();
    h.restart_all().sync(&["n3"]).push(Reason::Restarted(node("n2"))).sync(&["n2", "n3"]);
    h.sync(&["n2"]).sync(&["n2", "n3"]).push(Reason::Restarted(node("n3")));
    let planned = Trigger::HandedOver { leader: id("n1"), term: Term(1) };
    h.request(None).request(Some("n2")).elect("n1", planned, "n2", &["n3"]).open("n2");
    h.push(Reason::Restarted(node("n1"))).sync(&["n1", "n3"]);
    assert_eq!(
        h.short(),
        [
            "restart of n1, n2, n3 requested",
            "PostgreSQL restarted on n2 (2 remaining)",
            "PostgreSQL restarted on n3 (1 remaining)",
            "switchover from n1 to n2 completed in 400 ms",
            "PostgreSQL restarted on n1",
        ]
    );
}

#[test]
fn a_failover_is_one_line_and_the_rejoin_names_its_method() {
    for (method, how) in [
        (Some(RebuildMethod::Rewind), "a rewind (pg_rewind)"),
        (Some(RebuildMethod::Clone), "a full copy (base backup)"),
        (None, "a rewind or full copy"),
    ] {
        let mut h = History::new();
        h.elect("n1", crash(), "n2", &["n3"]).open("n2").state("n1", &MemberState::Clone, None);
        let failover = "failover from n1 to n2 completed in 200 ms: PostgreSQL exited on n1";
        assert_eq!(h.short(), [failover, "n1 is now being rebuilt"]);
        h.catch_up("n1", method).sync(&["n1", "n3"]);
        let rejoin = format!("member n1 rejoined after {how} and caught up in 200 ms");
        assert_eq!(h.short(), [failover, rejoin.as_str()]);
    }
}

#[test]
fn short_history_shows_the_start_of_an_unfinished_failed_or_slow_failover() {
    let started = "failover from n1 started: PostgreSQL exited on n1";
    let mut h = History::new();
    assert_eq!(h.elect("n1", crash(), "n2", &["n3"]).short(), [started]);
    h.elect("n2", Trigger::Stuck { phase: Phase::Elected, waited_ms: 9 }, "n3", &["n1"]);
    h.now_ms += 600_000;
    let lines = h.open("n3").short();
    assert_eq!((lines.len(), lines[0].as_str()), (3, started));
    assert!(lines[2].contains("to n3 completed in 10 min"), "{lines:?}");
}

#[test]
fn an_aborted_switchover_is_shown() {
    let mut h = History::new();
    assert_eq!(h.request(None).request(Some("n2")).short(), ["switchover requested"]);
    h.push(Reason::SwitchoverCancelled("n2 is unreachable".into()));
    assert_eq!(h.short(), ["switchover to n2 canceled: n2 is unreachable"]);
    let lines = h.request(Some("n2")).elect("n1", crash(), "n3", &["n2"]).open("n3").short();
    assert_eq!(lines[1], "switchover to n2 requested");
    assert!(lines[2].ends_with("the requested switchover did not complete"), "{lines:?}");
}

#[test]
fn reduced_durability_is_shown_even_within_an_operation() {
    assert_eq!(
        History::new().sync(&["n2"]).restart_all().sync(&[]).sync(&["n2"]).sync(&["n2", "n3"]).short(),
        [
            "n3 removed from the synchronous standbys, leaving ANY 1 (n2)",
            "restart of n1, n2, n3 requested",
            "durability reduced: synchronous standbys changed from ANY 1 (n2) to none",
            "synchronous standbys: ANY 1 (n2)",
            "synchronous standbys: ANY 1 (n2, n3)",
        ]
    );
    let lines = History::new().elect("n1", crash(), "n2", &[]).open("n2").short();
    assert!(lines[0].ends_with("; synchronous standbys: none"), "{lines:?}");
}

#[test]
fn short_history_never_omits_data_loss_outages_or_failures() {
    let subject = IncidentSubject::Writes;
    for reason in [
        Reason::MayBeLost { leader: node("n1"), beyond: Lsn(1), time_ms: 300 },
        Reason::NewStoreForced { generation: 2, dead: BTreeSet::from([node("n1")]) },
        Reason::Incident(Incident {
            subject,
            why: "disk full".into(),
            began_ms: 1,
            ended_ms: None,
            relapses: 0,
        }),
        Reason::RestartCancelled { nodes: vec![node("n3")], why: Some("disk full".into()) },
        Reason::MemberStateChanged { member: id("n3"), state: "quarantined".into(), rebuilt: None },
    ] {
        let (mut h, line) = (History::new(), reason.to_string());
        h.restart_all().elect("n1", crash(), "n2", &["n3"]).push(reason).open("n2");
        assert!(h.short().contains(&line), "{line}");
    }
    let forced = Trigger::Operator { to: None, accept_loss: BTreeSet::from([node("n1")]) };
    let lines = History::new().elect("n1", forced, "n2", &["n3"]).open("n2").short();
    assert!(lines[0].ends_with("the loss of commits stored only on n1"), "{lines:?}");
}

#[test]
fn adding_a_member_is_one_line() {
    let mut h = History::new();
    h.push(Reason::MemberAdded(node("n4"))).push(Reason::Invited(node("n4")));
    assert_eq!(h.short(), ["member n4 added"]);
    h.push(Reason::Redeemed(node("n4"))).push(Reason::MemberJoined(id("n4")));
    h.catch_up("n4", Some(RebuildMethod::Clone)).sync(&["n2", "n3", "n4"]);
    assert_eq!(h.short(), ["member n4 joined after a full copy (base backup) and caught up in 200 ms"]);
}

#[test]
fn the_end_of_an_operation_is_shown_when_its_start_has_expired() {
    assert_eq!(History::new().open("n2").catch_up("n1", None).short().len(), 3);
}
