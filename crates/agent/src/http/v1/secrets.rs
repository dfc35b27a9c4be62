//! New passwords for Tanist's own roles and a new token, carried to every member while everything runs.
//!
//! Each round looks at what all members know, and has them go the next step ([`steps`]). So it does
//! not matter who began, whether he lived, or who leads meanwhile.

use std::time::Duration;

use api::certificates::{ROTATION_INCOMPLETE, RotateSecretsBody};
use axum::response::Response;
use cluster::state::Phase;
use cluster::{ClusterState, NodeId};
use itertools::Itertools;
use postgres::SuperuserStatus;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::http::ApiState;
use crate::http::reply::{CommandResult, HttpResult, Request, conflict, done, refuse};
use crate::rpc::{PeerCall, SecretsCall};
use crate::secret_rotation::state::{SecretSet, SecretsState};
use crate::secret_rotation::steps::{self, MemberStates, RotationStep};

/// Longest that it is tried again, a little less than clients wait for an answer.
const LIMIT: Duration = Duration::from_secs(3);
/// Between two tries.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn rotate_secrets(api: ApiState, request: Request<RotateSecretsBody>) -> CommandResult {
    let asked = request.body()?;
    // A task of its own: a client that goes away breaks no step off.
    let replaced = tokio::spawn(async move { replace(&api, &asked).await }).await;
    replaced.unwrap_or_else(|why| Err(incomplete(&why.to_string())))
}

async fn replace(api: &ApiState, asked: &RotateSecretsBody) -> CommandResult {
    let (all, away) = member_states(api).await;
    if steps::next(&all) == RotationStep::Make {
        // Who is away now would know no password afterwards that is good.
        if let Some(why) = away {
            let what = format!("cannot send new passwords to all members ({why})");
            return Err(refuse("TAN0665", &what, "Restore or remove the listed members, then retry"));
        }
        begin(api, asked).await?;
    }
    let (began, mut superuser) = (Instant::now(), false);
    loop {
        let known = api.secret_store().known();
        superuser |= known.replaces_superuser();
        match round(api).await {
            Ok(true) => {
                return Ok(done(&api.shared.snapshot().state, success_message(api, superuser), false));
            }
            Ok(false) => {}
            Err(why) if began.elapsed() > LIMIT => return Err(incomplete(&why)),
            // A leader that changes, say.
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

fn success_message(api: &ApiState, superuser: bool) -> String {
    let token = api.config.token_file.display();
    let whose = if superuser { "Tanist's own roles and the superuser" } else { "Tanist's own roles" };
    format!(
        "{whose} have new passwords, and the API has a new token; the old ones are no longer \
         accepted. The files on all members are updated; replace any other copy of '{token}'"
    )
}

fn incomplete(why: &str) -> Response {
    let what = format!("some members do not use the new passwords yet ({why})");
    let advice = "Both old and new passwords remain valid. Restore or remove the listed members, then repeat \
         the command to continue";
    conflict(ROTATION_INCOMPLETE, &what, advice)
}

/// What those know who answer, and who does not.
async fn member_states(api: &ApiState) -> (MemberStates, Option<String>) {
    let (mut all, mut away) = (MemberStates::new(), Vec::new());
    for (node, said) in call_each::<SecretsState>(api, to_all_members(api, &SecretsCall::Standing)).await {
        match said {
            Ok(state) => drop(all.insert(node, state)),
            Err(why) => away.push(format!("{node}: {why}")),
        }
    }
    (all, Some(away.join("; ")).filter(|a| !a.is_empty()))
}

/// One step by everybody who has not gone it; true when none is left.
async fn round(api: &ApiState) -> Result<bool, String> {
    let state = api.shared.state();
    let (all, away) = member_states(api).await;
    if let Some(why) = away {
        return Err(why);
    }
    match steps::next(&all) {
        RotationStep::Make => return Ok(true),
        RotationStep::Offer { print, holder, to } => {
            let hand = |(to, seen)| (holder.clone(), SecretsCall::Hand { print: print.clone(), to, seen });
            require_each(api, to.into_iter().map(hand).collect()).await?;
        }
        RotationStep::Use { print, by } => {
            // The leader first, as its roles say what is good.
            let (first, rest) = by.into_iter().partition(|node| Some(node) == leader(&state));
            for some in [first, rest] {
                require_each(api, to_all(some, &SecretsCall::Use(print.clone()))).await?;
            }
        }
        RotationStep::Forget { print, by } => {
            let leader = leader(&state).ok_or("the cluster has no primary")?;
            require_each(api, to_all(vec![leader.clone()], &SecretsCall::Settle(print.clone()))).await?;
            // This one last: who asked with the old token can ask here again.
            let (last, rest) = by.into_iter().partition(|node| *node == api.config.name);
            for some in [rest, last] {
                require_each(api, to_all(some, &SecretsCall::Forget(print.clone()))).await?;
            }
        }
    }
    Ok(false)
}

/// Has each do its part; the first that does not says why.
async fn require_each(api: &ApiState, asked: Vec<(NodeId, SecretsCall)>) -> Result<(), String> {
    let told = call_each::<bool>(api, asked).await;
    told.into_iter().try_for_each(|(node, said)| said.map(drop).map_err(|why| format!("{node}: {why}")))
}

/// At once, as some may be far away.
async fn call_each<T: DeserializeOwned + Send + 'static>(
    api: &ApiState,
    asked: Vec<(NodeId, SecretsCall)>,
) -> Vec<(NodeId, Result<T, String>)> {
    let (mut all, state) = (JoinSet::new(), api.shared.state());
    for (node, asked) in asked {
        let (dispatcher, state) = (api.dispatcher.clone(), state.clone());
        all.spawn(async move {
            let said = dispatcher.call_member(&state, &node, &PeerCall::Secrets(asked)).await;
            (node, said)
        });
    }
    all.join_all().await
}

fn to_all(nodes: Vec<NodeId>, asked: &SecretsCall) -> Vec<(NodeId, SecretsCall)> {
    nodes.into_iter().map(|node| (node, asked.clone())).collect()
}

fn to_all_members(api: &ApiState, asked: &SecretsCall) -> Vec<(NodeId, SecretsCall)> {
    let state = api.shared.state();
    let all = state.members.iter().filter(|(_, m)| m.has_membership()).map(|(node, _)| node.clone());
    to_all(all.collect(), asked)
}

fn leader(state: &ClusterState) -> Option<&NodeId> {
    state.ctl.leader.as_ref().filter(|_| state.ctl.phase == Phase::Open).map(|l| &l.node)
}

fn not_now(what: &str, advice: &str) -> Response {
    refuse("TAN0667", what, advice)
}

/// Makes a new set, known to this member alone, if nothing speaks against it.
async fn begin(api: &ApiState, asked: &RotateSecretsBody) -> HttpResult<()> {
    let snapshot = api.shared.aged();
    let failed = |why: String| not_now(&why, "Check the agent's log");
    let certificate = api.dispatcher.certificates.host_certificate().map_err(failed)?;
    if certificate.believed.len() > 1 {
        let what = "the old CA is still trusted, so a holder of its key could read the new passwords";
        return Err(not_now(what, "Run 'tanist certs rotate --finish' first"));
    }
    if let Some((node, _)) = snapshot.reports.iter().find(|(_, (report, _))| report.progress.is_some()) {
        let what = format!("{node} is resynchronizing with the primary, and the rotation would interrupt it");
        return Err(not_now(&what, "Retry when 'tanist status' shows that it has finished"));
    }
    let Some(leader) = leader(&snapshot.state) else {
        return Err(not_now("the cluster has no primary", "'tanist status' shows why"));
    };
    let keeps = asked.keep_superuser || !is_superuser_ours(api, leader).await?;
    let known = api.secret_store().known();
    let set = SecretSet::generate(keeps.then_some(&known.used)).map_err(|e| failed(e.to_string()))?;
    let offer = SecretsCall::Offer { set, seen: known.to_state() };
    require_each(api, vec![(api.config.name.clone(), offer)]).await.map_err(failed)
}

/// Whether the superuser's password is one that Tanist made and no client uses.
async fn is_superuser_ours(api: &ApiState, leader: &NodeId) -> HttpResult<bool> {
    let all = call_each::<Option<SuperuserStatus>>(api, to_all_members(api, &SecretsCall::Superuser)).await;
    let (mut ours, mut clients) = (false, Vec::new());
    for (node, said) in all {
        let unknown = |why: String| {
            let what =
                format!("could not check whether clients use the superuser's password ({node}: {why})");
            not_now(&what, "Use --keep-superuser to leave that password unchanged")
        };
        let Some(found) = said.map_err(unknown)? else { continue };
        ours |= found.ours && node == *leader;
        clients.extend(found.clients);
    }
    if !ours || clients.is_empty() {
        return Ok(ours);
    }
    let what = format!(
        "clients are connected as the superuser with the password that Tanist generated, and would be \
         unable to reconnect (from {})",
        clients.iter().sorted().dedup().join(", ")
    );
    let advice = "Give applications their own role and terminate unknown sessions, or use --keep-superuser to \
         leave the superuser's password unchanged";
    Err(refuse("TAN0668", &what, advice))
}
