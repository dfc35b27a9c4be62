//! Looks up a role's password for a proxy.
//!
//! Standbys answer too, so clients can log in while there is no primary. Tanist's own roles are hidden,
//! except for link roles, because a standby cluster connects through the proxy.

use std::sync::{Arc, Weak};
use std::time::Duration;

use api::verifier::{RoleLogin, VerifierLookup};
use bytes::Bytes;
use cluster::ClusterState;
use host_config::HostConfig;
use os::sync::Mutex;
use postgres::quote::literal;
use postgres::roles::{AGENT, MONITOR, REPLICATION, REWIND};
use postgres::sql::{SqlConnection, text};

use crate::base::paths;

/// PostgreSQL's `NAMEDATALEN` minus one.
const NAME_BYTES_MAX: usize = 63;
/// The prefix of Tanist's own roles.
pub(super) const RESERVED_PREFIX: &str = "tanist_";
pub(super) const OWN_ROLES: [&str; 4] = [AGENT, MONITOR, REPLICATION, REWIND];
/// Every client login causes a lookup, so lookups share a connection for this long.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(10);

static CONNECTION: Mutex<Weak<SqlConnection>> = Mutex::new(Weak::new());

/// Answers a proxy of release 0.2.0 or earlier, which sends only the role's name.
pub async fn answer(config: &HostConfig, state: &ClusterState, body: &[u8]) -> Bytes {
    let role = match std::str::from_utf8(body) {
        Ok(name) => look_up(config, state, name, false).await,
        Err(_) => Some(RoleLogin::default()),
    };
    let answer = match role {
        Some(RoleLogin { password: Some(verifier), can_log_in: true, .. }) => VerifierLookup::Scram(verifier),
        Some(_) => VerifierLookup::NoVerifier,
        None => VerifierLookup::Unavailable,
    };
    answer.to_bytes().into()
}

/// The port of the local server, unless it is a delayed standby, which would still know removed roles and passwords.
pub(super) fn current_server(config: &HostConfig, state: &ClusterState) -> Option<u16> {
    let is_delayed = state.members.get(&config.name).is_some_and(|member| member.tags.delay_s > 0);
    if is_delayed && !state.is_led_by(&config.name) {
        return None;
    }
    Some(config.postgres.as_ref()?.port)
}

/// Returns `None` if this host cannot answer.
pub(super) async fn look_up(
    config: &HostConfig,
    state: &ClusterState,
    name: &str,
    is_trusted: bool,
) -> Option<RoleLogin> {
    let is_hidden = OWN_ROLES.contains(&name);
    if is_hidden || name.contains('\0') || name.len() > NAME_BYTES_MAX {
        return Some(RoleLogin::default());
    }
    let sql = connection(config, current_server(config, state)?).await.ok()?;
    let query = format!(
        "SELECT CASE WHEN rolvaliduntil IS NULL OR rolvaliduntil > now() THEN rolpassword END AS password, \
         rolcanlogin, rolconnlimit = 0 AND NOT rolsuper AS is_closed, datname \
         FROM pg_authid LEFT JOIN pg_database ON datconnlimit = 0 AND NOT rolsuper WHERE rolname = {}",
        literal(name)
    );
    let rows = sql.rows("read a verifier", &query).await.ok()?;
    let Some(row) = rows.first() else { return Some(RoleLogin::default()) };
    let password = text(row, "password");
    let is_md5_withheld = !is_trusted && password.is_some_and(|stored| !stored.starts_with("SCRAM-SHA-256$"));
    Some(RoleLogin {
        password: if is_md5_withheld { None } else { password.map(String::from) },
        is_md5_withheld,
        can_log_in: text(row, "rolcanlogin") == Some("t"),
        is_closed: text(row, "is_closed") == Some("t"),
        closed_databases: rows.iter().filter_map(|row| text(row, "datname")).map(String::from).collect(),
    })
}

async fn connection(config: &HostConfig, port: u16) -> postgres::Result<Arc<SqlConnection>> {
    if let Some(sql) = CONNECTION.lock().upgrade().filter(|sql| !sql.is_closed()) {
        return Ok(sql);
    }
    let sql = Arc::new(SqlConnection::connect(&paths::server_dir(config)?, port).await?);
    let mut shared = CONNECTION.lock();
    // Another lookup may have connected meanwhile.
    if shared.upgrade().is_none_or(|other| other.is_closed()) {
        *shared = Arc::downgrade(&sql);
        let kept = sql.clone();
        tokio::spawn(async move {
            tokio::time::sleep(CONNECTION_LIFETIME).await;
            drop(kept);
        });
    }
    Ok(sql)
}
