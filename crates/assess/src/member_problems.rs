//! The problems of single members and proxies in `status`, each with advice that fits its cause.

use api::proxies::ProxyStatus;
use api::requests::Problem;
use api::status::MemberStatus;
use api::units::span;
use cluster::ClusterState;
use cluster::manual_promotion::QUARANTINE_PREFIX;
use cluster::report::Report;

use super::problems::problem;

/// A member is unreachable, stopped or not replicating.
const MEMBER: &str = "TAN0612";
/// The error code for warnings that have no specific code.
const WARNING: &str = "TAN0675";
/// A proxy's clients get no server connection.
const PROXY: &str = "TAN0676";
/// The error code for a server that exits before it accepts connections.
const DID_NOT_START: &str = "TAN0411";
/// A proxy is reported once its clients have waited this many milliseconds. A failover takes less.
const CLIENT_WAIT_MS_MAX: u64 = 5_000;

/// A member's problem, if any. `no_wal` explains why the member receives no WAL from a running primary.
pub(crate) fn of_member(state: &ClusterState, m: &MemberStatus, no_wal: Option<&str>) -> Option<Problem> {
    let name = &m.name;
    // A member under maintenance is expected to be down.
    if m.maintenance && m.state != "quarantined" {
        return None;
    }
    let away = ["unreachable", "quarantined", "stopped"].contains(&m.state.as_str());
    if m.trouble.is_none() && (!away || m.state == "stopped" && m.progress.is_some()) {
        let why = no_wal?;
        return Some(match &m.progress {
            Some(work) => {
                let what = format!("{name} is not streaming yet ({work})");
                problem(MEMBER, what, "no action is needed while this makes progress")
            }
            None => problem(MEMBER, format!("{name} receives no WAL: {why}"), no_wal_advice(m)),
        });
    }
    Some(match m.standing.as_str() {
        "registered" => problem(
            "TAN0621",
            format!("{name} was added but has not joined yet"),
            "run 'tanist join' on its host with the token from 'tanist member add', then start Tanist there",
        ),
        "written-off" => problem(
            MEMBER,
            format!("{name} was declared permanently lost"),
            "it rejoins automatically if its host returns; otherwise run 'tanist member remove NODE'",
        ),
        _ => {
            let why = m.trouble.as_ref().map_or(String::new(), |t| format!(" ({t})"));
            problem(MEMBER, format!("{name} is {}{why}", m.state), &advice(state, m))
        }
    })
}

fn no_wal_advice(m: &MemberStatus) -> &'static str {
    match m.state.as_str() {
        "starting" | "cloning" => {
            "streaming begins once its agent has started PostgreSQL; if the problem persists, read the agent's log"
        }
        _ if m.is_delayed() && m.state == "catching-up" => {
            "a delayed standby streams again once it has replayed the WAL that it has; otherwise read its PostgreSQL log"
        }
        _ => "check its disk, its connection to the primary's PostgreSQL port, and its PostgreSQL log",
    }
}

fn advice(state: &ClusterState, m: &MemberStatus) -> String {
    let name = &m.name;
    match (m.state.as_str(), m.trouble.as_deref()) {
        ("quarantined", Some(why)) if why.contains(QUARANTINE_PREFIX) => format!(
            "copy its data directory if you need those commits; 'tanist reinit {name}' discards them and re-clones it"
        ),
        ("quarantined", _) => {
            format!("move its data directory away if you need it; 'tanist reinit {name}' re-clones it")
        }
        ("unreachable", _) => {
            "check that its host is up, that Tanist runs there, and that other members can reach it".into()
        }
        (_, None) => "its agent starts PostgreSQL automatically; if PostgreSQL stays down, read the agent's log".into(),
        (_, Some(why)) if why.contains("No space left") => {
            "free disk space on its host; its agent keeps retrying".into()
        }
        (_, Some(why)) if why.contains(DID_NOT_START) && !state.old_settings.is_empty() => {
            "read its PostgreSQL log; if a setting is the cause, revert the last change with 'tanist settings undo'"
                .into()
        }
        (_, Some(_)) if m.standing == "rebuild" => {
            "fix that error, whose cause may be on the primary; every copy fails the same way until then".into()
        }
        (_, Some(_)) => "fix that error; its agent's log and its PostgreSQL log have the details".into(),
    }
}

/// A server's warnings, each of the form `TANnnnn: fact. Remedy.`
pub(crate) fn warnings(report: &Report) -> impl Iterator<Item = Problem> {
    report.server.iter().flat_map(|s| &s.warnings).map(|warning| {
        let (fact, remedy) = warning.fact_and_remedy("read its agent's log");
        problem(warning.code().unwrap_or(WARNING), format!("on {}, {fact}", report.member.node), remedy)
    })
}

/// What will stop standalone proxies that still work. An agent accepts `limit` proxies.
#[must_use]
pub fn proxy_warnings(proxies: &[ProxyStatus], limit: usize, now_ms: u64) -> Vec<Problem> {
    let mut all = Vec::new();
    if proxies.len() >= limit * 3 / 4 {
        let count = proxies.len();
        let what =
            format!("{count} standalone proxies run, and the limit is {limit}, including those of members");
        all.push(problem("TAN0857", what, "let several applications share a proxy"));
    }
    for ProxyStatus { name, expiries, agents_outdated, unusable_files, .. } in proxies {
        for files in unusable_files {
            let what = format!("proxy {name} could not apply its {files}, and uses the previous ones");
            all.push(problem(
                "TAN0861",
                what,
                "correct the file that the proxy's log names, and reload the proxy",
            ));
        }
        for file in expiries {
            let Some(warning) = file.warning(now_ms) else { continue };
            let advice = match file.setting.as_str() {
                "cluster.cert" => format!(
                    "issue a certificate that does not expire with 'tanist certs proxy {name} --to NEW_DIR', copy only \
                     proxy.crt and proxy.key to the proxy, and restart it"
                ),
                _ => "replace the file, and reload the proxy".into(),
            };
            all.push(problem("TAN0855", format!("on proxy {name}, {warning}"), &advice));
        }
        if *agents_outdated {
            let what = format!(
                "proxy {name} would not find the cluster after a restart, because it cannot store the members' addresses"
            );
            all.push(problem(
                "TAN0856",
                what,
                "make the directory of its certificate writable, or update its cluster.agents and restart it",
            ));
        }
    }
    all
}

/// Why a proxy's clients are not served although the primary takes writes.
#[must_use]
pub fn of_proxy(proxy: &ProxyStatus) -> Option<Problem> {
    let ProxyStatus { name, listens, held, waiting, active, wait_ms, .. } = proxy;
    let reach =
        "check the network and pg_hba.conf between that proxy's host and the primary's PostgreSQL port";
    let waited = span(*wait_ms);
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
    Some(problem(PROXY, format!("proxy {name} ({listens}) {what}"), advice))
}
