//! Checks that the commands and flags in messages and in the error reference exist.
//!
//! The command reference stands in for the parser, since a test of `cli` keeps the two equal.

use std::collections::{BTreeMap, BTreeSet};

use crate::finding::TidyFinding;
use crate::source::{RustSource, line_of, literals};
use crate::tree::{TrackedFile, Tree};

const REFERENCE: &str = "docs/reference/commands.md";
/// What the reference omits: commands that only Tanist and systemd run, with their flags.
const HIDDEN: [(&str, &[&str]); 3] =
    [("tanist agent", &["--config"]), ("tanist postmaster", &["--config"]), ("tanist help", &[])];
/// Flags of other programs that messages mention.
const FOREIGN_FLAGS: &str = "--archive-async --config-file --connstring --datadir --db-parameter-group-name \
    --dbname --enable-grpc-gateway --features --filter --foreground --ignore-missing --no-archive-async --now \
    --package --prefix --raw --reset-pg1-path --set --show --size --unfreeze";
/// Words that follow `tanist` in a text that is not a command line.
const NOT_COMMANDS: [&str; 3] = ["observer", "request", "response"];
/// The messages of a file `NAME.rs` or a directory `NAME` below this path belong to `tanist NAME`.
const COMMAND_FILES: &str = "crates/cli/src/commands/";

#[derive(Default)]
struct Command<'a> {
    flags: BTreeSet<&'a str>,
    /// The word after this command is a subcommand, not an argument.
    has_subcommands: bool,
}

/// Every command by its words, such as `tanist member add`.
struct Commands<'a>(BTreeMap<&'a str, Command<'a>>);

pub fn check(tree: &Tree) -> Vec<TidyFinding> {
    let Some(reference) = tree.get(REFERENCE) else { return Vec::new() };
    let commands = Commands::read(&reference.text);
    let mut findings = Vec::new();
    for file in &tree.files {
        let owner = commands.owner_of(&file.path);
        for (at, message) in messages(file) {
            for fault in commands.faults(&message, owner) {
                let text = format!("{fault}: correct it, or add an exception to {}", file!());
                findings.push(TidyFinding::new(&file.path, line_of(&file.text, at), text));
            }
        }
    }
    findings
}

/// The texts of a file that a user may see, each with its offset. Help text reaches the command reference.
fn messages(file: &TrackedFile) -> Vec<(usize, String)> {
    let path = file.path.as_str();
    let is_product = path.starts_with("crates/") && !path.contains("/tests/") && !path.ends_with("tests.rs");
    if let Some(rust) = &file.rust {
        return if is_product { strings(&file.text, rust) } else { Vec::new() };
    }
    let is_dashboard = is_product && path.ends_with(".js");
    if !is_dashboard && !path.starts_with("docs/reference/errors/") && path != REFERENCE {
        return Vec::new();
    }
    let mut lines = Vec::new();
    let mut at = 0;
    for line in file.text.split_inclusive('\n') {
        // In the dashboard, other words that begin with two hyphens are CSS variables.
        if !is_dashboard || line.contains("tanist ") {
            lines.push((at, line.to_string()));
        }
        at += line.len();
    }
    lines
}

/// The string literals outside tests, with their continued lines joined.
fn strings(text: &str, rust: &RustSource) -> Vec<(usize, String)> {
    let tests = rust.test_modules();
    let mut found = Vec::new();
    for (from, to) in literals(text) {
        if !tests.iter().any(|(start, end)| (*start..*end).contains(&from)) {
            let joined: String = text[from..to].split("\\\n").map(str::trim_start).collect();
            found.push((from, joined.replace("\\n", "\n")));
        }
    }
    found
}

impl<'a> Commands<'a> {
    fn read(reference: &'a str) -> Self {
        let mut all: BTreeMap<&str, Command<'_>> = BTreeMap::new();
        let mut name = "tanist";
        all.entry(name).or_default().has_subcommands = true;
        for line in reference.lines() {
            if line.starts_with("###") {
                name = line.trim_start_matches(['#', ' ']);
                all.entry(name.rsplit_once(' ').map_or(name, |(parent, _)| parent))
                    .or_default()
                    .has_subcommands = true;
                all.entry(name).or_default();
            } else if let Some(row) = line.strip_prefix("| `-") {
                let cell = &line[..line.len() - row.len() + row.find(" | ").unwrap_or(0)];
                all.entry(name).or_default().flags.extend(flags(cell));
            }
        }
        for (name, flags) in HIDDEN {
            all.entry(name).or_default().flags.extend(flags);
        }
        Self(all)
    }

    /// The command that prints the messages of a file, if its path tells.
    fn owner_of(&self, path: &str) -> Option<&'a str> {
        let module = path.strip_prefix(COMMAND_FILES)?.split(['/', '.']).next()?;
        self.find(&format!("tanist {}", module.replace('_', "-")))
    }

    fn find(&self, name: &str) -> Option<&'a str> {
        self.0.get_key_value(name).map(|(name, _)| *name)
    }

    /// Whether the command or a parent has the flag. With `below`, the flag of a subcommand counts too.
    fn accepts(&self, name: &str, flag: &str, below: bool) -> bool {
        let is_within = |inner: &str, outer: &str| format!("{inner} ").starts_with(&format!("{outer} "));
        self.0.iter().any(|(other, command)| {
            command.flags.contains(flag) && (is_within(name, other) || below && is_within(other, name))
        })
    }

    /// The unknown commands and flags in a message. A flag outside a command line must belong to `owner` or to a
    /// command that the message names. Without an owner, any command may have it.
    fn faults(&self, message: &str, owner: Option<&'a str>) -> Vec<String> {
        let mut faults = Vec::new();
        let mut named = vec![owner.unwrap_or("tanist")];
        let mut prose = String::new();
        let mut rest = message;
        while let Some((before, line, after)) = split_at_command(rest) {
            named.extend(self.check_line(line, &mut faults));
            prose += before;
            rest = after;
        }
        prose += rest;
        // A single word is an argument for another program.
        if message.contains(' ') {
            for flag in flags(&prose).filter(|flag| !FOREIGN_FLAGS.split(' ').any(|known| known == *flag)) {
                if !named.iter().any(|name| self.accepts(name, flag, true)) {
                    faults.push(format!("'{}' has no flag {flag}", named[0]));
                }
            }
        }
        faults
    }

    /// Checks the words that follow `tanist`, and returns the command that they name.
    fn check_line(&self, line: &str, faults: &mut Vec<String>) -> Option<&'a str> {
        let mut name = "tanist";
        for word in line.split_whitespace() {
            let word = word.split(|c: char| !c.is_ascii_lowercase() && c != '-').next().unwrap_or_default();
            if !self.0[name].has_subcommands || word.is_empty() || word.starts_with('-') {
                break;
            }
            let Some(longer) = self.find(&format!("{name} {word}")) else {
                if !NOT_COMMANDS.contains(&word) {
                    faults.push(format!("'{name}' has no command {word}"));
                }
                return None;
            };
            name = longer;
        }
        // The subcommand may be a placeholder.
        let below = self.0[name].has_subcommands && line.contains(['{', '$']);
        for flag in flags(line).filter(|flag| !self.accepts(name, flag, below)) {
            faults.push(format!("'{name}' has no flag {flag}"));
        }
        Some(name).filter(|name| *name != "tanist")
    }
}

/// Splits a text into what precedes the first `tanist`, the rest of that command line, and what follows.
fn split_at_command(text: &str) -> Option<(&str, &str, &str)> {
    let begins_command = |at: &usize| {
        let before = &text[..*at];
        let is_in_word = before.ends_with(|c: char| c.is_alphanumeric() || "_-./".contains(c));
        (!is_in_word || before.ends_with("bin/")) && !before.ends_with("--package ")
    };
    let at = text.match_indices("tanist ").map(|(at, _)| at).find(begins_command)?;
    let (before, rest) = (&text[..at], &text[at + "tanist ".len()..]);
    let ends: &[&str] = match before.chars().last() {
        Some('\'') => &["'", "\n", " -- ", " | ", " && "],
        Some('`') => &["`", "\n", " -- ", " | ", " && "],
        _ => &["\"", ". ", ", ", "; ", ")", "\n", " -- ", " | ", " && "],
    };
    let end = ends.iter().filter_map(|end| rest.find(end)).min().unwrap_or(rest.len());
    Some((before, &rest[..end], &rest[end..]))
}

/// The long flags in a text, except those that a placeholder completes.
fn flags(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_{#".contains(c));
    words.filter(|word| {
        let name = word.strip_prefix("--").unwrap_or_default();
        name.starts_with(|c: char| c.is_ascii_lowercase()) && !name.contains('{')
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::expect;

    const PAGE: &str = "| `-h`, `--help` | Print help. |\n\
        ### tanist failover\n| `--accept-loss <NAME>` | Unlike --help, this loses data. |\n\
        ### tanist force-new-store\n### tanist member\n#### tanist member add\n| `--witness` | No data. |\n";
    const ANY: &str = "crates/a/src/b.rs";

    #[track_caller]
    fn file(path: &str, text: &str, expected: &str) {
        expect(check, &[(REFERENCE, PAGE), (path, text)], expected);
    }

    #[test]
    fn existing_commands_and_other_uses_of_the_name_pass() {
        file(
            ANY,
            r#"f("Run 'tanist member add {name} --witness --help', then 'tanist member {verb} --witness'")"#,
            "",
        );
        file(ANY, r#"f("tanist observer", "--pgdata={dir}", "see /etc/tanist for more")"#, "");
        file(ANY, "// 'tanist gone'\n#[cfg(test)] mod tests { f(\"'tanist gone'\"); }", "");
    }

    #[test]
    fn unknown_command_is_reported() {
        file(ANY, "\nf(\"Run 'tanist promote'\")", "b.rs:2: 'tanist' has no command promote");
        file(ANY, "f(\"Next: tanist member \\\n    drop {name}\")", "'tanist member' has no command drop");
        file("docs/reference/errors/a.md", "\nFix: Run `tanist promote`.", "a.md:2: 'tanist' has no command");
    }

    #[test]
    fn flag_of_another_command_is_reported() {
        file(ANY, "f(\"'tanist \\\n  failover {to} --witness'\")", "'tanist failover' has no flag --witness");
        file(ANY, "f(\"'tanist member --witness'\")", "'tanist member' has no flag --witness");
    }

    #[test]
    fn flag_without_a_command_must_fit_the_command_that_prints_it() {
        let own = "crates/cli/src/commands/force_new_store.rs";
        file(ANY, "f(\"Use --accept-loss.\")", "");
        file(ANY, "f(\"Use --force.\")", "'tanist' has no flag --force");
        file(own, "f(\"Use --accept-loss.\")", "'tanist force-new-store' has no flag --accept-loss");
        file(own, "f(\"Run 'tanist failover' with --accept-loss.\")", "");
    }
}
