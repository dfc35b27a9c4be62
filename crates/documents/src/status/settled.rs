//! Whether a cluster has settled after a start, a switchover or a failover.

use cluster::Durability;

use super::{Activity, MemberStatus, Role, Status};

/// A member with one of these tags is never a synchronous standby.
const ASYNCHRONOUS_TAGS: [&str; 3] = ["no_sync", "no_vote", "upstream"];

impl Status {
    /// What the cluster is still waiting for; `None` once it has settled. Members under maintenance are ignored.
    #[must_use]
    pub fn why_unsettled(&self) -> Option<String> {
        let follows_source = self.source.as_ref().is_some_and(|source| !source.promoting);
        if !self.writable && !follows_source {
            return self.why_unhealthy();
        }
        if self.switchover.is_some() {
            return Some("a switchover is in progress".to_string());
        }
        if let Some(name) = self.restarts.first() {
            return Some(format!("{name} is yet to be restarted"));
        }
        // Amazon RDS manages its replication itself, and former primaries stay listed until they are deleted.
        if self.rds.is_some() {
            return None;
        }
        self.members.iter().filter(|member| !member.maintenance).find_map(|member| self.why_behind(member))
    }

    fn why_behind(&self, member: &MemberStatus) -> Option<String> {
        // A delayed standby streams only once it has replayed the WAL that it has.
        if member.is_delayed() && matches!(member.state, Activity::CatchingUp | Activity::Streaming) {
            return None;
        }
        if let Some(why) = member.why_unhealthy() {
            return Some(why);
        }
        if !member.role.receives_wal() {
            return None;
        }
        let primary = self.members.iter().find(|other| other.role == Role::Leader)?;
        // A report from before the change of primary still says "streaming".
        if member.timeline < primary.timeline {
            return Some(format!("{} does not follow {} yet", member.name, primary.name));
        }
        if !member.sync && self.will_be_synchronous(member, primary) {
            return Some(format!("{} is not a synchronous standby yet", member.name));
        }
        None
    }

    fn will_be_synchronous(&self, member: &MemberStatus, primary: &MemberStatus) -> bool {
        if self.durability == Durability::Async.to_string() {
            return false;
        }
        if ASYNCHRONOUS_TAGS.iter().any(|tag| member.tags.contains_key(*tag)) {
            return false;
        }
        // The status does not say whether `across_zones` leaves out the members that are not in another zone.
        let is_in_another_zone = |other: &MemberStatus| {
            other.tags.get("zone").is_some_and(|zone| Some(zone) != primary.tags.get("zone"))
        };
        is_in_another_zone(member) || !self.members.iter().any(is_in_another_zone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Standing;

    fn why(change: impl FnOnce(&mut Status)) -> String {
        let member = |name: &str, role: Role, state| MemberStatus {
            name: name.into(),
            sync: role == Role::Standby,
            role,
            state,
            standing: Standing::Voter,
            timeline: 4,
            ..MemberStatus::default()
        };
        let members = vec![
            member("n1", Role::Leader, Activity::Running),
            member("n2", Role::Standby, Activity::Streaming),
            member("n3", Role::Standby, Activity::Streaming),
        ];
        let mut status = Status { writable: true, durability: "quorum".into(), members, ..Status::default() };
        change(&mut status);
        status.why_unsettled().unwrap_or_default()
    }

    #[test]
    fn each_stage_of_a_change_of_primary_is_unsettled() {
        assert_eq!(why(|_| ()), "");
        assert_eq!(why(|s| s.restarts.push("n3".into())), "n3 is yet to be restarted");
        assert_eq!(why(|s| s.switchover = Some("n2".into())), "a switchover is in progress");
        assert!(why(|s| s.writable = false).contains("not writable"));
        assert_eq!(why(|s| s.members[1].timeline = 2), "n2 does not follow n1 yet");
        assert_eq!(why(|s| s.members[1].state = Activity::Starting), "n2 is starting (voter)");
        assert_eq!(why(|s| s.members[1].sync = false), "n2 is not a synchronous standby yet");
    }

    #[test]
    fn standby_that_is_asynchronous_on_purpose_is_not_waited_for() {
        let reasons: [fn(&mut Status); 5] = [
            |s| s.members[1].tags = [("delay_s".into(), "60".into())].into(),
            |s| s.durability = "async".into(),
            |s| s.members[1].maintenance = true,
            |s| s.members[1].tags = [("no_sync".into(), "true".into())].into(),
            |s| s.members[2].tags = [("zone".into(), "west".into())].into(),
        ];
        for reason in reasons {
            let change = |status: &mut Status| {
                status.members[1].sync = false;
                reason(status);
            };
            assert_eq!(why(change), "");
        }
    }
}
