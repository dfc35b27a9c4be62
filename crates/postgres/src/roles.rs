//! The PostgreSQL roles that Tanist uses, each with minimal privileges.

use crate::quote::literal;
use crate::secrets::Secrets;

/// Used only by the agent, through the socket, and by the operator.
pub const SUPERUSER: &str = "postgres";
/// The agent's fallback when `postgres` cannot log in or is not a superuser. It has no password, and
/// `pg_hba.conf` accepts it only through the socket.
pub const AGENT: &str = "tanist_agent";
/// Streams and takes base backups.
pub const REPLICATION: &str = "tanist_replication";
/// Reads files for `pg_rewind`.
pub const REWIND: &str = "tanist_rewind";
/// Reads statistics.
pub const MONITOR: &str = "tanist_monitor";

/// The group role, and the name prefix, of the roles with which standby clusters replicate this cluster.
pub const LINKS: &str = "tanist_link";

/// The functions that `pg_rewind` calls on its source (its documentation, "Notes").
const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_ls_dir(text, boolean, boolean)",
    "pg_stat_file(text, boolean)",
    "pg_read_binary_file(text)",
    "pg_read_binary_file(text, bigint, bigint, boolean)",
];

const UNLIMITED: &str = "CONNECTION LIMIT -1 VALID UNTIL 'infinity'";

/// Idempotent statements that create or update the roles. They contain SCRAM verifiers, not passwords.
#[must_use]
pub fn statements(secrets: &Secrets) -> Vec<String> {
    let roles = [
        // After a failover, commits wait for a standby to log in.
        (REPLICATION, "LOGIN REPLICATION", secrets.replication.fast_verifier()),
        (REWIND, "LOGIN", secrets.rewind.verifier()),
        (MONITOR, "LOGIN", secrets.monitor.verifier()),
    ];
    let mut all = Vec::new();
    for (name, rights, verifier) in roles {
        all.push(create(name));
        all.push(format!("ALTER ROLE {name} {rights} {UNLIMITED} PASSWORD {}", literal(&verifier)));
        all.push(format!("ALTER ROLE {name} RESET ALL; ALTER ROLE {name} IN DATABASE postgres RESET ALL"));
        all.push(format!("GRANT CONNECT ON DATABASE postgres TO {name}"));
    }
    all.push(create(AGENT));
    all.push(format!("ALTER ROLE {AGENT} LOGIN SUPERUSER {UNLIMITED} PASSWORD NULL"));
    all.push(format!("GRANT pg_monitor TO {MONITOR}"));
    // Before PostgreSQL 14, pg_rewind creates a temporary table.
    all.push(format!("GRANT TEMPORARY ON DATABASE postgres TO {REWIND}"));
    all.push(format!("ALTER ROLE {REWIND} SET default_transaction_read_only = off"));
    all.extend(rewind_grants(REWIND));
    all
}

/// A query that returns a fingerprint of everything that `statements` sets. The value holds password
/// verifiers and must not be logged.
#[must_use]
pub fn fingerprint() -> String {
    format!(
        "WITH ours AS (SELECT oid AS id, a::text AS row FROM pg_authid a \
           WHERE rolname IN ('{AGENT}', '{REPLICATION}', '{REWIND}', '{MONITOR}')) \
         SELECT concat(ARRAY(SELECT row FROM ours ORDER BY id), \
           ARRAY(SELECT s::text FROM pg_db_role_setting s JOIN ours ON id = setrole ORDER BY 1), \
           ARRAY(SELECT roleid FROM pg_auth_members JOIN ours ON id = member ORDER BY 1), \
           ARRAY(SELECT proacl::text FROM pg_proc WHERE proname IN ('pg_ls_dir', 'pg_stat_file', 'pg_read_binary_file') ORDER BY oid), \
           (SELECT datacl FROM pg_database WHERE datname = 'postgres'))"
    )
}

/// The role of a link that is created for `cluster`.
#[must_use]
pub fn link_role(cluster: &str) -> String {
    format!("{LINKS}_{}", cluster.replace('-', "_"))
}

/// Whether `role` is a valid name for a standby cluster's replication role. Such a name needs no quoting.
#[must_use]
pub fn is_link_role(role: &str) -> bool {
    let name = role.strip_prefix(LINKS).and_then(|rest| rest.strip_prefix('_')).unwrap_or_default();
    let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    !name.is_empty() && role.len() <= 63 && name.bytes().all(plain)
}

/// Idempotent statements that create a standby cluster's role, with permission to stream, take base backups
/// and rewind.
#[must_use]
pub fn link_statements(role: &str, verifier: &str) -> Vec<String> {
    let mut all = vec![create(LINKS), create(role), format!("GRANT {LINKS} TO {role}")];
    all.push(format!("ALTER ROLE {role} LOGIN REPLICATION PASSWORD {}", literal(verifier)));
    all.extend(rewind_grants(LINKS));
    all
}

fn rewind_grants(role: &str) -> [String; 4] {
    REWIND_FUNCTIONS.map(|f| format!("GRANT EXECUTE ON FUNCTION pg_catalog.{f} TO {role}"))
}

fn create(name: &str) -> String {
    format!(
        "DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '{name}') THEN CREATE ROLE {name}; END IF; END $$"
    )
}
