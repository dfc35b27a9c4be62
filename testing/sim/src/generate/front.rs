//! Adds proxies, applications and their faults to a random scenario.
//!
//! A separate generator keeps the underlying scenario of each seed unchanged.

use std::fmt::Write as _;

use crate::base::rng::Rng;

/// Every application must complete a write within this time after the faults end.
pub const FRONTED_WITHIN: &str = "60s";

/// The scenario of `seed`, with proxies in front of the servers.
#[must_use]
pub fn generate_with_proxies(seed: u64) -> String {
    let mut rng = Rng::new(seed ^ 0xF207_7E57);
    let plain = super::generate(seed);
    let nodes: Vec<&str> = plain
        .lines()
        .find_map(|l| l.strip_prefix("cluster "))
        .unwrap_or_default()
        .split_whitespace()
        .take_while(|w| *w != "durability")
        .filter(|w| !["witness", "wal"].contains(w))
        .collect();
    // Choose the proxies with strict reads from a separate RNG, so that this does not affect the seed's other
    // random choices.
    let mut strict = Rng::new(seed ^ 0x57F1_C7ED);
    let mut text = String::new();
    let kinds: Vec<u64> = (0..KINDS).filter(|_| rng.chance(600)).collect();
    for line in plain.lines() {
        let _ = writeln!(text, "{line}");
        if line.starts_with("load ") {
            begin(&mut text, &mut rng, &mut strict, &nodes);
        } else if line.starts_with("wait ") && !text.contains("\ncalm\n") && rng.chance(500) {
            draw(&mut text, &mut rng, &nodes, &kinds);
        } else if line.starts_with("expect serving") {
            let _ = writeln!(text, "expect fronted within {FRONTED_WITHIN}");
        }
    }
    text
}

/// Adds two proxies and their applications.
fn begin(text: &mut String, rng: &mut Rng, strict: &mut Rng, nodes: &[&str]) {
    for name in ["p1", "p2"] {
        let home = if rng.chance(350) { format!(" on {}", rng.of(nodes)) } else { String::new() };
        let settles = match rng.below(10) {
            0 => " settle none",
            1..4 => " settle commits",
            _ => "",
        };
        let strict = if strict.chance(600) { " strict" } else { "" };
        let _ = writeln!(text, "proxy {name}{home}{settles}{strict}");
    }
    let _ = writeln!(text, "apps {} {}ms", rng.range(5, 9), rng.range(30, 150));
    text.push_str("readers\n");
}

const KINDS: u64 = 6;

fn draw(text: &mut String, rng: &mut Rng, nodes: &[&str], kinds: &[u64]) {
    if kinds.is_empty() {
        return;
    }
    let proxy = *rng.of(&["p1", "p2"]);
    let node = if rng.chance(500) { "leader" } else { *rng.of(nodes) };
    let point = *rng.of(&["front-insert", "front-commit", "front-commit", "front-answer"]);
    let span = rng.range(50, 6000);
    let line = match *rng.of(kinds) {
        0 => format!("cut-proxy {proxy} {node} for {span}ms"),
        1 => format!("deafen-proxy {proxy} for {span}ms"),
        2 => "cancel-waits leader".to_string(),
        3 => format!("when {point} any cut-proxy {proxy} it for {span}ms"),
        4 => format!("when {point} any cancel-waits it"),
        _ => {
            let fault =
                *rng.of(&["kill it postmaster", "kill it for 2500ms", "disconnect it", "cut it for 3s"]);
            format!("when {point} any {fault}")
        }
    };
    let _ = writeln!(text, "{line}");
}
