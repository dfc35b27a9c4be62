//! A guard that becomes its next version in place: SIGUSR2, as web servers have it.
//!
//! ```text
//!   the new program is put where the old one was ▶ SIGUSR2 ▶ the agent ends ▶ execve
//!     ▶ same process, so the server and the proxy are still its children ▶ it starts the new agent
//! ```
//! The deadline that the agent armed goes along, and so does the signal mask: nothing is
//! missed between the two. A program that can't be run changes nothing.

use std::convert::Infallible;
use std::ffi::CString;
use std::os::unix::ffi::OsStringExt;

use nix::unistd::execve;
use serde::{Deserialize, Serialize};

/// Where one version leaves word for the next.
const WORD: &str = "TANIST_GUARD_HOLDS";

/// What a guard holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Held {
    /// Its own process: whoever inherits the word is no guard.
    pub guard: u32,
    pub postmaster: Option<i32>,
    pub proxy: Option<i32>,
    pub deadline_ms: Option<u64>,
    pub fired: bool,
    /// Until when the virtual addresses are this host's.
    pub address_ms: u64,
}

impl Held {
    /// What the version before held, if this process was a guard already.
    pub fn from_before() -> Held {
        let word = std::env::var(WORD).ok();
        let held: Option<Held> = word.and_then(|word| serde_json::from_str(&word).ok());
        held.filter(|h| h.guard == std::process::id()).unwrap_or_default()
    }

    /// Becomes `program`, with the arguments that this one was started with.
    ///
    /// # Errors
    /// Why it goes on as it is.
    pub fn become_next(&self, program: &str) -> Result<Infallible, String> {
        let word = serde_json::to_string(self).map_err(|e| e.to_string())?;
        let text = |bytes: Vec<u8>| CString::new(bytes).map_err(|e| e.to_string());
        let program = text(program.into())?;
        let given = std::env::args_os().skip(1).map(|a| text(a.into_vec()));
        let arguments: Vec<CString> =
            std::iter::once(Ok(program.clone())).chain(given).collect::<Result<_, _>>()?;
        let kept = std::env::vars_os().filter(|(name, _)| name != WORD);
        let pair = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            text([name.into_vec(), b"=".to_vec(), value.into_vec()].concat())
        };
        let environment: Vec<CString> =
            kept.map(pair).chain([text(format!("{WORD}={word}").into_bytes())]).collect::<Result<_, _>>()?;
        execve(&program, &arguments, &environment).map_err(|e| e.to_string())
    }
}
