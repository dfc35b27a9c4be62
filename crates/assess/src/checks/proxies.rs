//! The checks of the proxies, which see what the applications see.

use cluster::Problem;
use documents::proxies::{PoolFailure, ProxyLoss, ProxyStatus};
use documents::status::Status;
use documents::units::span;
use itertools::Itertools;

use crate::observed::Observed;

/// A proxy is reported once its clients have waited this many milliseconds. A failover takes less.
const CLIENT_WAIT_MS_MAX: u64 = 5_000;

/// Whether the other agents must hear of this proxy.
#[must_use]
pub fn is_troubled(proxy: &ProxyStatus) -> bool {
    proxy.locked_out.is_some() || !proxy.failures.is_empty() || outage(proxy).is_some()
}

pub(super) fn failing(observed: &Observed<'_>, status: &Status) -> Vec<Problem> {
    // Without a primary every proxy holds its clients, and the cause is listed already.
    if !status.writable && status.source.is_none() {
        return Vec::new();
    }
    let mut all = Vec::new();
    for proxy in observed.troubled_proxies {
        if status.writable {
            all.extend(outage(proxy));
        }
        all.extend(lockout(proxy));
        all.extend(loss(observed, proxy));
    }
    // Every proxy sees the same fault of a server.
    let failures = observed.troubled_proxies.iter().flat_map(|proxy| &proxy.failures);
    all.extend(
        failures
            .unique_by(|failure| (&failure.database, failure.at_login))
            .map(|failure| client_errors(failure, status)),
    );
    all
}

/// What will stop standalone proxies that still work.
pub(super) fn expiring(observed: &Observed<'_>, _: &Status) -> Vec<Problem> {
    const IMPACT: &str = "Its clients will then have no database.";
    let mut all = Vec::new();
    let (count, limit) = (observed.proxies.len(), observed.proxies_max);
    if count >= limit / 4 * 3 {
        let what =
            format!("{count} standalone proxies run, and the limit is {limit}, including those of members");
        let problem = Problem::new("TAN0857", what, "let several applications share a proxy");
        all.push(problem.warning().with_impact("Agents refuse proxies beyond the limit."));
    }
    for ProxyStatus { name, expiries, agents_outdated, unusable_files, .. } in observed.proxies {
        for files in unusable_files {
            let what = format!("proxy {name} could not apply its {files}, and uses the previous ones");
            let advice = "correct the file that the proxy's log names, and reload the proxy";
            all.push(Problem::new("TAN0861", what, advice).on(name).about("files", files));
        }
        for file in expiries {
            let Some(warning) = file.warning(observed.now_ms) else { continue };
            let advice = match file.setting.as_str() {
                "cluster.cert" => format!(
                    "issue a certificate that does not expire with 'tanist certs proxy {name} --to NEW_DIR', copy only \
                     proxy.crt and proxy.key to the proxy, and restart it"
                ),
                _ => "replace the file, and reload the proxy".into(),
            };
            let problem = Problem::new("TAN0855", format!("on proxy {name}, {warning}"), advice);
            all.push(problem.warning().on(name).about("setting", &file.setting).with_impact(IMPACT));
        }
        if *agents_outdated {
            let what = format!(
                "proxy {name} would not find the cluster after a restart, because it cannot store the members' addresses"
            );
            let advice =
                "make the directory of its certificate writable, or update its cluster.agents and restart it";
            all.push(Problem::new("TAN0856", what, advice).warning().on(name).with_impact(IMPACT));
        }
    }
    all
}

/// Why a proxy's clients are not served although the primary takes writes.
#[must_use]
pub fn outage(proxy: &ProxyStatus) -> Option<Problem> {
    let ProxyStatus { name, listens, held, waiting, active, wait_ms, .. } = proxy;
    let reach =
        "check the network and pg_hba.conf between that proxy's host and the primary's PostgreSQL port";
    let waited = span(*wait_ms);
    if let Some(why) = &proxy.full {
        let what = format!("proxy {name} ({listens}) admits no more clients ({why})");
        let advice = "look for an application that leaks connections, or raise clients_max and the limit on open files";
        return Some(Problem::new("TAN0676", what, advice).on(name));
    }
    let (what, advice) = match &proxy.trouble {
        Some(why) => (format!("cannot connect to the primary ({why})"), reach),
        None if *wait_ms < CLIENT_WAIT_MS_MAX => return None,
        None if *held > 0 => (
            format!(
                "has held {held} of its clients for up to {waited} because it has no server to route them to"
            ),
            "check that it can reach the agents of all members, and read its log",
        ),
        None if *waiting == 0 => return None,
        None => (
            format!("has kept {waiting} of its clients waiting for a server connection for up to {waited}"),
            if *active > 0 {
                "look for long transactions that use up its pool, or enlarge the pool"
            } else {
                "check that it is not paused and that it can reach the primary's PostgreSQL port"
            },
        ),
    };
    Some(Problem::new("TAN0676", format!("proxy {name} ({listens}) {what}"), advice).on(name))
}

fn client_errors(failure: &PoolFailure, status: &Status) -> Problem {
    let PoolFailure { user, database, server, at_login, error } = failure;
    let server = status.members.iter().find(|m| m.postgres == *server).map_or(server, |m| &m.name);
    let kind = if *at_login { "logins" } else { "statements" };
    let what = format!("{kind} of role {user} in database {database} keep failing on {server} ({error})");
    let advice =
        format!("read the PostgreSQL log of {server}; 'tanist verify' shows whether files are damaged there");
    Problem::new("TAN0862", what, advice).about(kind, database)
}

fn lockout(proxy: &ProxyStatus) -> Option<Problem> {
    let (name, why) = (&proxy.name, proxy.locked_out.as_ref()?);
    let what = format!("proxy {name} ({}) has refused every recent login ({why})", proxy.listens);
    let advice = "check the rules with 'tanist settings hba'; 'tanist settings undo' reverts the last change";
    Some(Problem::new("TAN0863", what, advice).on(name))
}

fn loss(observed: &Observed<'_>, proxy: &ProxyStatus) -> Option<Problem> {
    let ProxyStatus { name, listens, .. } = proxy;
    let is_connected = observed.proxies.iter().any(|other| other.name == *name && other.listens == *listens);
    let problem = |fault: &str, advice: &str| {
        Problem::new("TAN0864", format!("proxy {name} ({listens}) {fault}"), advice).on(name)
    };
    match proxy.loss? {
        // Only the link to the agent that reports it is broken.
        ProxyLoss::Vanished if is_connected => None,
        ProxyLoss::Vanished => {
            // Accepting the loss of one process must not hide that of the next.
            let started_ms = proxy.started_ms.unwrap_or_default();
            let advice = format!(
                "check its host and its network; if it was retired, run 'tanist problem accept TAN0864 {name}/start:{started_ms}'"
            );
            Some(problem("has vanished without shutting down", &advice).about("start", started_ms))
        }
        ProxyLoss::KeepsRestarting => Some(problem(
            "keeps restarting",
            "read its log, and check whether it is killed for lack of memory",
        )),
    }
}
