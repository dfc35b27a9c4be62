//! The query for what PostgreSQL reads at a login, and its result.

use std::time::Duration;

use route::reader::{self, Instance};
use route::scheduler::Usage;
use route::settings::{NO_ROLE, parse_bool};

use super::access::SessionFingerprint;

/// Reads the login privileges, settings, connection usage and login triggers for the session's role and
/// database; returns no row if the role was dropped.
///
/// The session may still have the role, `search_path` and encoding of its last client. Only the last four
/// columns depend on those, and they are used only on new connections.
pub(super) const CATALOGS: &str = "SELECT d.oid, r.rolcanlogin, d.datallowconn, \
    pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT'), \
    r.oid, pg_catalog.hashname(r.rolname), \
    (SELECT pg_catalog.sum(pg_catalog.hashtext(s::pg_catalog.text)) FROM pg_catalog.pg_db_role_setting s \
    WHERE (s.setdatabase OPERATOR(pg_catalog.=) d.oid OR s.setdatabase OPERATOR(pg_catalog.=) '0') \
    AND (s.setrole OPERATOR(pg_catalog.=) r.oid OR s.setrole OPERATOR(pg_catalog.=) '0')), \
    (SELECT pg_catalog.concat_ws(' ', pg_catalog.count(b.datid), pg_catalog.current_setting('max_connections'), \
    pg_catalog.count(*) FILTER (WHERE b.usesysid OPERATOR(pg_catalog.=) r.oid), r.rolconnlimit, \
    pg_catalog.count(*) FILTER (WHERE b.datid OPERATOR(pg_catalog.=) d.oid), d.datconnlimit) \
    FROM pg_catalog.pg_stat_get_activity(NULL) b), \
    (SELECT pg_catalog.sum(pg_catalog.hashtext(pg_catalog.replace(pg_catalog.pg_get_functiondef(e.evtfoid), '\"', ''))) \
    FROM pg_catalog.pg_event_trigger e \
    WHERE e.evtevent OPERATOR(pg_catalog.=) 'login' AND e.evtenabled OPERATOR(pg_catalog.<>) 'D'), \
    pg_catalog.date_part('epoch', pg_catalog.clock_timestamp() OPERATOR(pg_catalog.-) pg_catalog.pg_conf_load_time())::pg_catalog.numeric, \
    pg_catalog.date_part('epoch', pg_catalog.pg_postmaster_start_time())::pg_catalog.numeric, \
    pg_catalog.current_setting('tanist.fresh_reads', true), \
    pg_catalog.current_setting('tanist_proxy.resolve_autocommit', true), \
    pg_catalog.has_function_privilege('pg_catalog.pg_advisory_unlock_all()', 'EXECUTE'), \
    pg_catalog.current_setting('role') \
    FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()) a \
    JOIN pg_catalog.pg_database d ON d.oid OPERATOR(pg_catalog.=) a.datid \
    JOIN pg_catalog.pg_roles r ON r.oid OPERATOR(pg_catalog.=) a.usesysid";

pub(super) struct LoginCatalogs {
    pub fingerprint: SessionFingerprint,
    pub role_oid: String,
    pub role_can_log_in: bool,
    pub database_allows_connections: bool,
    pub has_connect_privilege: bool,
    /// The highest usage of the server's, the role's and the database's connection limits.
    pub usage_percent: i64,
    /// `None` without a `CONNECTION LIMIT`.
    pub role_usage: Option<Usage>,
    pub database_usage: Option<Usage>,
    pub has_login_trigger: bool,
    /// The time since this backend read the configuration files.
    pub since_reload: Duration,
    pub instance: Instance,
    pub fresh_reads: Option<bool>,
    pub resolve_autocommit: Option<bool>,
    pub may_unlock_all: bool,
    pub current_role: Option<String>,
}

impl LoginCatalogs {
    /// Parses the result of `CATALOGS`; `None` if the role was dropped.
    pub fn read(rows: &[Vec<Option<String>>]) -> Option<Self> {
        let columns: Vec<&str> =
            rows.first()?.iter().map(|value| value.as_deref().unwrap_or_default()).collect();
        let (&[database, can_log_in, allows, may_connect, role, name], rest) = columns.split_first_chunk()?;
        let &[settings, usage, triggers, reload_s, started, fresh, resolves, unlocks, current_role] =
            rest.first_chunk()?;
        Some(Self {
            fingerprint: SessionFingerprint {
                database: database.parse().ok(),
                session: [role, name, settings, triggers].join(" "),
            },
            role_oid: role.to_string(),
            role_can_log_in: can_log_in != "f",
            database_allows_connections: allows != "f",
            has_connect_privilege: may_connect != "f",
            usage_percent: usage_percent(usage),
            role_usage: nth_usage(usage, 1),
            database_usage: nth_usage(usage, 2),
            has_login_trigger: !triggers.is_empty(),
            since_reload: Duration::try_from_secs_f64(reload_s.parse().unwrap_or_default())
                .unwrap_or_default(),
            instance: Instance(started.parse().map_or(0, f64::to_bits)),
            fresh_reads: reader::fresh_reads(fresh),
            resolve_autocommit: parse_bool(resolves),
            may_unlock_all: unlocks == "t",
            current_role: if current_role == NO_ROLE { None } else { Some(current_role.to_string()) },
        })
    }
}

fn usage_percent(text: &str) -> i64 {
    let numbers: Vec<i32> = text.split(' ').flat_map(str::parse).collect();
    let limited = numbers.as_chunks().0.iter().filter(|[_, limit]| *limit >= 0);
    limited.map(|&[used, limit]| i64::from(used) * 100 / i64::from(limit.max(1))).max().unwrap_or(0)
}

fn nth_usage(text: &str, pair: usize) -> Option<Usage> {
    let mut numbers = text.split(' ').skip(2 * pair);
    Some(Usage { used: numbers.next()?.parse().ok()?, limit: numbers.next()?.parse().ok()? })
}
