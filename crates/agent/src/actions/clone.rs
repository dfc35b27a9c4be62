//! Clones the primary, and keeps the records of damage in step with what the clone has found or copied.

use cluster::NodeId;
use cluster::report::{CopyCondition, Damage, DamageKind};
use postgres::{CloneParams, Error, Result};

use super::context::ActionContext;
use crate::base::clock;
use crate::base::snapshot::Snapshot;
use crate::rpc::{PeerCall, VerifyCall, call_agent};

impl ActionContext {
    /// Replaces the data directory with a copy of `primary`, which listens at `address`. Returns the system identifier.
    pub(super) async fn clone_primary(&self, primary: &NodeId, address: &str) -> Result<u64> {
        let snapshot = self.shared.snapshot();
        let source = condition_of(&snapshot, primary);
        let accepted = &snapshot.state.settings.accepted_problems;
        let allows_invalid_pages = source.allows_invalid_pages(primary, accepted, self.local.pg.has_data());
        let replica = self.replica_methods();
        let params = CloneParams { allows_invalid_pages, ..self.clone_params(address, &replica) };
        let cloned = self.local.rebuilder.copy_from(params, |p| self.report_progress(p)).await;
        if cloned.is_ok() {
            let mut inherited = source.damage;
            // A clone that has verified the checksums has no invalid page.
            inherited.retain(|damage| allows_invalid_pages || damage.kind != DamageKind::ChecksumFailures);
            self.shared.inbox.ledger.lock().replace_copy(inherited);
        } else if cloned.as_ref().is_err_and(Error::is_checksum_failure) {
            self.report_checksum_failure(primary).await;
        }
        cloned
    }

    /// PostgreSQL's statistics omit a base backup's checksum failure if it is the only one in its file.
    async fn report_checksum_failure(&self, primary: &NodeId) {
        let snapshot = self.shared.snapshot();
        let Some(member) = snapshot.state.members.get(primary) else { return };
        // A further report would be a new problem, which the operator has not accepted.
        if condition_of(&snapshot, primary).damage.iter().any(Damage::is_checksum_failure) {
            return;
        }
        let damage = Damage::checksum_failures("a base backup".to_string(), clock::unix_ms());
        let call = PeerCall::Verify(VerifyCall::Record(damage));
        if let Err(why) = call_agent::<()>(&self.peers, &member.addresses.peers, &call).await {
            tracing::warn!(%why, "could not report a checksum failure to {primary}");
        }
    }
}

fn condition_of(snapshot: &Snapshot, node: &NodeId) -> CopyCondition {
    let server = snapshot.reports.get(node).and_then(|(report, _)| report.server.as_ref());
    server.and_then(|server| server.copy.as_deref()).cloned().unwrap_or_default()
}
