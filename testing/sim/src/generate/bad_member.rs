//! Adds one member with damaged WAL, a defect or manual promotions to a random scenario.

use std::fmt::Write as _;

use super::POINTS;
use crate::base::rng::Rng;

/// These faults would make a second member bad. A rogue agent proposes elections without checking for damage.
const OTHER_BAD_MEMBERS: [&str; 4] = ["lose-disk", "roll-back", "promote n", "rogue "];

/// `scenario`, with the faults of one bad member among its own.
#[must_use]
pub fn with_bad_member(scenario: &str, seed: u64) -> String {
    let mut rng = Rng::new(seed ^ 0x0BAD);
    let node = *rng.of(if scenario.contains("n1 n2 n3") { &["n1", "n2", "n3"][..] } else { &["n1", "n2"] });
    let (faults, ending) = scenario.split_once("\ncalm\n").expect("the faults of a random scenario end");
    let kind = rng.below(3);
    let mut text = String::new();
    for line in faults.lines().filter(|line| !OTHER_BAD_MEMBERS.iter().any(|fault| line.contains(fault))) {
        let _ = writeln!(text, "{line}");
        if line.starts_with("load ") {
            text.push_str("maybe raise-level\n");
        }
        if !line.starts_with("wait ") || !rng.chance(200) {
            continue;
        }
        if rng.chance(300) {
            let _ = write!(text, "when {} any ", rng.of(&POINTS));
        }
        let _ = match kind {
            0 => writeln!(text, "damage {node} {}", rng.range(2, 12)),
            1 => writeln!(text, "defect {node} {}", rng.of(&["logins", "promotion", "collation"])),
            _ => writeln!(text, "intervene {node} {}", rng.of(&["", "commit"])),
        };
        if rng.chance(500) {
            let _ = writeln!(text, "kill leader for {}ms", rng.range(500, 15_000));
        }
    }
    // The timed outages at the end assume that any member can take over.
    let ending = ending.replacen("maybe resume\n", "maybe raise-level\nmaybe resume\n", 1);
    text + "calm\n" + &ending.replacen("expect rule", &format!("defect {node} none\nexpect rule"), 1)
}
