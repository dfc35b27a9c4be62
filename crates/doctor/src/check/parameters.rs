//! Checks the parameters that must be at least as high on a standby as on the primary (see "Hot Standby" in
//! the PostgreSQL manual), and changes that await a restart.

use api::diagnostics::LIMITS;

use crate::facts::MemberFacts;
use crate::{ClusterFacts, finding};
use api::units::names;
use cluster::Problem;

/// A member's value of one parameter, now and after its next start.
struct MemberSetting<'a> {
    member: MemberFacts<'a>,
    now: u32,
    next: u32,
}

/// A member whose value of a parameter is lower than another member's.
struct SettingShortfall<'a> {
    member: MemberFacts<'a>,
    has: u32,
    /// The member with the higher value.
    top: MemberFacts<'a>,
    needs: u32,
    /// The configured value is already sufficient, and only a restart is missing.
    needs_only_restart: bool,
}

impl<'a> MemberSetting<'a> {
    fn of(member: MemberFacts<'a>, name: &str) -> Option<MemberSetting<'a>> {
        let setting = member.setting(name)?;
        Some(MemberSetting { member, now: setting.running.parse().ok()?, next: setting.next.parse().ok()? })
    }

    /// How far this member's value falls short of `other`'s, if at all. A pending increase on all members is
    /// safe. A pending decrease is not, because a standby cannot start with less than the primary's running
    /// value.
    fn lacks(&self, other: &MemberSetting<'a>) -> Option<SettingShortfall<'a>> {
        let later = other.now.max(other.next);
        let (has, needs) = if self.now < other.now { (self.now, other.now) } else { (self.next, later) };
        let (member, top, needs_only_restart) = (self.member, other.member, self.next >= later);
        (has < needs).then_some(SettingShortfall { member, has, top, needs, needs_only_restart })
    }

    fn lacks_most(&self, all: &[MemberSetting<'a>]) -> Option<SettingShortfall<'a>> {
        let others = all.iter().filter(|o| o.member.name != self.member.name);
        others.filter_map(|o| self.lacks(o)).max_by_key(|l| l.needs)
    }
}

/// Reports members whose `max_connections` or similar limit is lower than another member's.
pub fn uneven(facts: &ClusterFacts) -> Vec<Problem> {
    LIMITS.iter().flat_map(|name| uneven_in(facts, name)).collect()
}

fn uneven_in(facts: &ClusterFacts, name: &str) -> Vec<Problem> {
    let all: Vec<MemberSetting<'_>> = facts.members().filter_map(|m| MemberSetting::of(m, name)).collect();
    // A delayed standby has to keep a higher value until it replays the change.
    let current = facts.members().filter(|m| !facts.is_delayed(m.name));
    let current: Vec<MemberSetting<'_>> = current.filter_map(|m| MemberSetting::of(m, name)).collect();
    let lacks = all.iter().filter_map(|has| has.lacks_most(&current));
    // The primary needs no extra restart, because it restarts anyway before it becomes a standby.
    let lacks = lacks.filter(|l| !(l.needs_only_restart && facts.is_primary(l.member.name)));
    let lacks: Vec<SettingShortfall<'_>> = lacks.collect();
    if let Some(l) = lacks.first().filter(|l| !l.needs_only_restart && all.iter().all(|m| m.next == l.has)) {
        return vec![still_higher(name, l)];
    }
    // Blame the member that overrode the value with ALTER SYSTEM, whether it is lower or higher.
    let own = |l: &&SettingShortfall<'_>| !l.needs_only_restart && l.member.has_override(name);
    if lacks.iter().any(|l| own(&l)) {
        return lacks.iter().filter(own).map(|l| less(name, l)).collect();
    }
    match lacks.first().filter(|l| !l.needs_only_restart && l.top.has_override(name)) {
        Some(l) => vec![higher(name, l, &lacks)],
        None => lacks.iter().map(|l| less(name, l)).collect(),
    }
}

fn less(name: &str, l: &SettingShortfall<'_>) -> Problem {
    let (member, top) = (l.member.name, l.top.name);
    let fix = if l.needs_only_restart {
        format!("restart 'tanist run' on {member} to apply the value that is already configured")
    } else {
        format!("raise {name} on {member} to match {top}; to lower it on all members, start with the primary")
    };
    let found = finding::critical(
        "TAN0754",
        format!("{member} has {name} = {}, but {top} has {}", l.has, l.needs),
        format!(
            "A standby requires at least the primary's value, so {member} will fail to start as a \
             standby or stop replaying WAL."
        ),
        fix,
    )
    .on(member)
    .about("setting", name);
    let can = !l.needs_only_restart && l.member.has_override(name);
    if can { found.run(member, l.member.reset(name)) } else { found }
}

/// A lower value is configured on all members, but one still runs with the old value.
fn still_higher(name: &str, l: &SettingShortfall<'_>) -> Problem {
    let top = l.top.name;
    finding::critical(
        "TAN0754",
        format!("{name} is set to {} on all members, but {top} still runs with {}", l.has, l.needs),
        format!("While {top} is the primary, no standby can replay its WAL with the lower value."),
        "run 'tanist restart', which applies the value in a safe order",
    )
    .on(top)
    .about("setting", name)
}

fn higher(name: &str, most: &SettingShortfall<'_>, lacks: &[SettingShortfall<'_>]) -> Problem {
    let others: Vec<&str> = lacks.iter().map(|l| l.member.name).collect();
    let (others, member) = (names(&others), most.top.name);
    finding::critical(
        "TAN0754",
        format!("{member} has {name} = {}, but the value on {others} is {}", most.needs, most.has),
        format!("If {member} runs as the primary with this value, WAL replay will stop on {others}."),
        format!("set {name} on all members, standbys first, or reset it on {member}"),
    )
    .on(member)
    .about("setting", name)
    .run(member, most.top.reset(name))
}

/// Reports changes that await a restart, unless another check covers them.
pub fn pending(facts: &ClusterFacts) -> Vec<Problem> {
    let told = |m: &MemberFacts<'_>, name: &str| {
        let libraries = name == "shared_preload_libraries" && !m.server.missing_libraries.is_empty();
        libraries || (LIMITS.contains(&name) && !uneven_in(facts, name).is_empty())
    };
    let finding = |m: MemberFacts<'_>| {
        let waiting = m.server.settings.iter().filter(|(name, s)| s.pending && !told(&m, name));
        let waiting: Vec<&str> = waiting.map(|(name, _)| name.as_str()).collect();
        (!waiting.is_empty()).then(|| {
            let (name, settings) = (m.name, names(&waiting));
            finding::info(
                "TAN0777",
                format!("{name} needs a restart to apply changes to {settings}"),
                "The changes may take effect unexpectedly during the next failover.",
                format!(
                    "restart 'tanist run' on {name}; restart standbys first, and the primary after a \
                     switchover"
                ),
            )
            .on(name)
        })
    };
    facts.members().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    fn same(facts: &mut ClusterFacts) {
        ["n1", "n2", "n3"].iter().for_each(|n| facts.set(n, "max_connections", "200"));
    }

    #[test]
    fn standby_with_lower_max_connections_is_reported_with_an_alter_system_reset_fix() {
        let found = fires(uneven, "TAN0754", |f| f.set("n2", "max_connections", "50"), same);
        assert_eq!((found.len(), found[0].command.as_ref().map(|c| c.on.as_str())), (1, Some("n2")));
        assert!(found[0].command.as_ref().unwrap().line.contains("ALTER SYSTEM RESET max_connections"));
    }

    #[test]
    fn primary_with_lower_pending_max_connections_than_its_standbys_is_reported() {
        let found = fires(uneven, "TAN0754", |f| f.set("n1", "max_connections", "50"), same);
        assert_eq!((found.len(), found[0].command.as_ref().map(|c| c.on.as_str())), (1, Some("n1")));
    }

    #[test]
    fn only_the_member_with_higher_max_connections_than_the_others_is_reported() {
        for member in ["n1", "n3"] {
            let found = fires(uneven, "TAN0754", |f| f.set(member, "max_connections", "500"), same);
            assert_eq!(
                (found.len(), found[0].command.as_ref().map(|c| c.on.as_str())),
                (1, Some(member)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn raised_limit_is_safe_if_standbys_restart_first() {
        let mut facts = crate::sample::healthy();
        ["n1", "n2", "n3"].iter().for_each(|n| facts.set(n, "max_connections", "500"));
        assert_eq!(uneven(&facts), []);
        facts.server("n1").settings.get_mut("max_connections").unwrap().running = "500".to_string();
        let found = uneven(&facts);
        assert!(found.len() == 2 && found.iter().all(|f| f.command.is_none()), "{found:?}");
        assert!(found[0].advice.contains("restart 'tanist run' on n2"), "{found:?}");
        // Restarting the standbys first is safe at every step.
        facts.server("n1").settings.get_mut("max_connections").unwrap().running = "200".to_string();
        for n in ["n2", "n3"] {
            facts.server(n).settings.get_mut("max_connections").unwrap().running = "500".to_string();
        }
        assert_eq!(uneven(&facts), []);
    }

    #[test]
    fn limit_lowered_on_all_members_is_reported() {
        let lower =
            |f: &mut ClusterFacts| ["n1", "n2", "n3"].iter().for_each(|n| f.set(n, "max_connections", "50"));
        let found = fires(uneven, "TAN0754", lower, same);
        assert!(found.len() == 1 && found[0].advice.contains("'tanist restart'"), "{found:?}");
    }

    #[test]
    fn pending_restart_is_informational() {
        let wait = |f: &mut ClusterFacts, waits: bool| {
            f.server("n1").settings.get_mut("wal_level").unwrap().pending = waits;
        };
        let found = fires(pending, "TAN0777", |f| wait(f, true), |f| wait(f, false));
        assert_eq!(found[0].severity, crate::Severity::Info);
        let mut facts = crate::sample::healthy();
        facts.set("n2", "max_connections", "50");
        facts.server("n2").settings.get_mut("max_connections").unwrap().pending = true;
        assert_eq!(pending(&facts), [], "the other check says more");
    }
}
