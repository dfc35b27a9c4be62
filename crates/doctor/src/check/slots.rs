//! Checks for replication slots that are losing WAL, are unused, or would not survive a failover.

use api::diagnostics::SlotDiagnostics;
use api::units::bytes;
use cluster::postgres_version::Version;

use crate::facts::MemberFacts;
use crate::finding::literal;
use crate::{ClusterFacts, finding};
use cluster::Problem;

/// The name prefix of the slots that the agents manage.
const MANAGED_PREFIX: &str = "tanist_";

fn drop_command(m: &MemberFacts<'_>, slot: &SlotDiagnostics) -> String {
    m.sql("postgres", &[format!("SELECT pg_drop_replication_slot({})", literal(&slot.name))])
}

/// The member that streams through a slot.
fn owner<'a>(facts: &'a ClusterFacts, slot: &SlotDiagnostics) -> Option<&'a str> {
    let begins = |name: &str| slot.name.starts_with(&format!("{MANAGED_PREFIX}{}_", name.replace('-', "_")));
    facts.status.members.iter().map(|m| m.name.as_str()).find(|name| begins(name))
}

/// Reports slots on the primary that have lost required WAL, or soon will.
pub fn at_risk(facts: &ClusterFacts) -> Vec<Problem> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let risky = |s: &&SlotDiagnostics| matches!(s.wal_status.as_str(), "unreserved" | "lost");
    let finding = |s: &SlotDiagnostics| {
        let lost = s.wal_status == "lost";
        let what = if lost {
            format!("replication slot {} on {} has lost required WAL", s.name, leader.name)
        } else {
            format!(
                "replication slot {} on {} will lose required WAL at the next checkpoint",
                s.name, leader.name
            )
        };
        let (then, fix) = match owner(facts, s) {
            Some(member) if lost => (
                format!("{member} can no longer replicate or be promoted."),
                format!("re-clone the member with 'tanist reinit {member}'"),
            ),
            Some(member) => (
                format!("{member} will then be unable to replicate or be promoted."),
                format!("bring {member} back online now, or raise max_slot_wal_keep_size"),
            ),
            None => (
                "The slot's consumer cannot resume without that WAL.".to_string(),
                "drop the replication slot and re-create its consumer".to_string(),
            ),
        };
        let found = finding::warning("TAN0757", what, then, fix)
            .about(if lost { "slot" } else { "unreserved-slot" }, &s.name);
        if lost && owner(facts, s).is_none() {
            found.run(leader.name, drop_command(&leader, s))
        } else {
            found
        }
    };
    leader.server.slots.iter().filter(risky).map(finding).collect()
}

/// Reports inactive slots that retain WAL and are not managed by Tanist.
pub fn unused(facts: &ClusterFacts) -> Vec<Problem> {
    let each = facts.members().flat_map(|m| m.server.slots.iter().map(move |s| (m, s)));
    // A standby's logical slots may be copies of the primary's.
    let original =
        |s: &SlotDiagnostics| facts.leader().is_none_or(|l| l.server.slots.iter().any(|o| o.name == s.name));
    let idle = |(m, s): &(MemberFacts<'_>, &SlotDiagnostics)| {
        let keeps = s.wal_status != "lost" && s.retained_bytes > 0;
        !s.active
            && keeps
            && !s.name.starts_with(MANAGED_PREFIX)
            && (!s.logical || facts.is_primary(m.name) || !original(s))
    };
    let finding = |(m, s): (MemberFacts<'_>, &SlotDiagnostics)| {
        let kept = bytes(s.retained_bytes);
        finding::warning(
            "TAN0758",
            format!("replication slot {} on {} is inactive and retains {kept} of WAL", s.name, m.name),
            format!(
                "WAL will accumulate until it reaches max_slot_wal_keep_size or fills the disk of {}.",
                m.name
            ),
            "start the slot's consumer, or drop the slot if it is no longer needed",
        )
        .about("slot", &s.name)
        .on(if facts.is_primary(m.name) { "" } else { m.name })
        .run(m.name, drop_command(&m, s))
    };
    each.filter(idle).map(finding).collect()
}

/// Logical slots that some standby has no copy of.
pub fn logical(facts: &ClusterFacts) -> Vec<Problem> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let lacking = |s: &SlotDiagnostics| -> Vec<&str> {
        let has_copy = |m: &MemberFacts<'_>| m.server.slots.iter().any(|o| o.logical && o.name == s.name);
        facts.standbys().filter(|m| !has_copy(m) && !facts.is_delayed(m.name)).map(|m| m.name).collect()
    };
    let copied = |s: &SlotDiagnostics| facts.standbys().next().is_some() && lacking(s).is_empty();
    let by_restart = !Version(leader.server.version).features().failover_slots;
    let fix = if by_restart {
        "restart the standbys so that they copy the slot, or drop the slot if it is not needed"
    } else {
        "create the slot with failover = true so that the standbys synchronize it, or drop it if it \
         is not needed"
    };
    let finding = |s: &SlotDiagnostics| {
        let found = finding::warning(
            "TAN0759",
            format!("logical slot {} on {} is not synchronized to every standby", s.name, leader.name),
            "After a failover to a standby without the slot, the subscriber will stop and miss all \
             changes until the slot is re-created.",
            fix,
        )
        .about("slot", &s.name);
        if by_restart && !lacking(s).is_empty() {
            return found.run(leader.name, format!("tanist restart {}", lacking(s).join(" ")));
        }
        // Do not offer a command that drops an active slot.
        if s.active { found } else { found.run(leader.name, drop_command(&leader, s)) }
    };
    leader.server.slots.iter().filter(|s| s.logical && !copied(s)).map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{fires, fires_with};

    fn slot(name: &str, wal_status: &str, logical: bool) -> SlotDiagnostics {
        SlotDiagnostics {
            name: name.into(),
            wal_status: wal_status.into(),
            logical,
            active: false,
            retained_bytes: 1 << 30,
        }
    }

    fn slots(f: &mut ClusterFacts) -> &mut Vec<SlotDiagnostics> {
        &mut f.server("n1").slots
    }

    #[test]
    fn lost_member_slot_suggests_reinit() {
        let found = fires_with(at_risk, "TAN0757", slots, slot("tanist_n2_1", "lost", false));
        assert!(found[0].advice.contains("tanist reinit n2"), "{found:?}");
        fires_with(at_risk, "TAN0757", slots, slot("backup", "unreserved", false));
    }

    #[test]
    fn inactive_slot_is_reported_unless_tanist_manages_it() {
        let found = fires_with(unused, "TAN0758", slots, slot("old'one", "reserved", false));
        assert!(found[0].command.as_ref().unwrap().line.contains("pg_drop_replication_slot("), "{found:?}");
        let mut facts = crate::sample::healthy();
        facts.server("n2").slots.push(slot("tanist_n3_1", "reserved", false));
        assert_eq!(unused(&facts), []);
    }

    #[test]
    fn a_logical_slot_is_safe_once_every_standby_has_it() {
        let copy = |f: &mut ClusterFacts| {
            ["n2", "n3"].iter().for_each(|n| f.server(n).slots.push(slot("cdc", "reserved", true)));
        };
        fires(logical, "TAN0759", |f| slots(f).push(slot("cdc", "reserved", true)), copy);
    }
}
