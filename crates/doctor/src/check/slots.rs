//! Replication slots: those that lose what they keep, those that keep it for nobody,
//! and those that no failover carries over.

use api::diagnostics::SlotDiagnostics;
use api::units::bytes;

use crate::facts::MemberFacts;
use crate::finding::literal;
use crate::{ClusterFacts, Finding};

/// The slots of members, which their agents look after, begin so.
const OURS: &str = "tanist_";

fn drop_it(m: &MemberFacts<'_>, slot: &SlotDiagnostics) -> String {
    m.sql("postgres", &[format!("SELECT pg_drop_replication_slot({})", literal(&slot.name))])
}

/// The member that streams through a slot.
fn owner<'a>(facts: &'a ClusterFacts, slot: &SlotDiagnostics) -> Option<&'a str> {
    let begins = |name: &str| slot.name.starts_with(&format!("{OURS}{}_", name.replace('-', "_")));
    facts.status.members.iter().map(|m| m.name.as_str()).find(|name| begins(name))
}

/// Slots on the leader that have lost WAL, or are about to.
pub fn at_risk(facts: &ClusterFacts) -> Vec<Finding> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let risky = |s: &&SlotDiagnostics| matches!(s.wal_status.as_str(), "unreserved" | "lost");
    let finding = |s: &SlotDiagnostics| {
        let lost = s.wal_status == "lost";
        let what = if lost {
            format!("slot {} on {} has lost WAL that its reader needs", s.name, leader.name)
        } else {
            format!("slot {} on {} loses WAL at the next checkpoint", s.name, leader.name)
        };
        let (then, fix) = match owner(facts, s) {
            Some(member) if lost => (
                format!("{member} can't follow any more, so it can't take over."),
                format!("'tanist reinit {member}' copies it anew"),
            ),
            Some(member) => (
                format!("{member} can't follow then, and can't take over."),
                format!("bring {member} back at once, or raise max_slot_wal_keep_size"),
            ),
            None => {
                ("Its reader must begin anew.".to_string(), "drop it, and make its reader anew".to_string())
            }
        };
        let found = Finding::harm("TAN0757", what, then, fix);
        if lost && owner(facts, s).is_none() { found.run(leader.name, drop_it(&leader, s)) } else { found }
    };
    leader.server.slots.iter().filter(risky).map(finding).collect()
}

/// Slots of others that keep WAL and that nobody reads from.
pub fn unused(facts: &ClusterFacts) -> Vec<Finding> {
    let each = facts.members().flat_map(|m| m.server.slots.iter().map(move |s| (m, s)));
    // A standby's logical slots may be copies of the leader's.
    let original =
        |s: &SlotDiagnostics| facts.leader().is_none_or(|l| l.server.slots.iter().any(|o| o.name == s.name));
    let idle = |(m, s): &(MemberFacts<'_>, &SlotDiagnostics)| {
        let keeps = s.wal_status != "lost" && s.retained_bytes > 0;
        !s.active && keeps && !s.name.starts_with(OURS) && (!s.logical || facts.leads(m.name) || !original(s))
    };
    let finding = |(m, s): (MemberFacts<'_>, &SlotDiagnostics)| {
        let kept = bytes(s.retained_bytes);
        Finding::harm(
            "TAN0758",
            format!("nobody reads from slot {} on {}, and it keeps {kept} of WAL", s.name, m.name),
            format!("It grows until max_slot_wal_keep_size or the disk of {} ends it.", m.name),
            "start its reader, or drop it if there is none any more",
        )
        .run(m.name, drop_it(&m, s))
    };
    each.filter(idle).map(finding).collect()
}

/// From this `server_version_num` on PostgreSQL itself copies logical slots.
const FAILOVER_SLOTS_SINCE: u32 = 170_000;

/// Logical slots that some standby has no copy of.
pub fn logical(facts: &ClusterFacts) -> Vec<Finding> {
    let Some(leader) = facts.leader() else { return Vec::new() };
    let lacking = |s: &SlotDiagnostics| -> Vec<&str> {
        let has_copy = |m: &MemberFacts<'_>| m.server.slots.iter().any(|o| o.logical && o.name == s.name);
        let is_delayed = |m: &MemberFacts<'_>| {
            facts.followers().any(|f| f.name == m.name && f.tags.contains_key("delay_s"))
        };
        facts.standbys().filter(|m| !has_copy(m) && !is_delayed(m)).map(|m| m.name).collect()
    };
    let copied = |s: &SlotDiagnostics| facts.standbys().next().is_some() && lacking(s).is_empty();
    let by_restart = leader.server.version < FAILOVER_SLOTS_SINCE;
    let fix = if by_restart {
        "restart the standbys, which then keep a copy of it; drop it if nobody needs it"
    } else {
        "have it made with failover = true, so that the standbys keep a copy of it; drop it if nobody needs it"
    };
    let finding = |s: &SlotDiagnostics| {
        let found = Finding::harm(
            "TAN0759",
            format!("logical slot {} is on {} alone", s.name, leader.name),
            "The next leader has no such slot: its subscriber stops, and what is written until it is made anew is missed.",
            fix,
        );
        if by_restart && !lacking(s).is_empty() {
            return found.run(leader.name, format!("tanist restart {}", lacking(s).join(" ")));
        }
        // One that is read from is needed.
        if s.active { found } else { found.run(leader.name, drop_it(&leader, s)) }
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
    fn a_member_whose_slot_has_lost_wal_is_copied_anew() {
        let found = fires_with(at_risk, "TAN0757", slots, slot("tanist_n2_1", "lost", false));
        assert!(found[0].fix.contains("tanist reinit n2"), "{found:?}");
        fires_with(at_risk, "TAN0757", slots, slot("backup", "unreserved", false));
    }

    #[test]
    fn a_slot_that_nobody_reads_is_dropped_and_members_slots_are_not() {
        let found = fires_with(unused, "TAN0758", slots, slot("old'one", "reserved", false));
        assert!(found[0].command.as_ref().unwrap().contains("pg_drop_replication_slot("), "{found:?}");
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
