//! Checks for problems that would prevent a running server from restarting.

use crate::facts::MemberFacts;
use crate::{ClusterFacts, finding};
use cluster::Problem;

/// Reports invalid lines in the configuration files.
pub fn errors(facts: &ClusterFacts) -> Vec<Problem> {
    let each = facts.members().flat_map(|m| m.server.file_errors.iter().map(move |e| (m, e)));
    let finding = |(m, e): (MemberFacts<'_>, &api::diagnostics::ConfigFileError)| {
        let file = api::diagnostics::shell_word(&e.file);
        let reload = m.sql("postgres", &["SELECT pg_reload_conf()".to_string()]);
        finding::critical(
            "TAN0755",
            format!("{}: {} line {}: {}", m.name, e.file, e.line, e.why),
            format!("PostgreSQL on {} cannot restart or reload its configuration.", m.name),
            "correct or remove the line",
        )
        .on(m.name)
        .about("line", format!("{}:{}", e.file, e.line))
        .run(m.name, format!("sed -i '{}s/^/# /' {file} && {reload}", e.line))
    };
    each.map(finding).collect()
}

/// Reports entries of `shared_preload_libraries` that are not installed.
pub fn libraries(facts: &ClusterFacts) -> Vec<Problem> {
    const NAME: &str = "shared_preload_libraries";
    let each = facts.members().flat_map(|m| m.server.missing_libraries.iter().map(move |l| (m, l)));
    let finding = |(m, library): (MemberFacts<'_>, &String)| {
        let found = finding::critical(
            "TAN0756",
            format!("library '{library}' in {NAME} is not installed on {}", m.name),
            format!("PostgreSQL on {} will fail to restart.", m.name),
            format!("install '{library}' on {}, or remove it from {NAME}", m.name),
        )
        .on(m.name)
        .about("library", library);
        if m.has_override(NAME) { found.run(m.name, m.reset(NAME)) } else { found }
    };
    each.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires_with;
    use api::diagnostics::ConfigFileError;

    #[test]
    fn fix_comments_out_an_invalid_line() {
        let error =
            ConfigFileError { file: "/pgdata/postgresql.conf".into(), line: 7, why: "unrecognized".into() };
        let found = fires_with(errors, "TAN0755", |f| &mut f.server("n2").file_errors, error);
        let command = &found[0].command.as_ref().unwrap().line;
        assert!(command.starts_with("sed -i '7s/^/# /' /pgdata/postgresql.conf"), "{command}");
    }

    #[test]
    fn missing_preload_library_is_reported() {
        fires_with(libraries, "TAN0756", |f| &mut f.server("n3").missing_libraries, "timescaledb".into());
    }
}
