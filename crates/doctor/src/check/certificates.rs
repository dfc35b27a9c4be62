//! Certificates that end: agents believe nobody without one.

use api::units::span;

use crate::{Facts, Finding, Host, Level};

const MONTH_MS: u64 = 30 * 86_400_000;
const WEEK_MS: u64 = 7 * 86_400_000;

/// Members whose certificate ends within a month.
pub fn ending(facts: &Facts) -> Vec<Finding> {
    let finding = |(name, host): (&String, &Host)| {
        let left = host.checkup.certificate_ends_ms?.saturating_sub(host.checkup.answered_ms);
        let when = if left == 0 { "has ended".to_string() } else { format!("ends in {}", span(left)) };
        let level = if left < WEEK_MS { Level::Danger } else { Level::Harm };
        (left < MONTH_MS).then(|| {
            Finding::new(
                "TAN0776",
                level,
                format!("the certificate of {name}, or of its authority, {when}"),
                format!("Then no other agent believes {name}: it can neither vote, nor lead, nor follow."),
                "'tanist certs show' tells which; 'tanist certs rotate' renews the first, with --authority both",
            )
        })
    };
    facts.hosts.iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn a_certificate_is_renewed_in_time() {
        let ends = |f: &mut Facts, days: u64| {
            let c = &mut f.host("n2").checkup;
            c.certificate_ends_ms = Some(c.answered_ms + days * 86_400_000);
        };
        for (days, level) in [(20, Level::Harm), (3, Level::Danger), (0, Level::Danger)] {
            let found = fires(ending, "TAN0776", |f| ends(f, days), |f| ends(f, 365));
            assert_eq!(found[0].level, level);
        }
    }
}
