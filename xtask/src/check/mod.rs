//! The list of all checks. Each is an independent, pure function from the tree to findings.

mod blanks;
mod codes;
mod commands;
mod crates;
mod links;
mod modules;
mod purity;
mod shape;
mod words;

pub use blanks::cleaned;
pub use codes::{INDEX, index};

use crate::finding::TidyFinding;
use crate::tree::Tree;

/// Every finding of every check, by file and line.
pub fn all(tree: &Tree) -> Vec<TidyFinding> {
    let checks: [fn(&Tree) -> Vec<TidyFinding>; 9] = [
        shape::check,
        crates::check,
        modules::check,
        purity::check,
        words::check,
        codes::check,
        commands::check,
        links::check,
        blanks::check,
    ];
    let mut findings: Vec<TidyFinding> = checks.iter().flat_map(|check| check(tree)).collect();
    findings.sort();
    findings
}

/// Runs `check` on `files` and formats the findings.
#[cfg(test)]
fn report(check: fn(&Tree) -> Vec<TidyFinding>, files: &[(&str, &str)]) -> String {
    let mut findings = check(&crate::tree::tree(files));
    findings.sort();
    findings.iter().map(|f| format!("{f}\n")).collect()
}

/// Asserts that the findings contain `expected`, or that there are none if `expected` is empty.
#[cfg(test)]
#[track_caller]
fn expect(check: fn(&Tree) -> Vec<TidyFinding>, files: &[(&str, &str)], expected: &str) {
    let found = report(check, files);
    assert_eq!(found.is_empty(), expected.is_empty(), "found: {found}");
    assert!(found.contains(expected), "found: {found}");
}
