//! Enforces the cluster's `pg_hba.conf` rules on the proxy's clients.
//!
//! A server sees only the proxy's address, and a pooled connection outlives the client that caused
//! it, so the proxy has to apply the rules itself. They are checked before the client
//! authenticates, and decide whether it does so to the proxy or to a server.

use std::net::IpAddr;

use api::hba::{DELEGATED_METHODS, HbaRule, HbaRules};
use tokio::time::{Instant, timeout_at};

use crate::config::hba::matching::{
    self, ClientEndpoint, ClientLookups, HbaClient, UndecidedReason, first_match,
};
use crate::config::types::AuthMethod;
use crate::net::origin::Origin;
use crate::topology::hba_source::HbaSource;

mod ident;
#[cfg(test)]
mod tests;

/// PostgreSQL truncates user and database names to this length before it reads its rules.
const NAME_BYTES_MAX: usize = 63;
/// Tanist's own roles. The proxy skips the `pg_hba.conf` check for them: their built-in rules come first and
/// match any address, so the server can apply those rules itself. It cannot, however, require TLS between the
/// client and the proxy.
const BUILT_IN_ROLES: [&str; 3] = ["tanist_replication", "tanist_rewind", "tanist_monitor"];
const LINK_ROLE_PREFIX: &str = "tanist_link_";

/// Why a client is refused: a SQLSTATE and a message.
pub type HbaRejection = (&'static str, String);

/// What remains to be checked for a client that the rules do not refuse.
#[derive(Debug)]
pub enum HbaVerdict {
    /// The rules were not applied, and are left to the server.
    Unchecked,
    /// The proxy authenticates the client. `is_named` says whether its certificate had to name the user.
    Authenticate { method: AuthMethod, is_named: bool },
    /// The client's certificate has satisfied a `cert` rule.
    Certificate,
    /// A server must check the client's password under this rule.
    Delegate(Box<HbaRule>),
}

impl HbaVerdict {
    /// The method of the rule under which the proxy asks for a password.
    pub fn method(&self) -> Option<AuthMethod> {
        if let Self::Authenticate { method, .. } = self { Some(*method) } else { None }
    }

    /// The verdict for a client that cannot be checked by logging in to a database under its own name.
    pub fn without_server(self) -> Result<Self, HbaRejection> {
        let Self::Delegate(rule) = self else { return Ok(Self::Unchecked) };
        let what = format!("\"{}\" for the console, physical replication or a forced user", rule.method);
        Err(unsupported(rule.line, &what))
    }
}

/// Checks whether the cluster's `pg_hba.conf` admits a client. The database and user names are those used on
/// the server. `server_tls` says whether the proxy's server connections are encrypted.
///
/// # Errors
/// 28000 if the rules refuse the client; 57P03 if they could not be evaluated in time.
pub async fn check(
    source: &HbaSource,
    deadline: Instant,
    server_tls: bool,
    origin: &Origin,
    (database, user): (&str, &str),
) -> Result<HbaVerdict, HbaRejection> {
    let snapshot = timeout_at(deadline, source.current()).await;
    let Some(snapshot) = snapshot.map_err(|_| unavailable("no agent has sent the rules"))? else {
        return Ok(HbaVerdict::Unchecked);
    };
    let own = ClientEndpoint { address: snapshot.own_address, is_tls: server_tls };
    match apply(source, deadline, &snapshot.rules, own, origin, (database, user)).await? {
        HbaVerdict::Certificate if source.has_older_agent() => Ok(HbaVerdict::Unchecked),
        HbaVerdict::Delegate(rule) if source.has_older_agent() => {
            Err(unsupported(rule.line, &format!("\"{}\" until all members are upgraded", rule.method)))
        }
        verdict => Ok(verdict),
    }
}

/// Like [`check`], with the `pg_hba.conf` rules already fetched. `own` has the address and TLS status of the
/// proxy's server connections.
async fn apply(
    source: &HbaSource,
    deadline: Instant,
    rules: &HbaRules,
    own: ClientEndpoint,
    origin: &Origin,
    (database, user): (&str, &str),
) -> Result<HbaVerdict, HbaRejection> {
    if is_built_in_role(user) {
        return Ok(HbaVerdict::Unchecked);
    }
    let endpoints = endpoints(origin, own);
    let (database, user) = (truncated(database), truncated(user));
    let mut client = HbaClient { endpoints, database, user, is_physical: origin.is_physical, origin: None };
    let mut rule = find(source, deadline, rules, &client).await?;
    // The proxy's catch-all rule admits clients without TLS, unlike the server's. Match again as if the
    // client used TLS, so that turning TLS off cannot bypass a `hostssl` rule that would refuse it.
    let assumes_tls =
        rule.is_none() && !client.is_physical && client.endpoints.iter().any(|endpoint| !endpoint.is_tls);
    if assumes_tls {
        client.endpoints.iter_mut().for_each(|endpoint| endpoint.is_tls = true);
        rule = find(source, deadline, rules, &client).await?;
    }
    let names_user = match ident::names_user(rule, rules, origin, user) {
        Ok(known) => known,
        Err(mappings) => {
            let holding = timeout_at(deadline, source.evaluate(mappings)).await;
            !holding.map_err(|_| unavailable("no server is available"))?.is_empty()
        }
    };
    match verdict(rule, names_user, origin, &client) {
        // A `hostssl` rule must not make the catch-all any weaker.
        Ok(HbaVerdict::Authenticate { is_named, .. }) if assumes_tls => {
            Ok(HbaVerdict::Authenticate { method: AuthMethod::Scram, is_named })
        }
        Err((code, why)) if assumes_tls => {
            Err((code, format!("{why}; a proxy applies this hostssl rule to clients without TLS too")))
        }
        outcome => outcome,
    }
}

pub fn is_built_in_role(user: &str) -> bool {
    BUILT_IN_ROLES.contains(&user) || user.starts_with(LINK_ROLE_PREFIX)
}

fn unavailable(what: &str) -> HbaRejection {
    ("57P03", format!("could not check the cluster's pg_hba.conf: {what}"))
}

/// Finds the first matching `pg_hba.conf` rule, looking up role memberships, patterns and host names as
/// needed.
async fn find<'a>(
    source: &HbaSource,
    deadline: Instant,
    rules: &'a HbaRules,
    client: &HbaClient<'_>,
) -> Result<Option<&'a HbaRule>, HbaRejection> {
    let mut lookups = ClientLookups::default();
    // The loop ends, because each kind of lookup is needed at most once.
    loop {
        match first_match(&rules.hba, client, &lookups) {
            Ok(rule) => return Ok(rule),
            Err(UndecidedReason::Unsupported(line)) => return Err(unsupported(line, "its syntax")),
            Err(UndecidedReason::Conditions) => {
                let asked = source.evaluate(matching::conditions(&rules.hba, client));
                let held = timeout_at(deadline, asked).await;
                lookups.conditions = Some(held.map_err(|_| unavailable("no server is available"))?);
            }
            Err(UndecidedReason::HostNames) => {
                let mut names = Vec::new();
                for endpoint in &client.endpoints {
                    let name = timeout_at(deadline, source.host_name(endpoint.address)).await;
                    names.push(name.map_err(|_| unavailable("the host name lookup timed out"))?);
                }
                lookups.host_names = Some(names);
            }
        }
    }
}

/// Whether the client connected from the proxy's host, through a Unix socket or a loopback address.
#[must_use]
pub fn is_local(origin: &Origin) -> bool {
    origin.is_unix || !origin.is_from_balancer && origin.host().is_some_and(|host| host.is_loopback())
}

/// The addresses and TLS states to match against `pg_hba.conf` rules. A client on the proxy's host is matched
/// with the endpoint of the proxy's server connections (`own`). A loopback client also matches rules for its
/// loopback address.
fn endpoints(origin: &Origin, own: ClientEndpoint) -> Vec<ClientEndpoint> {
    let actual = origin.host().map(|address: IpAddr| ClientEndpoint { address, is_tls: origin.is_tls });
    let is_also_own = origin.is_unix || is_local(origin) && !own.address.is_loopback();
    actual.into_iter().chain(is_also_own.then_some(own)).collect()
}

/// A name as PostgreSQL keeps it.
pub fn truncated(name: &str) -> &str {
    (0..=NAME_BYTES_MAX).rev().find_map(|end| name.get(..end)).unwrap_or_default()
}

fn verdict(
    rule: Option<&HbaRule>,
    names_user: bool,
    origin: &Origin,
    client: &HbaClient<'_>,
) -> Result<HbaVerdict, HbaRejection> {
    let database = (!client.is_physical).then_some(client.database);
    let refuse = || Err(("28000", matching::refusal(rule, origin, client.user, database)));
    let rule = match rule {
        Some(rule) => rule,
        // No rule matched, so the built-in catch-all admits the client. With the catch-all disabled, the
        // cluster's last rule would have matched and rejected it.
        None if !client.is_physical && !client.endpoints.is_empty() => {
            return Ok(HbaVerdict::Authenticate { method: AuthMethod::Scram, is_named: false });
        }
        None => return refuse(),
    };
    let verdict = match rule.method.parse() {
        Ok(AuthMethod::Reject) => return refuse(),
        Ok(AuthMethod::Cert) => HbaVerdict::Certificate,
        Ok(method @ (AuthMethod::Trust | AuthMethod::Scram | AuthMethod::Md5 | AuthMethod::Password)) => {
            HbaVerdict::Authenticate { method, is_named: rule.certificate_names_user() == Some(true) }
        }
        Err(_) if DELEGATED_METHODS.contains(&rule.method.as_str()) => {
            HbaVerdict::Delegate(rule.clone().into())
        }
        Ok(AuthMethod::Peer) | Err(_) => {
            return Err(unsupported(rule.line, &format!("authentication method \"{}\"", rule.method)));
        }
    };
    certificate(rule, names_user, origin, client.user).map(|()| verdict)
}

/// Checks the client certificate, if the method `cert` or the option `clientcert` requires one.
fn certificate(rule: &HbaRule, names_user: bool, origin: &Origin, user: &str) -> Result<(), HbaRejection> {
    let Some(must_name_user) = rule.certificate_names_user() else { return Ok(()) };
    if origin.certificate.is_none() {
        return Err(("28000", "connection requires a valid client certificate".to_string()));
    }
    let compares_name = must_name_user || DELEGATED_METHODS.contains(&rule.method.as_str());
    if compares_name && rule.clientname.as_deref().is_some_and(|field| field != "CN") {
        return Err(unsupported(rule.line, "clientname=DN"));
    }
    if must_name_user && !names_user {
        return Err(("28000", format!("certificate authentication failed for user \"{user}\"")));
    }
    Ok(())
}

fn unsupported(line: usize, what: &str) -> HbaRejection {
    let message = format!(
        "TAN0821: the proxy cannot apply line {line} of the cluster's pg_hba.conf rules, as it does not \
         support {what}; connect to the server directly, or add a rule for this client before that line"
    );
    ("28000", message)
}
