//! A host that is cut off without a word: nftables drops what comes and goes, in
//! the network namespace that the guard is in and in no other.
//!
//! What is dropped is an element of a set that the kernel itself forgets when its
//! time is up. So the cut ends also when nobody is left who could end it. Two ways
//! stay open, or nobody could look after the host: ssh, and the agent's API, by
//! which the drill says that it still runs.
//!
//! Never waits for nftables: the guard has a deadline to keep.

use std::io::Write;
use std::process::{Command, Stdio};

use os::is_loopback;

/// The table that holds our rules and nothing else.
const TABLE: &str = "tanist_drill";
/// Whoever looks after the host comes by this.
const SSH: u16 = 22;

/// Drops what comes and goes for `ms`, but for what goes by the port `spared`.
///
/// # Errors
/// When nftables can't be run.
pub(super) fn cut(ms: u64, spared: Option<u16>) -> Result<(), String> {
    begin(&["-f", "-"], &script(ms, spared)).map(drop)
}

/// Ends a cut before its time.
pub(super) fn restore() {
    let _ = begin(&["-f", "-"], &reset_table());
}

/// Why this host can't be cut off, if it can't. Asks nftables, and changes nothing.
#[must_use]
pub fn why_not(address: &str, spared: Option<u16>) -> Option<String> {
    if is_loopback(address) {
        return Some("the members share a loopback interface, so one member cannot be isolated".to_string());
    }
    let asked = begin(&["--check", "-f", "-"], &script(1000, spared));
    let out = asked.and_then(|child| child.wait_with_output().map_err(|e| e.to_string()));
    match out {
        Ok(out) if out.status.success() => None,
        Ok(out) => {
            let why = String::from_utf8_lossy(&out.stderr);
            Some(format!("nftables failed: {}", why.lines().next().unwrap_or("no error message")))
        }
        Err(why) => Some(why),
    }
}

/// The guard's loop reaps it; whoever wants its answer waits.
fn begin(arguments: &[&str], script: &str) -> Result<std::process::Child, String> {
    let mut command = Command::new("nft");
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|e| format!("could not run 'nft' (package nftables): {e}"))?;
    if let Some(mut input) = child.stdin.take() {
        // Less than a pipe holds, so this does not wait.
        input.write_all(script.as_bytes()).map_err(|e| format!("could not write to 'nft': {e}"))?;
    }
    Ok(child)
}

/// Takes the table away, whether it was there or not.
fn reset_table() -> String {
    format!("table inet {TABLE}\ndelete table inet {TABLE}\n")
}

fn script(ms: u64, spared: Option<u16>) -> String {
    let ports: Vec<String> = [SSH].into_iter().chain(spared).map(|p| p.to_string()).collect();
    let ports = ports.join(", ");
    let gone: Vec<String> = ["tcp", "udp", "icmp"].iter().map(|p| format!("{p} timeout {ms}ms")).collect();
    format!(
        "{}table inet {TABLE} {{\n\
         set gone {{ type inet_proto; flags timeout; elements = {{ {} }}; }}\n\
         chain come {{ type filter hook input priority -5; iifname \"lo\" accept; \
         tcp dport {{ {ports} }} accept; meta l4proto @gone drop; }}\n\
         chain go {{ type filter hook output priority -5; oifname \"lo\" accept; \
         tcp sport {{ {ports} }} accept; meta l4proto @gone drop; }}\n}}\n",
        reset_table(),
        gone.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_ends_by_itself_and_leaves_two_ways_open() {
        let script = script(8000, Some(8008));
        assert!(script.contains("tcp timeout 8000ms") && script.contains("tcp dport { 22, 8008 } accept"));
        assert!(script.starts_with("table inet tanist_drill\ndelete table inet tanist_drill\n"), "{script}");
        assert!(why_not("127.0.0.1", None).is_some_and(|why| why.contains("loopback")));
    }
}
