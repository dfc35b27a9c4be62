//! Predicts the result of `tanist force-new-store`: the dead members, the new primary and the possible loss.
//!
//! The command is refused if a majority is reachable or another survivor has a newer cluster state.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use cluster::command::{Evidence, Kind, Member};
use cluster::{ClusterState, CommandRefusal, Lsn, NodeId, StoreId, Term};

use super::evidence::{expected_evidence, required_position};
use super::failover::{FailoverForecast, chosen, fast_forwarded};
use super::loss;
use super::refusal::{AbsentMember, ForecastError};
use crate::state::{ALIVE_MS, ClusterSnapshot};
use crate::verdict::list;

/// An agent must have run this long to know which members are reachable.
const UPTIME_MIN_MS: u64 = 5_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewStoreForecast {
    /// The initial state of the new store.
    pub state: ClusterState,
    /// The reachable members, including this one.
    pub survivors: BTreeSet<NodeId>,
    pub dead: Vec<DeadMember>,
    /// Surviving members whose tags or maintenance mode are cleared, so that the cluster can have a primary
    /// and a synchronous standby.
    pub freed: Vec<NodeId>,
    /// The predicted election; `None` in a standby cluster.
    pub forecast: Option<FailoverForecast>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadMember {
    pub who: AbsentMember,
    /// The last reported end of the member's WAL.
    pub end: Option<Lsn>,
}

/// Why a new store cannot be forced on this member.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::From)]
pub enum NewStoreError {
    /// A majority of the Raft voters is reachable, so the old store can still work.
    Majority { heard: Vec<NodeId>, voters: usize },
    /// This agent has not run long enough to know which members are reachable.
    JustStarted,
    /// Another survivor has a newer cluster state. The pairs are term and revision.
    Newer { node: NodeId, has: (Term, u64), own: (Term, u64) },
    /// The operator did not list exactly these unreachable members as dead.
    Unnamed(BTreeSet<NodeId>),
    /// No primary could be elected in the new store.
    #[from(ForecastError, CommandRefusal)]
    NoElection(ForecastError),
}

impl NewStoreError {
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Majority { .. } | Self::JustStarted => "TAN0654",
            Self::Newer { .. } => "TAN0655",
            Self::Unnamed(_) => "TAN0656",
            Self::NoElection(why) => why.code(),
        }
    }

    /// The fix to suggest to the operator.
    #[must_use]
    pub fn advice(&self) -> String {
        match self {
            Self::Majority { .. } => {
                "Nothing was changed. Check 'tanist status' and the logs of the reachable members".into()
            }
            Self::JustStarted => "Retry in a few seconds".into(),
            Self::Newer { node, .. } => alloc::format!("Send the request to {node} with --api URL"),
            Self::Unnamed(dead) => alloc::format!(
                "Nothing was changed. If all of these members are permanently lost, run: tanist \
                 force-new-store --dead {}",
                list(dead)
            ),
            Self::NoElection(ForecastError::WouldLose(absent)) if !absent.is_empty() => alloc::format!(
                "Nothing was changed. Retry when 'tanist status' shows a WAL position for {0}. To continue without \
                 the commits of {0}, stop Tanist there and extend the list after --dead",
                list(absent.iter().map(|member| &member.node))
            ),
            Self::NoElection(why) => why.advice(),
        }
    }
}

impl fmt::Display for NewStoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Majority { heard, voters } => write!(
                f,
                "no new store is needed: {} of {voters} voters are reachable ({}), which is a majority",
                heard.len(),
                list(heard)
            ),
            Self::JustStarted => {
                f.write_str("this agent just started and does not yet know which members are reachable")
            }
            Self::Newer { node, has, own } => write!(
                f,
                "{node} has newer cluster state (term {}, revision {}) than this member (term {}, revision \
                 {})",
                has.0, has.1, own.0, own.1
            ),
            Self::Unnamed(dead) if dead.is_empty() => {
                f.write_str("all members are reachable, so none can be declared dead")
            }
            Self::Unnamed(dead) => {
                write!(f, "--dead must list exactly the unreachable members: {}", list(dead))
            }
            Self::NoElection(why) => why.fmt(f),
        }
    }
}

impl fmt::Display for DeadMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(end) = self.end else { return self.who.fmt(f) };
        write!(f, "{}, last known WAL position {end}", self.who)
    }
}

impl fmt::Display for NewStoreForecast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let generation = self.state.store.generation;
        write!(f, "a new state store is created on {} (generation {generation})", list(&self.survivors))?;
        if !self.dead.is_empty() {
            let dead = self.dead.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
            write!(f, "; declared dead, and able to rejoin only as new members: {dead}")?;
        }
        if !self.freed.is_empty() {
            write!(
                f,
                "; restrictions on promotion and synchronous replication are removed from {}",
                list(&self.freed)
            )?;
        }
        match &self.forecast {
            Some(forecast) => write!(f, "; {forecast}"),
            None => f.write_str("; the cluster remains a standby cluster"),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct NewStore<'a> {
    /// The member on whose host the store is created.
    pub by: &'a NodeId,
    /// Unix milliseconds.
    pub at_ms: u64,
    /// A random ID for the new store.
    pub id: u64,
}

/// Predicts the result of forcing a new store. `voters` holds the Raft IDs of the old store's voters.
/// `named` lists the members that the operator declares dead; it is `None` for a preview.
pub fn forecast_new_store(
    snapshot: ClusterSnapshot<'_>,
    asked: &NewStore<'_>,
    voters: &[u64],
    named: Option<&BTreeSet<NodeId>>,
) -> Result<NewStoreForecast, NewStoreError> {
    let (state, me) = (snapshot.state, asked.by);
    let there = |n: &NodeId| n == me || snapshot.age(n).is_some_and(|age| age < ALIVE_MS);
    if snapshot.reports.get(me).is_none_or(|(own, _)| own.up_ms < UPTIME_MIN_MS) {
        return Err(NewStoreError::JustStarted);
    }
    refuse_majority(state, voters, there)?;
    refuse_older(snapshot, me, there)?;
    let members = || state.members.iter().filter(|(_, m)| m.has_membership()).map(|(n, _)| n.clone());
    let (survivors, dead): (BTreeSet<NodeId>, BTreeSet<NodeId>) = members().partition(there);
    if named.is_some_and(|named| *named != dead) {
        return Err(NewStoreError::Unnamed(dead));
    }
    let after = state.with_new_store(me, &dead, asked.at_ms, asked.id)?;
    let forecast =
        after.standby().is_none().then(|| elected(snapshot, &after, &survivors, &dead)).transpose()?;
    let end = |n: &NodeId| snapshot.reports.get(n).and_then(|(r, _)| r.server.as_ref()).map(|s| s.end);
    let gone = |n: &NodeId| DeadMember {
        end: end(n),
        who: AbsentMember { node: n.clone(), heard_ms: snapshot.age(n) },
    };
    let may = |s: &ClusterState, n: &NodeId| s.members.get(n).map(|m| (m.leads(), m.acknowledges()));
    let freed = survivors.iter().filter(|n| may(state, n) != may(&after, n)).cloned().collect();
    Ok(NewStoreForecast { state: after, survivors, freed, dead: dead.iter().map(gone).collect(), forecast })
}

/// Refuses if the old store has a majority, unless the operator is resolving a conflict between two stores.
fn refuse_majority(
    state: &ClusterState,
    voters: &[u64],
    there: impl Fn(&NodeId) -> bool,
) -> Result<(), NewStoreError> {
    let votes = |m: &Member| voters.contains(&m.raft_id);
    let heard = state.members.iter().filter(|(n, m)| votes(m) && there(n)).map(|(n, _)| n.clone());
    let heard: Vec<NodeId> = heard.collect();
    if state.contested.is_none() && heard.len() * 2 > voters.len() {
        return Err(NewStoreError::Majority { heard, voters: voters.len() });
    }
    Ok(())
}

fn refuse_older(
    snapshot: ClusterSnapshot<'_>,
    me: &NodeId,
    there: impl Fn(&NodeId) -> bool,
) -> Result<(), NewStoreError> {
    let own = (snapshot.state.leadership.term, snapshot.state.revision);
    let same = |id: StoreId| id == snapshot.state.store;
    let others = snapshot.reports.iter().filter(|(n, (r, _))| *n != me && there(n) && same(r.store));
    let best = others.max_by_key(|(_, (r, _))| (r.term_seen, r.revision_seen));
    match best.map(|(n, (r, _))| (n, (r.term_seen, r.revision_seen))) {
        Some((node, has)) if has > own => Err(NewStoreError::Newer { node: node.clone(), has, own }),
        Some(_) | None => Ok(()),
    }
}

/// Predicts the election among the survivors.
fn elected(
    snapshot: ClusterSnapshot<'_>,
    after: &ClusterState,
    survivors: &BTreeSet<NodeId>,
    dead: &BTreeSet<NodeId>,
) -> Result<FailoverForecast, ForecastError> {
    let term = after.leadership.term;
    let heard = snapshot.reports.values().map(|(r, _)| r).filter(|r| survivors.contains(&r.member.node));
    let data = |n: &NodeId| after.members.get(n).is_some_and(|m| m.kind != Kind::Witness);
    let evidence: Vec<Evidence> =
        heard.filter(|r| data(&r.member.node)).map(|r| expected_evidence(snapshot, r, term)).collect();
    let needed = required_position(snapshot, after, &evidence)?;
    let evidence = fast_forwarded(snapshot, after, evidence, needed);
    let best = chosen(snapshot, after, &evidence, needed)?;
    let loss = loss::of(snapshot, after, &evidence, best, dead);
    let (leader, position) = (best.member.node.clone(), best.position.unwrap_or_default());
    Ok(FailoverForecast { term, leader, position, loss })
}
