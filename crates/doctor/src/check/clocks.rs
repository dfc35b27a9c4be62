//! Clocks that are apart. Who leads does not depend on them; what `now()` says does.
//!
//! Reckoned as NTP does: a member tells when it was asked and when it answered, so the
//! time that it took to examine itself is no error, and only the network's is left.

use api::units::span;

use crate::{ClusterFacts, Finding, HostFacts};

const APART_MS_MIN: i64 = 1_000;

/// How far a member's clock is ahead of the asker's, in milliseconds, and by how much that may be wrong.
fn ahead(host: &HostFacts) -> Option<(i64, i64)> {
    let ms = |t: u64| i64::try_from(t).ok();
    let (sent, received) = (ms(host.sent_ms)?, ms(host.received_ms)?);
    let (asked, answered) = (ms(host.checkup.asked_ms)?, ms(host.checkup.answered_ms)?);
    Some((((asked - sent) + (answered - received)) / 2, ((received - sent) - (answered - asked)).abs() / 2))
}

/// Members whose clock is apart from the leader's.
pub fn apart(facts: &ClusterFacts) -> Vec<Finding> {
    let leader = facts.hosts.iter().find(|(name, _)| facts.leads(name)).or(facts.hosts.iter().next());
    let Some((leader, Some((base, doubt)))) = leader.map(|(name, host)| (name, ahead(host))) else {
        return Vec::new();
    };
    let finding = |(name, host): (&String, &HostFacts)| {
        let (own, own_doubt) = ahead(host)?;
        let surely = (own - base).abs() - doubt - own_doubt;
        let way = if own > base { "ahead of" } else { "behind" };
        (surely >= APART_MS_MIN).then(|| {
            Finding::harm(
                "TAN0771",
                format!(
                    "the clock of {name} is {} {way} that of {leader}",
                    span((own - base).unsigned_abs())
                ),
                format!(
                    "If {name} is promoted, now() will jump by that amount, which affects timestamp \
                     order and expiry times."
                ),
                format!(
                    "synchronize {name} and {leader} with the same NTP servers; verify with 'chronyc \
                     tracking'"
                ),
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
    fn a_clock_that_is_apart_is_found_and_a_slow_answer_is_none() {
        let shift = |f: &mut ClusterFacts, ms: u64| {
            let c = &mut f.host("n3").checkup;
            (c.asked_ms, c.answered_ms) = (1_000_020 + ms, 1_000_080 + ms);
        };
        let found = fires(apart, "TAN0771", |f| shift(f, 5_000), |f| shift(f, 0));
        assert!(found[0].what.contains("n3 is 5.0 s ahead of that of n1"), "{found:?}");
        let mut facts = crate::sample::healthy();
        // Three seconds of work there, and two on the way there.
        facts.host("n3").checkup.asked_ms += 2_000;
        facts.host("n3").checkup.answered_ms += 5_000;
        facts.host("n3").received_ms += 5_000;
        assert_eq!(apart(&facts), []);
    }
}
