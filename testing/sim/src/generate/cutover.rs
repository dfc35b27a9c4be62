//! Adds major upgrades and restores in place, with faults at their steps, to a random scenario.

use std::fmt::Write as _;

use super::HEALTHY_WITHIN;
use crate::base::rng::Rng;

/// The injection points that every successful cutover reaches.
pub const SHARED_POINTS: [&str; 16] = [
    "cutover-start",
    "prepared",
    "prepare:1",
    "hand-over:1",
    "hand-over:4",
    "stopped",
    "freeze:1",
    "freeze:2",
    "staged",
    "epoch",
    "install:1",
    "install:2",
    "promote:7",
    "barrier:1",
    "opened",
    "finished",
];
pub const UPGRADE_POINTS: [&str; 4] = ["convert:1", "convert:2", "receive:1", "receive:2"];
pub const RESTORE_POINTS: [&str; 1] = ["archive:1"];
/// The injection points of an upgrade whose new version does not start.
pub const REVERT_POINTS: [&str; 7] =
    ["revert", "retract:1", "retract:2", "retracted", "withdrawn", "uninstall:1", "uninstall:2"];
const ROLLBACK_POINTS: [&str; 3] = ["rolled-back", "thaw:1", "thaw:2"];

/// `scenario`, with cutovers among its faults.
#[must_use]
pub fn with_cutovers(scenario: &str, seed: u64) -> String {
    let mut rng = Rng::new(seed ^ 0xE90C);
    // While a guard is frozen in async mode, only the agent can fence its server.
    let agents_may_crash = !(scenario.contains("async") && scenario.contains("guard for"));
    let (faults, ending) = scenario.split_once("\ncalm\n").expect("the faults of a random scenario end");
    let mut text = String::new();
    for line in faults.lines() {
        let _ = writeln!(text, "{line}");
        if line.starts_with("wait ") && rng.chance(200) {
            request(&mut text, &mut rng, agents_may_crash);
        }
    }
    let mut whole = format!("expect whole within {HEALTHY_WITHIN}\n");
    // The return to the first durability mode is refused during a cutover.
    if let Some(line) = ending.lines().find(|line| line.starts_with("maybe durability")) {
        let _ = writeln!(whole, "{line}");
    }
    whole.push_str("expect rule");
    text + "calm\n" + &ending.replacen("expect rule", &whole, 1)
}

fn request(text: &mut String, rng: &mut Rng, agents_may_crash: bool) {
    // Few cutovers would reach their epoch among all the other faults.
    if rng.chance(500) {
        let _ = writeln!(text, "calm\nwait {}ms", rng.range(1000, 6000));
    }
    let mut points = [&SHARED_POINTS[..], &UPGRADE_POINTS, &RESTORE_POINTS, &ROLLBACK_POINTS].concat();
    if rng.chance(250) {
        text.push_str("obstruct leader version\n");
        text.push_str(if rng.chance(500) { "obstruct standbys version\n" } else { "" });
        points = [&REVERT_POINTS[..], &ROLLBACK_POINTS, &["epoch", "install:1", "install:2"]].concat();
    }
    for _ in 0..rng.below(4) {
        let (point, node) = (*rng.of(&points), *rng.of(&["it", "it", "leader", "n1", "n2"]));
        let span = rng.range(100, 8000);
        let fault = match rng.below(9) {
            0..3 if agents_may_crash => format!("crash {node} agent"),
            3 => format!("cut {node} for {span}ms"),
            4 => format!("kill all\nwhen {point} any start all"),
            5 => format!("maybe {}", rng.of(&["failover", "switchover", "cancel-cutover", "reinit n2"])),
            6 if agents_may_crash => format!("fill {node} for {span}ms"),
            _ => format!("kill {node} for {span}ms"),
        };
        let _ = writeln!(text, "when {point} any {fault}");
    }
    let command = match rng.below(8) {
        0..4 => "upgrade".to_string(),
        4 => "restore-in-place undo".to_string(),
        _ => format!("restore-in-place back {}", rng.below(60)),
    };
    let _ = writeln!(text, "maybe raise-level\nwait 100ms\nmaybe {command}\nwait {}ms", rng.range(500, 7000));
}
