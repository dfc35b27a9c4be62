//! Tells a proxy what our server knows of a user that wants to come in.
//!
//! Any server of the cluster will do, a standby as well: so clients can come in
//! while nobody leads. Our own roles are nobody's to be through a proxy, but for those of
//! links: a standby cluster comes that way.

use std::sync::{Arc, Weak};
use std::time::Duration;

use api::verifier::VerifierLookup;
use bytes::Bytes;
use host_config::HostConfig;
use os::sync::Mutex;
use postgres::quote::literal;
use postgres::sql::{SqlConnection, text};

use crate::base::paths;

/// Longest name of a user (PostgreSQL's `NAMEDATALEN` less one).
const NAME_BYTES_MAX: usize = 63;
/// What the names of our own roles begin with.
pub(super) const OURS: &str = "tanist_";
/// Every client login causes a lookup, so lookups share a connection for this long.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(10);

static CONNECTION: Mutex<Weak<SqlConnection>> = Mutex::new(Weak::new());

/// The answer to a question for `body`, a user's name.
pub async fn answer(config: &HostConfig, body: &[u8]) -> Bytes {
    let may = |n: &str| !n.starts_with(OURS) || postgres::roles::is_of_a_link(n);
    let name = std::str::from_utf8(body).ok().filter(|n| n.len() <= NAME_BYTES_MAX && may(n));
    let known = match (name, &config.postgres) {
        (None, _) => VerifierLookup::Nobody,
        (Some(_), None) => VerifierLookup::NotNow,
        (Some(name), Some(server)) => look(config, server.port, name).await.unwrap_or(VerifierLookup::NotNow),
    };
    known.to_bytes().into()
}

async fn look(config: &HostConfig, port: u16, name: &str) -> postgres::Result<VerifierLookup> {
    let sql = connection(config, port).await?;
    let question = format!(
        "SELECT rolpassword AS verifier FROM pg_authid WHERE rolname = {} AND rolcanlogin \
         AND rolpassword LIKE 'SCRAM-SHA-256$%' AND (rolvaliduntil IS NULL OR rolvaliduntil > now())",
        literal(name)
    );
    let rows = sql.rows("read a verifier", &question).await?;
    let verifier = rows.first().and_then(|row| text(row, "verifier"));
    Ok(verifier.map_or(VerifierLookup::Nobody, |v| VerifierLookup::Scram(v.to_string())))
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
