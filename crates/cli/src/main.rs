//! The `tanist` binary. It parses the command line, calls the other crates and prints the result.
//!
//! `commands::Cli` is the command line. It passes a command's own `Args` and the `globals::Globals` to
//! that command's `run`, which usually gets an `api::Client` from the globals, sends a request and prints
//! the reply through `output`.
//!
//! Layers, each of which imports only those below it:
//!
//! | Modules | Purpose |
//! |---|---|
//! | `commands` | One file for each command |
//! | `top`, `patroni` | The terminal dashboard; translation of Patroni's configuration |
//! | `globals`, `args`, `setup`, `leader_change`, `link_file`, `local_host` | Flags and steps that commands share |
//! | `client`, `output`, `logging` | Finding the agents; text for the user; logs |

mod args;
mod client;
mod commands;
#[cfg(test)]
mod fixtures;
mod globals;
mod leader_change;
mod link_file;
mod local_host;
mod logging;
mod output;
mod patroni;
mod setup;
mod top;

use std::process::ExitCode;

fn main() -> ExitCode {
    let cli = commands::parse();
    if cli.is_service() {
        // Neither a logout nor a request to reload may stop a service, even one that is still starting.
        guard::sys::ignore_hangup();
    }
    let code = cli.run().unwrap_or_else(|why| {
        logging::fatal(&why);
        ExitCode::from(1)
    });
    guard::log::wait_until_written();
    code
}
