//! What major upgrades and restores in place have left to the operator.

use cluster::operation::Operation;
use cluster::report::Leftovers;
use cluster::{NodeId, Problem};
use documents::status::Status;
use documents::units::bytes;

use crate::observed::Observed;

pub(crate) fn remaining_work(observed: &Observed<'_>) -> Vec<String> {
    let state = observed.state;
    let mut work = Vec::new();
    if let Some(copy) = state.cutover_operation().and_then(Operation::paused_copy) {
        work.push(format!(
            "A restore is paused on {}. Run 'tanist restore --in-place' with --resume or --cancel.",
            copy.member
        ));
    }
    let mut sizes = Vec::new();
    for (node, left) in reported(observed) {
        if left.replaced_bytes > 0 {
            sizes.push(format!("{} on {node}", bytes(left.replaced_bytes)));
        }
        if state.is_led_by(node) {
            work.extend(left.tasks.iter().cloned());
        }
    }
    if let Some(epoch) = state.epochs.last()
        && !sizes.is_empty()
    {
        let command = if epoch.plan.purpose.is_upgrade() { "upgrade" } else { "restore" };
        work.push(format!(
            "Replaced data directories take {}. Remove them with 'tanist {command} --remove-old'.",
            sizes.join(", ")
        ));
    }
    work
}

pub(crate) fn lost_slots(observed: &Observed<'_>, _: &Status) -> Vec<Problem> {
    let mut all = Vec::new();
    for (node, left) in reported(observed).filter(|(_, left)| !left.lost_slots.is_empty()) {
        let what = format!("a change of primary lost the logical slots {}", left.lost_slots.join(", "));
        let advice = format!(
            "create them again and initialize their consumers, or accept the loss by removing lost-slots.json \
             from data_dir on {node}"
        );
        all.push(Problem::new("TAN1107", what, advice).on(node));
    }
    all
}

fn reported<'a>(observed: &Observed<'a>) -> impl Iterator<Item = (&'a NodeId, &'a Leftovers)> {
    let members = observed.state.members.iter().filter(|(_, member)| member.has_membership());
    members.filter_map(|(node, _)| {
        Some((node, observed.reports.get(node)?.0.server.as_ref()?.leftovers.as_deref()?))
    })
}
