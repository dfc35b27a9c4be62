//! The damage that has been found in the members' copies of the database.

use cluster::report::{Damage, DamageKind};
use cluster::{NodeId, Problem};
use documents::status::Status;

use crate::observed::Observed;

pub(super) fn problems(observed: &Observed<'_>, _: &Status) -> Vec<Problem> {
    let mut all = Vec::new();
    for report in observed.all_fresh() {
        let node = &report.member.node;
        let Some(copy) = report.server.as_ref().and_then(|server| server.copy.as_ref()) else { continue };
        if observed.state.members.get(node).is_some_and(|member| member.has_membership()) {
            all.extend(copy.damage.iter().map(|damage| problem(observed, node, damage)));
        }
    }
    all
}

fn problem(observed: &Observed<'_>, node: &NodeId, damage: &Damage) -> Problem {
    let key = damage.key(node);
    let is_sound = |other: &NodeId| {
        let server = observed.fresh(other).and_then(|report| report.server.as_ref());
        server.is_some_and(|server| server.cannot_serve.is_none() && !server.is_in_doubt())
    };
    let primary = observed.state.leadership.leader.as_ref().map(|leader| &leader.node);
    let mut members = observed.state.members.iter();
    let successor =
        members.find(|(other, member)| member.is_data_voter() && member.leads() && is_sound(other));
    let reinit = format!("check the disk of {node} and run 'tanist reinit {node}'");
    let mut advice = match successor {
        _ if !damage.is_certain => "read the relation on each member, and re-clone the one that lacks data".to_string(),
        _ if primary.is_none_or(|primary| primary != node && is_sound(primary)) => reinit,
        Some((other, _)) => format!("run 'tanist switchover --to {other}'; then {reinit}"),
        None => "no member is known to be intact, so rebuild the relation or restore a backup, and run 'tanist verify'".into(),
    };
    if damage.kind == DamageKind::ChecksumFailures {
        advice += "; 'tanist verify' finds the pages";
    }
    let what = if damage.is_certain {
        format!("{node} is damaged: {damage}")
    } else {
        format!("{node} may be damaged, but no majority decides: {damage}")
    };
    let impact = match (primary == Some(node), damage.is_certain) {
        (true, true) if damage.is_located() => {
            "Queries may fail or miss rows. Backups do not expire, and no member with data is re-cloned until you accept this problem."
        }
        (true, true) => "Queries may fail or miss rows, and backups do not expire.",
        (true, false) => "Queries may miss rows, and backups do not expire.",
        (false, true) => "It gets no reads, and other members are promoted first.",
        (false, false) => "Queries there may miss rows.",
    };
    Problem { object: key.object, ..Problem::new(&key.code, what, advice).on(node).with_impact(impact) }
}
