//! `completions` and `man`: what is known of the verbs, for shells and for `man`.

use std::io::Write as _;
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
pub fn completions(args: &CompletionsArgs, mut command: Command) -> ExitCode {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut command, "tanist", &mut text);
    // Whoever reads it may have closed it.
    let _ = std::io::stdout().write_all(&text);
    ExitCode::SUCCESS
}

/// Prints the manual, or writes one page for each verb.
pub fn man(args: &ManArgs, command: Command) -> Result<ExitCode> {
    let Some(dir) = &args.to else {
        // Whoever reads the page may have closed it.
        let _ = clap_mangen::Man::new(command).render(&mut std::io::stdout());
        return Ok(ExitCode::SUCCESS);
    };
    let unwritten =
        || format!("TAN0049: the pages can't be written to '{}'. Name a folder that can", dir.display());
    std::fs::create_dir_all(dir).with_context(unwritten)?;
    clap_mangen::generate_to(command, dir).with_context(unwritten)?;
    Ok(ExitCode::SUCCESS)
}
