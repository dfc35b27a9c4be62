//! Interprets the messages of RDS events.

/// What an event says about RDS's own failover or recovery of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// A Multi-AZ failover has started.
    Started,
    /// It has completed.
    Completed,
    /// RDS has dropped a requested failover, because another one happened recently.
    Refused,
    /// A recovery is in progress, or the failover or activation after it is pending.
    Recovering,
    /// The instance has recovered, not necessarily in another zone.
    Recovered,
}

/// `DescribeEvents` returns the message of an event but not its number, which is given in the comments.
const STAGES: [(&str, Stage); 11] = [
    ("failover started", Stage::Started),                           // 0013
    ("failover to standby complete", Stage::Completed),             // 0015
    ("recovery of the db instance has started", Stage::Recovering), // 0020
    ("recovery of the db instance is complete", Stage::Recovered),  // 0021
    ("abandoning user requested failover", Stage::Refused),         // 0034
    ("failover completed", Stage::Completed),                       // 0049
    ("instance activation started", Stage::Recovering),             // 0050
    ("instance activation completed", Stage::Recovered),            // 0051
    ("instance recovery started", Stage::Recovering),               // 0052
    ("pending failover or activation", Stage::Recovering),          // 0053
    ("recovered from partial failover", Stage::Recovered),          // 0065
];

impl Stage {
    /// `None` for a message about anything else.
    #[must_use]
    pub fn of(message: &str) -> Option<Stage> {
        let message = message.to_lowercase();
        STAGES.into_iter().find(|(words, _)| message.contains(words)).map(|(_, stage)| stage)
    }
}

/// Whether the last backup in these event messages, oldest first, has started (0001) and not finished (0002).
pub fn is_backing_up<'a>(messages: impl DoubleEndedIterator<Item = &'a str>) -> bool {
    let has_started = |message: &str| {
        let message = message.to_lowercase();
        [("backing up db instance", true), ("finished db instance backup", false)]
            .into_iter()
            .find_map(|(words, started)| message.contains(words).then_some(started))
    };
    messages.rev().find_map(has_started).unwrap_or(false)
}
