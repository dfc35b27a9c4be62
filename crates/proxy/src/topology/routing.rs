//! One thread's routing table.
//!
//! Writes go to the primary. Reads go to standbys in the proxy's zone, otherwise to any standby, and
//! otherwise to the primary. The target `any` treats the primary like a standby. A standby is eligible while
//! it is reachable and within the pool's lag limit.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Instant;

use api::routes::{Handover, ReadObstacles, RouteMember, RouteRole, TermOpening};
use cluster::state::Phase;
use route::cut_off::Contact;
use route::merge::MergedRoutes;

use crate::config::Config;
use crate::config::settings::FixedServer;
use crate::config::target::Target;
use route::readable::Staleness;

/// A standby with more lag cannot take over the readers of a switchover's target in time.
const SUBSTITUTE_LAG_MS_MAX: u64 = 1_000;

/// A pool's requirements for its servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RouteRequest {
    pub target: Target,
    pub lag_ms_max: u64,
    pub location: DatabaseLocation,
}

impl RouteRequest {
    /// A request for a database in the cluster or on the `[[server]]` entries.
    #[must_use]
    pub fn new(target: Target, lag_ms_max: u64) -> Self {
        Self { target, lag_ms_max, location: DatabaseLocation::Common }
    }

    /// The servers that a pool of this database may use.
    #[must_use]
    pub fn of(config: &Config, database: &str, target: Target) -> Self {
        let entry = config.database(database);
        let own = entry.0.filter(|own| own.server.is_some());
        let index = own.and_then(|own| config.databases.iter().position(|other| std::ptr::eq(other, own)));
        let location = index.map_or(DatabaseLocation::Common, DatabaseLocation::Own);
        Self { target, lag_ms_max: entry.lag_ms_max(config), location }
    }
}

/// The servers that host a given database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseLocation {
    /// The cluster, or the `[[server]]` entries.
    Common,
    /// The server of the `[[database]]` entry with this index.
    Own(usize),
    /// A reload removed the database, which had its own server. It must not fall back to the common servers,
    /// which may have another database of the same name.
    Removed,
}

/// The servers that can serve reads within one lag limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadCandidates {
    pub replicas: Vec<Rc<str>>,
    /// The candidates for the target `any`, which include the primary except during a switchover.
    pub any: Vec<Rc<str>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routing {
    /// The highest known term; 0 outside a cluster.
    pub term: u64,
    /// The primary's `host:port`.
    pub primary: Option<Rc<str>>,
    /// New transactions wait, because a switchover is in progress.
    pub holding: bool,
    /// No agent of the current term is heard, so the lack of a primary says nothing about the servers.
    pub is_unknown: bool,
    /// The primary is in another cluster, so waiting for one here is pointless.
    pub is_standby_cluster: bool,
    /// Set while sessions can be moved to the next primary.
    pub handover: Option<Handover>,
    /// The read candidates for each configured lag limit.
    pub readers: BTreeMap<u64, ReadCandidates>,
    /// The standbys that stream from the primary and serve reads.
    pub standbys: Vec<Rc<str>>,
    /// All standbys that stream from the primary.
    pub followers: BTreeSet<Rc<str>>,
    /// The servers that could become the primary, to which warm connections stay open. They need not be
    /// streaming, since none is during a failover.
    pub successors: BTreeSet<Rc<str>>,
    /// The server that is being promoted. It receives no writes until it is the `primary`.
    pub elected: Option<Rc<str>>,
    /// The servers on which running reads are allowed to finish, including servers that get no new work.
    pub drainable: BTreeSet<Rc<str>>,
    /// The backends that wait behind a query that blocks replay, by server and process ID.
    pub stuck: BTreeSet<(Rc<str>, u32)>,
    /// The server of each `[[database]]` entry that has its own, in the order of the configuration.
    pub own: Vec<Option<Rc<str>>>,
    /// The recent terms, for resolving in-doubt commits.
    pub openings: Vec<TermOpening>,
}

/// The inputs for choosing the servers that serve reads.
#[derive(Clone, Debug, Default)]
pub struct ReadPolicy<'a> {
    /// The configured lag limits, in milliseconds.
    pub limits: BTreeSet<u64>,
    /// The proxy's zone; empty for no preference.
    pub zone: &'a str,
    /// The servers that the proxy cannot reach.
    pub cut_off: BTreeSet<Rc<str>>,
    pub staleness: Staleness<Instant>,
}

impl ReadPolicy<'_> {
    /// The configured lag limits and zone.
    #[must_use]
    pub fn of(config: &Config) -> ReadPolicy<'_> {
        let own = config.databases.iter().filter_map(|d| d.lag_ms_max);
        let limits = own.chain([config.pool.lag_ms_max]).collect();
        ReadPolicy { limits, zone: &config.zone, ..ReadPolicy::default() }
    }
}

struct ReadableServer<'a> {
    address: Rc<str>,
    lag_ms: u64,
    zone: &'a str,
    is_primary: bool,
}

impl Routing {
    /// Builds the table from the agents' routes.
    #[must_use]
    pub fn of(merged: &MergedRoutes, policy: &ReadPolicy<'_>, now: Instant) -> Routing {
        let reached: Vec<(&RouteMember, Rc<str>)> = merged
            .members
            .iter()
            .filter(|m| !m.postgres.is_empty())
            .map(|m| (m, Rc::from(m.postgres.as_str())))
            .filter(|(_, address)| !policy.cut_off.contains(address))
            .collect();
        let standby = |m: &RouteMember| m.role == RouteRole::Standby;
        let readable = readable(merged, &reached, policy, now);
        // A promoted standby may finish the reads that it started.
        let drainable = |m: &RouteMember| standby(m) || m.role == RouteRole::Leader;
        Routing {
            term: merged.term,
            primary: merged.leader.as_ref().map(|leader| Rc::from(leader.postgres.as_str())),
            holding: merged.handing_over,
            is_unknown: merged.leader.is_none() && merged.contact == Contact::NoAgent,
            is_standby_cluster: merged.is_standby_cluster,
            handover: merged.handover.clone(),
            readers: readers(&readable, policy, merged.handing_over),
            standbys: reached
                .iter()
                .filter(|(m, _)| m.streaming && m.is_serving_standby())
                .map(|(_, a)| a.clone())
                .collect(),
            followers: reached.iter().filter(|(m, _)| m.streaming).map(|(_, a)| a.clone()).collect(),
            successors: reached
                .iter()
                .filter(|(m, _)| drainable(m) && !m.maintenance)
                .map(|(_, a)| a.clone())
                .collect(),
            elected: reached
                .iter()
                .find(|(m, _)| {
                    merged.phase == Phase::Elected && m.role == RouteRole::Leader && !m.maintenance
                })
                .map(|(_, a)| a.clone()),
            drainable: reached.iter().filter(|(m, _)| drainable(m)).map(|(_, a)| a.clone()).collect(),
            stuck: reached
                .iter()
                .flat_map(|(m, address)| m.obstacles.waiting.iter().map(|pid| (address.clone(), *pid)))
                .collect(),
            own: Vec::new(),
            openings: merged.openings.clone(),
        }
    }

    /// Builds the table for servers outside a cluster, each given as address and zone.
    #[must_use]
    pub fn fixed(
        leader: Option<(&str, &str)>,
        replicas: &[(&str, &str)],
        policy: &ReadPolicy<'_>,
    ) -> Routing {
        let one = |(address, zone), is_primary| ReadableServer {
            address: Rc::from(address),
            lag_ms: 0,
            zone,
            is_primary,
        };
        let all = leader.into_iter().map(|l| one(l, true));
        let mut readable: Vec<_> = all.chain(replicas.iter().map(|r| one(*r, false))).collect();
        let drainable = readable.iter().map(|r| r.address.clone()).collect();
        readable.retain(|r| !policy.cut_off.contains(&r.address));
        Routing {
            primary: leader.map(|(address, _)| Rc::from(address)),
            readers: readers(&readable, policy, false),
            drainable,
            ..Routing::default()
        }
    }

    /// Builds the table from the configured servers, without the standbys in `cut_off`.
    #[must_use]
    pub fn configured(config: &Config, cut_off: BTreeSet<Rc<str>>) -> Routing {
        fn of(server: &FixedServer) -> (&str, &str) {
            (&server.address, &server.zone)
        }
        let own: Vec<_> = config.databases.iter().map(|d| d.server.as_deref().map(Rc::from)).collect();
        // Without a [[server]], metrics and SHOW ROUTES report the first database's server.
        let first =
            config.databases.first().and_then(|d| d.server.as_deref()).filter(|_| config.servers.is_empty());
        let leader =
            config.servers.iter().find(|s| !s.replica).map(of).or(first.map(|address| (address, "")));
        let replicas: Vec<_> = config.servers.iter().filter(|s| s.replica).map(of).collect();
        Routing {
            own,
            ..Routing::fixed(leader, &replicas, &ReadPolicy { cut_off, ..ReadPolicy::of(config) })
        }
    }

    /// Whether a pool with this `route_request` may start new work on the server at `address`.
    #[must_use]
    pub fn admits(&self, route_request: RouteRequest, address: &Rc<str>) -> bool {
        self.candidates(route_request).iter().any(|one| is_same(one, address))
    }

    /// The servers on which a pool with this `route_request` may start new work.
    #[must_use]
    pub fn candidates(&self, route_request: RouteRequest) -> &[Rc<str>] {
        let readers = || self.readers.get(&route_request.lag_ms_max);
        let list = match route_request.target {
            _ if route_request.location != DatabaseLocation::Common => None,
            Target::Primary => None,
            Target::Replica => readers().map(|r| &r.replicas),
            Target::Any => readers().map(|r| &r.any),
        };
        match (list.filter(|list| !list.is_empty()), self.primary_for(route_request)) {
            (Some(list), _) => list,
            (None, Some(primary)) => std::slice::from_ref(primary),
            (None, None) => &[],
        }
    }

    /// The server that takes the writes of a pool's database.
    #[must_use]
    pub fn primary_for(&self, route_request: RouteRequest) -> Option<&Rc<str>> {
        match route_request.location {
            DatabaseLocation::Common => self.primary.as_ref(),
            DatabaseLocation::Own(index) => self.own.get(index)?.as_ref(),
            DatabaseLocation::Removed => None,
        }
    }

    /// The servers to which connections may be opened in advance: normally the standbys. During a change of
    /// primary, only the elected server, because other logins would compete with its promotion.
    #[must_use]
    pub fn warm_targets(&self) -> &[Rc<str>] {
        if self.primary.is_some() && !self.holding { &self.standbys } else { self.elected.as_slice() }
    }

    /// Whether new transactions for `route_request` must wait, because no server is eligible or the only one
    /// is a primary in a switchover.
    #[must_use]
    pub fn holds(&self, route_request: RouteRequest) -> bool {
        match (self.candidates(route_request), &self.primary) {
            ([], _) => true,
            ([one], Some(primary)) => self.holding && one == primary,
            (_, _) => false,
        }
    }

    /// Whether running work may continue at `address`. `was_primary` says whether the server was the primary when the
    /// work began.
    #[must_use]
    pub fn keeps(&self, route_request: RouteRequest, address: &Rc<str>, was_primary: bool) -> bool {
        // As in PgBouncer, work on a database's previous server may finish after a reload.
        if route_request.location != DatabaseLocation::Common {
            return true;
        }
        let is_primary = self.primary.as_ref() == Some(address);
        match route_request.target {
            Target::Primary => is_primary,
            Target::Replica | Target::Any => (is_primary || !was_primary) && self.drainable.contains(address),
        }
    }

    /// The standbys that are eligible under any lag limit, for display.
    #[must_use]
    pub fn replicas(&self) -> Vec<Rc<str>> {
        let all: BTreeSet<&Rc<str>> = self.readers.values().flat_map(|r| &r.replicas).collect();
        all.into_iter().cloned().collect()
    }
}

/// Compares addresses, by pointer first because they usually share one allocation.
#[must_use]
pub fn is_same(a: &Rc<str>, b: &Rc<str>) -> bool {
    Rc::ptr_eq(a, b) || a == b
}

/// The servers that could serve reads, whatever their lag.
fn readable<'a>(
    merged: &MergedRoutes,
    reached: &[(&'a RouteMember, Rc<str>)],
    policy: &ReadPolicy<'_>,
    now: Instant,
) -> Vec<ReadableServer<'a>> {
    let mut all = Vec::new();
    let mut blocked = Vec::new();
    for (m, address) in reached {
        let is_primary = merged.leader.as_ref().is_some_and(|leader| leader.name == m.name);
        let unblocked = RouteMember { obstacles: ReadObstacles::default(), ..(*m).clone() };
        let lag = if is_primary { Some(0) } else { policy.staleness.lag_ms(&unblocked, now) };
        let Some(lag_ms) = lag.filter(|_| !m.obstacles.is_draining) else { continue };
        let list = if m.obstacles.is_replay_blocked { &mut blocked } else { &mut all };
        list.push(ReadableServer { address: address.clone(), lag_ms, zone: &m.zone, is_primary });
    }
    // Readers leave the target of a switchover while its position is still one that another standby can reach.
    if let Some(handover) = &merged.handover {
        let is_target =
            |server: &ReadableServer<'_>| !server.is_primary && *server.address == *handover.target;
        if all
            .iter()
            .any(|other| !other.is_primary && !is_target(other) && other.lag_ms < SUBSTITUTE_LAG_MS_MAX)
        {
            all.retain(|server| !is_target(server));
        }
    }
    // A standby whose replay is blocked is still better than no server.
    if all.is_empty() { blocked } else { all }
}

fn readers(
    all: &[ReadableServer<'_>],
    policy: &ReadPolicy<'_>,
    handing_over: bool,
) -> BTreeMap<u64, ReadCandidates> {
    let near = |r: &&&ReadableServer<'_>| !policy.zone.is_empty() && r.zone == policy.zone;
    // Prefer the proxy's zone, and fall back to all zones.
    let chosen = |list: Vec<&ReadableServer<'_>>| -> Vec<Rc<str>> {
        let ours: Vec<_> = list.iter().filter(near).map(|r| r.address.clone()).collect();
        if ours.is_empty() { list.iter().map(|r| r.address.clone()).collect() } else { ours }
    };
    let with = |limit: u64| {
        let fresh = || all.iter().filter(move |r| r.lag_ms <= limit);
        let replicas = chosen(fresh().filter(|r| !r.is_primary).collect());
        let any = chosen(fresh().filter(|r| !(r.is_primary && handing_over)).collect());
        ReadCandidates { replicas, any }
    };
    policy.limits.iter().map(|limit| (*limit, with(*limit))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::fixtures::member;
    use cluster::NodeId;
    use route::merge::Leader;

    const LIMIT: u64 = 1_000;

    /// The primary n1 and the standby n2 are in zone a; n3 and n4 are in zone b.
    fn shop(change: impl Fn(&mut MergedRoutes)) -> MergedRoutes {
        let mut merged = MergedRoutes {
            term: 4,
            leader: Some(Leader { name: NodeId::new("n1").expect("good"), postgres: "n1".to_string() }),
            members: vec![
                member("n1", RouteRole::Leader, "a", 0),
                member("n2", RouteRole::Standby, "a", 50),
                member("n3", RouteRole::Standby, "b", 0),
                member("n4", RouteRole::Standby, "b", 500),
            ],
            ..MergedRoutes::default()
        };
        change(&mut merged);
        merged
    }

    fn policy(zone: &str) -> ReadPolicy<'_> {
        ReadPolicy { limits: [100, LIMIT].into(), zone, ..ReadPolicy::default() }
    }

    fn shown(routing: &Routing, target: Target, lag_ms_max: u64) -> String {
        routing.candidates(RouteRequest::new(target, lag_ms_max)).join(" ")
    }

    #[track_caller]
    fn check(merged: &MergedRoutes, zone: &str, expect: [&str; 4]) {
        let routing = Routing::of(merged, &policy(zone), Instant::now());
        let got = [
            shown(&routing, Target::Primary, LIMIT),
            shown(&routing, Target::Replica, LIMIT),
            shown(&routing, Target::Replica, 100),
            shown(&routing, Target::Any, LIMIT),
        ];
        assert_eq!(got, expect);
    }

    #[test]
    fn readers_go_to_replicas_within_their_limit_of_lag() {
        check(&shop(|_| {}), "", ["n1", "n2 n3 n4", "n2 n3", "n1 n2 n3 n4"]);
        check(&shop(|m| m.members[2].streaming = false), "", ["n1", "n2 n4", "n2", "n1 n2 n4"]);
        check(&shop(|m| m.members[2].maintenance = true), "", ["n1", "n2 n4", "n2", "n1 n2 n4"]);
        check(&shop(|m| m.members[2].unreachable = true), "", ["n1", "n2 n4", "n2", "n1 n2 n4"]);
        check(&shop(|m| m.members[1].replay_lag_ms = None), "", ["n1", "n3 n4", "n3", "n1 n3 n4"]);
        let behind = |m: &mut MergedRoutes| m.members.iter_mut().for_each(|m| m.replay_lag_ms = Some(5_000));
        check(&shop(behind), "", ["n1", "n1", "n1", "n1"]);
        check(&shop(|m| m.leader = None), "", ["", "n2 n3 n4", "n2 n3", "n2 n3 n4"]);
    }

    #[test]
    fn standbys_keep_serving_reads_during_a_failover() {
        let (mut policy, start) = (policy(""), Instant::now());
        policy.staleness.note(&shop(|_| {}).members, start);
        let elected = shop(|m| {
            m.leader = None;
            m.members.iter_mut().for_each(|m| m.streaming = false);
            m.members[0].role = RouteRole::Standby;
            m.members[1].role = RouteRole::Leader;
        });
        let read = RouteRequest::new(Target::Replica, LIMIT);
        let after = |ms| Routing::of(&elected, &policy, start + std::time::Duration::from_millis(ms));
        assert_eq!(after(300).candidates(read).join(" "), "n3 n4");
        assert_eq!(after(600).candidates(read).join(" "), "n3", "n4 was behind already");
        assert!(after(1_001).holds(read));
        assert!(after(0).keeps(read, &Rc::from("n2"), false), "its running reads may finish");
        assert!(after(0).standbys.is_empty());
    }

    #[test]
    fn during_a_change_of_primary_connections_are_preopened_only_to_the_elected_server() {
        let targets = |phase, has_primary: bool, handing_over| {
            let mut merged = MergedRoutes { phase, handing_over, ..shop(|_| {}) };
            merged.leader = merged.leader.filter(|_| has_primary);
            Routing::of(&merged, &policy(""), Instant::now()).warm_targets().join(" ")
        };
        assert_eq!(targets(Phase::Open, true, false), "n2 n3 n4");
        assert_eq!(targets(Phase::Open, true, true), "");
        assert_eq!(targets(Phase::Open, false, false), "");
        assert_eq!(targets(Phase::Elected, false, false), "n1");
    }

    #[test]
    fn reads_prefer_the_local_zone() {
        check(&shop(|_| {}), "a", ["n1", "n2", "n2", "n1 n2"]);
        check(&shop(|_| {}), "b", ["n1", "n3 n4", "n3", "n3 n4"]);
        check(&shop(|_| {}), "c", ["n1", "n2 n3 n4", "n2 n3", "n1 n2 n3 n4"]);
        // The only standby in zone a exceeds the lower lag limit.
        let behind = |m: &mut MergedRoutes| m.members[1].replay_lag_ms = Some(500);
        check(&shop(behind), "a", ["n1", "n2", "n3", "n1 n2"]);
        let gone = |m: &mut MergedRoutes| m.members[1].streaming = false;
        check(&shop(gone), "a", ["n1", "n3 n4", "n3", "n1"]);
    }

    #[test]
    fn primary_gets_no_reads_during_a_switchover() {
        let merged = shop(|m| m.handing_over = true);
        check(&merged, "", ["n1", "n2 n3 n4", "n2 n3", "n2 n3 n4"]);
        let routing = Routing::of(&merged, &policy(""), Instant::now());
        let holds = |target| routing.holds(RouteRequest::new(target, LIMIT));
        assert!(holds(Target::Primary) && !holds(Target::Replica) && !holds(Target::Any));
        let alone = shop(|m| {
            m.handing_over = true;
            m.members.truncate(1);
        });
        let routing = Routing::of(&alone, &policy(""), Instant::now());
        for target in [Target::Primary, Target::Replica, Target::Any] {
            assert!(routing.holds(RouteRequest::new(target, LIMIT)), "{target:?}");
        }
    }

    #[test]
    fn running_reads_may_finish_on_an_ineligible_standby() {
        let read = RouteRequest::new(Target::Replica, LIMIT);
        let write = RouteRequest::new(Target::Primary, LIMIT);
        let at = |n: &str| Rc::from(n);
        let drained = Routing::of(&shop(|m| m.members[1].maintenance = true), &policy(""), Instant::now());
        assert!(!drained.admits(read, &at("n2")) && drained.keeps(read, &at("n2"), false));
        assert!(!drained.keeps(write, &at("n2"), false));
        // After n2 is promoted, reads on standbys may finish, but work that n1 began as primary may not.
        let after = Routing::of(
            &shop(|m| {
                m.term = 5;
                m.leader =
                    Some(Leader { name: NodeId::new("n2").expect("good"), postgres: "n2".to_string() });
                m.members[0].role = RouteRole::Standby;
                m.members[1].role = RouteRole::Leader;
            }),
            &policy(""),
            Instant::now(),
        );
        assert!(after.keeps(read, &at("n2"), false) && after.keeps(read, &at("n1"), false));
        assert!(!after.keeps(read, &at("n1"), true) && !after.keeps(write, &at("n1"), true));
        let cut = ReadPolicy { cut_off: [at("n3")].into(), ..policy("") };
        let cut = Routing::of(&shop(|_| {}), &cut, Instant::now());
        assert!(!cut.admits(read, &at("n3")) && !cut.keeps(read, &at("n3"), false));
    }

    #[test]
    fn reads_prefer_the_local_zone_without_a_cluster() {
        let routing = Routing::fixed(Some(("m", "a")), &[("r1", "a"), ("r2", "b")], &policy("b"));
        assert_eq!(shown(&routing, Target::Replica, LIMIT), "r2");
        assert_eq!(shown(&routing, Target::Primary, LIMIT), "m");
        let alone = Routing::fixed(Some(("m", "")), &[], &policy(""));
        assert_eq!(shown(&alone, Target::Replica, LIMIT), "m");
    }
}
