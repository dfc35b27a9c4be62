//! Gives RDS the orders that follow from what is agreed, and writes down what it answered.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::rds::seen::Panel;
use cluster::rds::step::{Deed, Order, Step};
use cluster::state::Phase;
use cluster::{ClusterState, NodeId};
use failover::rds::upkeep;
use rds::Error;
use tokio::time::sleep;

use super::Observer;

/// Between two looks at what is still to be ordered.
const LOOK: Duration = Duration::from_millis(500);
/// An order that shows no effect is given again after so long: one that was accepted, and one that was not.
const AGAIN: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(10));
/// Tries to write an answer of RDS's down, while other steps come between.
const RECORDS_MAX: u32 = 5;

impl Observer {
    /// For the observer whose `Try` made `state`.
    pub(super) async fn promote(&self, state: &ClusterState) {
        let Some(fleet) = &state.rds else { return };
        let Some((name, candidate)) = fleet.candidate.as_ref().and_then(|c| fleet.instances.get_key_value(c))
        else {
            return;
        };
        let days = fleet.instances.get(&fleet.primary).map_or(0, |old| old.shape.backup_days).max(1);
        let is_ours = |now: &ClusterState| {
            (now.ctl.term, now.ctl.phase) == (state.ctl.term, Phase::Elected)
                && now.rds.as_ref().is_some_and(|f| f.tries == fleet.tries)
        };
        let is_wanted = || {
            let picture = self.shared.aged();
            let is_back =
                Panel::of(&picture.state, &picture.reports).is_some_and(|panel| panel.writes(&fleet.primary));
            is_ours(&self.store.state()) && (state.ctl.asked || !is_back)
        };
        let order = Order { id: candidate.id.clone(), deed: Deed::Promote(days) };
        let step = match self.aws.order(&order, is_wanted).await {
            Ok(()) => Step::Ordered(order),
            // A later try may be refused just because an earlier one is being carried out.
            Err(why) if fleet.tries > 1 && why.is_of_state() || matches!(why, Error::Unanswered { .. }) => {
                return self.trouble(name, "promotion", Some(why.to_string()));
            }
            Err(why) => Step::Abandon(why.to_string()),
        };
        self.record(&step, is_ours).await;
    }

    /// Fences instance `name` or has it made, whenever that is due and ours to do.
    pub(super) async fn look_after(self: Arc<Self>, name: NodeId) {
        let mut given: Vec<(Order, Result<(), Error>, Instant)> = Vec::new();
        loop {
            sleep(LOOK).await;
            let picture = self.shared.aged();
            if picture.state.ctl.phase != Phase::Elected {
                self.trouble(&name, "promotion", None);
            }
            let panel =
                Panel::of(&picture.state, &picture.reports).filter(|p| upkeep::is_ours(p, &self.me, &name));
            let due = panel.map(|panel| upkeep::orders(&panel, &self.described(), &name)).unwrap_or_default();
            given.retain(|(_, answer, at)| at.elapsed() < if answer.is_ok() { AGAIN.0 } else { AGAIN.1 });
            let answer =
                |order: &Order| given.iter().find(|(o, ..)| o == order).map(|(_, answer, _)| answer.clone());
            let refusal = due.iter().find_map(|order| answer(order)?.err());
            // RDS does one thing at a time: what it has accepted is waited for, what it refuses for good is passed over.
            let next = due
                .iter()
                .find(|order| answer(order).is_none_or(|a| !a.is_err_and(|why| why.is_lasting())))
                .filter(|order| answer(order).is_none());
            let Some(order) = next else {
                self.trouble(&name, "order", refusal.map(|why| why.to_string()));
                continue;
            };
            // An observer that is cut off takes itself for the first.
            if self.store.read().await.is_ok_and(|now| now.revision == picture.state.revision) {
                let answer =
                    self.aws.order(order, || self.store.state().ctl.term == picture.state.ctl.term).await;
                if answer.is_ok() {
                    self.record(&Step::Ordered(order.clone()), |_| true).await;
                }
                given.push((order.clone(), answer, Instant::now()));
            }
        }
    }

    async fn record(&self, step: &Step, applies: impl Fn(&ClusterState) -> bool) {
        for _ in 0..RECORDS_MAX {
            let now = self.store.state();
            if !applies(&now) || self.submit(now.revision, step).await.is_some() {
                return;
            }
        }
    }
}
