//! `help`: adds command groups and examples to the help that clap generates.

mod examples;
#[cfg(test)]
mod reference;

use clap::{Command, CommandFactory};
use itertools::Itertools;

use super::Cli;

/// The headings of the top-level help, each with its commands in display order.
const GROUPS: &[(&str, &[&str])] = &[
    ("Setup", &["init", "adopt", "join", "release"]),
    (
        "Monitoring",
        &["status", "history", "doctor", "verify", "problem", "router", "top", "logs", "health", "notify"],
    ),
    (
        "Operations",
        &[
            "psql",
            "switchover",
            "restart",
            "reload",
            "maintenance",
            "pause",
            "resume",
            "schedule",
            "upgrade",
            "operation",
            "clients",
        ],
    ),
    ("Configuration", &["settings", "databases", "member", "certs", "token"]),
    ("Backups", &["backup", "restore"]),
    ("Recovery", &["failover", "reinit", "site", "force-new-store"]),
    ("Services", &["run", "witness", "proxy", "steer"]),
    ("Integrations", &["import", "export", "rds", "cloudwatch"]),
    ("Testing", &["demo", "playground", "drill", "app"]),
    ("Shell", &["completions", "man"]),
];

/// The complete definition of the command line.
pub fn command() -> Command {
    let root = with_examples(Cli::command(), "tanist");
    let template = template(&root);
    root.help_template(template)
}

/// Adds examples to the help of `command` and its subcommands. `path` is the command as typed, such as
/// `tanist member add`.
fn with_examples(command: Command, path: &str) -> Command {
    let command = command.mut_subcommands(|sub| {
        let path = format!("{path} {}", sub.get_name());
        with_examples(sub, &path)
    });
    let lines = examples::lines(path);
    if lines.is_empty() {
        return command;
    }
    let style = *command.get_styles().get_header();
    command.after_help(format!("{style}Examples:{style:#}\n  {}", lines.join("\n  ")))
}

/// clap has no headings for subcommands, so the template contains the finished list. As in clap's layout,
/// names are indented by two spaces and the first blank line ends the list, which scripts rely on.
fn template(root: &Command) -> String {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|sub| sub.get_name().len()).max().unwrap_or_default();
    let row = |sub: &Command| format!("  {literal}{:<width$}{literal:#}  {}", sub.get_name(), summary(sub));
    let list = groups(root)
        .map(|(title, commands)| {
            format!(" {header}{title}{header:#}\n{}", commands.into_iter().map(row).join("\n"))
        })
        .join("\n");
    format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{header}Commands:{header:#}\n{list}\n\n\
         {header}Options:{header:#}\n{{options}}\n\n\
         Run 'tanist help COMMAND' for the options and examples of a command."
    )
}

fn groups(root: &Command) -> impl Iterator<Item = (&'static str, Vec<&Command>)> {
    GROUPS.iter().map(move |(title, names)| {
        (*title, names.iter().filter_map(|name| root.find_subcommand(name)).collect())
    })
}

fn summary(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = command();
        let visible = root.get_subcommands().filter(|sub| !sub.is_hide_set()).map(Command::get_name);
        let grouped = GROUPS.iter().flat_map(|(_, names)| names.iter().copied());
        assert_eq!(grouped.sorted().collect_vec(), visible.sorted().collect_vec());
    }

    #[test]
    fn the_top_level_help_lists_all_commands_in_one_block() {
        let help = command().render_help().to_string();
        let (list, rest) = help.split_once("Commands:\n").unwrap().1.split_once("\n\n").unwrap();
        let listed = list.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let grouped = GROUPS.iter().flat_map(|(_, names)| names.iter().copied());
        assert_eq!(listed.collect_vec(), grouped.collect_vec());
        assert!(rest.contains("--token-file"), "{help}");
    }

    #[test]
    fn every_example_parses_and_appears_in_the_help_of_its_command() {
        for (_, line) in examples::EXAMPLES {
            let words = shell_words(line);
            if let Err(why) = command().try_get_matches_from(&words) {
                panic!("{line}: {why}");
            }
            let help = command().try_get_matches_from(words.into_iter().chain(["--help"])).unwrap_err();
            assert!(help.to_string().contains(line), "{line}: {help}");
        }
    }

    /// Handles the shell syntax that the examples use: single quotes and a final redirection.
    fn shell_words(line: &str) -> Vec<&str> {
        let parts = line.split(" >").next().unwrap().split('\'').enumerate();
        parts
            .flat_map(|(i, part)| if i % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
            .collect()
    }
}
