//! Sentences that summarize a status, shared by `status` and `top`.

use api::Status;
use api::operations::{PlanStatus, RunningOperation};
use api::proxies::{MemberProxy, ProxyStatus};
use api::routers::RouterStatus;
use api::status::MemberStatus;
use api::status::SourceStatus;
use api::status::{Activity, Role};
use cluster::Problem;
use cluster::operation::OperationKind;

use crate::output::{Clock, sentence};

/// The problem code for too few synchronous standbys acknowledging commits.
const UNACKNOWLEDGED: &str = "TAN0626";
/// The problem code for a cluster that is not writable, which the headline already states.
const HEADLINE_CODE: &str = "TAN0610";

/// States whether the cluster is writable, which member is the primary, and since when.
pub fn headline(s: &Status, clock: &Clock) -> String {
    if let Some(source) = &s.source {
        return follows(source);
    }
    let (at, term) = (clock.time(s.since_ms), s.term);
    let zone = clock.zone(s.since_ms);
    let (leader, lasts) = (s.leader.as_deref(), clock.since(s.since_ms));
    let leads = |who: &str| format!("Primary {who} since {at} {zone} (term {term})");
    match (leader, s.phase.as_str()) {
        (Some(who), _) if s.writable => format!("Writable. {}, for {lasts}.", leads(who)),
        (Some(who), "open") if s.rds.is_some() => {
            format!("Not confirmed writable by the observers. {}.", leads(who))
        }
        (Some(who), "open")
            if s.members.iter().any(|m| m.name == who && m.state == Activity::Unreachable) =>
        {
            format!("Not known to be writable: the primary's agent is unreachable. {}.", leads(who))
        }
        (Some(who), "open") if s.problems.iter().any(|p| p.code == UNACKNOWLEDGED) => {
            format!("Not writable: too few synchronous standbys acknowledge commits. {}.", leads(who))
        }
        (Some(who), "open") if s.write_failure().is_some() => {
            format!("Not writable: new clients cannot commit. {}.", leads(who))
        }
        (Some(who), "open") if s.members.iter().any(MemberStatus::is_unobserved_primary) => {
            format!("Not known to be writable: the primary's agent cannot query PostgreSQL. {}.", leads(who))
        }
        (Some(who), "open") => {
            format!("Not writable: PostgreSQL is not accepting writes{}. {}.", minority(s), leads(who))
        }
        (Some(who), _) => {
            format!("Not writable: promoting {who} (term {term}), for {lasts}.")
        }
        (None, _) if term == 0 => "Not writable: the cluster has not been initialized.".to_string(),
        (None, _) => format!("Not writable: electing a primary (term {term}), for {lasts}{}.", minority(s)),
    }
}

/// A clause that reports the loss of a majority of voters. With etcd, the members need no majority.
fn minority(s: &Status) -> String {
    let few = api::status::minority(&s.members).filter(|_| s.rds.is_none() && s.etcd.is_none());
    few.map_or(String::new(), |(heard, all)| format!("; only {heard} of {all} voting members are reachable"))
}

/// The headline of a standby cluster.
pub fn follows(source: &SourceStatus) -> String {
    let SourceStatus { cluster, state, address, promoting } = source;
    if *promoting {
        return format!("Standby cluster of '{cluster}', being promoted.");
    }
    let at = address.as_ref().map_or(String::new(), |address| format!(" (at {address})"));
    let state = match state.as_str() {
        "leaderless" => "without a primary",
        "not asked yet" => "not contacted yet",
        other => other,
    };
    format!("Standby cluster, read-only. Follows '{cluster}', which is {state}{at}.")
}

/// Describes the impact of the next failure; `None` if it cannot be predicted.
pub fn outlook(s: &Status) -> Option<String> {
    let words = Some(&s.outlook.words).filter(|w| !w.is_empty())?;
    let next = s.outlook.successor.as_ref().filter(|_| s.outlook.may_fail > 0);
    Some(next.map_or(words.clone(), |next| format!("{words} Failover candidate: {next}.")))
}

/// Describes the synchronous standbys and the durability mode.
pub fn sync_rule(s: &Status) -> String {
    if let Some(policy) = &s.rds {
        let bound_s = policy.loss_bound_ms / 1000;
        return format!("RDS read replicas are asynchronous (loss bound {bound_s} s).");
    }
    if s.source.is_some() {
        return "This cluster replicates asynchronously and accepts writes only after 'tanist site promote'."
            .into();
    }
    let standbys = match s.sync.acks {
        0 => "none".to_string(),
        n => format!("ANY {n} ({})", s.sync.names.join(", ")),
    };
    format!("Synchronous standbys: {standbys}; durability {}.", s.durability)
}

/// The ages of the last backup, archived WAL file and proven restore; `None` if backups are off.
pub fn backups(s: &Status, clock: &Clock) -> Option<String> {
    let backups = s.backups.as_ref()?;
    let age = |at_ms: Option<u64>, absent: &str| {
        at_ms.map_or(absent.to_string(), |at_ms| format!("{} ago", clock.since(at_ms)))
    };
    Some(format!(
        "Last backup: {}. Last archived WAL: {}. Last proven restore: {}{}.",
        age(backups.last_backup_ms, "none"),
        age(backups.last_archived_ms, "unknown"),
        age(backups.last_verified_ms, "none"),
        backups.restore_duration_ms.map(|ms| format!(", in {}", api::units::span(ms))).unwrap_or_default(),
    ))
}

/// When each member's data was last verified; `None` until the first verification.
pub fn verified(s: &Status, clock: &Clock) -> Option<String> {
    let members: Vec<_> = s.members.iter().filter(|member| !member.role.is_witness()).collect();
    let newest_ms = members.iter().filter_map(|member| member.verified_ms).max()?;
    let age =
        |at_ms: Option<u64>| at_ms.map_or("never".to_string(), |at_ms| format!("{} ago", clock.since(at_ms)));
    let others = members.iter().filter(|member| member.verified_ms != Some(newest_ms));
    let others: String =
        others.map(|member| format!("; {}: {}", member.name, age(member.verified_ms))).collect();
    Some(format!("Last verification of the data: {}{others}.", age(Some(newest_ms))))
}

/// One line for each running or scheduled operation, and for the work that one has left.
pub fn operations(s: &Status, clock: &Clock) -> Vec<String> {
    let restarts = (!s.restarts.is_empty())
        .then(|| format!("Restart in progress; remaining: {}.", s.restarts.join(", ")));
    let plan = |p: &PlanStatus| {
        format!("Scheduled for {} {}: {}.", clock.date_time(p.at_ms), clock.zone(p.at_ms), p.what)
    };
    let work = s.remaining_work.iter().map(|task| format!("To do: {task}"));
    let running =
        s.operations.iter().filter(|operation| operation.kind != OperationKind::Restart.to_string());
    running.map(progress).chain(restarts).chain(s.plans.iter().map(plan)).chain(work).collect()
}

fn progress(operation: &RunningOperation) -> String {
    let detail = operation.detail.as_ref().map_or(String::new(), |detail| format!(" ({detail})"));
    format!("In progress: {}, {}{detail}.", operation.kind, operation.step)
}

/// A member's role for display. The API calls the primary `leader`.
pub fn role(member: &MemberStatus) -> String {
    if member.role == Role::Leader { "primary".into() } else { member.role.to_string() }
}

/// One line with a proxy's address and client counts.
pub fn proxy(p: &ProxyStatus) -> String {
    format!("proxy {} ({}): {}", p.name, p.listens, p.describe())
}

/// One line that says where a router sends writers.
pub fn router(s: &Status, router: &RouterStatus) -> String {
    let state = match &router.points_at {
        _ if router.stopped => "'tanist steer' does not report".to_string(),
        Some(server) if s.leader.as_ref() == Some(server) => format!("points at the primary, {server}"),
        Some(server) => format!("points at {server}, not at the primary"),
        None => "is not known to point at the primary".to_string(),
    };
    format!("{}: {state}", router.title())
}

/// Describes the clients that a member's proxy has pinned to a server connection; `None` if there are none.
pub fn member_pins(proxy: &MemberProxy) -> Option<String> {
    let groups: Vec<String> = proxy.pins.iter().map(ToString::to_string).collect();
    (!groups.is_empty())
        .then(|| format!("proxy {} ({}): pinned ({})", proxy.name, proxy.listens, groups.join("; ")))
}

/// Returns the description of a problem, unless the headline covers it, and the advice.
pub fn problem(s: &Status, p: &Problem) -> (Option<String>, String) {
    let first = p.what.split(' ').next().unwrap_or_default();
    // A member name at the start is not capitalized.
    let named = s.members.iter().any(|m| m.name == first);
    let what = if named { format!("{}.", p.what) } else { sentence(&p.what) };
    ((p.code != HEADLINE_CODE).then_some(what), format!("{} ({})", sentence(&p.advice), p.code))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headline_of(
        writable: bool,
        phase: &str,
        leader: Option<&str>,
        change: impl Fn(&mut Status),
    ) -> String {
        let mut status = Status { writable, phase: phase.into(), term: 7, ..Status::default() };
        (status.leader, status.since_ms) = (leader.map(Into::into), 50_602_000);
        change(&mut status);
        headline(&status, &Clock::utc(50_614_000))
    }

    #[test]
    fn headline_distinguishes_unwritable_from_unknown() {
        let plain = |_: &mut Status| {};
        let deaf = |s: &mut Status| {
            s.members =
                vec![MemberStatus { name: "n2".into(), state: Activity::Unreachable, ..Default::default() }];
        };
        let alone = |s: &mut Status| {
            s.problems = vec![Problem::new("TAN0626", "", "")];
        };
        let n2 = Some("n2");
        assert_eq!(
            headline_of(true, "open", n2, plain),
            "Writable. Primary n2 since 14:03:22 UTC (term 7), for 12 s."
        );
        assert!(
            headline_of(false, "open", n2, deaf)
                .starts_with("Not known to be writable: the primary's agent is")
        );
        assert!(headline_of(false, "open", n2, alone).starts_with("Not writable: too few synchronous"));
        assert!(headline_of(false, "open", n2, plain).contains("is not accepting writes. Primary n2"));
        let left = |s: &mut Status| {
            let member =
                |state: &str| MemberStatus { state: crate::fixtures::word(state), ..Default::default() };
            s.members = ["running", "unreachable", "unreachable"].map(member).into();
        };
        assert!(headline_of(false, "open", n2, left).contains("; only 1 of 3 voting members are reachable."));
        assert!(headline_of(false, "elected", n2, plain).ends_with("promoting n2 (term 7), for 12 s."));
        assert_eq!(
            headline_of(false, "revoking", None, plain),
            "Not writable: electing a primary (term 7), for 12 s."
        );
    }
}
