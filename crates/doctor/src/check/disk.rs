//! Checks whether WAL could fill a disk, which would stop its server.
//!
//! The estimate uses PostgreSQL's configured limits, not the recent growth rate.

use api::units::bytes;

use crate::facts::MemberFacts;
use crate::{ClusterFacts, finding};
use cluster::{Problem, Severity};

const KEEP: &str = "max_slot_wal_keep_size";
const MB: u64 = 1 << 20;
/// The smallest limit to suggest. Less WAL would not let a returning standby catch up.
const KEEP_MB_MIN: u64 = 64;

/// Reports members whose `pg_wal` may outgrow the free space.
pub fn room(facts: &ClusterFacts) -> Vec<Problem> {
    facts.members().filter_map(|m| wal_space_finding(&m)).collect()
}

fn wal_space_finding(m: &MemberFacts<'_>) -> Option<Problem> {
    let free = m.checkup.free_bytes?;
    let interval = m.setting("max_wal_size")?.running.parse::<u64>().ok()? * MB;
    // Before PostgreSQL 13, `max_slot_wal_keep_size` does not exist and slots retain unlimited WAL.
    let keep = m.setting(KEEP).map_or(Some(-1), |s| s.running.parse::<i64>().ok())?;
    let now = m.server.wal_bytes;
    let (name, room) = (m.name, bytes(free));
    let most = u64::try_from(keep).ok().map(|keep| (keep * MB).saturating_add(interval));
    let (level, what) = match most {
        _ if free < interval.saturating_sub(now) => (
            Severity::Critical,
            format!("{name} has {room} free, but WAL can grow to {} between checkpoints", bytes(interval)),
        ),
        // This is not counted as a risk, because no setting can fix it.
        None if m.setting(KEEP).is_none() => (
            Severity::Info,
            format!(
                "{name} retains unlimited WAL for an unreachable member; a limit requires \
                 PostgreSQL 13 or later"
            ),
        ),
        None => (
            Severity::Warning,
            format!("{name} retains unlimited WAL for an unreachable member ({KEEP} = -1)"),
        ),
        Some(most) if most.saturating_sub(now) > free => (
            Severity::Warning,
            format!(
                "WAL on {name} can grow to {} while a member is unreachable; it uses {} now, with \
                 {room} free",
                bytes(most),
                bytes(now)
            ),
        ),
        Some(_) => return None,
    };
    let fix = match m.setting(KEEP) {
        Some(_) => {
            format!("free up disk space or limit {KEEP}; a standby that exceeds the limit is re-cloned")
        }
        None => "free up disk space; if a member stays unreachable, run 'tanist member remove'".to_string(),
    };
    let then =
        format!("While another member is unreachable, the disk of {name} can fill up and stop PostgreSQL.");
    let found = finding::new("TAN0763", level, what, then, fix)
        .on(name)
        .about("wal", if level == Severity::Critical { "checkpoints" } else { "slots" });
    let fits = ((free + now) / 2).saturating_sub(interval) / MB;
    let can = m.setting(KEEP).is_some() && fits >= KEEP_MB_MIN && level != Severity::Critical;
    Some(if can { found.run(m.name, m.set(&format!("SET {KEEP} = '{fits}MB'"))) } else { found })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fires;

    fn keep(facts: &mut ClusterFacts, mb: &str) {
        facts.server("n1").settings.get_mut(KEEP).unwrap().running = mb.to_string();
    }

    #[test]
    fn max_slot_wal_keep_size_is_not_suggested_before_postgresql_13() {
        let mut facts = crate::sample::healthy();
        facts.server("n1").settings.remove(KEEP);
        let found = room(&facts);
        assert!(found[0].severity == Severity::Info && !format!("{found:?}").contains(KEEP), "{found:?}");
    }

    #[test]
    fn slot_retention_must_fit_on_the_disk() {
        for (broken, says) in
            [("-1", "max_slot_wal_keep_size = -1"), ("900000", "while a member is unreachable")]
        {
            let found = fires(room, "TAN0763", |f| keep(f, broken), |f| keep(f, "4096"));
            assert!(found[0].what.contains(says), "{found:?}");
            // The suggested value, half of 100 GB minus `max_wal_size`, must clear the finding.
            assert!(found[0].command.as_ref().unwrap().line.contains("= '\\''50176MB'\\'''"), "{found:?}");
            fires(room, "TAN0763", |f| keep(f, broken), |f| keep(f, "50176"));
        }
    }

    #[test]
    fn nearly_full_disk_is_critical() {
        let free = |f: &mut ClusterFacts, n: u64| f.host("n3").checkup.free_bytes = Some(n);
        let found = fires(room, "TAN0763", |f| free(f, 100 << 20), |f| free(f, 100 << 30));
        assert_eq!((found[0].severity, found[0].command.as_ref()), (Severity::Critical, None));
    }
}
