//! Builds a problem with its impact, and quotes names for the command that fixes it.

use cluster::{Problem, Severity};
pub use postgres_protocol::escape::{escape_identifier as identifier, escape_literal as literal};

/// `what`, `impact` and `fix` are one sentence each.
pub fn new(
    code: &str,
    severity: Severity,
    what: impl AsRef<str>,
    impact: impl AsRef<str>,
    fix: impl AsRef<str>,
) -> Problem {
    Problem { severity, ..Problem::new(code, what, fix).with_impact(impact) }
}

pub fn critical(code: &str, what: impl AsRef<str>, impact: impl AsRef<str>, fix: impl AsRef<str>) -> Problem {
    new(code, Severity::Critical, what, impact, fix)
}

pub fn warning(code: &str, what: impl AsRef<str>, impact: impl AsRef<str>, fix: impl AsRef<str>) -> Problem {
    new(code, Severity::Warning, what, impact, fix)
}

pub fn info(code: &str, what: impl AsRef<str>, impact: impl AsRef<str>, fix: impl AsRef<str>) -> Problem {
    new(code, Severity::Info, what, impact, fix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_names_are_quoted() {
        assert_eq!((identifier("a\"b"), literal("it's")), ("\"a\"\"b\"".into(), "'it''s'".into()));
        assert_eq!(literal(r"a\'"), r" E'a\\'''");
    }
}
