//! What a member remembers about its own copy of the database, and about the latest verification.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use cluster::NodeId;
use cluster::operation::Outcome;
use cluster::report::{CopyCondition, Damage};
use serde::{Deserialize, Serialize};

use crate::run::{Run, Scope};

const STORED_MAX: usize = 100;
/// Limits the size of a heartbeat.
const REPORTED_MAX: usize = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ledger {
    /// At most one entry for each file.
    pub damage: Vec<Damage>,
    /// When the last verification of everything ended in which this copy took part throughout.
    pub verified_ms: Option<u64>,
    /// The time of the last checksum failure that was taken from PostgreSQL's statistics.
    pub checksum_failure_ms: u64,
    /// The last major upgrade or restore in place.
    pub epoch: Option<u64>,
    pub run: Option<Run>,
    /// When the interval until the next scheduled verification began.
    pub scheduled_from_ms: Option<u64>,
}

impl Ledger {
    pub fn record(&mut self, mut new: Damage) {
        if self.damage.len() >= STORED_MAX && self.damage.iter().all(|known| known.file != new.file) {
            // Only a verification of everything removes this entry.
            let relation = "further relations".to_string();
            new = Damage { file: "others".to_string(), relation, block: None, ..new };
        }
        match self.damage.iter_mut().find(|known| known.file == new.file) {
            Some(known) if new.is_certain && !known.is_certain => *known = new,
            Some(known) => {
                // The same verification reports later blocks of the file too.
                if known.found_ms < new.found_ms {
                    *known = Damage { is_certain: known.is_certain, ..new };
                }
            }
            None => self.damage.push(new),
        }
    }

    /// Records when and where PostgreSQL has last counted a checksum failure. The shared catalogs have no `database`.
    pub fn note_checksum_failure(&mut self, database: Option<&str>, at_ms: u64) {
        if at_ms > self.checksum_failure_ms {
            self.checksum_failure_ms = at_ms;
            let relation =
                database.map_or("the shared catalogs".to_string(), |name| format!("database {name}"));
            self.record(Damage::checksum_failures(relation, at_ms));
        }
    }

    /// Takes note of the coordinator's `run`. If it is complete, forgets the damage that it has not found again.
    pub fn follow(&mut self, me: &NodeId, run: Run) {
        if self.run.as_ref() == Some(&run) {
            return;
        }
        let is_whole = run.outcome == Some(Outcome::Completed) && run.members.contains(me);
        if is_whole {
            // The absent member may have the only good copy.
            let is_compared = run.has_all_members && run.members.len() > 1;
            self.damage.retain(|damage| {
                let is_checked = is_compared || damage.is_checksum_failure();
                damage.found_ms >= run.began_ms || !is_checked || !run.scope.covers(damage)
            });
        }
        if run.scope == Scope::Everything && run.outcome.is_some() {
            self.scheduled_from_ms = Some(run.began_ms);
            if is_whole {
                self.verified_ms = run.ended_ms;
            }
        }
        self.run = Some(run);
    }

    /// Starts over with a copy that has the damage of its source.
    pub fn replace_copy(&mut self, inherited: Vec<Damage>) {
        self.damage = inherited;
        self.verified_ms = None;
    }

    /// A verification that is later than the last, even if the clock was set back.
    #[must_use]
    pub fn new_run(&self, scope: Scope, now_ms: u64) -> Run {
        Run {
            began_ms: now_ms.max(self.run.as_ref().map_or(0, |run| run.began_ms + 1)),
            scope,
            ..Run::default()
        }
    }

    /// Begins or resumes a scheduled verification if one is due. The first interval begins with the first call.
    pub fn schedule(&mut self, interval_s: u64, now_ms: u64) {
        if interval_s == 0 || self.run.as_ref().is_some_and(|run| run.outcome.is_none()) {
            return;
        }
        let from_ms = self.scheduled_from_ms.map_or(now_ms, |from_ms| from_ms.min(now_ms));
        self.scheduled_from_ms = Some(from_ms);
        if let Some(failed) = self.run.take_if(|run| run.is_due_for_retry(now_ms)) {
            self.run = Some(failed.resumed(None));
        } else if now_ms - from_ms >= interval_s.saturating_mul(1_000) {
            self.run = Some(Run { is_scheduled: true, ..self.new_run(Scope::Everything, now_ms) });
        }
    }

    /// What member `me` reports. Damage that the operator has `accepted` has no consequences.
    #[must_use]
    pub fn condition(&self, me: &NodeId, accepted: &[String]) -> CopyCondition {
        let is_accepted = |damage: &Damage| damage.is_accepted(me, accepted);
        let mut damage: Vec<&Damage> = self.damage.iter().collect();
        // Checksum failures must not be cut off, because they decide how this member is cloned.
        damage.sort_by_cached_key(|damage| {
            (is_accepted(damage), !damage.is_certain, !damage.is_checksum_failure())
        });
        let open = damage.first().filter(|damage| !is_accepted(damage));
        CopyCondition {
            is_damaged: open.is_some_and(|damage| damage.is_certain),
            is_in_doubt: open.is_some(),
            damage: damage.into_iter().take(REPORTED_MAX).cloned().collect(),
            verified_ms: self.verified_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use cluster::report::DamageKind;

    use super::*;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn zeroed(number: usize, found_ms: u64) -> Damage {
        let file = format!("base/5/{number}");
        Damage {
            file,
            relation: "t".into(),
            block: Some(3),
            kind: DamageKind::Zeroed,
            is_certain: true,
            found_ms,
        }
    }

    fn completed(scope: Scope, members: &[&str]) -> Run {
        let has_all_members = members.len() == 2;
        let members = members.iter().map(|name| node(name)).collect();
        Run {
            began_ms: 20,
            has_all_members,
            scope,
            members,
            outcome: Some(Outcome::Completed),
            ended_ms: Some(30),
            ..Run::default()
        }
    }

    #[test]
    fn damage_is_forgotten_only_by_a_verification_that_would_have_found_it() {
        let (me, mut ledger) = (node("n1"), Ledger::default());
        ledger.record(zeroed(7, 10));
        ledger.record(zeroed(8, 10));
        ledger.record(Damage { is_certain: false, ..zeroed(8, 20) });
        let other_database = Scope::Database { name: "other".into(), oid: 6 };
        for run in [
            completed(other_database, &["n1", "n2"]),
            completed(Scope::Everything, &["n2", "n3"]),
            completed(Scope::Everything, &["n1"]),
            Run { has_all_members: false, ..completed(Scope::Everything, &["n1", "n2"]) },
            Run { outcome: Some(Outcome::Canceled), ..completed(Scope::Everything, &["n1", "n2"]) },
        ] {
            ledger.follow(&me, run);
            assert_eq!(ledger.damage.len(), 2);
        }
        ledger.follow(&me, completed(Scope::Everything, &["n1", "n2"]));
        assert_eq!((&ledger.damage[..], ledger.verified_ms), (&[zeroed(8, 20)][..], Some(30)));
        assert!(ledger.condition(&me, &[]).is_damaged);
        assert!(!ledger.condition(&me, &[zeroed(8, 0).key(&me).to_string()]).is_in_doubt);
    }

    #[test]
    fn damage_beyond_the_limit_outlasts_a_partial_verification() {
        let (me, mut ledger) = (node("n1"), Ledger::default());
        (0..1_000).for_each(|number| ledger.record(zeroed(number, 10)));
        assert_eq!(ledger.damage.len(), STORED_MAX + 1);
        ledger.follow(&me, completed(Scope::Database { name: "shop".into(), oid: 5 }, &["n1", "n2"]));
        assert!(ledger.damage.len() == 1 && ledger.condition(&me, &[]).is_damaged);
    }

    #[test]
    fn invalid_pages_replace_a_copy_only_if_the_operator_has_accepted_them() {
        let (me, mut ledger) = (node("n1"), Ledger::default());
        let invalid = |number| Damage { kind: DamageKind::Checksum, ..zeroed(number, 10) };
        // The answers for a member without data, and for one with data.
        let allows = |ledger: &Ledger, accepted: &[String]| {
            let condition = ledger.condition(&me, accepted);
            [false, true].map(|replaces_copy| condition.allows_invalid_pages(&me, accepted, replaces_copy))
        };
        let mut accepted = Vec::new();
        for number in 0..REPORTED_MAX {
            ledger.record(zeroed(number, 10));
            accepted.push(zeroed(number, 10).key(&me).to_string());
        }
        assert_eq!(allows(&ledger, &accepted), [false, false]);
        ledger.record(invalid(20));
        assert_eq!(allows(&ledger, &accepted), [true, false]);
        accepted.push(invalid(20).key(&me).to_string());
        assert_eq!(allows(&ledger, &accepted), [true, true]);
        ledger.note_checksum_failure(None, 30);
        assert_eq!(allows(&ledger, &accepted), [true, true]);
        ledger.record(invalid(21));
        assert_eq!(allows(&ledger, &accepted), [true, false]);
    }

    #[test]
    fn schedule_counts_from_the_last_verification_of_everything() {
        let mut ledger = Ledger::default();
        let is_due = |ledger: &mut Ledger, interval_s, now_ms| {
            ledger.schedule(interval_s, now_ms);
            ledger.run.as_ref().is_some_and(|run| run.is_scheduled && run.outcome.is_none())
        };
        assert!(
            !is_due(&mut ledger, 1, 0) && !is_due(&mut ledger, 0, 5_000) && is_due(&mut ledger, 1, 1_000)
        );
        ledger.follow(&node("n1"), completed(Scope::Everything, &["n1"]));
        assert!(!is_due(&mut ledger, 1, 1_019) && is_due(&mut ledger, 1, 1_020));
    }
}
