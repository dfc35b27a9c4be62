//! Actions on a witness that keeps WAL.

use cluster::local::Rebuild;
use cluster::report::Recruited;
use cluster::{Action, Lsn, Term};
use failover::Outcome;
use postgres::Error as HandsError;
use postgres::witness::Upstream;

use super::context::Tools;
use crate::wal_witness::receiver::WalHands;
use crate::wal_witness::retention;

impl Tools {
    /// As `perform`, on a witness that keeps WAL.
    pub(crate) async fn perform_on_wal(
        &self,
        hands: &WalHands,
        action: &Action,
    ) -> Result<Outcome, HandsError> {
        match action {
            Action::Recruit { term } => return self.recruit_wal(hands, *term).await.map(Outcome::Recruited),
            Action::Fence { term } => {
                hands.cut().await?;
                self.vow(|v| v.resigned = v.resigned.max(*term))?;
            }
            Action::Follow { term, leader, afresh } => {
                self.vow_to_follow(*term)?;
                if *afresh {
                    hands.cut().await?;
                }
                let address = self.source.postgres_address(leader)?;
                hands.follow(self.upstream(hands, *term)?, leader, &address).await?;
            }
            Action::Clone { term, leader } => {
                let address = self.source.postgres_address(leader)?;
                self.vow(|v| v.rebuilding = Some(Rebuild::Clone))?;
                self.tell(failover::Event::Vows(Box::new(self.keeper.vows())));
                let up = self.upstream(hands, *term)?;
                let sysid = hands.begin_anew(&up, leader, &address, self.oldest_needed()).await?;
                self.vow(|v| (v.rebuilding, v.sysid) = (None, sysid))?;
            }
            Action::Stop => hands.cut().await?,
            Action::Initdb
            | Action::StartCut
            | Action::HandOver { .. }
            | Action::Prepare { .. }
            | Action::FastForward { .. }
            | Action::Promote { .. }
            | Action::Barrier { .. }
            | Action::ChangeRule { .. }
            | Action::Restart { .. }
            | Action::Rewind { .. }
            | Action::Track { .. }
            | Action::Checkpoint { .. } => {
                return Err(HandsError::CalledOff("a witness has no database".to_string()));
            }
        }
        Ok(Outcome::Done)
    }

    /// C2 a to c.
    async fn recruit_wal(&self, hands: &WalHands, term: Term) -> Result<Recruited, HandsError> {
        self.vow(|v| v.promise = v.promise.max(term))?;
        hands.cut().await?;
        match hands.wal_end().await {
            Some(end) => {
                let position = self.source.position_of(&end);
                Ok(Recruited { term, position, lineage: end.lineage, replay: end.end })
            }
            None => {
                // It blocks, but discovers nothing (C-3).
                Ok(Recruited {
                    term,
                    position: None,
                    lineage: cluster::Lineage::default(),
                    replay: Lsn::ZERO,
                })
            }
        }
    }

    fn upstream(&self, hands: &WalHands, term: Term) -> Result<Upstream, HandsError> {
        let me = self.source.state().member_id(&self.source.me());
        let me = me.ok_or_else(|| HandsError::CalledOff("this node has no seat yet".to_string()))?;
        Ok(Upstream { term, me, secrets: hands.secrets.clone() })
    }

    /// The least place that a data node is known to have reached.
    fn oldest_needed(&self) -> Option<Lsn> {
        retention::positions(&self.shared.picture()).into_iter().flatten().min()
    }
}
