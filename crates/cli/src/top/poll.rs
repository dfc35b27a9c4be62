//! Asks the agents once a second: how things are, what happened since, what each
//! member measures, and whether a drill runs.
//!
//! Learns every agent's address from the first answer, so that it goes on when
//! that agent is gone.

use std::time::Duration;

use api::history::HistoryEntry;
use api::requests::DrillProgress;
use api::{Client, ClientError, Status, endpoints};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::rates::StatsByName;

/// Between two rounds of questions.
pub const ROUND: Duration = Duration::from_secs(1);
/// Longest that a member may take to say what it measures.
const STATS_TIMEOUT: Duration = Duration::from_millis(800);
/// Rounds that may wait to be shown.
const ROUNDS_MAX: usize = 4;
const AGENTS_MAX: usize = 64;

/// What one round of questions brought.
#[derive(Debug)]
pub struct PollResult {
    pub status: Result<Status, ClientError>,
    /// Events that are new.
    pub events: Vec<HistoryEntry>,
    pub vitals: StatsByName,
    pub drill: Option<DrillProgress>,
}

/// Whom to ask, and what is known already.
pub struct Poller {
    client: Client,
    members: Vec<String>,
    revision: u64,
}

impl Poller {
    /// Nothing is known yet.
    pub fn new(client: Client) -> Self {
        Self { client, members: Vec::new(), revision: 0 }
    }

    /// Rounds without end, until nobody takes them.
    pub fn start(mut self) -> mpsc::Receiver<PollResult> {
        let (to, rounds) = mpsc::channel(ROUNDS_MAX);
        tokio::spawn(async move {
            let mut next = tokio::time::interval(ROUND);
            next.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                next.tick().await;
                if to.send(self.round().await).await.is_err() {
                    return;
                }
            }
        });
        rounds
    }

    /// Asks everybody once.
    pub async fn round(&mut self) -> PollResult {
        let status = self.client.current_status().await;
        // Without an answer to the first question the others would only take time.
        let Ok(known) = &status else {
            return PollResult { status, events: Vec::new(), vitals: StatsByName::new(), drill: None };
        };
        self.learn(known);
        let drill = self.client.call(endpoints::show_drill());
        let events = self.client.history_since(self.revision);
        let (events, vitals, drill) = tokio::join!(events, measure(&self.client, &self.members), drill);
        let events = events.unwrap_or_default();
        self.revision = events.last().map_or(self.revision, |e| e.revision);
        PollResult { status, events, vitals, drill: drill.unwrap_or_default() }
    }

    /// Where every agent is.
    fn learn(&mut self, status: &Status) {
        let present = status.members.iter().filter(|m| !m.api.is_empty());
        self.members = present.take(AGENTS_MAX).map(|m| self.client.url_of(&m.api)).collect();
        for url in &self.members {
            if !self.client.has(url) && self.client.urls.len() < AGENTS_MAX {
                self.client.urls.push(url.clone());
            }
        }
    }
}

/// What each member says of itself; nothing of those that do not answer.
async fn measure(client: &Client, members: &[String]) -> StatsByName {
    let mut asked = JoinSet::new();
    for url in members {
        let one = client.only(url.clone());
        asked.spawn(async move { timeout(STATS_TIMEOUT, one.get_public(endpoints::vitals())).await });
    }
    let mut all = StatsByName::new();
    while let Some(done) = asked.join_next().await {
        if let Ok(Ok(Ok(vitals))) = done {
            all.insert(vitals.node.clone(), vitals);
        }
    }
    all
}
