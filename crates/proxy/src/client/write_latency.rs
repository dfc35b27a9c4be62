//! Measures the additional round trip of single writes, for `tanist doctor`.

use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(60);
/// Fewer writes could all have met a busy processor, and cost little anyway.
const WRITES_MIN: u32 = 10;

/// The times until a server answered the BEGIN that wraps a single write. The shortest is the network's share.
#[derive(Debug, Default)]
pub struct WriteLatency {
    current: Option<Period>,
    previous: Option<Period>,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    began: Instant,
    writes: u32,
    shortest: Duration,
}

impl WriteLatency {
    pub fn record(&mut self, sent: Instant, round_trip: Duration) {
        if self.current.is_some_and(|period| sent >= period.began + PERIOD) {
            self.previous = self.current.take();
        }
        let period = self.current.get_or_insert(Period { began: sent, writes: 0, shortest: round_trip });
        period.writes += 1;
        period.shortest = period.shortest.min(round_trip);
    }

    /// The shortest round trip of the last one to two minutes; `None` if there were too few writes.
    pub fn shortest(&self, now: Instant) -> Option<Duration> {
        let recent =
            self.previous.iter().chain(&self.current).filter(|period| now < period.began + 2 * PERIOD);
        if recent.clone().map(|period| period.writes).sum::<u32>() < WRITES_MIN {
            return None;
        }
        recent.map(|period| period.shortest).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latency_follows_a_distant_primary_and_ends_with_the_writes() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let mut latency = WriteLatency::default();
        let mut seen = Vec::new();
        for second in 0..180 {
            latency.record(at(second), Duration::from_millis(if second == 3 { 1 } else { 80 }));
            seen.push(latency.shortest(at(second)).map(|time| time.as_millis()));
        }
        seen.dedup();
        assert_eq!(seen, [None, Some(1), Some(80)]);
        assert_eq!(latency.shortest(at(300)), None);
    }
}
