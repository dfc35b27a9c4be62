//! Checks for members whose rows an earlier release's rewind may have left wrong.

use crate::{ClusterFacts, finding};
use cluster::Problem;

pub fn unchecked(facts: &ClusterFacts) -> Vec<Problem> {
    let mut findings = Vec::new();
    for (name, host) in &facts.hosts {
        let Some(rewind) = &host.checkup.unchecked_rewind else { continue };
        let what = format!(
            "{name} was rewound before all members ran Tanist 0.3.0 (revision {} in the history)",
            rewind.revision
        );
        let risk =
            format!("{name} may lack rows that a discarded transaction deleted, or show rows that it wrote.");
        findings.push(if rewind.was_promoted {
            finding::warning(
                "TAN0790",
                what,
                format!("{risk} It has been the primary since, so other members and backups may be affected too."),
                "compare the data with a restore to a time before that promotion, as the manual describes for TAN0790",
            ).on(name)
        } else {
            finding::warning("TAN0790", what, risk, "re-clone it from the primary, and then take a full backup").on(name)
                .run(name, format!("tanist reinit {name}"))
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use api::diagnostics::UncheckedRewind;

    use super::*;
    use crate::sample::fires;

    #[test]
    fn reclone_is_advised_only_if_the_member_was_not_promoted() {
        for was_promoted in [false, true] {
            let found = fires(
                unchecked,
                "TAN0790",
                |f| {
                    f.host("n2").checkup.unchecked_rewind =
                        Some(UncheckedRewind { revision: 7, was_promoted })
                },
                |f| f.host("n2").checkup.unchecked_rewind = None,
            );
            assert_eq!(format!("{found:?}").contains("tanist reinit n2"), !was_promoted);
        }
    }
}
