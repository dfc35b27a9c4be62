//! Adds, removes and re-clones members, and checks their storage.

use std::time::Duration;

use api::requests::MemberBody;
use axum::http::StatusCode;
use cluster::CodedError;
use cluster::NodeId;
use cluster::command::{Addresses, Change, Kind};
use cluster::goal::Goal;
use cluster::raft_voters::voting_members;
use cluster::report::Report;
use failover::forecast;
use host_config::check_address;
use postgres::unlogged::UnloggedReport;
use tokio::time::timeout;

use crate::ApiState;
use crate::idempotent::ensure;
use crate::reply::{
    CommandResult, HttpResult, Request, conflict, done, forecast_refusal, parse_node, problem,
    require_membership, submit,
};
use agent::backups::backlog::has_kept_wal;
use agent::base::snapshot::Snapshot;
use agent::rpc::{PeerCall, StorageCall};

/// How long a removal waits for Raft's voters to follow a change of members that has just been made.
const VOTERS_LIMIT: Duration = Duration::from_secs(1);
/// The timeout for asking a member about its storage. It is below the API client's timeout of 5 s.
const CHECK_LIMIT: Duration = Duration::from_secs(3);

pub(crate) async fn reinit(api: ApiState, node: String, _: Request) -> CommandResult {
    let node = parse_node(&node)?;
    require_membership(&api)?;
    api.shared.wait_for_primary_report().await;
    let foreseen = forecast::reinit(api.shared.snapshot().forecast_input(), &api.config.name, &node)
        .map_err(forecast_refusal)?;
    check_source(&api)?;
    check_storage(&api, &node).await?;
    let state = submit(&api, Change::Reinit { node: node.clone() }).await?;
    Ok(done(&state, format!("{node} {foreseen}"), false))
}

/// Refuses a re-clone that would copy a damaged primary.
fn check_source(api: &ApiState) -> HttpResult<()> {
    let snapshot = api.shared.snapshot();
    let primary =
        snapshot.state.leadership.leader.as_ref().and_then(|leader| snapshot.reports.get(&leader.node));
    let is_damaged = |report: &Report| {
        let accepted = &snapshot.state.settings.accepted_problems;
        let copy = report.server.as_ref().and_then(|server| server.copy.as_ref());
        copy.is_some_and(|copy| copy.open_damage(&report.member.node, accepted).next().is_some())
    };
    match primary.filter(|(report, _)| is_damaged(report)) {
        Some((report, _)) => Err(crate::reply::refuse(
            "TAN1202",
            &format!("a re-clone would copy the damage of primary {}", report.member.node),
            "Switch over to an intact member first, or give up the damaged data with 'tanist problem accept'",
        )),
        None => Ok(()),
    }
}

/// Refuses a re-clone if `node` cannot store the copy. If `node` does not answer, the re-clone is allowed,
/// because the member repeats this check before it stops its server.
async fn check_storage(api: &ApiState, node: &NodeId) -> HttpResult<()> {
    let snapshot = api.shared.aged();
    let state = &snapshot.state;
    let is_heard = snapshot.forecast_input().alive(node).is_some();
    if !is_heard || state.members.get(node).is_none_or(|member| member.kind != Kind::Data) {
        return Ok(());
    }
    let leader =
        state.leadership.leader.as_ref().filter(|_| state.standby().is_none()).and_then(|l| state.member(l));
    let primary = leader.map(|member| member.addresses.postgres.clone()).unwrap_or_default();
    let call = PeerCall::Storage(StorageCall::CheckCopy {
        primary,
        may_discard: forecast::may_discard(snapshot.forecast_input(), node),
    });
    let answer =
        timeout(CHECK_LIMIT, api.dispatcher.call_member::<Option<CodedError>>(state, node, &call)).await;
    let Ok(Ok(Some(why))) = answer else { return Ok(()) };

    let (what, remedy) = why.fact_and_remedy("Check the member's storage");
    let what = format!("{node} cannot be re-cloned: {what}");
    Err(conflict(why.code().unwrap_or("TAN0462"), &what, &format!("{remedy}. Nothing was changed")))
}

/// For a dry run, describes the rows of unlogged tables that would be lost if the primary stopped. Returns
/// `None` if there are none.
pub(crate) async fn unlogged_rows(api: &ApiState) -> Option<String> {
    let state = api.shared.state();
    let leader = state.leadership.leader.as_ref().filter(|_| state.standby().is_none())?;
    let call = PeerCall::Storage(StorageCall::UnloggedTables);
    let asked = api.dispatcher.call_member::<UnloggedReport>(&state, &leader.node, &call);
    let tables = match timeout(CHECK_LIMIT, asked).await {
        Ok(Ok(found)) => found.describe()?,
        Ok(Err(_)) | Err(_) => format!("any unlogged tables, which {} did not list", leader.node),
    };
    Some(format!("the rows of {tables}"))
}

pub(crate) async fn add_member(api: ApiState, request: Request<MemberBody>) -> CommandResult {
    let asked = request.required_body("See the HTTP API reference")?;
    check_addresses(&asked.registration.addresses)?;
    let change = Change::AddMember { node: asked.name.clone(), registration: asked.registration.clone() };
    let goal = Goal::Member(&asked.name, &asked.registration);
    let apply = async {
        let state = submit(&api, change).await?;
        let said = format!(
            "{} may join: start its agent with a certificate issued to that name by the cluster's CA",
            asked.name
        );
        Ok(done(&state, said, false))
    };
    ensure(&api, &request.head, goal, apply).await
}

/// Validates the addresses in a request to add a member. Empty ones are allowed, because the agent reports
/// its addresses when it joins.
fn check_addresses(given: &Addresses) -> HttpResult<()> {
    let known = |a: &&String| !a.is_empty();
    for address in [&given.peers, &given.api, &given.postgres].into_iter().filter(known) {
        if let Err(why) = check_address(address) {
            let advice = "Nothing was changed; specify the peer address of the member's agent";
            let what = format!("invalid address '{address}': {why}");
            return Err(problem(StatusCode::BAD_REQUEST, "TAN0620", &what, advice));
        }
    }
    Ok(())
}

/// Refuses to remove a vote if the remaining voters would lack a reachable majority. The store could then
/// commit nothing, and an asynchronous cluster would lose its primary.
pub(crate) async fn require_remaining_quorum(api: &ApiState, node: &NodeId) -> HttpResult<()> {
    require_membership(api)?;
    let snapshot =
        api.shared.wait_for(VOTERS_LIMIT, |now| RemainingVoters::of(now, node).have_quorum()).await;
    let voters = RemainingVoters::of(&snapshot, node);
    if voters.have_quorum() {
        return Ok(());
    }
    let what = format!(
        "removing {node} would leave only {} of {} voters reachable, so the state store would lose \
         its quorum",
        voters.reachable, voters.all
    );
    let advice = if voters.silent.is_empty() {
        "Try again when the state store has dropped the votes of former members".to_string()
    } else {
        format!("Restore {} first, or remove the members that are permanently lost", voters.silent.join(", "))
    };
    Err(conflict("TAN0661", &what, &advice))
}

/// The store's voters without one member.
struct RemainingVoters {
    all: usize,
    reachable: usize,
    /// The unreachable members. The Raft ID of a lost disk has no name.
    silent: Vec<String>,
}

impl RemainingVoters {
    fn of(snapshot: &Snapshot, without: &NodeId) -> Self {
        let mut voters = voting_members(&snapshot.state, &snapshot.raft_voters);
        voters.retain(|voter| *voter != Some(without));
        let (reachable, silent): (Vec<&NodeId>, Vec<&NodeId>) =
            voters.iter().flatten().partition(|n| snapshot.forecast_input().alive(n).is_some());
        let silent = silent.into_iter().map(ToString::to_string).collect();
        Self { all: voters.len(), reachable: reachable.len(), silent }
    }

    /// Without any remaining voter, the command's own checks decide.
    fn have_quorum(&self) -> bool {
        self.all == 0 || self.reachable > self.all / 2
    }
}

pub(crate) async fn remove_member(api: ApiState, node: String, request: Request) -> CommandResult {
    let node = parse_node(&node)?;
    let apply = async {
        require_remaining_quorum(&api, &node).await?;
        if api.shared.aged().forecast_input().alive(&node).is_some_and(has_kept_wal) {
            let what = format!("{node} has unarchived WAL that no other member has");
            return Err(conflict(
                "TAN1080",
                &what,
                "Repair the backup repository first; see 'tanist status'",
            ));
        }
        let state = submit(&api, Change::RemoveMember { node: node.clone() }).await?;
        Ok(done(&state, format!("removing member {node}"), false))
    };
    ensure(&api, &request.head, Goal::Removed(&node), apply).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::command::{Member, MemberState};
    use cluster::report::Report;
    use cluster::{ClusterState, MemberId};

    #[test]
    fn learner_does_not_count_toward_the_remaining_quorum() {
        let node = |raft_id: u64| NodeId::new(&format!("n{raft_id}")).unwrap();
        let (mut state, mut snapshot) = (ClusterState::default(), Snapshot::default());
        for raft_id in 1..=4 {
            let member = Member { incarnation: 1, raft_id, state: MemberState::Voter, ..Member::default() };
            state.members.insert(node(raft_id), member);
            snapshot.reports.insert(node(raft_id), (Report::first(MemberId::new(node(raft_id), 1)), 0));
        }
        snapshot.reports.remove(&node(2));
        snapshot.state = state.into();
        for (voters, may_remove) in
            [(vec![1, 2, 3, 4], true), (vec![1, 2, 3], false), (vec![1, 2, 3, 4, 9], false), (vec![], true)]
        {
            snapshot.raft_voters.clone_from(&voters);
            assert_eq!(RemainingVoters::of(&snapshot, &node(3)).have_quorum(), may_remove, "{voters:?}");
        }
    }
}
