//! The size of the terminal, and confirmation prompts.

use std::io::IsTerminal;

use anyhow::{Result, bail};

/// The terminal's width and height, or 80 by 24 without a terminal.
pub fn size() -> (usize, usize) {
    match crossterm::terminal::size() {
        Ok((width, height)) if width > 0 && height > 0 => (width.into(), height.into()),
        Ok(_) | Err(_) => (80, 24),
    }
}

/// The width to wrap lines at: that of the terminal, or unlimited in a pipe.
pub fn width() -> usize {
    if std::io::stdout().is_terminal() { size().0 } else { usize::MAX }
}

/// Whether a user can answer a prompt.
pub fn is_interactive() -> bool {
    std::io::stdin().is_terminal()
}

/// Asks for confirmation. Fails if stdin is not a terminal.
pub fn confirm(what: &str) -> Result<()> {
    let refused = "the operation was not confirmed, and nothing was changed. Use --yes to confirm it";
    if !is_interactive() {
        bail!("TAN0009: {refused}");
    }
    eprint!("{what}.\nContinue? [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    if answer.trim().eq_ignore_ascii_case("y") { Ok(()) } else { bail!("TAN0009: {refused}") }
}
