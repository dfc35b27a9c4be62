//! Workloads that once found a fault. They are stored as text, because a seed changes its meaning with the generator.

use serde::Deserialize;

use crate::run::{Counts, check};
use crate::servers::Servers;
use crate::workload::Workload;

/// The first line of a file in `regressions/`. Each further line is a step.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Heading {
    user: String,
    /// The workload guards an allowed difference, after which nothing can be compared.
    #[serde(default)]
    may_end_early: bool,
}

#[test]
fn workloads_that_once_differed_get_the_same_results() {
    let mut servers = Servers::start();
    let mut failures = Vec::new();
    for entry in
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/differential/regressions")).unwrap()
    {
        let path = entry.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        let mut lines = text.lines();
        let Heading { user, may_end_early } = serde_json::from_str(lines.next().unwrap()).unwrap();
        let workload =
            Workload { user, steps: lines.map(|line| serde_json::from_str(line).unwrap()).collect() };
        let mut counts = Counts::default();
        if let Some(difference) = check(&mut servers, &workload, &mut counts) {
            failures.push(format!("{}:\n{difference}", path.display()));
        } else if counts.diverged > 0 && !may_end_early {
            failures.push(format!("{} ended after {} steps", path.display(), counts.steps));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// The contents of a file in `regressions/`.
pub fn to_text(workload: &Workload) -> String {
    let mut lines = vec![serde_json::json!({ "user": workload.user }).to_string()];
    lines.extend(workload.steps.iter().map(|step| serde_json::to_string(step).unwrap()));
    lines.join("\n")
}
