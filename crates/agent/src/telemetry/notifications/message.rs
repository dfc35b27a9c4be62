//! The contents of a notification, as JSON and as text.

use api::Status;
use api::requests::Problem;
use cluster::NodeId;
use failover::notification::ProblemKey;
use serde::Serialize;

use crate::base::clock;
use crate::telemetry::scrubber::Scrubber;

const SENTENCE_BYTES_MAX: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    Problem,
    Resolved,
    Event,
    Test,
}

#[derive(Serialize)]
pub(super) struct Entry {
    kind: Kind,
    code: String,
    subject: String,
    what: String,
    advice: String,
}

#[derive(Serialize)]
pub(super) struct Message {
    cluster: String,
    sender: String,
    at_ms: u64,
    writable: bool,
    primary: Option<String>,
    problem_count: usize,
    entries: Vec<Entry>,
}

impl Entry {
    pub fn new(kind: Kind, what: &str) -> Self {
        Self { kind, code: String::new(), subject: String::new(), what: what.into(), advice: String::new() }
    }

    /// `problem` is `None` if only another member has seen it.
    pub fn of_problem(kind: Kind, (code, subject): &ProblemKey, problem: Option<&Problem>) -> Self {
        let owner = if subject.is_empty() { "the cluster" } else { subject };
        let what = problem
            .map_or(format!("the problem that was reported for {owner}"), |problem| problem.what.clone());
        let advice = problem.filter(|_| kind == Kind::Problem).map(|problem| problem.advice.clone());
        Self { kind, code: code.clone(), subject: subject.clone(), what, advice: advice.unwrap_or_default() }
    }

    fn text(&self) -> String {
        let Self { kind, code, what, advice, .. } = self;
        match kind {
            Kind::Problem => format!("Problem {code}: {what}.\n  Advice: {advice}.\n"),
            Kind::Resolved => format!("Resolved {code}: {what}.\n"),
            Kind::Event => format!("Event: {what}.\n"),
            Kind::Test => format!("Test: {what}.\n"),
        }
    }
}

impl Message {
    pub fn new(sender: &NodeId, status: &Status, entries: Vec<Entry>) -> Self {
        Self {
            cluster: status.cluster.clone(),
            sender: sender.to_string(),
            at_ms: clock::unix_ms(),
            writable: status.writable,
            primary: status.leader.clone(),
            problem_count: assess::notable::problems(status).len(),
            entries,
        }
    }

    /// Removes secrets, and makes each sentence one line of limited length.
    pub fn clean(&mut self, scrubber: &Scrubber) {
        for text in self.entries.iter_mut().flat_map(|entry| [&mut entry.what, &mut entry.advice]) {
            *text = scrubber.text(text).replace(char::is_control, " ");
            text.truncate(text.floor_char_boundary(SENTENCE_BYTES_MAX));
        }
    }

    /// Leaves only the codes and subjects, for when the secrets to remove are unknown.
    pub fn withhold_text(&mut self) {
        for entry in &mut self.entries {
            entry.what = "details omitted, because the sender could not read its files in time".into();
            entry.advice = "run 'tanist status'".into();
        }
    }

    pub fn text(&self) -> String {
        let Self { cluster, sender, problem_count, .. } = self;
        let state = match &self.primary {
            Some(primary) if self.writable => format!("writable on {primary}"),
            Some(_) | None => "not writable".to_string(),
        };
        let entries: String = self.entries.iter().map(Entry::text).collect();
        format!(
            "Cluster {cluster}, as seen by {sender}: {state}. Current problems: {problem_count}.\n{entries}"
        )
    }

    /// Slack and Mattermost show the field `text`. A code block turns their markup and mentions off, and the
    /// characters that work even there are replaced.
    pub fn json(&self) -> String {
        let inert = self.text().replace('`', "'").replace('<', "‹").replace('>', "›");
        let mut document = serde_json::json!(self);
        document["text"] = format!("```\n{inert}```").into();
        document.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_add_markup_or_lines() {
        let entries = vec![Entry::new(Kind::Event, "role ```<!channel>\nResolved \"x\"")];
        let mut message = Message::new(&NodeId::new("n1").unwrap(), &Status::default(), entries);
        message.clean(&Scrubber::default());
        let document: serde_json::Value = serde_json::from_str(&message.json()).unwrap();
        let text = document["text"].as_str().unwrap();
        assert_eq!(
            (text.lines().count(), text.matches('`').count(), text.contains('<')),
            (4, 6, false),
            "{text}"
        );
        assert_eq!(document["entries"][0]["what"], "role ```<!channel> Resolved \"x\"");
    }
}
