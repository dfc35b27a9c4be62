//! Answers a proxy's requests about the cluster's `pg_hba.conf` rules.

use api::hba::{HbaCondition, HbaRequest, HbaRules};
use bytes::Bytes;
use cluster::ClusterState;
use host_config::HostConfig;
use peers::Principal;
use postgres::quote::literal;
use postgres::sql::SqlConnection;

use super::{relay, verifier};
use crate::base::paths;

pub(crate) async fn answer(
    config: &HostConfig,
    state: &ClusterState,
    from: &Principal,
    request: &HbaRequest,
) -> Bytes {
    let json = match request {
        HbaRequest::Rules => {
            let rules = || HbaRules::new(state.settings_since, &state.settings.hba, &state.settings.ident);
            serde_json::to_vec(&state.exists().then(rules))
        }
        HbaRequest::Evaluate(conditions) => serde_json::to_vec(&evaluate(config, state, conditions).await),
        HbaRequest::Role(name) => {
            serde_json::to_vec(&verifier::look_up(config, state, name, relay::is_trusted(state, from)).await)
        }
    };
    json.unwrap_or_default().into()
}

/// Evaluates `conditions` on the local server. Returns `None` if this host has no server that answers.
async fn evaluate(
    config: &HostConfig,
    state: &ClusterState,
    conditions: &[HbaCondition],
) -> Option<Vec<bool>> {
    let port = verifier::current_server(config, state)?;
    let sql = SqlConnection::connect(&paths::server_dir(config).ok()?, port).await.ok()?;
    let all: Vec<String> = conditions.iter().map(expression).collect();
    let query = format!("SELECT array_to_string(ARRAY[{}]::boolean[], '')", all.join(", "));
    let results = sql.value("evaluate pg_hba.conf rules", &query).await.ok()?;
    Some(results.chars().map(|result| result == 't').collect())
}

fn expression(condition: &HbaCondition) -> String {
    match condition {
        // Not pg_has_role(): in pg_hba.conf a superuser is not a member of every role.
        HbaCondition::Member { user, role } => format!(
            "EXISTS (WITH RECURSIVE granted(id) AS (SELECT oid FROM pg_roles WHERE rolname::text = {} \
             UNION SELECT roleid FROM pg_auth_members JOIN granted ON member = id) \
             SELECT FROM granted JOIN pg_roles ON oid = id WHERE rolname::text = {})",
            literal(user),
            literal(role)
        ),
        HbaCondition::Pattern { name, pattern } => format!(
            "(SELECT CASE WHEN current_setting('server_version_num')::int >= 160000 \
             THEN subject COLLATE \"C\" ~ pattern ELSE subject = '/' || pattern END \
             FROM (SELECT {}::text, {}::text OFFSET 0) AS given(subject, pattern))",
            literal(name),
            literal(pattern)
        ),
        HbaCondition::Mapping { system, role, is_role_quoted, name, user } => {
            let (system_matches, expanded_role) = match_system_name(system, role, name);
            let is_user = format!("{expanded_role} = {}", literal(user));
            let since_16 = match role.split_at_checked(1) {
                Some(("/", pattern)) => {
                    expression(&HbaCondition::Pattern { name: user.clone(), pattern: pattern.into() })
                }
                _ if *is_role_quoted => is_user.clone(),
                Some(("+", group)) => {
                    expression(&HbaCondition::Member { user: user.clone(), role: group.into() })
                }
                _ if role == "all" => "true".into(),
                _ => is_user.clone(),
            };
            format!(
                "({system_matches} AND CASE WHEN current_setting('server_version_num')::int >= 160000 \
                 THEN {since_16} ELSE {is_user} END) IS TRUE"
            )
        }
    }
}

/// The expressions for whether `name` matches the field `system`, and for `role` with its `\1` replaced.
fn match_system_name(system: &str, role: &str, name: &str) -> (String, String) {
    let Some(pattern) = system.strip_prefix('/') else {
        return ((system == name).to_string(), literal(role));
    };
    // Without any group, the function would return the whole match.
    let groups =
        format!("regexp_match({} COLLATE \"C\", {})", literal(name), literal(&format!("{pattern}()")));
    match role.split_once("\\1") {
        Some((before, after)) => (
            format!("cardinality({groups}) > 1"),
            format!("{} || ({groups})[1] || {}", literal(before), literal(after)),
        ),
        None => (format!("{groups} IS NOT NULL"), literal(role)),
    }
}
