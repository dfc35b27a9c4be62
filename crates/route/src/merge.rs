//! Merges the routes from all agents into one view.
//!
//! Routes are ranked by term, then by phase. In a tie, those from the primary's own agent win, and otherwise
//! the most recent ones.
//!
//! The term never decreases. Suppose that n1, the primary of term 4, is partitioned and still reports that
//! term. A proxy that has seen term 5 never routes to n1 again. If it loses all agents that know term 5, it
//! has no primary.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use cluster::NodeId;
use cluster::state::Phase;

use crate::cut_off::Contact;
use crate::routes::{Handover, RouteMember, Routes, TermOpening};

/// The age at which an agent's routes become stale, which equals four missed keepalives.
pub const ROUTES_AGE_MAX: Duration = Duration::from_secs(1);

/// The latest routes from one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentRoutes {
    pub routes: Routes,
    pub age: Duration,
}

/// The primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub name: NodeId,
    /// The `host:port` of PostgreSQL.
    pub postgres: String,
}

/// The proxy's view of the cluster, merged from all agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MergedRoutes {
    /// The cluster's name; empty until an agent has reported.
    pub cluster: String,
    /// The highest term that any agent has reported.
    pub term: u64,
    /// The latest phase reported for that term.
    pub phase: Phase,
    /// The primary that accepts writes; `None` while it is unknown.
    pub leader: Option<Leader>,
    /// The primary is about to shut down for a switchover, so new transactions should wait.
    pub handing_over: bool,
    /// The details of a switchover, set while sessions can be moved to the next primary.
    pub handover: Option<Handover>,
    /// See [`Routes::is_standby_cluster`].
    pub is_standby_cluster: bool,
    /// Automatic failover is off.
    pub paused: bool,
    /// All members, according to the most authoritative agent.
    pub members: Vec<RouteMember>,
    /// The recent terms, for resolving in-doubt commits. Empty while no term is open.
    pub openings: Vec<TermOpening>,
    /// The latest term in which this proxy saw commits being discarded, or 0. Its clients are disconnected whenever
    /// this increases, because they may remember rows and generated keys that now mean something else.
    pub witnessed_loss: u64,
    /// The age of each agent's latest routes at the time of the merge.
    pub heard: BTreeMap<NodeId, Duration>,
    /// How much of the cluster the reachable agents see.
    pub contact: Contact,
    /// See [`Routes::lag_ms_max`].
    pub lag_ms_max: Option<u64>,
}

impl MergedRoutes {
    /// Whether this view can be relied on. An agent without a majority would miss an election, unless it still reaches
    /// the primary, which steps down when it is cut off.
    #[must_use]
    pub fn is_informed(&self) -> bool {
        let reaches = |leader: &Leader| self.members.iter().any(|m| m.name == leader.name && !m.unreachable);
        self.contact >= Contact::Majority || self.leader.as_ref().is_some_and(reaches)
    }

    /// Whether `other` routes clients the same way. Ages and lags change constantly and are ignored.
    #[must_use]
    pub fn has_same_routing(&self, other: &Self) -> bool {
        let Self {
            cluster,
            term,
            phase,
            leader,
            handing_over,
            handover,
            is_standby_cluster,
            paused,
            members,
            openings,
            witnessed_loss,
            heard: _,
            contact: _,
            lag_ms_max: _,
        } = self;
        (cluster, leader, openings) == (&other.cluster, &other.leader, &other.openings)
            && *handover == other.handover
            && (*witnessed_loss, *is_standby_cluster) == (other.witnessed_loss, other.is_standby_cluster)
            && (*term, *phase, *handing_over, *paused)
                == (other.term, other.phase, other.handing_over, other.paused)
            && members
                .iter()
                .map(RouteMember::without_lags)
                .eq(other.members.iter().map(RouteMember::without_lags))
    }
}

/// A sort key that only increases as the cluster moves through terms and phases.
fn progress(term: u64, phase: Phase) -> (u64, u8) {
    let phase = match phase {
        Phase::Revoking => 0,
        Phase::Elected => 1,
        Phase::Open => 2,
    };
    (term, phase)
}

fn progress_of(agent: &AgentRoutes) -> (u64, u8) {
    progress(agent.routes.term, agent.routes.phase)
}

/// Merges the agents' latest routes. The term and phase never fall below those of the previous result,
/// `before`.
#[must_use]
pub fn merge(agents: &BTreeMap<NodeId, AgentRoutes>, before: &MergedRoutes) -> MergedRoutes {
    let heard = agents.iter().map(|(name, agent)| (name.clone(), agent.age)).collect();
    let floor = progress(before.term, before.phase);
    // Even stale routes prove that their term has begun.
    let top = agents.values().map(progress_of).max().filter(|top| *top >= floor);
    let current = |agent: &&AgentRoutes| Some(progress_of(agent)) == top;
    let fresh = |agent: &&AgentRoutes| agent.age <= ROUTES_AGE_MAX;
    let newest = agents.values().filter(current).min_by_key(|agent| agent.age);
    let contacts = agents.values().filter(current).filter(fresh).map(|agent| Contact::of(&agent.routes));
    let contact = contacts.max().unwrap_or_default();
    let Some(newest) = newest else {
        return MergedRoutes {
            leader: None,
            handing_over: false,
            handover: None,
            heard,
            contact,
            ..before.clone()
        };
    };
    let elected = newest.routes.elected();
    let own = elected.and_then(|leader| agents.get(leader)).filter(current);
    let best = own.filter(fresh).unwrap_or(newest);
    let leader = leader(agents, own, top);
    MergedRoutes {
        cluster: best.routes.cluster.clone(),
        term: best.routes.term,
        phase: best.routes.phase,
        handing_over: leader.is_some() && best.routes.handing_over && fresh(&best),
        handover: best.routes.handover.clone().filter(|_| leader.is_some() && fresh(&best)),
        leader,
        is_standby_cluster: best.routes.is_standby_cluster,
        paused: best.routes.paused,
        members: best.routes.members.clone(),
        openings: best.routes.openings.clone(),
        witnessed_loss: witnessed_loss(agents, before),
        heard,
        contact,
        lag_ms_max: best.routes.lag_ms_max,
    }
}

/// A loss is known by the election of its term. One that precedes the first routes, or that only an upgraded agent
/// reports afterward, is old and affects no current client.
fn witnessed_loss(agents: &BTreeMap<NodeId, AgentRoutes>, before: &MergedRoutes) -> u64 {
    let reported = agents.values().filter_map(|agent| agent.routes.lossy_term).max().unwrap_or(0);
    let is_new = before.term != 0 && progress(before.term, before.phase) < progress(reported, Phase::Open);
    if is_new { reported } else { before.witnessed_loss }
}

/// Detects that the cluster's term has gone backward, as after a restore of the whole cluster. If a majority
/// of the members are reachable and all report a term below `before.term`, returns the highest of those
/// terms.
///
/// This is only a hint: an agent that has just started might not have loaded the cluster state yet.
#[must_use]
pub fn has_regressed(agents: &BTreeMap<NodeId, AgentRoutes>, before: &MergedRoutes) -> Option<u64> {
    let fresh: Vec<u64> =
        agents.values().filter(|a| a.age <= ROUTES_AGE_MAX).map(|a| a.routes.term).collect();
    let newest = fresh.iter().copied().max().filter(|term| *term < before.term)?;
    (fresh.len() * 2 > before.members.len()).then_some(newest)
}

/// Finds the primary, preferring the report of its own agent. A report that it has stepped down counts even
/// if stale, because stepping down is final for the term.
fn leader(
    agents: &BTreeMap<NodeId, AgentRoutes>,
    own: Option<&AgentRoutes>,
    top: Option<(u64, u8)>,
) -> Option<Leader> {
    let resigned = own.is_some_and(|a| a.routes.phase == Phase::Open && a.routes.leader.is_none());
    if resigned {
        return None;
    }
    let current = agents.values().filter(|a| Some(progress_of(a)) == top && a.age <= ROUTES_AGE_MAX);
    let mut all = own.filter(|a| a.age <= ROUTES_AGE_MAX).into_iter().chain(current);
    all.find_map(|a| {
        let name = a.routes.leader.clone()?;
        let member = a.routes.members.iter().find(|m| m.name == name)?;
        Some(Leader { postgres: member.postgres.clone(), name })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::RouteRole;
    use alloc::format;
    use alloc::string::ToString;
    use alloc::vec;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).expect("a good name")
    }

    fn member(name: &str, role: RouteRole) -> RouteMember {
        RouteMember {
            name: node(name),
            postgres: format!("{name}:5432"),
            agent: format!("{name}:8009"),
            zone: String::new(),
            role,
            streaming: role == RouteRole::Standby,
            replay_lag_ms: None,
            lag_bytes: None,
            maintenance: false,
            unreachable: false,
            obstacles: Default::default(),
        }
    }

    /// Builds one agent's routes, with the given sender, term, phase, elected primary and age.
    fn agent_routes(from: &str, term: u64, phase: Phase, leader: &str, age_ms: u64) -> (NodeId, AgentRoutes) {
        let role = |n: &str| {
            if n == leader && phase != Phase::Revoking { RouteRole::Leader } else { RouteRole::Standby }
        };
        let routes = Routes {
            has_quorum: None,
            is_standby_cluster: false,
            handover: None,
            cluster: "shop".to_string(),
            from: node(from),
            term,
            phase,
            since_ms: 0,
            leader: (phase == Phase::Open).then(|| node(leader)),
            handing_over: false,
            paused: false,
            members: ["n1", "n2", "n3"].map(|n| member(n, role(n))).into(),
            openings: vec![TermOpening { term, timeline: 2, next_xid: Some(term * 100), survives: true }],
            lossy_term: None,
            lag_ms_max: None,
        };
        (node(from), AgentRoutes { routes, age: Duration::from_millis(age_ms) })
    }

    fn open(from: &str, term: u64, leader: &str, age_ms: u64) -> (NodeId, AgentRoutes) {
        agent_routes(from, term, Phase::Open, leader, age_ms)
    }

    #[test]
    fn loss_counts_only_if_the_proxy_knew_the_cluster_before_its_term_opened() {
        let witnessed = |term, phase| {
            let (name, mut agent) = open("n1", 6, "n1", 0);
            agent.routes.lossy_term = Some(5);
            merge(&[(name, agent)].into(), &MergedRoutes { term, phase, ..MergedRoutes::default() })
                .witnessed_loss
        };
        assert_eq!([witnessed(4, Phase::Open), witnessed(5, Phase::Revoking)], [5, 5]);
        assert_eq!([witnessed(0, Phase::Revoking), witnessed(5, Phase::Open)], [0, 0]);
    }

    fn resigned(from: &str, term: u64, leader: &str, age_ms: u64) -> (NodeId, AgentRoutes) {
        let (name, mut agent) = open(from, term, leader, age_ms);
        agent.routes.leader = None;
        (name, agent)
    }

    fn merged(agents: &[(NodeId, AgentRoutes)], before: &MergedRoutes) -> (u64, Option<String>) {
        let merged = merge(&agents.iter().cloned().collect(), before);
        (merged.term, merged.leader.map(|l| l.name.to_string()))
    }

    fn with_primary(term: u64, name: &str) -> (u64, Option<String>) {
        (term, Some(name.to_string()))
    }

    #[test]
    fn term_counts_as_regressed_only_if_a_majority_of_agents_report_a_lower_one() {
        let before = merge(&[open("n2", 7, "n2", 0)].into(), &MergedRoutes::default());
        let back =
            |agents: &[(NodeId, AgentRoutes)]| has_regressed(&agents.iter().cloned().collect(), &before);
        let (one, two) = (open("n1", 2, "n1", 0), open("n2", 3, "n1", 0));
        assert_eq!(back(&[one.clone(), two]), Some(3));
        assert_eq!(back(&[one.clone(), open("n2", 7, "n2", 0)]), None, "n2 still reports term 7");
        assert_eq!(back(&[one]), None, "too few to tell");
    }

    #[test]
    fn merged_routes_follow_the_agent_with_the_highest_term() {
        let start = MergedRoutes::default();
        assert_eq!(merged(&[], &start), (0, None));
        assert_eq!(
            merged(&[open("n1", 4, "n1", 0), open("n3", 5, "n2", 900)], &start),
            with_primary(5, "n2")
        );
        let elected = agent_routes("n3", 5, Phase::Elected, "n2", 0);
        assert_eq!(merged(&[open("n1", 4, "n1", 0), elected], &start), (5, None));
        let merged = merge(&[open("n3", 5, "n2", 0)].into(), &start);
        assert_eq!(merged.leader.expect("it is open").postgres, "n2:5432");
    }

    #[test]
    fn routes_of_lower_terms_are_ignored() {
        let known = merge(&[open("n2", 5, "n2", 0)].into(), &MergedRoutes::default());
        // Every agent that knew term 5 is unreachable. The result is no primary, not n1.
        assert_eq!(merged(&[open("n1", 4, "n1", 0)], &known), (5, None));
        assert_eq!(merged(&[open("n1", 4, "n1", 0), open("n2", 5, "n2", 5_000)], &known), (5, None));
        assert_eq!(merged(&[], &known), (5, None));
        // n2's agent restarted with an older state, but n3 still reports term 5.
        assert_eq!(
            merged(&[open("n2", 4, "n1", 0), open("n3", 5, "n2", 200)], &known),
            with_primary(5, "n2")
        );
        // The phase never goes back either. n3 has not yet learned that the term is open.
        let behind = agent_routes("n3", 5, Phase::Elected, "n2", 0);
        assert_eq!(merged(core::slice::from_ref(&behind), &known), (5, None));
        assert_eq!(merged(&[behind, open("n2", 5, "n2", 300)], &known), with_primary(5, "n2"));
        let lost = merge(&[open("n1", 4, "n1", 0)].into(), &known);
        assert_eq!((lost.phase, lost.members.len(), lost.cluster.as_str()), (Phase::Open, 3, "shop"));
    }

    #[test]
    fn primary_is_kept_while_any_agent_reports_it() {
        let start = MergedRoutes::default();
        let (own, other) = (open("n1", 4, "n1", 5_000), open("n3", 4, "n1", 800));
        assert_eq!(merged(&[own.clone(), other], &start), with_primary(4, "n1"));
        assert_eq!(merged(&[own, open("n3", 4, "n1", 1_001)], &start), (4, None));
    }

    #[test]
    fn report_of_the_primarys_own_agent_overrides_those_of_other_agents() {
        let start = MergedRoutes::default();
        for age in [0, 60_000] {
            let agents = [resigned("n1", 4, "n1", age), open("n2", 4, "n1", 0), open("n3", 4, "n1", 0)];
            assert_eq!(merged(&agents, &start), (4, None), "it resigned {age} ms ago");
        }
        // The primary's own report overrides that of n2.
        assert_eq!(
            merged(&[open("n1", 4, "n1", 200), resigned("n2", 4, "n1", 0)], &start),
            with_primary(4, "n1")
        );
        // The primary's agent has not yet learned that the term is open.
        let own = agent_routes("n1", 4, Phase::Elected, "n1", 0);
        assert_eq!(merged(&[own, open("n3", 4, "n1", 0)], &start), with_primary(4, "n1"));
    }

    #[test]
    fn handover_requires_a_fresh_report_from_the_primary() {
        let start = MergedRoutes::default();
        let (name, mut own) = open("n1", 4, "n1", 100);
        own.routes.handing_over = true;
        let other = open("n2", 4, "n1", 0);
        let told = |age_ms| {
            let own = AgentRoutes { age: Duration::from_millis(age_ms), ..own.clone() };
            merge(&[(name.clone(), own), other.clone()].into(), &start).handing_over
        };
        assert!(told(100));
        assert!(!told(2_000), "n1 is not heard, and n2 says nothing of the kind");
        assert!(!merge(&[resigned("n1", 4, "n1", 0)].into(), &start).handing_over);
    }

    #[test]
    fn changes_in_route_age_or_standby_lag_are_not_routing_changes() {
        let a = merge(&[open("n1", 4, "n1", 100)].into(), &MergedRoutes::default());
        let mut b = merge(&[open("n1", 4, "n1", 300)].into(), &a);
        assert_eq!(b.heard[&node("n1")], Duration::from_millis(300));
        b.members[1].lag_bytes = Some(7);
        assert!(a.has_same_routing(&b));
        b.members[1].streaming = false;
        assert!(!a.has_same_routing(&b));
    }
}
