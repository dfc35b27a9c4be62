//! Whether the virtual IPs, and the routers that `tanist steer` updates, point at the primary.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::state::Phase;
use cluster::{ClusterState, Problem, Term, Time};
use documents::routers::{RouterStatus, VIRTUAL_IP};
use documents::status::Status;

use crate::observed::Observed;

/// A router may be wrong or silent for this long, as in a failover or a restart.
const GRACE: Duration = Duration::from_secs(10);

/// Remembers since when each router has not pointed at the primary.
#[derive(Debug, Default)]
pub struct RouterWatch {
    term: Term,
    wrong_since: BTreeMap<(String, String), Time>,
}

impl RouterWatch {
    /// Completes the routers that were `heard` with those that are missing. Only lasting trouble is kept.
    /// A router that reports only to other agents is theirs to judge.
    pub fn observe(
        &mut self,
        state: &ClusterState,
        mut heard: Vec<RouterStatus>,
        is_heard_elsewhere: impl Fn(&String) -> bool,
        now: Time,
    ) -> Vec<RouterStatus> {
        let mut unjudged = Vec::new();
        for (name, kinds) in &state.routers {
            let is_remote = heard.iter().all(|router| router.name != *name) && is_heard_elsewhere(name);
            for kind in kinds {
                let router =
                    RouterStatus { name: name.clone(), kind: kind.clone(), ..RouterStatus::default() };
                if is_remote {
                    unjudged.push(router);
                } else if !heard.iter().any(|other| other.name == *name && other.kind == *kind) {
                    heard.push(RouterStatus { stopped: true, ..router });
                }
            }
        }
        heard.sort_by(|a, b| (&a.name, &a.kind).cmp(&(&b.name, &b.kind)));
        let is_new_term = std::mem::replace(&mut self.term, state.leadership.term) != self.term;
        let leader = state.leadership.leader.as_ref().filter(|_| state.leadership.phase == Phase::Open);
        let before = std::mem::take(&mut self.wrong_since);
        for router in &mut heard {
            let is_faulty = router.stopped || router.trouble.is_some();
            let is_astray =
                leader.is_some_and(|leader| router.points_at.as_deref() != Some(leader.node.as_str()));
            if !is_faulty && (!is_astray || is_new_term) {
                continue;
            }
            let key = (router.name.clone(), router.kind.clone());
            let since = before.get(&key).copied().unwrap_or(now);
            self.wrong_since.insert(key, since);
            router.trouble = if now.since(since) < GRACE { None } else { Some(trouble(router)) };
        }
        heard.extend(unjudged);
        heard
    }
}

fn trouble(router: &RouterStatus) -> String {
    match (&router.trouble, &router.points_at) {
        _ if router.stopped => "its 'tanist steer' has stopped, or cannot reach the agents".into(),
        (Some(why), _) => why.clone(),
        (None, Some(server)) => format!("it sends writers to {server}"),
        (None, None) if router.kind == VIRTUAL_IP => "the primary's host does not have it".into(),
        (None, None) => "it has no server for writers".into(),
    }
}

pub(crate) fn problems(observed: &Observed<'_>, _: &Status) -> Vec<Problem> {
    let mut all = Vec::new();
    for router in observed.routers {
        let Some(why) = &router.trouble else { continue };
        let name = &router.name;
        let advice = if router.stopped {
            format!("start tanist-steer on that host; if it was retired, run 'tanist router forget {name}'")
        } else if router.kind == VIRTUAL_IP {
            "look for TAN0521 and TAN0522 in the primary's log, and check its [virtual_ip] section"
                .to_string()
        } else {
            "read the logs of that router and of its tanist-steer".to_string()
        };
        let what = format!("{} does not follow the primary: {why}", router.title());
        let problem = Problem::new("TAN0833", what, advice).about(&router.kind, name);
        // HAProxy still has its health checks.
        all.push(if router.stopped && router.kind == "haproxy" { problem.warning() } else { problem });
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::{MemberId, NodeId};

    #[test]
    fn router_is_in_trouble_once_it_has_been_silent_or_wrong_for_the_grace_period() {
        let mut state = ClusterState::default();
        state.leadership.phase = Phase::Open;
        state.leadership.leader = Some(MemberId::new(NodeId::new("n1").unwrap(), 1));
        state.routers.insert("app1".into(), ["dns".to_string()].into());
        let mut watch = RouterWatch::default();
        let mut trouble_at = |seconds, server: Option<&str>| {
            let (name, kind, points_at) = ("app1".into(), "dns".into(), server.map(String::from));
            let heard = server.map(|_| RouterStatus { name, kind, points_at, ..RouterStatus::default() });
            watch
                .observe(&state, heard.into_iter().collect(), |_| false, Time(Duration::from_secs(seconds)))
                .remove(0)
                .trouble
        };
        assert_eq!((trouble_at(0, None), trouble_at(9, None)), (None, None));
        assert!(trouble_at(10, None).unwrap().contains("has stopped"));
        assert_eq!((trouble_at(11, Some("n1")), trouble_at(12, Some("n2"))), (None, None));
        assert_eq!(trouble_at(22, Some("n2")).unwrap(), "it sends writers to n2");
    }
}
