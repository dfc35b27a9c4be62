//! Sentences that summarise a status, shared by `status` and `top`.

use api::Status;
use api::operations::PlanStatus;
use api::proxies::ProxyStatus;
use api::requests::Problem;
use api::standby::SourceStatus;
use api::status::MemberStatus;

use crate::output::{Clock, sentence};

/// Nobody acknowledges what the leader commits (TAN0626).
const UNACKNOWLEDGED: &str = "TAN0626";
/// No writes are taken (TAN0610): the first answer says so already.
const HEADLINE_CODE: &str = "TAN0610";

/// Whether writes are taken, who leads, since when.
pub fn headline(s: &Status, clock: &Clock) -> String {
    if let Some(source) = &s.source {
        return follows(source);
    }
    let (at, term) = (clock.time(s.since_ms), s.term);
    let zone = clock.zone(s.since_ms);
    let (leader, lasts) = (s.leader.as_deref(), clock.since(s.since_ms));
    let leads = |who: &str| format!("{who} leads since {at} {zone} (term {term})");
    match (leader, s.phase.as_str()) {
        (Some(who), _) if s.writable => format!("Writable. {}, for {lasts}.", leads(who)),
        (Some(who), "open") if s.rds.is_some() => format!("Not seen to be writable: {}.", leads(who)),
        (Some(who), "open") if s.members.iter().any(|m| m.name == who && m.state == "unreachable") => {
            format!("Not known whether writes are taken: {}, and its agent is not heard.", leads(who))
        }
        (Some(who), "open") if s.problems.iter().any(|p| p.code == UNACKNOWLEDGED) => {
            format!("Not writable: {}, and too few standbys acknowledge its commits.", leads(who))
        }
        (Some(who), "open") if s.members.iter().any(MemberStatus::is_unobserved_primary) => {
            format!("Not known whether writes are taken: {}, and its agent cannot query it.", leads(who))
        }
        (Some(who), "open") => {
            format!("Not writable: {}, and its server takes no writes now{}.", leads(who), minority(s))
        }
        (Some(who), _) => {
            format!("Not writable: {who} was elected (term {term}) and opens its server, for {lasts}.")
        }
        (None, _) if term == 0 => "Not writable: there is no cluster yet.".to_string(),
        (None, _) => format!("Not writable: choosing a leader (term {term}), for {lasts}{}.", minority(s)),
    }
}

/// The likely reason why no writes are taken, where no majority is heard. With an etcd none is needed.
fn minority(s: &Status) -> String {
    let few = api::status::minority(&s.members).filter(|_| s.rds.is_none() && s.etcd.is_none());
    few.map_or(String::new(), |(heard, all)| format!("; only {heard} of {all} voters are heard"))
}

/// The first answer of a standby cluster.
pub fn follows(source: &SourceStatus) -> String {
    let SourceStatus { cluster, state, address, promoting } = source;
    if *promoting {
        return format!("Standby cluster of '{cluster}', being promoted.");
    }
    let at = address.as_ref().map_or(String::new(), |address| format!(" (asked at {address})"));
    format!("Standby cluster, read-only. Follows '{cluster}', which is {state}{at}.")
}

/// What the next failure would cost; `None` while that can't be foretold.
pub fn outlook(s: &Status) -> Option<String> {
    let words = Some(&s.outlook.words).filter(|w| !w.is_empty())?;
    let next = s.outlook.successor.as_ref().filter(|_| s.outlook.may_fail > 0);
    Some(next.map_or(words.clone(), |next| format!("{words} {next} would lead.")))
}

/// Whom commits wait for.
pub fn sync_rule(s: &Status) -> String {
    if let Some(policy) = &s.rds {
        let bound_s = policy.loss_bound_ms / 1000;
        return format!("Over RDS: commits wait for no read replica (loss bound {bound_s} s).");
    }
    if s.source.is_some() {
        return "No commit waits for this cluster; it takes writes only after 'tanist site promote'.".into();
    }
    let whom = match s.sync.acks {
        0 => "the leader's disk alone".to_string(),
        n => format!("any {n} of {}", s.sync.names.join(", ")),
    };
    format!("Commits wait for {whom} (durability {}).", s.durability)
}

/// What is being done and what is to be done later, a line each.
pub fn operations(s: &Status, clock: &Clock) -> Vec<String> {
    let restarts =
        (!s.restarts.is_empty()).then(|| format!("Still to be restarted: {}.", s.restarts.join(", ")));
    let plan = |p: &PlanStatus| {
        format!("Planned for {} {}: {}.", clock.moment(p.at_ms), clock.zone(p.at_ms), p.what)
    };
    restarts.into_iter().chain(s.plans.iter().map(plan)).collect()
}

/// Who is in front, and how its clients fare.
pub fn proxy(p: &ProxyStatus) -> String {
    format!("proxy {} ({}): {}", p.name, p.listens, p.describe())
}

/// A problem: what is wrong, unless the first answer has said it, and what to do.
pub fn problem(s: &Status, p: &Problem) -> (Option<String>, String) {
    let first = p.what.split(' ').next().unwrap_or_default();
    // Names keep their letters.
    let named = s.members.iter().any(|m| m.name == first);
    let what = if named { format!("{}.", p.what) } else { sentence(&p.what) };
    (Some(what).filter(|_| p.code != HEADLINE_CODE), format!("{} ({})", sentence(&p.advice), p.code))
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
    fn the_first_sentence_says_no_more_than_is_known() {
        let plain = |_: &mut Status| {};
        let deaf = |s: &mut Status| {
            s.members =
                vec![MemberStatus { name: "n2".into(), state: "unreachable".into(), ..Default::default() }];
        };
        let alone = |s: &mut Status| {
            s.problems = vec![Problem { code: "TAN0626".into(), what: String::new(), advice: String::new() }];
        };
        let n2 = Some("n2");
        assert_eq!(
            headline_of(true, "open", n2, plain),
            "Writable. n2 leads since 14:03:22 UTC (term 7), for 12 s."
        );
        assert!(headline_of(false, "open", n2, deaf).starts_with("Not known whether writes are taken: n2"));
        assert!(headline_of(false, "open", n2, alone).ends_with("too few standbys acknowledge its commits."));
        assert!(headline_of(false, "open", n2, plain).ends_with("its server takes no writes now."));
        let left = |s: &mut Status| {
            let member = |state: &str| MemberStatus { state: state.into(), ..Default::default() };
            s.members = ["running", "unreachable", "unreachable"].map(member).into();
        };
        assert!(headline_of(false, "open", n2, left).ends_with("now; only 1 of 3 voters are heard."));
        assert!(
            headline_of(false, "elected", n2, plain)
                .ends_with("n2 was elected (term 7) and opens its server, for 12 s.")
        );
        assert_eq!(
            headline_of(false, "revoking", None, plain),
            "Not writable: choosing a leader (term 7), for 12 s."
        );
    }
}
