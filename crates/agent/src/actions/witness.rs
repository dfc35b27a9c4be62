//! Actions on a witness that keeps WAL.

use cluster::election_state::RebuildMethod;
use cluster::report::RecruitReply;
use cluster::{Action, Lsn, Term};
use failover::ActionOutcome;
use postgres::Result;
use postgres::witness::WitnessUpstream;

use super::context::{ActionContext, cancelled_error};
use crate::wal_witness::receiver::WalWitness;
use crate::wal_witness::retention;

impl ActionContext {
    pub(crate) async fn perform_on_wal(
        &self,
        witness: &WalWitness,
        action: &Action,
    ) -> Result<ActionOutcome> {
        match action {
            Action::Recruit { term } => {
                return self.recruit_wal(witness, *term).await.map(ActionOutcome::Recruited);
            }
            Action::Fence { term } => {
                witness.cut().await?;
                self.persist(|v| v.resigned = v.resigned.max(*term))?;
            }
            Action::Follow { term, leader, restart } => {
                self.promise_to_follow(*term)?;
                if *restart {
                    witness.cut().await?;
                }
                let address = self.view.postgres_address(leader)?;
                witness.follow(self.upstream(witness, *term)?, leader, &address).await?;
            }
            Action::Clone { term, leader } => {
                let address = self.view.postgres_address(leader)?;
                let work = async {
                    let up = self.upstream(witness, *term)?;
                    witness.reinitialize(&up, leader, &address, self.oldest_needed()).await
                };
                self.while_rebuilding(RebuildMethod::Clone, work, |_| false).await?;
            }
            Action::Stop => witness.cut().await?,
            // A witness has no database to clone and replays no WAL.
            Action::CheckClone { .. } | Action::ResumeReplay => {}
            Action::Initdb
            | Action::StartDisconnected
            | Action::HandOver { .. }
            | Action::Prepare { .. }
            | Action::FastForward { .. }
            | Action::Promote { .. }
            | Action::Barrier { .. }
            | Action::ChangeRule { .. }
            | Action::Restart { .. }
            | Action::Rewind { .. }
            | Action::Track { .. }
            | Action::Cutover { .. }
            | Action::Checkpoint { .. } => {
                return Err(cancelled_error("a witness has no database"));
            }
        }
        Ok(ActionOutcome::Done)
    }

    /// Persists the promise to reject terms before `term`, stops receiving WAL, and then reads the WAL
    /// position.
    async fn recruit_wal(&self, witness: &WalWitness, term: Term) -> Result<RecruitReply> {
        self.persist(|v| v.promise = v.promise.max(term))?;
        witness.cut().await?;
        let (position, lineage, replay) = match witness.wal_end().await {
            Some(end) => {
                (self.view.position_of(&end, Some(witness.probe().await.0.sysid)), end.lineage, end.end)
            }
            // A reply without a WAL position still shows that this witness no longer acknowledges the old
            // primary's commits. It does not count toward finding the newest WAL.
            None => (None, cluster::Lineage::default(), Lsn::ZERO),
        };
        Ok(RecruitReply { term, position, lineage, replay })
    }

    fn upstream(&self, witness: &WalWitness, term: Term) -> Result<WitnessUpstream> {
        let me = self.view.state().member_id(&self.view.me());
        let me = me.ok_or_else(|| cancelled_error("this host is not a cluster member yet"))?;
        Ok(WitnessUpstream { term, me, secrets: witness.secrets.clone() })
    }

    /// The lowest known WAL position among the data members.
    fn oldest_needed(&self) -> Option<Lsn> {
        retention::positions(&self.shared.snapshot()).into_iter().flatten().min()
    }
}
