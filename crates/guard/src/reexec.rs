//! A guard that becomes its next version in place: SIGUSR2, as web servers have it.
//!
//! ```text
//!   the new program is put where the old one was ▶ SIGUSR2 ▶ it is tried ▶ the agent ends ▶ execve
//!     ▶ same process, so the server and the proxy are still its children ▶ it starts the new agent
//! ```
//! The deadline that the agent armed goes along, and so does the signal mask: nothing is
//! missed between the two. A program that can't be run, or that refuses the host's configuration,
//! changes nothing: after `execve` its end would be the server's.

use std::convert::Infallible;
use std::ffi::CString;
use std::os::unix::ffi::OsStringExt;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, execve};
use serde::{Deserialize, Serialize};

use crate::log::say;
use crate::sys;

/// Where one version leaves word for the next.
const STATE_VARIABLE: &str = "TANIST_GUARD_HOLDS";

/// What a guard holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct InheritedState {
    /// Its own process: whoever inherits the word is no guard.
    pub guard: u32,
    pub postmaster: Option<i32>,
    pub proxy: Option<i32>,
    pub deadline_ms: Option<u64>,
    pub fired: bool,
    /// Until when the virtual addresses are this host's.
    pub address_ms: u64,
}

impl InheritedState {
    /// What the version before held, if this process was a guard already.
    pub fn from_before() -> Self {
        let json = std::env::var(STATE_VARIABLE).ok();
        let state: Option<Self> = json.and_then(|json| serde_json::from_str(&json).ok());
        state.filter(|h| h.guard == std::process::id()).unwrap_or_default()
    }

    /// Becomes `program`, with the arguments that this one was started with.
    ///
    /// # Errors
    /// Why it goes on as it is.
    pub fn become_next(&self, program: &str) -> Result<Infallible, String> {
        let json = serde_json::to_string(self).map_err(|e| e.to_string())?;
        let text = |bytes: Vec<u8>| CString::new(bytes).map_err(|e| e.to_string());
        let program = text(program.into())?;
        let given = std::env::args_os().skip(1).map(|a| text(a.into_vec()));
        let arguments: Vec<CString> =
            std::iter::once(Ok(program.clone())).chain(given).collect::<Result<_, _>>()?;
        let kept = std::env::vars_os().filter(|(name, _)| name != STATE_VARIABLE);
        let pair = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            text([name.into_vec(), b"=".to_vec(), value.into_vec()].concat())
        };
        let environment: Vec<CString> = kept
            .map(pair)
            .chain([text(format!("{STATE_VARIABLE}={json}").into_bytes())])
            .collect::<Result<_, _>>()?;
        execve(&program, &arguments, &environment).map_err(|e| e.to_string())
    }
}

/// The next version, run once as a child that only reads its configuration. Nobody waits for it.
pub(super) struct ReexecCheck {
    command: Vec<String>,
    child: Option<i32>,
}

impl ReexecCheck {
    pub fn new(command: Vec<String>) -> Self {
        Self { command, child: None }
    }

    /// Begins one, in the place of one that hangs; whether there is nothing to be tried.
    pub fn begin(&mut self) -> bool {
        if let Some(pid) = self.child.take() {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        // A shell would be given an empty file to run, and would find nothing wrong with it.
        if self.command.first().is_some_and(|program| std::fs::metadata(program).is_ok_and(|m| m.len() == 0))
        {
            refuse("the file is empty");
        } else if !self.command.is_empty() {
            let spawned = sys::spawn_proxy(&self.command);
            self.child = spawned.inspect_err(|why| refuse(&why.to_string())).ok();
        }
        self.command.is_empty()
    }

    pub fn pid(&self) -> Option<i32> {
        self.child
    }

    /// Whether `pid` was the trial, which has ended.
    pub fn is_over(&mut self, pid: i32) -> bool {
        self.child.take_if(|own| *own == pid).is_some()
    }
}

pub(super) fn refuse(why: &str) {
    say!("TAN0506: could not run the new binary: {why}; the current version keeps running");
}
