//! Actions on a witness that keeps WAL.

use cluster::election_state::Rebuild;
use cluster::report::Recruited;
use cluster::{Action, Lsn, Term};
use failover::Outcome;
use postgres::Error as PostgresError;
use postgres::witness::Upstream;

use super::context::ActionContext;
use crate::wal_witness::receiver::WalWitness;
use crate::wal_witness::retention;

impl ActionContext {
    /// As `perform`, on a witness that keeps WAL.
    pub(crate) async fn perform_on_wal(
        &self,
        witness: &WalWitness,
        action: &Action,
    ) -> Result<Outcome, PostgresError> {
        match action {
            Action::Recruit { term } => {
                return self.recruit_wal(witness, *term).await.map(Outcome::Recruited);
            }
            Action::Fence { term } => {
                witness.cut().await?;
                self.persist(|v| v.resigned = v.resigned.max(*term))?;
            }
            Action::Follow { term, leader, afresh } => {
                self.promise_to_follow(*term)?;
                if *afresh {
                    witness.cut().await?;
                }
                let address = self.view.postgres_address(leader)?;
                witness.follow(self.upstream(witness, *term)?, leader, &address).await?;
            }
            Action::Clone { term, leader } => {
                let address = self.view.postgres_address(leader)?;
                self.persist(|v| v.rebuilding = Some(Rebuild::Clone))?;
                self.tell(failover::Event::Vows(Box::new(self.durable_state.vows())));
                let up = self.upstream(witness, *term)?;
                let sysid = witness.reinitialize(&up, leader, &address, self.oldest_needed()).await?;
                self.persist(|v| (v.rebuilding, v.sysid) = (None, sysid))?;
            }
            Action::Stop => witness.cut().await?,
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
                return Err(PostgresError::CalledOff("a witness has no database".to_string()));
            }
        }
        Ok(Outcome::Done)
    }

    /// C2 a to c.
    async fn recruit_wal(&self, witness: &WalWitness, term: Term) -> Result<Recruited, PostgresError> {
        self.persist(|v| v.promise = v.promise.max(term))?;
        witness.cut().await?;
        match witness.wal_end().await {
            Some(end) => {
                let position = self.view.position_of(&end);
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

    fn upstream(&self, witness: &WalWitness, term: Term) -> Result<Upstream, PostgresError> {
        let me = self.view.state().member_id(&self.view.me());
        let me = me.ok_or_else(|| PostgresError::CalledOff("this node has no seat yet".to_string()))?;
        Ok(Upstream { term, me, secrets: witness.secrets.clone() })
    }

    /// The least place that a data node is known to have reached.
    fn oldest_needed(&self) -> Option<Lsn> {
        retention::positions(&self.shared.snapshot()).into_iter().flatten().min()
    }
}
