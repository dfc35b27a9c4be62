//! Checks for rules added manually to one member's `pg_hba.conf`, which the other members lack.

use crate::facts::MemberFacts;
use crate::{ClusterFacts, finding};
use cluster::Problem;

pub fn foreign(facts: &ClusterFacts) -> Vec<Problem> {
    facts.members().filter(|m| !m.checkup.foreign_hba.is_empty()).map(|m| added(&m)).collect()
}

fn added(m: &MemberFacts<'_>) -> Problem {
    let lines = &m.checkup.foreign_hba;
    let rules: Vec<String> = lines.iter().map(|l| format!("line {}, '{}'", l.line, l.rule)).collect();
    let out: String = lines.iter().map(|l| format!(" -e '{}s/^/# /'", l.line)).collect();
    let file = api::diagnostics::shell_word(lines.first().map_or("", |l| &l.file));
    let reload = m.sql("postgres", &["SELECT pg_reload_conf()".to_string()]);
    finding::warning(
        "TAN0770",
        format!("pg_hba.conf on {} has rules that Tanist does not manage: {}", m.name, rules.join("; ")),
        format!("These rules do not apply on other members, and are removed when {} restarts.", m.name),
        "add the rules that are needed with 'tanist settings hba add', and remove them from the file",
    )
    .on(m.name)
    .run(m.name, format!("sed -i{out} {file} && {reload}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;
    use api::diagnostics::HbaFileRule;

    #[test]
    fn fix_comments_out_unmanaged_rules() {
        let line = |line| HbaFileRule {
            file: "/pgdata/pg_hba.conf".into(),
            line,
            rule: "host all bob all md5".into(),
        };
        let found = fires(
            foreign,
            "TAN0770",
            |f| f.host("n2").checkup.foreign_hba = vec![line(2), line(9)],
            |f| f.host("n2").checkup.foreign_hba.clear(),
        );
        let command = &found[0].command.as_ref().unwrap().line;
        assert!(
            command.starts_with("sed -i -e '2s/^/# /' -e '9s/^/# /' /pgdata/pg_hba.conf &&"),
            "{command}"
        );
    }
}
