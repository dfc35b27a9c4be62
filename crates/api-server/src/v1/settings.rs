//! `/v1/settings`: shows and changes the cluster's settings. The members' PostgreSQL servers validate each
//! change before it is stored.

use std::collections::BTreeMap;

use api::endpoints::AccessRole;
use api::proxies::ProxyStatus;
use api::settings::{
    FAILURE_DETECTION, HIDDEN, RestartParameter, SettingsBody, SettingsDocument, SettingsOutcome, proxy,
    remarks,
};
use axum::http::StatusCode;
use cluster::command::{Change, Command};
use cluster::goal::Goal;
use cluster::policy::is_proxy_sql;
use cluster::{ClusterState, CommandRefusal, NodeId, Settings, redact};
use itertools::Itertools;
use peers::Principal;

use crate::ApiState;
use crate::idempotent::ensure_with;
use crate::reply::{HttpResult, Request, SEE_STATUS, bad_request, conflict, problem, submit};
use agent::base::clock;
use agent::dispatch::fan_out::{SettingsValidation, validate_on_members};

const UNCHANGED: &str = "Nothing was changed";
const OUTDATED: &str = "it runs an older version, which ignores the proxy settings; restart it";

/// Values that may contain a password are redacted for clients without the cluster's token.
pub(crate) async fn show_settings(api: ApiState, request: Request) -> HttpResult<SettingsDocument> {
    let snapshot = api.shared.snapshot();
    let state = &snapshot.state;
    let waiting = snapshot.reports.iter().filter_map(|(node, (report, _))| {
        let names = &report.server.as_ref()?.pending_restart;
        (!names.is_empty()).then(|| (node.to_string(), names.clone()))
    });
    let mut document = SettingsDocument {
        settings: state.settings.clone(),
        failure_detection_ms: state.settings.timing.suspicion_ms,
        since: state.settings_since,
        old: state.old_settings.iter().cloned().collect(),
        waiting: waiting.collect(),
        proxies_pending: proxies_pending(&api, &state.settings),
        level: state.level,
    };
    if request.head.extensions.get::<AccessRole>() != Some(&AccessRole::Admin) {
        document.settings = redacted_settings(&document.settings);
        document.old.iter_mut().for_each(|old| old.settings = redacted_settings(&old.settings));
    }
    Ok(document)
}

/// The members whose proxies have not applied `settings`, each with the reason. A proxy may be too old to
/// apply them, because upgrading Tanist by a reload does not restart it.
fn proxies_pending(api: &ApiState, settings: &Settings) -> BTreeMap<String, String> {
    let pending = |proxy: ProxyStatus| {
        let is_outdated = !proxy.follows_settings && !settings.proxy.is_empty();
        let why = if is_outdated { Some(OUTDATED.to_string()) } else { proxy.settings_pending };
        Some((proxy.name, why?))
    };
    let proxies = api.shared.proxy_statuses_of(|who| matches!(who, Principal::Node(_)));
    proxies.into_iter().filter_map(pending).collect()
}

/// Hides values that may contain a password: commands, connection strings and extension settings.
pub(crate) fn redacted_settings(settings: &Settings) -> Settings {
    let mut plain = settings.clone();
    let parameters = plain.parameters.iter_mut().chain(plain.member_parameters.values_mut().flatten());
    for (_, value) in parameters.filter(|(name, _)| redact::is_secret_parameter(name)) {
        *value = HIDDEN.to_string();
    }
    for line in plain.hba.iter_mut().filter(|line| redact::is_secret_rule(line)) {
        *line = HIDDEN.to_string();
    }
    for (_, value) in plain.proxy.iter_mut().filter(|(key, _)| is_proxy_sql(key)) {
        *value = format!("\"{HIDDEN}\"");
    }
    plain
}

pub(crate) async fn set_settings(
    api: ApiState,
    request: Request<SettingsBody>,
) -> HttpResult<SettingsOutcome> {
    let asked = request.required_body(UNCHANGED)?;
    let sent: serde_json::Value = serde_json::from_slice(&request.bytes).unwrap_or_default();
    if asked.settings.is_none() && asked.failure_detection_ms.is_none() {
        return Err(bad_request("the request must contain settings or failure_detection_ms", UNCHANGED));
    }
    // Reject `failure_detection_ms` inside `settings`, where it would be silently ignored as an unknown key.
    if sent["settings"].get(FAILURE_DETECTION).is_some() {
        return Err(bad_request("failure_detection_ms must be at the top level of the request", UNCHANGED));
    }
    let state = api.store.state();
    let mut settings = asked.resolve(&state.settings).map_err(|why| {
        let refusal = CommandRefusal::BadSettings(why.to_string());
        conflict(refusal.code(), &refusal.to_string(), UNCHANGED)
    })?;
    for all in settings.member_parameters.values_mut().chain([&mut settings.parameters]) {
        *all =
            std::mem::take(all).into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
    }
    settings.member_parameters.retain(|_, own| !own.is_empty());
    let mut settings = keep_omitted(&settings, &state.settings, &sent["settings"]);
    // Settings that were filled in from this agent's state must not overwrite a concurrent change.
    let from = asked.from.or(asked.settings.is_none().then_some(state.settings_since));
    let dry_run = asked.dry_run;
    let apply = change(&api, settings.clone(), from, dry_run);
    // Proxy settings are compared in their stored form. `change` reports invalid ones.
    if settings.proxy != state.settings.proxy
        && let Ok(stored) = proxy::from_text(&proxy::to_text(&settings.proxy))
    {
        settings.proxy = stored;
    }
    let unchanged = |now: &ClusterState, said: String| SettingsOutcome {
        said,
        since: now.settings_since,
        dry_run,
        ..SettingsOutcome::default()
    };
    ensure_with(&api, &request.head, Goal::Settings(&settings), apply, unchanged).await
}

/// Keeps the current value of each setting that the request omits and that older clients do not know.
fn keep_omitted(asked: &Settings, current: &Settings, sent: &serde_json::Value) -> Settings {
    let (mut merged, current) = (serde_json::json!(asked), serde_json::json!(current));
    for path in api::settings::newer_paths().filter(|path| sent.pointer(path).is_none()) {
        if let Some((value, kept)) = merged.pointer_mut(&path).zip(current.pointer(&path)) {
            value.clone_from(kept);
        }
    }
    serde_json::from_value(merged).expect("every value comes from valid settings")
}

/// Validates `settings` on all data members, then stores them.
pub(crate) async fn change(
    api: &ApiState,
    mut settings: Settings,
    from: Option<u64>,
    dry_run: bool,
) -> HttpResult<SettingsOutcome> {
    let parameters = settings.all_parameters().map(|(_, value)| value);
    if parameters
        .chain(&settings.hba)
        .chain(settings.proxy.values())
        .any(|value| value.trim_matches('"') == HIDDEN)
    {
        let what = "these settings were read without the token, so some values are missing";
        return Err(problem(StatusCode::BAD_REQUEST, "TAN0628", what, "Read them again with the token"));
    }
    let before = api.shared.state();
    let proxy_restart = check_proxy(api, &before.settings, &mut settings)
        .map_err(|why| conflict("TAN0630", &format!("invalid proxy settings: {why}"), UNCHANGED))?;
    let change = Change::SetSettings { settings: Box::new(settings.clone()), from };
    // Check locally first, so that the members are not called for a change that the store would refuse.
    let command = Command { at_ms: clock::unix_ms(), by: api.config.name.clone(), change: change.clone() };
    let expected = before
        .apply(&command)
        .map_err(|why| conflict(why.code(), &scrubbed(why.to_string(), &settings), UNCHANGED))?;
    // The store ignores the parameters of removed members.
    settings.member_parameters = expected.settings.member_parameters;
    let mut validation = validate_on_members(&api.dispatcher, &before, &settings).await;
    let were_in_force = before.old_settings.iter().any(|old| old.settings == settings);
    require_accepted(&validation, &settings, were_in_force)?;
    if !were_in_force {
        require_own_verdicts(&validation, &before, &settings)?;
    }
    // A repository that has failed must not block changes of other settings.
    let (old, new) = (&before.settings.backup, &settings.backup);
    if new.is_enabled() && old.access() != new.access() {
        if !validation.check_repository(&api.dispatcher, new).await {
            let what = "no data member could examine the backup repository";
            return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "TAN1042", what, SEE_STATUS));
        }
        require_accepted(&validation, &settings, were_in_force)?;
    }
    let after = if dry_run { before.clone() } else { submit(api, change).await? };
    let mut outcome =
        SettingsOutcome { proxy_restart, ..outcome(&before, &after, &settings, validation, dry_run) };
    if before.settings.proxy != settings.proxy {
        let outdated = proxies_pending(api, &settings).into_iter().filter(|(_, why)| why == OUTDATED);
        outcome.remarks.extend(outdated.map(|(node, why)| format!("Proxy of {node}: {why} (TAN0631).")));
        if api.shared.proxy_statuses_of(|who| matches!(who, Principal::Node(_))).is_empty() {
            outcome
                .remarks
                .push("No member is running a proxy. A standalone proxy reads only its own file.".into());
        }
    }
    Ok(outcome)
}

/// Normalizes and validates changed proxy settings, even if no member runs a proxy yet. Returns the changed
/// keys that require a restart.
fn check_proxy(api: &ApiState, old: &Settings, new: &mut Settings) -> Result<Vec<String>, String> {
    if old.proxy == new.proxy {
        return Ok(Vec::new());
    }
    new.proxy = proxy::from_text(&proxy::to_text(&new.proxy))?;
    let restart = (api.dispatcher.check_proxy)(None, &old.proxy, &new.proxy)?;
    Ok(restart.iter().map(|key| format!("proxy.{key}")).collect())
}

/// Fails if any member objects or none answered. Reverting to earlier settings needs no answer, because the
/// current settings may be the reason that every server is down.
fn require_accepted(
    validation: &SettingsValidation,
    settings: &Settings,
    were_in_force: bool,
) -> HttpResult<()> {
    if validation.answered == 0 && !were_in_force {
        let why = validation.unasked.iter().map(|(node, why)| format!("{node}: {why}")).join("; ");
        let what = scrubbed(format!("no PostgreSQL server could validate the settings ({why})"), settings);
        return Err(problem(StatusCode::SERVICE_UNAVAILABLE, "TAN0629", &what, UNCHANGED));
    }
    let Some((first, _)) = validation.refused.first_key_value() else { return Ok(()) };
    let code = first.code().unwrap_or("TAN0409");
    let mut all = validation.refused.iter().map(|(why, nodes)| {
        let why = if why.code() == Some(code) { why.message() } else { why };
        format!("{why} (reported by {})", nodes.iter().map(NodeId::as_str).sorted().join(", "))
    });
    Err(conflict(code, &scrubbed(all.join("; "), settings), UNCHANGED))
}

/// Fails if a member gets a new value that it has not validated, because no other member checks that value.
fn require_own_verdicts(
    validation: &SettingsValidation,
    state: &ClusterState,
    settings: &Settings,
) -> HttpResult<()> {
    for (node, own) in &settings.member_parameters {
        let old = state.settings.member_parameters.get(node);
        let is_new = own.iter().any(|(name, value)| old.and_then(|old| old.get(name)) != Some(value));
        let absent = state.members.get(node).filter(|m| !m.has_membership()).map(|_| "it has not joined");
        if is_new && let Some(why) = validation.unasked.get(node).map(String::as_str).or(absent) {
            let what = scrubbed(format!("{node} could not validate its parameters ({why})"), settings);
            return Err(conflict("TAN0686", &what, "Nothing was changed; retry when its agent is running"));
        }
    }
    Ok(())
}

/// Redacts the secret values of `settings` from `message`.
fn scrubbed(message: String, settings: &Settings) -> String {
    let values = settings.all_parameters().filter(|(name, _)| redact::is_secret_parameter(name));
    let quoted = values.flat_map(|(_, value)| [format!("\"{value}\""), format!("'{value}'")]);
    let rules = settings.hba.iter().filter(|line| redact::is_secret_rule(line));
    // Also redact each secret option separately, because PostgreSQL's error quotes only the invalid option.
    let options = rules.clone().flat_map(|line| line.split_whitespace()).filter(|word| word.contains('='));
    let options = options.filter(|word| redact::is_secret_rule(word)).map(ToString::to_string);
    quoted.chain(rules.cloned()).chain(options).fold(message, |text, secret| text.replace(&secret, HIDDEN))
}

fn outcome(
    before: &ClusterState,
    after: &ClusterState,
    settings: &Settings,
    validation: SettingsValidation,
    dry_run: bool,
) -> SettingsOutcome {
    let restart = validation
        .restart
        .iter()
        .map(|(name, (from, to))| match redact::is_secret_parameter(name) {
            true => RestartParameter::new(name, HIDDEN, HIDDEN),
            false => RestartParameter::new(name, from, to),
        })
        .collect();
    let said = if dry_run {
        "dry run: the settings are valid on every reachable member".to_string()
    } else {
        format!("the settings of revision {} are stored", after.settings_since)
    };
    let unasked =
        validation.unasked.into_iter().map(|(node, why)| (node.to_string(), scrubbed(why, settings)));
    SettingsOutcome {
        said,
        changes: before.settings.all_differences(settings).iter().map(|l| redact::difference(l)).collect(),
        restart,
        proxy_restart: Vec::new(),
        remarks: [validation.overrides, remarks(before, settings)].concat(),
        unasked: unasked.collect(),
        since: after.settings_since,
        dry_run,
        changed: !dry_run,
    }
}
