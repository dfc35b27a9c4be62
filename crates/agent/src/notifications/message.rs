//! The contents of a notification, as JSON and as text.

use api::Status;
use cluster::{NodeId, Problem, ProblemKey};
use serde::Serialize;

use crate::base::clock;
use crate::security::scrubber::Scrubber;

const SENTENCE_BYTES_MAX: usize = 500;
/// Slack splits or truncates a longer `text`.
const SLACK_CHARS_MAX: usize = 4000;
/// Discord refuses a longer `content`.
const DISCORD_CHARS_MAX: usize = 2000;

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
    object: String,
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
        let (code, subject, object, advice) = Default::default();
        Self { kind, code, subject, object, what: what.into(), advice }
    }

    /// `problem` is `None` if only another member has seen it.
    pub fn of_problem(kind: Kind, key: &ProblemKey, problem: Option<&Problem>) -> Self {
        let (path, ProblemKey { code, subject, object }) = (key.path(), key.clone());
        let owner = if path.is_empty() { "the cluster" } else { &path };
        let what = problem
            .map_or(format!("the problem that was reported for {owner}"), |problem| problem.what.clone());
        let advice = problem.filter(|_| kind == Kind::Problem).map(|problem| problem.advice.clone());
        Self { kind, code, subject, object, what, advice: advice.unwrap_or_default() }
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

    /// Slack shows the field `text`, and Discord shows `content`.
    pub fn json(&self) -> String {
        let mut document = serde_json::json!(self);
        document["text"] = self.code_block(SLACK_CHARS_MAX).into();
        document["content"] = self.code_block(DISCORD_CHARS_MAX).into();
        document["allowed_mentions"] = serde_json::json!({ "parse": [] });
        document.to_string()
    }

    /// A code block turns markup and mentions off, and the characters that work even there are replaced. The limit is
    /// in UTF-16 code units, which is the strictest way to count.
    fn code_block(&self, limit: usize) -> String {
        const MORE: &str = "The rest does not fit; run 'tanist status'.\n";
        let inert = self.text().replace('`', "'").replace('<', "‹").replace('>', "›");
        let mut block = String::from("```\n");
        for line in inert.split_inclusive('\n') {
            if block.encode_utf16().count() + line.encode_utf16().count() + MORE.len() + 3 > limit {
                return block + MORE + "```";
            }
            block += line;
        }
        block + "```"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_message_fits_the_limits_of_slack_and_discord() {
        let entries = (0..60).map(|_| Entry::new(Kind::Event, &"🐘 @everyone ".repeat(30))).collect();
        let message = Message::new(&NodeId::new("n1").unwrap(), &Status::default(), entries);
        let document: serde_json::Value = serde_json::from_str(&message.json()).unwrap();
        for (field, limit) in [("text", 4000), ("content", 2000)] {
            let text = document[field].as_str().unwrap();
            assert!((limit / 2..=limit).contains(&text.encode_utf16().count()), "{text}");
            assert!(text.ends_with("run 'tanist status'.\n```"), "{text}");
        }
        assert_eq!(document["allowed_mentions"]["parse"], serde_json::json!([]));
        assert_eq!(document["entries"].as_array().unwrap().len(), 60);
    }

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
