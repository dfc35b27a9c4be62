//! Tests of routine operations: maintenance, tags, restarts, settings, tokens and scheduled tasks.

mod common;

use cluster::command::{Change, Invitation, MemberState, Tags};
use cluster::plan::Task;
use cluster::{ClusterState, CommandRefusal, Durability, Reason, Settings};
use common::{ask, cluster, code, member, must, node, three};

fn maintain(name: &str, on: bool) -> Change {
    Change::Maintain { node: node(name), on }
}

fn tag(name: &str, tags: Tags) -> Change {
    Change::SetTags { node: node(name), tags }
}

#[test]
fn maintenance_is_refused_for_the_last_synchronous_standby() {
    let s = three();
    assert_eq!(code(ask(&s, "n1", maintain("n1", true))), "TAN0116", "the leader");
    assert_eq!(code(ask(&s, "n1", maintain("n2", false))), "TAN0122");
    let s = must(&s, "n1", maintain("n2", true));
    let m = &s.members[&node("n2")];
    assert!(!m.is_wal_voter() && m.is_data_voter() && !m.leads());
    assert_eq!(code(ask(&s, "n1", maintain("n3", true))), "TAN0125");
    assert_eq!(code(ask(&s, "n1", Change::Switchover { to: None, at_ms: None, grace_ms: None })), "accepted");
    let s = must(&s, "n1", maintain("n2", false));
    assert_eq!(code(ask(&s, "n1", maintain("n3", true))), "accepted");
    let relaxed = must(&cluster(&["n1", "n2"], Durability::QuorumRelaxed), "n1", maintain("n2", true));
    assert!(relaxed.members[&node("n2")].maintenance, "its durability allows the leader alone");
}

#[test]
fn invalid_or_unsafe_tags_are_refused() {
    let s = three();
    let no_sync = || Tags { no_sync: true, ..Tags::default() };
    let s2 = must(&s, "n1", tag("n2", no_sync()));
    assert_eq!(code(ask(&s2, "n1", tag("n3", no_sync()))), "TAN0125");
    let via = |up: &str| Tags { upstream: Some(node(up)), ..Tags::default() };
    assert_eq!(code(ask(&s, "n1", tag("n2", via("n2")))), "TAN0126", "itself");
    assert_eq!(code(ask(&s, "n1", tag("n2", via("n9")))), "TAN0126", "an unknown member");
    assert_eq!(code(ask(&s, "n1", tag("n1", via("n2")))), "TAN0116", "the leader");
    let four = cluster(&["n1", "n2", "n3", "n4"], Durability::Quorum);
    let chain = must(&four, "n1", tag("n2", via("n3")));
    assert_eq!(code(ask(&chain, "n1", tag("n3", via("n2")))), "TAN0126", "a cycle");
    let zone = |z: &str| Tags { zone: z.into(), ..Tags::default() };
    assert_eq!(code(ask(&s, "n1", tag("n2", zone("a b")))), "TAN0126");
    assert_eq!(code(ask(&s, "n1", tag("n2", zone("eu-1")))), "accepted");
    assert_eq!(code(ask(&s, "n1", tag("n2", Tags::default()))), "TAN0122");
}

#[test]
fn rolling_restart_restarts_the_primary_last_unless_asked_to_restart_it_first() {
    let asked = |leader_first| {
        let servers = [("n1", 11), ("n2", 12), ("n3", 13)].map(|(n, pid)| (node(n), pid)).into();
        must(&three(), "n1", Change::Restart { servers, leader_first, anyway: false })
    };
    let order = |mut s: ClusterState| {
        let mut order = Vec::new();
        while let Some(next) = s.next_restart().cloned() {
            s = must(&s, next.as_str(), Change::Restarted { member: member(next.as_str()) });
            order.push(next.to_string());
        }
        order
    };
    assert_eq!(order(asked(false)), ["n2", "n3", "n1"]);
    assert_eq!(order(asked(true)), ["n1", "n2", "n3"]);
    let s = asked(false);
    let again = Change::Restart { servers: [(node("n2"), 12)].into(), leader_first: false, anyway: false };
    assert_eq!(code(ask(&s, "n1", again)), "TAN0122");
    let s = must(&s, "n1", Change::CancelRestart { why: None });
    assert_eq!(s.next_restart(), None);
    assert_eq!(code(ask(&s, "n2", Change::Restarted { member: member("n2") })), "TAN0122");
}

#[test]
fn previous_settings_are_kept_and_concurrent_edits_are_refused() {
    let s = three();
    let (first, read) = (s.settings.clone(), s.settings_since);
    let with = |value: &str| {
        let parameters = [("work_mem".to_string(), value.to_string())].into();
        Settings { parameters, ..Settings::default() }
    };
    let set =
        |settings: Settings, from| Change::SetSettings { settings: Box::new(settings), from: Some(from) };
    let s = must(&s, "n1", set(with("8MB"), read));
    assert_eq!(code(ask(&s, "n2", set(with("9MB"), read))), "TAN0129");
    assert_eq!(s.old_settings.back().map(|o| &o.settings), Some(&first));
    let told = s.history.back().map(|e| e.reason.clone());
    let Some(Reason::SettingsChanged { what }) = told else { panic!("{told:?}") };
    assert!(matches!(&what[..], [one] if one.contains("work_mem") && one.contains("8MB")), "{what:?}");
    let mut s = s;
    for i in 0..40 {
        let since = s.settings_since;
        s = must(&s, "n1", set(with(&format!("{}MB", i + 10)), since));
    }
    assert_eq!(s.old_settings.len(), cluster::state::OLD_SETTINGS_MAX);
}

#[test]
fn settings_that_were_read_before_a_member_was_removed_are_accepted_without_its_parameters() {
    let set = |settings: &Settings| Change::SetSettings { settings: Box::new(settings.clone()), from: None };
    let s = must(&three(), "n1", Change::Raise { level: 5 });
    let mut read = s.settings.clone();
    read.member_parameters.insert(node("n3"), [("work_mem".into(), "8MB".into())].into());
    let mut s = must(&s, "n1", set(&read));
    s.members.get_mut(&node("n3")).unwrap().state = MemberState::Removed;
    let s = must(&s, "n1", Change::Reload);
    assert_eq!(ask(&s, "n1", set(&read)), Err(CommandRefusal::NoSuchNode(node("n3"))));
    read.clone_rate_mb = 7;
    let stored = must(&s, "n1", set(&read)).settings;
    assert_eq!((stored.clone_rate_mb, stored.member_parameters.len()), (7, 0));
    read.member_parameters.insert(node("n9"), [("work_mem".into(), "8MB".into())].into());
    assert_eq!(ask(&s, "n1", set(&read)), Err(CommandRefusal::NoSuchNode(node("n9"))));
}

#[test]
fn proxy_settings_need_compatibility_level_3_and_history_hides_their_sql() {
    let proxy = [("pool.size", "40"), ("database.shop.connect_query", "\"SET app.key = 'hush'\"")];
    let settings = Settings { proxy: proxy.map(|(k, v)| (k.into(), v.into())).into(), ..Settings::default() };
    let set = Change::SetSettings { settings: Box::new(settings), from: None };
    let s = must(&three(), "n1", Change::Raise { level: 2 });
    assert_eq!(code(ask(&s, "n1", set.clone())), "TAN0130");
    let s = must(&must(&s, "n1", Change::Raise { level: 3 }), "n1", set);
    let told = s.history.back().map(|e| e.reason.to_string()).unwrap_or_default();
    assert!(told.contains("proxy.pool.size") && told.contains("40"), "{told}");
    assert!(told.contains("connect_query") && !told.contains("hush"), "{told}");
}

#[test]
fn join_token_is_valid_once_for_one_member_until_it_expires() {
    let ticket = |sha256: &str| Invitation { sha256: sha256.into(), until_ms: 1000 };
    let s = must(&three(), "n1", Change::Invite { node: node("n2"), ticket: ticket("a") });
    let show = |s: &ClusterState, name: &str, sha256: &str, at_ms: u64| {
        let addresses = cluster::command::Addresses { peers: "db9:8009".into(), ..Default::default() };
        let change = Change::Redeem { node: node(name), sha256: sha256.into(), addresses };
        s.apply(&cluster::Command { at_ms, by: node("n1"), change })
    };
    assert_eq!(code(show(&s, "n2", "a", 1001)), "TAN0127", "late");
    assert_eq!(code(show(&s, "n2", "b", 5)), "TAN0127", "another");
    assert_eq!(code(show(&s, "n3", "a", 5)), "TAN0127", "in another's name");
    let used = show(&s, "n2", "a", 5).unwrap();
    let moved = &used.members[&node("n2")];
    assert_eq!([&moved.redeemed_at, &moved.addresses.peers], ["db9:8009"; 2]);
    assert_eq!(code(show(&used, "n2", "a", 6)), "TAN0127", "twice");
}

#[test]
fn scheduled_task_is_canceled_once_by_its_id() {
    let plan = |task| Change::Plan { at_ms: 9, task };
    let s = must(&three(), "n1", plan(Task::Pause));
    let s = must(&s, "n1", plan(Task::Maintain { node: node("n2"), on: true }));
    assert_eq!(code(ask(&s, "n1", plan(Task::Maintain { node: node("n9"), on: true }))), "TAN0112");
    let strike = |id| Change::UnscheduleTask { id, outcome: None };
    let s = must(&s, "n1", strike(1));
    let last = &s.history.back().unwrap().reason;
    assert!(
        matches!(last, Reason::Unplanned { plan, outcome: None } if plan.task == Task::Pause),
        "{last:?}"
    );
    assert_eq!(code(ask(&s, "n1", strike(1))), "TAN0128");
    assert_eq!(s.plans.iter().map(|p| p.id).collect::<Vec<_>>(), [2]);
    let told = |r: &Reason| matches!(r, Reason::Planned(_));
    assert_eq!(s.history.iter().filter(|e| told(&e.reason)).count(), 2);
}

#[test]
fn due_task_runs_once_and_is_removed_even_if_refused() {
    let due =
        |s: &ClusterState, id| ask(s, "n1", Change::RunScheduledTask { id, change: Box::new(Change::Pause) });
    let s = must(&three(), "n1", Change::Plan { at_ms: 9, task: Task::Pause });
    let s = must(&s, "n1", Change::Plan { at_ms: 9, task: Task::Pause });
    let s = due(&s, 1).unwrap();
    assert!(s.leadership.paused && s.plans.len() == 1);
    assert_eq!(code(due(&s, 1)), "TAN0128", "a second attempt does nothing");
    let s = due(&s, 2).unwrap();
    let refusal = ask(&s, "n1", Change::Pause).unwrap_err();
    assert_eq!(refusal.code(), "TAN0122");
    let last = &s.history.back().unwrap().reason;
    let Reason::Unplanned { plan, outcome } = last else { panic!("{last:?}") };
    assert_eq!((&plan.task, outcome), (&Task::Pause, &Some(refusal.to_string())));
    let s = must(&s, "n1", Change::Plan { at_ms: 9, task: Task::Resume });
    assert!(must(&s, "n1", Change::Resume).plans.is_empty(), "the scheduled end is removed");
}

#[test]
fn primary_switches_over_to_itself_only_for_a_restart() {
    let to = || Change::Switchover { to: Some(node("n1")), at_ms: None, grace_ms: None };
    assert_eq!(code(ask(&three(), "n1", to())), "TAN0107");
    let servers = [(node("n1"), 11)].into();
    let s = must(&three(), "n1", Change::Restart { servers, leader_first: true, anyway: false });
    assert_eq!(code(ask(&s, "n1", to())), "accepted");
}

#[test]
fn compatibility_level_never_falls() {
    let s = three();
    let raise = |level| Change::Raise { level };
    assert_eq!(code(ask(&s, "n1", raise(s.level))), "TAN0122");
    // Any higher level is accepted, supported or not, because all members must compute the same state.
    let raised = must(&s, "n1", raise(s.level + 1));
    assert_eq!(code(ask(&raised, "n1", raise(s.level))), "TAN0122");
}

/// Two pauses are scheduled. Ending or canceling the first must not remove the end of the second.
#[test]
fn ending_or_canceling_one_scheduled_pause_keeps_the_resume_of_a_later_pause() {
    let plan = |s: &ClusterState, at_ms, task| must(s, "n1", Change::Plan { at_ms, task });
    let left = |s: &ClusterState| s.plans.iter().map(|p| p.at_ms).collect::<Vec<_>>();
    let nights = plan(&three(), 100, Task::Pause);
    let nights = plan(&plan(&nights, 200, Task::Resume), 300, Task::Pause);
    let nights = plan(&nights, 400, Task::Resume);
    let first = must(&nights, "n1", Change::RunScheduledTask { id: 1, change: Box::new(Change::Pause) });
    let over = must(&first, "n1", Change::RunScheduledTask { id: 2, change: Box::new(Change::Resume) });
    assert_eq!(left(&over), [300, 400]);
    let early = must(&first, "n1", Change::Resume);
    assert_eq!(left(&early), [300, 400], "an operator was faster");
    let cancelled = must(&nights, "n1", Change::UnscheduleTask { id: 1, outcome: None });
    assert_eq!(left(&cancelled), [300, 400], "with its end");
}

#[test]
fn canceling_a_restart_removes_the_scheduled_one_if_none_is_running() {
    let task = Task::Restart { nodes: [].into(), leader_first: false, anyway: false };
    let s = must(&three(), "n1", Change::Plan { at_ms: 9, task });
    let s = must(&s, "n1", Change::CancelRestart { why: None });
    assert!(s.plans.is_empty());
    assert_eq!(code(ask(&s, "n1", Change::CancelRestart { why: None })), "TAN0122");
}

#[test]
fn tags_must_leave_a_candidate_and_respect_the_maximum_delay() {
    let tag = |s: &ClusterState, name: &str, tags| ask(s, "n1", Change::SetTags { node: node(name), tags });
    let never = || Tags { no_failover: true, ..Tags::default() };
    let s = tag(&tag(&three(), "n2", never()).unwrap(), "n3", never()).unwrap();
    assert!(matches!(tag(&s, "n1", never()), Err(CommandRefusal::BadTags { .. })));
    assert!(tag(&three(), "n1", never()).is_ok(), "other members can still be promoted");
    let days = |days: u32| Tags { delay_s: days * 86_400, ..Tags::default() };
    assert!(tag(&three(), "n3", days(24)).is_ok() && tag(&three(), "n3", days(25)).is_err());
}

#[test]
fn hba_words_starting_with_an_at_sign_need_compatibility_level_3() {
    let level = |rule: &str| Settings { hba: vec![rule.into()], ..Settings::default() }.level();
    let rules = ["host a b all md5 # ask @dba", "host a \"@b\" all md5", "host a b@c all md5", "# ask @dba"];
    assert_eq!(rules.map(level), [Some(3), Some(3), None, None]);
}
