//! Something that is wrong, as `status`, `doctor`, notifications and refused requests report it.

use alloc::format;
use alloc::string::String;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Ordered from most to least severe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Severity {
    /// Writes fail or may stay unavailable, a server may fail to restart, or acknowledged commits may be lost.
    #[default]
    Critical,
    /// A lesser loss, failure or slowdown is possible.
    Warning,
    /// The condition may be intended. Only `tanist doctor` shows it.
    Info,
}

/// A problem of the cluster, or an error response. The latter has only `code`, `what` and `do`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// The error code.
    pub code: String,
    /// The member or proxy that has the problem; absent if it is the whole cluster's.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subject: String,
    /// What is affected there, as `KIND:NAME`, such as `role:shop`; absent if the code and the subject suffice.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub object: String,
    /// Absent up to release 0.3.0.
    #[serde(default)]
    pub severity: Severity,
    /// The error message.
    pub what: String,
    /// The consequence, in one sentence; absent if `what` includes it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub impact: String,
    /// The suggested fix.
    #[serde(rename = "do", alias = "advice")]
    pub advice: String,
    /// Whether `tanist doctor` repeats the check that has found this.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub from_doctor: bool,
    #[serde(skip)]
    pub command: Option<FixCommand>,
}

/// A shell command that fixes a problem, to be run as root or as PostgreSQL's user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FixCommand {
    /// The member on which to run it.
    pub on: String,
    pub line: String,
}

/// Identifies a problem while its wording changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(String, String)", into = "(String, String)")]
pub struct ProblemKey {
    pub code: String,
    pub subject: String,
    pub object: String,
}

impl Problem {
    /// A critical problem of the whole cluster. Control characters are replaced, because users choose some names.
    pub fn new(code: &str, what: impl AsRef<str>, advice: impl AsRef<str>) -> Self {
        let what = printable(what.as_ref());
        Self { code: code.into(), what, advice: printable(advice.as_ref()), ..Self::default() }
    }

    #[must_use]
    pub fn warning(self) -> Self {
        Self { severity: Severity::Warning, ..self }
    }

    /// Attributes the problem to a member or a proxy.
    #[must_use]
    pub fn on(self, subject: impl core::fmt::Display) -> Self {
        Self { subject: format!("{subject}"), ..self }
    }

    /// Sets the object, such as the `kind` "slot" with its name.
    #[must_use]
    pub fn about(self, kind: &str, name: impl core::fmt::Display) -> Self {
        Self { object: printable(&format!("{kind}:{name}")), ..self }
    }

    #[must_use]
    pub fn with_impact(self, impact: impl AsRef<str>) -> Self {
        Self { impact: printable(impact.as_ref()), ..self }
    }

    /// Adds a command, unless it has control characters. It would not display faithfully, and is unsafe to paste.
    #[must_use]
    pub fn run(self, on: &str, line: String) -> Self {
        if line.chars().any(char::is_control) {
            return self;
        }
        Self { command: Some(FixCommand { on: on.into(), line }), ..self }
    }

    /// Prepares a finding of `tanist doctor` for `tanist status`, which shows no command.
    #[must_use]
    pub fn repeated_by_doctor(self) -> Self {
        Self {
            advice: format!("{}; see 'tanist doctor'", self.advice),
            from_doctor: true,
            command: None,
            ..self
        }
    }

    #[must_use]
    pub fn key(&self) -> ProblemKey {
        ProblemKey { code: self.code.clone(), subject: self.subject.clone(), object: self.object.clone() }
    }
}

impl ProblemKey {
    /// The subject and the object as one word: `db2`, `role:shop`, `db2/slot:warehouse`, or none.
    #[must_use]
    pub fn path(&self) -> String {
        let slash = if self.subject.is_empty() || self.object.is_empty() { "" } else { "/" };
        format!("{}{slash}{}", self.subject, self.object)
    }
}

/// The form in the setting `accepted_problems`.
impl core::fmt::Display for ProblemKey {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let path = self.path();
        if path.is_empty() { f.write_str(&self.code) } else { write!(f, "{} {path}", self.code) }
    }
}

/// From a code and a path. The name of a member or a proxy has neither a colon nor a slash.
impl From<(String, String)> for ProblemKey {
    fn from((code, path): (String, String)) -> Self {
        let (subject, object) = match path.split_once('/') {
            Some((subject, object)) if !subject.contains(':') => (subject, object),
            _ if path.contains(':') => ("", path.as_str()),
            _ => (path.as_str(), ""),
        };
        Self { code, subject: subject.into(), object: object.into() }
    }
}

impl From<ProblemKey> for (String, String) {
    fn from(key: ProblemKey) -> Self {
        let path = key.path();
        (key.code, path)
    }
}

/// How reports carry a problem: without its details, and with the field name that released agents require.
pub(crate) mod in_report {
    use alloc::boxed::Box;

    use serde::{Serialize, Serializer};

    use super::{Problem, Severity};

    #[derive(Serialize)]
    struct Sent<'a> {
        code: &'a str,
        subject: &'a str,
        object: &'a str,
        severity: Severity,
        what: &'a str,
        advice: &'a str,
        from_doctor: bool,
    }

    fn sent(problem: &Problem) -> Sent<'_> {
        let Problem { code, subject, object, severity, what, advice, from_doctor, .. } = problem;
        Sent { code, subject, object, severity: *severity, what, advice, from_doctor: *from_doctor }
    }

    pub(crate) fn list<S: Serializer>(problems: &[Problem], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(problems.iter().map(sent))
    }

    pub(crate) fn optional<S: Serializer>(
        problem: &Option<Box<Problem>>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        problem.as_deref().map(sent).serialize(serializer)
    }
}

fn printable(text: &str) -> String {
    text.replace(['\n', '\t'], " ").replace(char::is_control, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_recovered_from_its_path() {
        let problem = Problem::new("TAN0681", "", "");
        for problem in [
            problem.clone(),
            problem.clone().on("db2"),
            problem.clone().about("role", "a/b:c"),
            problem.on("db2").about("volume", "/var/lib"),
        ] {
            assert_eq!(ProblemKey::from(<(String, String)>::from(problem.key())), problem.key());
        }
    }

    #[test]
    fn control_characters_reach_neither_text_nor_commands() {
        let found = Problem::new("X", "role \u{1b}[2Jx", "");
        assert_eq!(found.what, "role \u{fffd}[2Jx");
        assert_eq!(found.clone().run("n1", "a\nb".into()).command, None);
        assert_eq!(found.run("n1", "a".into()).command.unwrap().line, "a");
    }
}
