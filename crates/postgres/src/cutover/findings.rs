//! Explains a failure of `pg_upgrade` from its output and its files, which are removed soon afterward.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use itertools::Itertools as _;

use crate::command::temporary_server::CauseSearch;
use crate::rebuild::volumes::{entries, name_of};

/// How many lines of the output, and how many of the report files, are quoted in an error.
pub(super) const LINES_MAX: usize = 8;

/// Joins the last lines of the output, without their references to files.
pub(super) fn summarize(lines: &[String]) -> String {
    let text = lines.join(" ");
    let ends =
        ["Consult the last", "A list of", "Failure, exiting"].iter().filter_map(|words| text.find(words));
    text[..ends.min().unwrap_or(text.len())].trim().to_string()
}

/// The objects that the report files in `dir` list, and the errors in its logs.
pub(super) fn findings(dir: &Path, depth: u32) -> Vec<String> {
    let mut all = Vec::new();
    for path in entries(dir).unwrap_or_default() {
        let lines = File::open(&path)
            .into_iter()
            .flat_map(|file| BufReader::new(file).split(b'\n').map_while(|line| line.ok()))
            .map(|line| String::from_utf8_lossy(&line).into_owned());
        if name_of(&path).ends_with(".txt") {
            all.extend(lines.take(LINES_MAX).map(|line| line.trim().to_string()));
        } else if name_of(&path).ends_with(".log") {
            all.extend(errors(lines).take(LINES_MAX));
        } else if depth > 0 {
            all.extend(findings(&path, depth - 1));
        }
    }
    all
}

/// The errors in a log, with the database and the object where it names them. Statements may hold passwords, and
/// are not quoted.
fn errors(lines: impl Iterator<Item = String>) -> impl Iterator<Item = String> {
    let (mut database, mut object) = (None, None);
    let mut search = CauseSearch::default();
    lines.filter_map(move |line| {
        if let Some((_, name)) = line.split_once("connecting to new database ") {
            database = Some(format!("database {name}"));
        }
        let previous = std::mem::replace(&mut object, object_of(&line));
        let error = search.read(&line).or_else(|| Some(line.split_once("ERROR:  ")?.1))?;
        Some(database.iter().chain(&previous).map(String::as_str).chain([error]).join(": "))
    })
}

/// The object of a failing entry of `pg_restore`, or the role whose setting `psql` echoes.
fn object_of(line: &str) -> Option<String> {
    if let Some((_, entry)) = line.split_once("from TOC entry ") {
        // Three numbers precede the type and the name, and the owner follows.
        return Some(entry.splitn(4, ' ').nth(3)?.rsplit_once(' ')?.0.to_string());
    }
    Some(format!("role {}", line.strip_prefix("ALTER ROLE ")?.split_once(" SET ")?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_their_object_and_quote_no_statement() {
        let log = r#"ALTER ROLE "app" WITH LOGIN PASSWORD 'secret';
psql:globals.sql:9: ERROR:  first
ALTER ROLE "app" SET "token" TO 'secret';
psql:globals.sql:12: ERROR:  second
pg_restore: connecting to new database "shop"
pg_restore: from TOC entry 215; 1259 16385 MATERIALIZED VIEW totals postgres
pg_restore: error: could not execute query: ERROR:  third
Command was: CREATE USER MAPPING OPTIONS (password 'secret')"#;
        let expected =
            ["first", r#"role "app": second"#, r#"database "shop": MATERIALIZED VIEW totals: third"#];
        assert_eq!(errors(log.lines().map(String::from)).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn invalid_configuration_is_explained_by_the_lines_before_the_fatal_one() {
        let log = r#"[7] LOG:  starting
[7] DETAIL:  of no interest
[7] LOG:  invalid value for parameter "size": 5
[7] DETAIL:  It must be -1.
[7] FATAL:  configuration file "x" contains errors"#;
        let found = errors(log.lines().map(String::from)).join("; ");
        assert_eq!(
            found,
            r#"invalid value for parameter "size": 5; It must be -1; configuration file "x" contains errors"#
        );
    }

    #[test]
    fn summary_refers_to_no_file() {
        let lines =
            ["Restoring *failure*", "Consult the last few lines of \"x.log\" for", "Failure, exiting"];
        assert_eq!(summarize(&lines.map(String::from)), "Restoring *failure*");
    }
}
