//! `completions` and `man`: what is known of the verbs, for shells and for `man`.

use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Command;
use clap_complete::Shell;

#[derive(clap::Args)]
pub struct CompletionsArgs {
    /// For which shell; for bash: tanist completions bash >/etc/bash_completion.d/tanist
    shell: Shell,
}

#[derive(clap::Args)]
pub struct ManArgs {
    /// One page for each verb into this folder, such as /usr/local/share/man/man1.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
}

/// Prints what a shell sources.
pub fn completions(args: &CompletionsArgs, command: &Command) -> Result<ExitCode> {
    // Shells are told of hidden verbs as well, which only the guard and tests use.
    let verbs = command.get_subcommands().filter(|verb| !verb.is_hide_set()).cloned();
    let shown = Command::new("tanist").version(env!("CARGO_PKG_VERSION"));
    let mut shown = shown.args(command.get_arguments().cloned()).subcommands(verbs);
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut shown, "tanist", &mut text);
    printed(std::io::stdout().write_all(&text))
}

/// Whoever reads it may have closed it; a disk that is full is another matter.
fn printed(written: std::io::Result<()>) -> Result<ExitCode> {
    match written.and_then(|()| std::io::stdout().flush()) {
        Err(why) if why.kind() != ErrorKind::BrokenPipe => {
            Err(why).context("TAN0049: the text can't be written")
        }
        Ok(()) | Err(_) => Ok(ExitCode::SUCCESS),
    }
}

/// Prints the manual, or writes one page for each verb.
pub fn man(args: &ManArgs, command: Command) -> Result<ExitCode> {
    let Some(dir) = &args.to else {
        return printed(clap_mangen::Man::new(command).render(&mut std::io::stdout()));
    };
    let unwritten =
        || format!("TAN0049: the pages can't be written to '{}'. Name a folder that can", dir.display());
    std::fs::create_dir_all(dir).with_context(unwritten)?;
    clap_mangen::generate_to(command, dir).with_context(unwritten)?;
    Ok(ExitCode::SUCCESS)
}
