//! Tests three notifiers that share their records.

use alloc::format;
use alloc::string::String;

use super::*;

/// Three members, of which those in `alive` run and hear each other.
struct Members {
    all: Vec<Notifier>,
    alive: Vec<usize>,
    cannot_deliver: Vec<usize>,
    now: Time,
}

impl Members {
    fn new() -> Self {
        let now = Time::default();
        Self {
            all: (0..3).map(|n| start(n, 7, now)).collect(),
            alive: [0, 1, 2].into(),
            cannot_deliver: Vec::new(),
            now,
        }
    }

    /// Returns the messages, each as its sender with `+` for a problem or `-` for its end.
    fn run(&mut self, seconds: u32, presence: Option<Presence>) -> String {
        let problems = presence
            .map(|presence| (cluster::Problem::new("TAN0612", "", "").on("n9").key(), presence))
            .into_iter()
            .collect();
        let mut messages = String::new();
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            let shared = self
                .alive
                .iter()
                .filter_map(|n| Some((self.all[*n].me.clone(), self.all[*n].record(self.now)?)));
            let shared: Vec<_> = shared.collect();
            for n in &self.alive {
                let member = &mut self.all[*n];
                let peers: Vec<_> =
                    shared.iter().filter(|peer| peer.0 != member.me).map(|peer| (&peer.0, &peer.1)).collect();
                let is_sender = member.merge(&peers, self.now);
                let changes = member.observe(&problems, self.now);
                if !is_sender || changes == ProblemChanges::default() {
                    continue;
                }
                if self.cannot_deliver.contains(n) {
                    member.delivery_failed(self.now);
                } else {
                    messages += &format!("{n}{}", if changes.begun.is_empty() { "-" } else { "+" });
                    member.delivered(changes, 7);
                }
            }
        }
        messages
    }
}

fn start(n: usize, revision: u64, now: Time) -> Notifier {
    Notifier::new(NodeId::new(&format!("n{n}")).unwrap(), Duration::from_secs(20), revision, now)
}

const PRESENT: Option<Presence> = Some(Presence::Present);
const UNDECIDED: Option<Presence> = Some(Presence::Undecided);

#[test]
fn brief_and_planned_problems_are_not_reported() {
    let mut members = Members::new();
    for (seconds, presence) in
        [(19, PRESENT), (10, None), (19, PRESENT), (300, UNDECIDED), (19, PRESENT), (60, None)]
    {
        assert_eq!(members.run(seconds, presence), "");
    }
}

#[test]
fn time_between_brief_problems_does_not_count() {
    let mut members = Members::new();
    let mut repeat =
        |times| -> String { (0..times).map(|_| members.run(1, PRESENT) + &members.run(8, None)).collect() };
    assert_eq!(repeat(5), "", "a few planned pauses in a row");
    assert_eq!(repeat(20), "0+", "the briefest problem is reported if it keeps returning");
}

#[test]
fn flapping_problem_is_reported_once_and_does_not_end_while_it_is_hidden() {
    let mut members = Members::new();
    let messages: String = (0..20).map(|_| members.run(3, PRESENT) + &members.run(5, None)).collect();
    assert_eq!(messages + &members.run(60, UNDECIDED), "0+");
    assert_eq!(members.run(60, None), "0-");
}

#[test]
fn another_sender_neither_repeats_nor_forgets_a_problem() {
    let mut members = Members::new();
    assert_eq!(members.run(30, PRESENT), "0+");
    members.alive = [2].into();
    assert_eq!(members.run(60, PRESENT), "");
    members.all[0] = start(0, 99, members.now);
    members.alive = [0, 2].into();
    assert_eq!(members.run(60, PRESENT), "");
    assert_eq!(members.all[2].record.revision, 7, "a restart skips no event");
    assert_eq!(members.run(60, None), "0-");
}

#[test]
fn failed_delivery_passes_to_the_next_member_and_is_retried() {
    let mut members = Members::new();
    members.cannot_deliver = [0].into();
    assert_eq!(members.run(25, PRESENT), "1+");
    members.cannot_deliver = [0, 1, 2].into();
    assert_eq!(members.run(300, None), "");
    members.cannot_deliver = [0, 1].into();
    assert_eq!(members.run(60, None), "", "the interval has grown");
    assert_eq!(members.run(180, None), "2-");
}

#[test]
fn many_problems_of_proxies_do_not_hide_one_of_the_cluster() {
    let mut notifier = start(0, 7, Time::default());
    let outage = ProblemKey::from((String::from("TAN1071"), String::new()));
    let keys = (0..50).map(|n| ProblemKey::from(("TAN0855".into(), format!("p{n}")))).chain([outage.clone()]);
    let problems = keys.map(|key| (key, Presence::Present)).collect();
    notifier.observe(&problems, Time::default());
    let begun = notifier.observe(&problems, Time::default() + Duration::from_secs(20)).begun;
    assert_eq!((begun.len(), begun.last()), (OPEN_MAX + 1, Some(&outage)));
}
