//! One thing that is wrong: what, what comes of it, and what mends it.

pub use postgres_protocol::escape::{escape_identifier as identifier, escape_literal as literal};
use serde::Serialize;

/// How much it would hurt, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Writes stay away, a server does not come back, or acknowledged commits are lost.
    Danger,
    /// Something else is lost, fails or is slow.
    Harm,
    /// Good to know; may be meant.
    Remark,
}

/// A finding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The error code.
    pub code: String,
    /// How much it would hurt.
    pub level: Severity,
    /// What is wrong, in one sentence.
    pub what: String,
    /// What would come of it, in one sentence.
    pub then: String,
    /// What to do, in one sentence.
    pub fix: String,
    /// Where the command is to be run.
    pub on: Option<String>,
    /// A shell's command that does it.
    pub command: Option<String>,
}

impl Finding {
    /// One without a command.
    pub fn new(
        code: &str,
        level: Severity,
        what: impl AsRef<str>,
        then: impl AsRef<str>,
        fix: impl AsRef<str>,
    ) -> Self {
        Self {
            code: code.to_string(),
            level,
            what: printable(what.as_ref()),
            then: printable(then.as_ref()),
            fix: printable(fix.as_ref()),
            on: None,
            command: None,
        }
    }

    /// One of [`Severity::Danger`].
    pub fn danger(code: &str, what: impl AsRef<str>, then: impl AsRef<str>, fix: impl AsRef<str>) -> Self {
        Self::new(code, Severity::Danger, what, then, fix)
    }

    /// One of [`Severity::Harm`].
    pub fn harm(code: &str, what: impl AsRef<str>, then: impl AsRef<str>, fix: impl AsRef<str>) -> Self {
        Self::new(code, Severity::Harm, what, then, fix)
    }

    /// One of [`Severity::Remark`].
    pub fn remark(code: &str, what: impl AsRef<str>, then: impl AsRef<str>, fix: impl AsRef<str>) -> Self {
        Self::new(code, Severity::Remark, what, then, fix)
    }

    /// Adds the command that mends it, to be run by root or the server's user on the host `on`.
    pub fn run(self, on: &str, command: String) -> Self {
        // Names in a database may hold anything; what a terminal would not show as it is, nobody should paste.
        if command.chars().any(char::is_control) {
            return self;
        }
        Self { on: Some(on.to_string()), command: Some(command), ..self }
    }
}

impl From<Finding> for api::requests::Problem {
    fn from(finding: Finding) -> Self {
        Self {
            code: finding.code,
            what: finding.what,
            advice: format!("{}; see 'tanist doctor'", finding.fix),
        }
    }
}

fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { '\u{fffd}' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_a_hostile_database_reach_neither_terminal_nor_shell() {
        let found = Finding::new("X", Severity::Harm, "role \u{1b}[2Jx", "", "");
        assert_eq!(found.what, "role \u{fffd}[2Jx");
        assert_eq!(found.clone().run("n1", "a\nb".to_string()).command, None);
        assert_eq!(found.run("n1", "a".to_string()).command.as_deref(), Some("a"));
        assert_eq!((identifier("a\"b"), literal("it's")), ("\"a\"\"b\"".into(), "'it''s'".into()));
        assert_eq!(literal(r"a\'"), r" E'a\\'''");
    }
}
