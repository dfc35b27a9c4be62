//! What major upgrades and restores in place have left to the operator.

use std::collections::BTreeMap;

use api::status::Status;
use api::units::bytes;
use cluster::operation::Operation;
use cluster::{ClusterState, NodeId, Report};

use crate::problems::problem;

pub(crate) fn add(status: &mut Status, state: &ClusterState, reports: &BTreeMap<NodeId, (Report, u64)>) {
    if let Some(copy) = state.cutover_operation().and_then(Operation::paused_copy) {
        status.remaining_work.push(format!(
            "A restore is paused on {}. Run 'tanist restore --in-place' with --resume or --cancel.",
            copy.member
        ));
    }
    let mut sizes = Vec::new();
    for (node, _) in state.members.iter().filter(|(_, member)| member.has_membership()) {
        let Some(left) = reports.get(node).and_then(|(report, _)| report.server.as_ref()?.leftovers.as_ref())
        else {
            continue;
        };
        if left.replaced_bytes > 0 {
            sizes.push(format!("{} on {node}", bytes(left.replaced_bytes)));
        }
        if state.is_led_by(node) {
            status.remaining_work.extend(left.tasks.iter().cloned());
        }
        if !left.lost_slots.is_empty() {
            let what = format!(
                "a failover during an upgrade or a restore lost the logical slots {}",
                left.lost_slots.join(", ")
            );
            let advice = format!(
                "create them again and initialize their consumers, or accept the loss by removing lost-slots.json \
                 from data_dir on {node}"
            );
            status.problems.push(problem("TAN1107", what, &advice));
        }
    }
    if let Some(epoch) = state.epochs.last()
        && !sizes.is_empty()
    {
        let command = if epoch.plan.purpose.is_upgrade() { "upgrade" } else { "restore" };
        status.remaining_work.push(format!(
            "Replaced data directories take {}. Remove them with 'tanist {command} --remove-old'.",
            sizes.join(", ")
        ));
    }
}
