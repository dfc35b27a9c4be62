//! The handlers of `site link`, `site follow` and `site promote`.
//!
//! Every reachable data member probes the source, so that one host's network failure is not mistaken for the
//! loss of a site.

use std::sync::Arc;
use std::time::Duration;

use api::requests::CommandOutcome;
use api::standby::{FollowBody, LOSS_NOT_ACCEPTED, LinkBody, PromoteBody, StandbyLink};
use axum::http::StatusCode;
use axum::response::Response;
use cluster::command::{Change, Command, Kind, StandbyChange};
use cluster::goal::Goal;
use cluster::policy::is_logical;
use cluster::standby_cluster::{PromotionOrder, Source, SourceEnd, SourceProbe};
use cluster::state::Phase;
use cluster::{ClusterState, NodeId, Settings, Timeline};
use failover::forecast::ALIVE_MS;
use failover::standby_cluster::forecast::{self, StandbyError};
use futures_util::future::join_all;
use host_config::host_port;
use postgres::secrets::Password;
use postgres::{roles, split_address};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::members::unlogged_rows;
use crate::ApiState;
use crate::idempotent::ensure;
use crate::reply::{CommandResult, HttpResult, Request, conflict, done, refuse, submit};
use agent::base::clock;
use agent::base::digest::sha256;
use agent::rpc::{PeerCall, StandbyCall};
use agent::security::server_tls;
use agent::standby_cluster;

/// A member must answer before the API client times out.
const ANSWER_LIMIT: Duration = Duration::from_secs(4);

fn standby_refusal(why: StandbyError) -> Response {
    refuse(why.code, &why.what, why.advice)
}

fn no_link(why: impl std::fmt::Display) -> Response {
    conflict("TAN0691", &format!("could not create link: {why}"), "See 'tanist site link --help'")
}

pub(crate) async fn link_site(api: ApiState, request: Request<LinkBody>) -> HttpResult<StandbyLink> {
    let asked = request.body()?;
    let state = api.shared.state();
    if api.config.kind != Kind::Data {
        return Err(no_link("this member is a witness; run the command on a member with a database"));
    }
    if asked.renew && asked.existing_password.is_some() {
        return Err(no_link("renew and existing_password cannot be used together"));
    }
    let (role, password) = match state.standby() {
        // A standby cluster cannot create roles, but it has a replicated copy of its own link role.
        Some(f) if asked.renew || asked.name != f.source.cluster => {
            let source = &f.source.cluster;
            return Err(no_link(format!(
                "a standby cluster cannot create or renew roles, and issues links only to its source; \
                 run the command on '{source}'"
            )));
        }
        Some(f) => (
            f.source.role.clone(),
            standby_cluster::password(&api.dispatcher.context.local, &f.source).map_err(no_link)?,
        ),
        None => (
            roles::link_role(&asked.name),
            asked
                .existing_password
                .as_deref()
                .map_or_else(Password::generate, Password::new)
                .map_err(no_link)?,
        ),
    };
    if !roles::is_link_role(&role) {
        return Err(no_link("the name must consist of 1 to 51 lowercase letters, digits, '-' and '_'"));
    }
    let link = describe(&api, &state, asked.proxies, role.clone(), &password).map_err(no_link)?;
    if state.standby().is_none() {
        let leader = state.leadership.leader.as_ref().filter(|_| state.leadership.phase == Phase::Open);
        let leader = &leader.ok_or_else(|| no_link("the cluster has no primary"))?.node;
        if let Some(password) = asked.existing_password {
            let check = PeerCall::Standby(StandbyCall::HasPassword { role, password });
            let is_valid =
                api.dispatcher.call_member::<bool>(&state, leader, &check).await.map_err(no_link)?;
            return is_valid.then_some(link).ok_or_else(|| no_link("no link of that name has this password"));
        }
        let make =
            PeerCall::Standby(StandbyCall::Role { role, verifier: password.verifier(), renew: asked.renew });
        if !api.dispatcher.call_member::<bool>(&state, leader, &make).await.map_err(no_link)? {
            return Err(no_link(format!(
                "a link for '{}' already exists; use --renew to replace it",
                asked.name
            )));
        }
    }
    Ok(link)
}

fn describe(
    api: &ApiState,
    state: &ClusterState,
    mut proxies: Vec<String>,
    role: String,
    password: &Password,
) -> Result<StandbyLink, String> {
    let data = state.members.values().filter(|m| m.kind == Kind::Data && m.has_membership());
    let servers: Vec<String> = data.map(|m| m.addresses.postgres.clone()).collect();
    if let Some(ours) = api.config.proxy.as_ref().filter(|p| p.enabled && proxies.is_empty()) {
        let hosts = servers.iter().filter_map(|address| split_address(address).ok());
        proxies = hosts.map(|(host, _)| host_port(&host, ours.write_port)).collect();
    }
    let local = &api.dispatcher.context.local;
    let trusted = local.site().dir.secrets().join(server_tls::TRUSTED);
    let authority =
        local.pg.config().listens_beyond_loopback().then(|| std::fs::read_to_string(trusted)).transpose();
    let source = Source {
        cluster: state.cluster.clone(),
        sysid: state.sysid,
        proxies,
        servers,
        authority: authority.map_err(|e| e.to_string())?.unwrap_or_default(),
        role,
        password_sha256: sha256(password.reveal().as_bytes()),
    };
    let Settings { mut parameters, hba, ident, proxy, .. } = state.settings.clone();
    // Each site configures its own archiving.
    parameters.retain(|name, _| !name.starts_with("archive_"));
    let settings = Settings { parameters, hba, ident, proxy, ..Settings::default() };
    let major = local.site().programs.version.major();
    let link = StandbyLink { source, password: password.reveal().to_string(), major, settings };
    standby_cluster::check(&link).map(|()| link)
}

pub(crate) async fn follow_site(api: ApiState, request: Request<FollowBody>) -> CommandResult {
    let FollowBody { link, rewind, force, dry_run } = request.body()?;
    let snapshot = api.shared.aged();
    let (state, source) = (&snapshot.state, &link.source);
    let unfit = |why: String| {
        refuse("TAN0092", &format!("invalid link: {why}"), "Run 'tanist site link' on the source cluster")
    };
    standby_cluster::check(&link).map_err(unfit)?;
    let change = |rewinds_below, abandons_own| {
        Change::Standby(StandbyChange::Follow {
            term: state.leadership.term,
            source: source.clone(),
            rewinds_below,
            abandons_own,
        })
    };
    let judged =
        state.apply(&Command { at_ms: 0, by: api.config.name.clone(), change: change(Timeline(0), false) });
    judged.map_err(|e| refuse(e.code(), &e.to_string(), "Check 'tanist status'"))?;
    if source.cluster == state.cluster {
        return Err(unfit("a cluster cannot follow itself".into()));
    }
    let cancels_promotion = forecast::cancels_promotion(state, force).map_err(standby_refusal)?;
    let look = probe_source(&api, state, source, &link.password).await?;
    let change = match &look {
        Ok(server) if rewind => {
            change(server.lineage.timeline, force && forecast::abandons_own(state, server))
        }
        Ok(_) | Err(_) => change(Timeline(0), false),
    };
    let cost = match look {
        Ok(server) => {
            let commits = match forecast::diverged_wal(snapshot.forecast_input(), &server) {
                Some((node, from)) => {
                    call_one(&api, &node, PeerCall::Standby(StandbyCall::CountCommits(from))).await
                }
                None => None,
            };
            forecast::follow(snapshot.forecast_input(), source, (&server, commits), rewind, force)
                .map_err(standby_refusal)?
        }
        Err(_) if force => "the timeline histories could not be compared".to_string(),
        Err(why) => {
            let what = format!("could not query cluster '{}': {why}", source.cluster);
            let advice = "Allow connections to its proxies and servers, or use --force to skip this check";
            return Err(refuse("TAN0692", &what, advice));
        }
    };
    let also = if cancels_promotion { "; the pending promotion is canceled" } else { "" };
    let said = format!("'{}' is read-only and follows '{}': {cost}{also}", state.cluster, source.cluster);
    let warning = left_behind(&api, state, &source.cluster).await;
    if dry_run {
        return Ok(done(state, format!("Dry run: {said}"), true).with_warning(warning));
    }
    if call_all::<bool>(&api, state, StandbyCall::Keep(link.password.clone())).await.is_empty() {
        return Err(refuse(
            "TAN0695",
            "no member could store the link's password",
            "Check the members' disks",
        ));
    }
    let apply =
        async { submit(&api, change).await.map(|state| done(&state, said, false).with_warning(warning)) };
    if rewind { apply.await } else { ensure(&api, &request.head, Goal::Follows(source), apply).await }
}

/// What a switchover would keep, but the demotion of this cluster does not.
async fn left_behind(api: &ApiState, state: &ClusterState, other: &str) -> Option<String> {
    let primary = state.leadership.leader.as_ref().filter(|_| state.follows.is_none())?;
    let mut all = vec!["clients lose their sessions and must connect to the other site".to_string()];
    let slots: Vec<String> = call_one(api, &primary.node, PeerCall::SlotNames).await.unwrap_or_default();
    if !slots.is_empty() {
        let names = slots.join(", ");
        all.push(format!("the logical slots {names} do not exist in '{other}', so their consumers must be initialized again"));
    }
    if state.settings.backup.is_enabled() {
        all.push(format!("this cluster's backups stop, so '{other}' needs its own"));
    }
    all.extend(unlogged_rows(api).await.map(|rows| format!("'{other}' lacks {rows}")));
    Some(format!("TAN1305: {}", all.join("; ")))
}

/// What the promoted cluster lacks.
async fn missing_after_promotion(
    api: &ApiState,
    state: &Arc<ClusterState>,
    order: PromotionOrder,
) -> Option<String> {
    let mut all = Vec::new();
    if !matches!(order.end, SourceEnd::Final(_))
        && let Some(at_ms) =
            call_all::<Option<u64>>(api, state, StandbyCall::LastCommit).await.into_iter().flatten().max()
        && let Ok(at) = jiff::Timestamp::from_second((at_ms / 1000).cast_signed())
    {
        let age_s = clock::unix_ms().saturating_sub(at_ms) / 1000;
        all.push(format!("the last commit that has arrived was made at {at}, {age_s} s ago"));
    }
    if is_logical(&state.settings.parameters) {
        all.push(
            "logical slots are not copied between clusters, so their consumers must be initialized again"
                .into(),
        );
    }
    if !state.settings.backup.is_enabled() {
        all.push("Tanist's backups are off in this cluster".into());
    }
    (!all.is_empty()).then(|| format!("TAN1305: {}", all.join("; ")))
}

pub(crate) async fn promote_site(api: ApiState, request: Request<PromoteBody>) -> CommandResult {
    let asked = request.body()?;
    let outcome = ensure(&api, &request.head, Goal::Promoted, promote(&api, &asked)).await?;
    Ok(CommandOutcome { dry_run: asked.dry_run, ..outcome })
}

async fn promote(api: &ApiState, asked: &PromoteBody) -> CommandResult {
    let state = api.shared.state();
    let look = match state.standby() {
        Some(follows) if !follows.source.has_address() => Err("this cluster has no link to it".to_string()),
        Some(follows) => {
            let password = standby_cluster::password(&api.dispatcher.context.local, &follows.source);
            let password =
                password.map_err(|why| refuse("TAN0695", &why, "Select another member with --api URL"))?;
            probe_source(api, &state, &follows.source, password.reveal()).await?
        }
        None => Err(String::new()),
    };
    let (order, loss) =
        forecast::promote(api.shared.aged().forecast_input(), &look, asked.force).map_err(standby_refusal)?;
    let warning = missing_after_promotion(api, &state, order).await;
    if asked.dry_run {
        return Ok(
            done(&state, format!("This cluster would be promoted: {loss}"), true).with_warning(warning)
        );
    }
    if forecast::needs_consent(&state, order) && !asked.accept_loss {
        let what = loss + &warning.map(|warning| format!(". Warning: {warning}")).unwrap_or_default();
        return Err(refuse(LOSS_NOT_ACCEPTED, &what, "Use --yes to accept the risk"));
    }
    let term = state.leadership.term;
    let state =
        submit(api, Change::Standby(StandbyChange::Promote { term, order })).await.map_err(|answer| {
            if answer.status() != StatusCode::CONFLICT || api.store.watch().borrow().leadership.term == term {
                return answer;
            }
            let what = "another 'site promote' or 'site follow' ran concurrently";
            refuse("TAN0698", what, "Check the result with 'tanist status'")
        })?;
    Ok(done(&state, format!("promoting this cluster: {loss}"), false).with_warning(warning))
}

async fn probe_source(
    api: &ApiState,
    state: &Arc<ClusterState>,
    source: &Source,
    password: &str,
) -> HttpResult<SourceProbe> {
    let looks = call_all(api, state, StandbyCall::Look(Box::new(source.clone()), password.to_string())).await;
    if looks.is_empty() {
        let what = "no member could check the source cluster";
        return Err(refuse("TAN0695", what, "Check the members with 'tanist status'"));
    }
    Ok(forecast::best(looks))
}

/// `None` if the member does not answer in time.
async fn call_one<T: DeserializeOwned>(api: &ApiState, node: &NodeId, call: PeerCall) -> Option<T> {
    timeout(ANSWER_LIMIT, api.dispatcher.call_member(&api.shared.state(), node, &call)).await.ok()?.ok()
}

/// Calls all reachable data members, and returns the answers that arrive in time.
async fn call_all<T: DeserializeOwned>(api: &ApiState, state: &ClusterState, asked: StandbyCall) -> Vec<T> {
    let snapshot = api.shared.aged();
    let heard = snapshot.reports.values().filter(|(_, age)| *age < ALIVE_MS).map(|(r, _)| &r.member);
    let calls = heard
        .filter(|id| state.member(id).is_some_and(|m| m.kind == Kind::Data && m.has_membership()))
        .map(|id| call_one(api, &id.node, PeerCall::Standby(asked.clone())));
    join_all(calls).await.into_iter().flatten().collect()
}
