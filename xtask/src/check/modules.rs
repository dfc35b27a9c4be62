//! The top-level modules of a crate are few, and do not import each other in a cycle.
//!
//! An import is a path that starts at the crate's root, with `crate::` or with enough `super::`. Tests may import
//! anything.

use std::collections::{BTreeMap, BTreeSet};

use crate::finding::Finding;
use crate::source::{Rust, names_after};
use crate::tree::Tree;

const MODULES_MAX: usize = 20;

/// For each top-level module of a crate, the names at the root that it imports.
type Imports<'a> = BTreeMap<&'a str, BTreeSet<String>>;

/// Cycles, and crates with too many top-level modules.
pub fn check(tree: &Tree) -> Vec<Finding> {
    let mut crates: BTreeMap<&str, Imports<'_>> = BTreeMap::new();
    for (file, rust) in tree.rust() {
        let Some((root, path)) = file.path.split_once("/src/") else { continue };
        let modules: Vec<&str> = path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
        if !matches!(modules[..], ["lib" | "main" | "bin", ..] | [.., "tests"]) {
            let names = imported(rust, modules.len()).into_iter().filter(|name| name != modules[0]);
            crates.entry(root).or_default().entry(modules[0]).or_default().extend(names);
        }
    }
    let mut findings = Vec::new();
    for (root, imports) in &crates {
        let mut report = |text: String| findings.push(Finding::new(&format!("{root}/src"), 1, text));
        if imports.len() > MODULES_MAX {
            report(format!("{} top-level modules, at most {MODULES_MAX}: group them by job", imports.len()));
        }
        if let Some(cycle) = cycle(imports) {
            report(format!("import cycle {}: move what they share to a lower module", cycle.join(" -> ")));
        }
    }
    findings
}

/// The names at the crate's root that a module at `depth` imports.
fn imported(rust: &Rust, depth: usize) -> Vec<String> {
    let tests = rust.test_modules();
    let mut names = Vec::new();
    for prefix in ["crate::".to_owned(), "super::".repeat(depth)] {
        for (at, _) in rust.code.match_indices(&prefix) {
            if !tests.iter().any(|(from, to)| (*from..*to).contains(&at)) {
                names.extend(names_after(&rust.code[at + prefix.len()..]));
            }
        }
    }
    names
}

/// One cycle, whose first module is repeated at its end.
fn cycle<'a>(imports: &'a Imports<'_>) -> Option<Vec<&'a str>> {
    // Modules that import nothing among the rest are removed. Every one that remains leads into a cycle.
    let mut rest: BTreeSet<&str> = imports.keys().copied().collect();
    let next = |module: &str, rest: &BTreeSet<&str>| {
        imports[module].iter().map(String::as_str).find(|name| rest.contains(name))
    };
    while let Some(leaf) = rest.iter().copied().find(|module| next(module, &rest).is_none()) {
        rest.remove(leaf);
    }
    let mut path = vec![*rest.first()?];
    loop {
        let module = next(path.last()?, &rest)?;
        let start = path.iter().position(|earlier| *earlier == module);
        path.push(module);
        if let Some(start) = start {
            return Some(path.split_off(start));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::expect;

    #[test]
    fn a_cycle_is_reported_however_it_is_written() {
        let lower = ("x/src/a.rs", "use crate::{b::{One, c}, c};");
        expect(check, &[lower, ("x/src/b.rs", "use crate::c;"), ("x/src/c.rs", "")], "");
        for back in [
            ("x/src/b.rs", "fn f() { crate::a::g() }"),
            ("x/src/b/mod.rs", "use super::a;"),
            ("x/src/b/inner.rs", "use super::super::a::One;"),
        ] {
            expect(check, &[lower, back], "x/src:1: import cycle a -> b -> a");
        }
    }

    #[test]
    fn tests_comments_siblings_and_other_crates_make_no_cycle() {
        for other in [
            ("x/src/b.rs", "// crate::a\n#[cfg(test)]\nmod tests { use crate::a; }"),
            ("x/src/b/tests.rs", "use crate::a;"),
            ("x/src/b/inner.rs", "use super::a;"),
            ("y/src/b.rs", "use crate::a;"),
        ] {
            expect(check, &[("x/src/a.rs", "use crate::b;"), other], "");
        }
    }

    #[test]
    fn top_level_modules_are_counted() {
        let paths: Vec<String> = (0..=MODULES_MAX).map(|n| format!("x/src/m{n}.rs")).collect();
        let files: Vec<(&str, &str)> = paths.iter().map(|path| (path.as_str(), "")).collect();
        expect(check, &files[1..], "");
        expect(check, &files, "21 top-level modules");
    }
}
