//! `/v1/secrets/rotate`: checks that the passwords and the API token can be replaced, and starts their rotation.

use api::certificates::{ROTATION_INCOMPLETE, RotateSecretsBody};
use axum::response::Response;
use cluster::operation::{Operation, OperationChange, OperationKind};
use cluster::{CommandRefusal, NodeId};
use itertools::Itertools;
use postgres::SuperuserStatus;
use store::SubmitError;

use crate::ApiState;
use crate::reply::{
    CommandResult, HttpResult, Request, conflict, done, refuse, require_membership, submit_refusal,
};
use agent::base::requester;
use agent::rotations::coordinator::{Coordinator, Waited};
use agent::rotations::members::Members;
use agent::rotations::passwords::{primary, states};
use agent::rpc::{PeerCall, SecretsCall};
use agent::secret_rotation::state::SecretSet;
use agent::secret_rotation::steps::unfinished;

pub(crate) async fn rotate_secrets(api: ApiState, request: Request<RotateSecretsBody>) -> CommandResult {
    require_membership(&api)?;
    let body = request.body()?;
    requester::spawn(async move { rotate(&api, &body).await }).await.map_err(incomplete)?
}

/// Starts a password rotation, unless one is already running, and waits for the outcome.
async fn rotate(api: &ApiState, body: &RotateSecretsBody) -> CommandResult {
    let before = api.secret_store().known();
    let mut coordinator = Coordinator::new(&api.dispatcher, OperationKind::PasswordRotation);
    let operation = match coordinator.running() {
        Some(running) => running,
        None => start(api, &mut coordinator, body).await?,
    };
    match coordinator.wait(operation.id).await {
        Waited::Completed => {}
        // Do not return `incomplete`: the client would retry and thereby start another rotation.
        Waited::Ended(why) => {
            return Err(not_now(&format!("the rotation has ended ({why})"), "Resolve the cause, then retry"));
        }
        Waited::Running(why) => return Err(incomplete(why)),
        Waited::NeedsOperator => return Err(incomplete("it needs a confirmation")),
    }
    let (after, token) = (api.secret_store().known(), api.config.token_file.display());
    let superuser =
        if before.sets().all(|set| set.has_same_superuser(&after.used)) { "" } else { " and the superuser" };
    let message = format!(
        "Tanist's own roles{superuser} have new passwords, and the API has a new token; the old ones are no \
         longer accepted. The files on all members are updated; replace any other copy of '{token}'"
    );
    Ok(done(&api.store.state(), message, false))
}

async fn start(
    api: &ApiState,
    coordinator: &mut Coordinator<'_>,
    body: &RotateSecretsBody,
) -> HttpResult<Operation> {
    let (known, all) = (api.secret_store().known(), states(&Members::of(&api.dispatcher)).await);
    let (fingerprint, offer) = match all.map(|all| unfinished(&all)) {
        Ok(Some(fingerprint)) => (fingerprint, None),
        Ok(None) => {
            let set = generate(api, body).await?;
            (set.fingerprint(), Some(PeerCall::Secrets(SecretsCall::Offer { set, seen: known.to_state() })))
        }
        Err(why) if known.other.is_some() => return Err(incomplete(why)),
        Err(why) => {
            let what = format!("cannot send new passwords to all members ({why})");
            return Err(refuse("TAN0665", &what, "Restore or remove the listed members, then retry"));
        }
    };
    let change = OperationChange::Start { fingerprint, needs_confirmation: false };
    coordinator.start(change, offer).await.map_err(|why| match why {
        SubmitError::Refused(why @ CommandRefusal::OperationRunning(OperationKind::PasswordRotation)) => {
            incomplete(why)
        }
        other => submit_refusal(other),
    })
}

fn incomplete(why: impl std::fmt::Display) -> Response {
    let advice = "The old passwords remain valid. Restore or remove any listed member, and check 'tanist operation list'";
    conflict(ROTATION_INCOMPLETE, &format!("the password rotation has not completed ({why})"), advice)
}

fn not_now(what: &str, advice: &str) -> Response {
    refuse("TAN0667", what, advice)
}

/// Generates the new passwords, unless the state of the cluster forbids a rotation.
async fn generate(api: &ApiState, body: &RotateSecretsBody) -> HttpResult<SecretSet> {
    let snapshot = api.shared.aged();
    let failed = |why: String| not_now(&why, "Check the agent's log");
    if api.dispatcher.certificates.host_certificate().map_err(failed)?.trusted_cas.len() > 1 {
        let what = "the old CA is still trusted, so a holder of its key could read the new passwords";
        return Err(not_now(what, "Run 'tanist certs rotate --finish' first"));
    }
    if let Some((node, _)) = snapshot.reports.iter().find(|(_, (report, _))| report.progress.is_some()) {
        let what = format!("{node} is resynchronizing with the primary, and the rotation would interrupt it");
        return Err(not_now(&what, "Retry when 'tanist status' shows that it has finished"));
    }
    let primary = primary(&snapshot.state)
        .ok_or_else(|| not_now("the cluster has no primary", "'tanist status' shows why"))?;
    let keeps_superuser = body.keep_superuser || !has_generated_superuser_password(api, primary).await?;
    SecretSet::generate(keeps_superuser.then_some(&api.secret_store().known().used))
        .map_err(|why| failed(why.to_string()))
}

/// Whether the superuser still has the password that Tanist generated. Refuses the rotation if clients are
/// using that password.
async fn has_generated_superuser_password(api: &ApiState, primary: &NodeId) -> HttpResult<bool> {
    let all = Members::of(&api.dispatcher)
        .ask_all::<Option<SuperuserStatus>>(PeerCall::Secrets(SecretsCall::Superuser))
        .await;
    let all = all.map_err(|why| {
        let what = format!("could not check whether clients use the superuser's password ({why})");
        not_now(&what, "Use --keep-superuser to leave that password unchanged")
    })?;
    let is_generated = all.get(primary).and_then(Option::as_ref).is_some_and(|status| status.ours);
    let clients = all.values().flatten().flat_map(|status| &status.clients).sorted().dedup().join(", ");
    if !is_generated || clients.is_empty() {
        return Ok(is_generated);
    }
    let what = format!(
        "clients are connected as the superuser with the password that Tanist generated, and would be \
         unable to reconnect (from {clients})"
    );
    let advice = "Give applications their own role and terminate unknown sessions, or use --keep-superuser to \
         leave the superuser's password unchanged";
    Err(refuse("TAN0668", &what, advice))
}
