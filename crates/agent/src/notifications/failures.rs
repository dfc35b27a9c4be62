//! Makes failed deliveries a problem, because a broken alarm cannot report itself.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::{NodeId, Problem, Time};

/// Failures are a problem once they span this long. A single one is not.
const ONSET: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Channel {
    Receiver,
    Ping,
}

#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<Channel, Failure>);

#[derive(Debug)]
struct Failure {
    first: Time,
    last: Time,
    why: String,
}

impl Failures {
    pub fn note(&mut self, channel: Channel, outcome: Result<(), String>, now: Time) {
        let earlier = self.0.remove(&channel);
        if let Err(why) = outcome {
            tracing::warn!("TAN0793: could not send a notification: {why}. Test it with 'tanist notify'");
            self.0.insert(
                channel,
                Failure { first: earlier.map_or(now, |failure| failure.first), last: now, why },
            );
        }
    }

    pub fn is_retry_due(&self, now: Time) -> bool {
        self.0.get(&Channel::Receiver).is_some_and(|failure| now.since(failure.last) >= RETRY_INTERVAL)
    }

    pub fn problems(&self, me: &NodeId) -> Vec<Problem> {
        let mut all = Vec::new();
        for (channel, Failure { why, .. }) in self.0.iter().filter(|(_, f)| f.last.since(f.first) >= ONSET) {
            let what = format!("{me} cannot send notifications ({why})");
            let advice =
                "check the receiver and the section [notifications] on that host, then run 'tanist notify'";
            let name = if *channel == Channel::Ping { "ping" } else { "receiver" };
            all.push(Problem::new("TAN0793", what, advice).warning().on(me).about("channel", name));
        }
        all
    }
}
