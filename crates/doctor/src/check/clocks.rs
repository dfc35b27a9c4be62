//! Checks for clock skew, which does not affect elections but makes `now()` jump in a failover.
//!
//! Offsets are computed as in NTP. A member reports when it received the request and when it responded, so
//! only the network delay adds uncertainty.

use api::units::span;

use crate::{ClusterFacts, HostFacts, finding};
use cluster::Problem;

const APART_MS_MIN: i64 = 1_000;

/// Returns the offset of a member's clock from the caller's, and its uncertainty, in milliseconds.
fn ahead(host: &HostFacts) -> Option<(i64, i64)> {
    let ms = |t: u64| i64::try_from(t).ok();
    let (sent, received) = (ms(host.sent_ms)?, ms(host.received_ms)?);
    let (asked, answered) = (ms(host.checkup.asked_ms)?, ms(host.checkup.answered_ms)?);
    Some((((asked - sent) + (answered - received)) / 2, ((received - sent) - (answered - asked)).abs() / 2))
}

/// Reports members whose clock differs from the primary's.
pub fn skewed(facts: &ClusterFacts) -> Vec<Problem> {
    let leader = facts.hosts.iter().find(|(name, _)| facts.is_primary(name)).or(facts.hosts.iter().next());
    let Some((leader, Some((base, doubt)))) = leader.map(|(name, host)| (name, ahead(host))) else {
        return Vec::new();
    };
    let finding = |(name, host): (&String, &HostFacts)| {
        let (own, own_doubt) = ahead(host)?;
        let surely = (own - base).abs() - doubt - own_doubt;
        let way = if own > base { "ahead of" } else { "behind" };
        (surely >= APART_MS_MIN).then(|| {
            finding::warning(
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
            .on(name)
        })
    };
    facts.hosts.iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    #[test]
    fn clock_skew_is_reported_but_a_slow_response_is_not() {
        let shift = |f: &mut ClusterFacts, ms: u64| {
            let c = &mut f.host("n3").checkup;
            (c.asked_ms, c.answered_ms) = (1_000_020 + ms, 1_000_080 + ms);
        };
        let found = fires(skewed, "TAN0771", |f| shift(f, 5_000), |f| shift(f, 0));
        assert!(found[0].what.contains("n3 is 5.0 s ahead of that of n1"), "{found:?}");
        let mut facts = crate::sample::healthy();
        // The request takes two seconds to arrive and three to process.
        facts.host("n3").checkup.asked_ms += 2_000;
        facts.host("n3").checkup.answered_ms += 5_000;
        facts.host("n3").received_ms += 5_000;
        assert_eq!(skewed(&facts), []);
    }
}
