//! Examines this host and its server, and tests the logins to other members that a failover would need.
//!
//! The checks run on separate threads, because a SCRAM login computes thousands of hashes.

use std::time::Duration;

use api::diagnostics::{Diagnostics, HbaFileRule, LoginAttempt, SkippedCheck, shell_word};
use cluster::command::Kind;
use cluster::{ClusterState, MemberId};
use host_config::HostConfig;
use os::is_loopback;
use peers::{Identity, TrustStore, identity};
use postgres::roles::{REPLICATION, REWIND, SUPERUSER};
use postgres::secrets::Password;
use postgres::witness::ReplicationConnection;
use postgres::{Error, Programs, RunAs, Secrets, diagnostics as server};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::base::clock;
use crate::base::context::AgentContext;
use crate::base::member_server::connect;
use crate::base::paths::{pgdata, server_dir};
use crate::base::sizing::{is_sizable, memory_scope};
use crate::security::secrets::SecretStore;
use crate::security::{client_ca, expiries, server_tls};

/// The time limit of each check, which must end before the client times out.
const CHECK_TIMEOUT: Duration = Duration::from_millis(3500);
/// The `application_name` of test logins. No member can have this name.
const APPLICATION_NAME: &str = "tanist doctor";
const INVALID_PASSWORD: &str = "28P01";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Occasion {
    Doctor,
    /// The primary's databases are left out, so that applications do not notice the checks.
    Routine,
}

pub async fn collect(context: &AgentContext, secrets: &SecretStore, occasion: Occasion) -> Diagnostics {
    let mut found = Diagnostics {
        node: context.config.name.to_string(),
        asked_ms: clock::unix_ms(),
        agent: env!("CARGO_PKG_VERSION").to_string(),
        architecture: (context.config.kind == Kind::Data).then(|| std::env::consts::ARCH.to_string()),
        proxies: context.shared.proxies(),
        needs_sizing: is_sizable(&context.config) && context.shared.state().settings.memory_mb == 0,
        replaces_secrets: secrets.known().other.is_some(),
        plain_tokens: !context.config.api.require_tls && !listens_on_loopback(&context.config),
        file_problem: server_tls::problem(&context.config),
        client_ca_digest: client_ca::digest(&context.config),
        unchecked_rewind: assess::unchecked_rewind(&context.shared.state(), &context.config.name),
        ..Diagnostics::default()
    };
    let config = || HostConfig::clone(&context.config);
    let mut parts = vec![spawn_check("its host", host(config()))];
    if let Some(postgres) = context.config.postgres.clone() {
        let lines = context.shared.snapshot().state.settings.hba.clone();
        let spares = occasion == Occasion::Routine && context.shared.state().is_led_by(&context.config.name);
        let databases_max = if spares { 0 } else { server::DATABASES_MAX };
        parts.push(spawn_check("its PostgreSQL", own_server(config(), postgres, lines, databases_max)));
    }
    let state = context.shared.state();
    // Until a standby cluster is promoted, its roles have the source's passwords.
    for (member, address) in others(&state, &context.config).into_iter().filter(|_| state.standby().is_none())
    {
        let what = format!("logins at {}", member.node);
        parts.push(spawn_check(&what, logins(config(), member, address)));
    }
    for part in parts {
        add(&mut found, part.await.unwrap_or_else(|why| unknown("a part of it", why)));
    }
    found.answered_ms = clock::unix_ms();
    found
}

fn listens_on_loopback(config: &HostConfig) -> bool {
    host_config::split_addresses(&config.listen.api).all(|address| {
        address.starts_with("localhost:")
            || address.parse().is_ok_and(|a: std::net::SocketAddr| a.ip().is_loopback())
    })
}

/// Runs a check on its own thread. A check that times out is reported as skipped.
fn spawn_check(
    what: &str,
    part: impl Future<Output = Diagnostics> + Send + 'static,
) -> JoinHandle<Diagnostics> {
    let (what, runtime) = (what.to_string(), Handle::current());
    let run = tokio::task::spawn_blocking(move || runtime.block_on(timeout(CHECK_TIMEOUT, part)));
    tokio::spawn(async move {
        // The inner timeout cannot fire while the thread is blocked on a hung disk.
        match timeout(CHECK_TIMEOUT + Duration::from_millis(100), run).await {
            Ok(Ok(Ok(found))) => found,
            Ok(_) | Err(_) => unknown(&what, format!("timed out after {CHECK_TIMEOUT:?}")),
        }
    })
}

fn unknown(what: &str, why: impl ToString) -> Diagnostics {
    let unchecked = vec![SkippedCheck::failed(what, why.to_string())];
    Diagnostics { unchecked, ..Diagnostics::default() }
}

/// Merges the result of one check. Different checks fill different fields.
fn add(all: &mut Diagnostics, part: Diagnostics) {
    all.certificate_ends_ms = all.certificate_ends_ms.or(part.certificate_ends_ms);
    all.expiries.extend(part.expiries);
    all.authorities.extend(part.authorities);
    all.free_bytes = all.free_bytes.or(part.free_bytes);
    all.memory_bytes = all.memory_bytes.or(part.memory_bytes);
    all.programs = all.programs.or(part.programs);
    all.server = all.server.take().or(part.server);
    all.psql.push_str(&part.psql);
    all.secrets.push_str(&part.secrets);
    all.logins.extend(part.logins);
    all.foreign_hba.extend(part.foreign_hba);
    all.unchecked.extend(part.unchecked);
}

/// Checks the certificates, the memory and the free disk space.
async fn host(config: HostConfig) -> Diagnostics {
    let mut found = Diagnostics { expiries: expiries::read(&config), ..Diagnostics::default() };
    let ends = [&config.tls.cert, &config.tls.ca].map(|path| identity::ends_ms(path));
    match ends {
        [Ok(own), Ok(ca)] => found.certificate_ends_ms = Some(own.min(ca)),
        [Err(why), _] | [_, Err(why)] => add(&mut found, unknown("its certificate", why)),
    }
    if let Ok(all) = TrustStore::load(&config.tls.ca) {
        found.authorities =
            all.all().map(|(print, _)| (print.clone(), all.signer(print).is_some())).collect();
    }
    if config.postgres.is_some() {
        found.memory_bytes = Some(memory_scope(&config).memory_mb() << 20).filter(|bytes| *bytes > 0);
        match server::free_bytes(&pgdata(&config)) {
            Ok(free) => found.free_bytes = Some(free),
            Err(why) => add(&mut found, unknown("its disk", why)),
        }
    }
    found
}

/// Checks the local PostgreSQL server and its `pg_hba.conf`.
async fn own_server(
    config: HostConfig,
    postgres: host_config::PostgresSection,
    lines: Vec<String>,
    databases_max: usize,
) -> Diagnostics {
    let asked = async {
        let dir = server_dir(&config)?;
        let programs = Programs::for_member(&config.data_dir, &postgres.bin_dir)?;
        let beyond = postgres.listen.iter().any(|a| !is_loopback(a));
        let foreign = server::foreign_hba(&dir, beyond, &lines, RunAs::for_server()?)?;
        let file = dir.conf("pg_hba.conf").display().to_string();
        let hba = foreign.into_iter().map(|(line, rule)| HbaFileRule { file: file.clone(), line, rule });
        let psql = format!(
            "{} -X -v ON_ERROR_STOP=1 -h {} -p {} -U {SUPERUSER}",
            shell_word(&programs.path("psql").display().to_string()),
            shell_word(&dir.sockets().display().to_string()),
            postgres.port
        );
        let found = server::ask(&dir, postgres.port, programs.differences, databases_max).await;
        Ok::<_, Error>((programs.version.0, dir.secrets(), hba.collect::<Vec<_>>(), psql, found))
    };
    let (programs, secrets, foreign_hba, psql, found) = match asked.await {
        Ok(asked) => asked,
        Err(why) => return unknown("its PostgreSQL", why),
    };
    let secrets = secrets.display().to_string();
    let known =
        Diagnostics { programs: Some(programs), secrets, foreign_hba, psql, ..Diagnostics::default() };
    let server::DiagnosticsResult { facts, failed, omitted_databases } = match found {
        Ok(found) => found,
        Err(why) => return Diagnostics { unchecked: unknown("its PostgreSQL", why).unchecked, ..known },
    };
    let mut unchecked: Vec<SkippedCheck> =
        failed.into_iter().map(|(what, why)| SkippedCheck::failed(what, why)).collect();
    if omitted_databases > 0 {
        let why = format!("only the first {databases_max} databases are checked");
        unchecked.push(SkippedCheck::omitted(format!("{omitted_databases} more databases"), why));
    }
    let server = serde_json::from_value(Value::Object(facts));
    let server = server.map_err(|why| unchecked.extend(unknown("its PostgreSQL", why).unchecked)).ok();
    Diagnostics { server, unchecked, ..known }
}

/// The other data members, from which this member may have to replicate.
fn others(state: &ClusterState, config: &HostConfig) -> Vec<(MemberId, String)> {
    let present = state.members.iter().filter(|(n, m)| {
        config.kind.keeps_wal() && **n != config.name && m.kind == Kind::Data && m.has_membership()
    });
    let at = |(n, m): (&cluster::NodeId, &cluster::command::Member)| {
        Some((state.member_id(n)?, m.addresses.postgres.clone()))
    };
    present.filter_map(at).filter(|(_, address)| !address.is_empty()).collect()
}

/// Logs in to another member's server with each role that a standby needs.
async fn logins(config: HostConfig, member: MemberId, address: String) -> Diagnostics {
    let (identity, secrets) = match credentials(&config) {
        Ok(own) => own,
        Err(why) => return unknown(&format!("logins at {}", member.node), why),
    };
    let mut roles = vec![(REPLICATION, ("replication", "true"), &secrets.replication)];
    if config.kind == Kind::Data {
        roles.push((REWIND, ("database", "postgres"), &secrets.rewind));
    }
    let mut tried = Vec::new();
    for (role, mode, password) in roles {
        let parameters =
            [("user", role), mode, ("application_name", APPLICATION_NAME), ("client_encoding", "UTF8")];
        let failed = log_in((&identity, &member, &address), password, parameters).await.err();
        let wrong_password =
            matches!(&failed, Some(Error::Sql { sqlstate, .. }) if sqlstate == INVALID_PASSWORD);
        let refused = failed.map(|why| match why {
            Error::Sql { message, .. } => message,
            other => other.to_string(),
        });
        tried.push(LoginAttempt {
            at: member.node.to_string(),
            role: role.to_string(),
            refused,
            wrong_password,
        });
    }
    Diagnostics { logins: tried, ..Diagnostics::default() }
}

/// Reads the credentials from disk, because the agent's next start will use those.
fn credentials(config: &HostConfig) -> Result<(Identity, Secrets), String> {
    let identity = server_tls::identity(config);
    let secrets = server_dir(config).and_then(|dir| Secrets::load(&dir.secrets()));
    let secrets = secrets.map_err(|e| e.to_string())?.ok_or("the member's password files are missing")?;
    Ok((identity.map_err(|e| e.to_string())?, secrets))
}

async fn log_in(
    (identity, member, address): (&Identity, &MemberId, &str),
    password: &Password,
    parameters: [(&str, &str); 4],
) -> Result<(), Error> {
    let line = connect(identity.clone(), member.clone(), address.to_string()).await?;
    ReplicationConnection::login_with(line, password, parameters).await?.end().await
}
