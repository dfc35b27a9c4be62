//! The cluster's `pg_hba.conf` rules as agents send them to proxies, and the file's syntax.
//!
//! An agent adds the revision of the settings to its routes. A proxy that sees a newer revision asks
//! for the rules. It asks on the channel for verifiers, with a prefix that is not valid UTF-8, so
//! that an older agent cannot take the request for a user name.

use cluster::ClusterState;
use serde::{Deserialize, Serialize};

use crate::routes::Routes;

pub use text_file::hba::{CommaStyle, DELEGATED_METHODS, HbaToken, fields};

const REQUEST_PREFIX: &[u8] = b"\xFFhba";
/// No role name contains a zero byte, and older agents refuse to relay any role that begins with `tanist_`.
const RELAY_PREFIX: &str = "tanist_\0";

/// The rules of one revision of the settings, without comments and without options that hold secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HbaRules {
    pub revision: u64,
    /// The rules for TCP connections, in order.
    pub hba: Vec<HbaRule>,
    /// The lines of `pg_ident.conf`.
    pub ident: Vec<String>,
}

/// One line of `pg_hba.conf`, from the cluster's settings or from a proxy's own configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HbaRule {
    /// The 1-based position among the `pg_hba.conf` lines in the cluster's settings; 0 for a rule from a
    /// proxy's own configuration.
    pub line: usize,
    /// The connection type. Empty if the line could not be parsed.
    pub kind: String,
    pub databases: Vec<HbaToken>,
    pub users: Vec<HbaToken>,
    /// A keyword, a network, an IP address or a host name.
    pub address: HbaToken,
    /// The mask that follows an IP address.
    pub mask: Option<String>,
    pub method: String,
    pub map: Option<String>,
    pub clientcert: Option<String>,
    pub clientname: Option<String>,
}

/// A request from a proxy. The response is the JSON of an `Option`; `None` means "ask another agent".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HbaRequest {
    /// Returns [`HbaRules`].
    Rules,
    /// Returns one boolean for each condition.
    Evaluate(Vec<HbaCondition>),
    /// Returns this role's [`crate::verifier::RoleLogin`].
    Role(String),
}

/// A part of a rule that only a server can evaluate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HbaCondition {
    /// The user is the role, or a direct or indirect member of it.
    Member { user: String, role: String },
    /// The name matches a `pg_hba.conf` field that begins with a slash, which PostgreSQL 16 and later treat
    /// as a regular expression.
    Pattern {
        /// A user or database name.
        name: String,
        /// The regular expression from `pg_hba.conf`, without its leading slash.
        pattern: String,
    },
    /// The line of `pg_ident.conf` with the fields `system` and `role` maps the `name` in a certificate to the user.
    Mapping { system: String, role: String, is_role_quoted: bool, name: String, user: String },
}

/// How an agent is asked to connect a proxy to its server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RelayLogin {
    /// Without a password, for clients that have already authenticated.
    Authenticated { user: String },
    /// Without a password, for a new client whose certificate has satisfied a `cert` rule. `has_crl` says whether
    /// the proxy has checked a revocation list.
    Certificate { user: String, has_crl: bool },
    /// So that the server applies `rule`, and asks the proxy for the password.
    Password { user: String, rule: Box<HbaRule> },
}

impl RelayLogin {
    /// The text of the request. That of `Authenticated` is the bare user name, which every version understands.
    #[must_use]
    pub fn to_text(&self) -> String {
        match self {
            Self::Authenticated { user } => user.clone(),
            _ => format!("{RELAY_PREFIX}{}", serde_json::to_string(self).unwrap_or_default()),
        }
    }

    #[must_use]
    pub fn from_text(text: &str) -> Self {
        let parsed = text.strip_prefix(RELAY_PREFIX).and_then(|json| serde_json::from_str(json).ok());
        parsed.unwrap_or_else(|| Self::Authenticated { user: text.to_string() })
    }

    #[must_use]
    pub fn user(&self) -> &str {
        let (Self::Authenticated { user } | Self::Certificate { user, .. } | Self::Password { user, .. }) =
            self;
        user
    }
}

impl HbaRequest {
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        [REQUEST_PREFIX, &serde_json::to_vec(self).unwrap_or_default()].concat()
    }

    /// The inverse of `to_bytes`; `None` for anything else.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes.strip_prefix(REQUEST_PREFIX)?).ok()
    }

    /// Parses a response; `None` if the agent could not answer.
    #[must_use]
    pub fn response<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Option<T> {
        serde_json::from_slice(bytes).ok().flatten()
    }
}

impl HbaRules {
    /// Parses the cluster's lines.
    #[must_use]
    pub fn new(revision: u64, hba: &[String], ident: &[String]) -> Self {
        let rule = |(line, text): (usize, &String)| match fields(text, CommaStyle::PostgreSql) {
            Ok(fields) if fields.first().is_none_or(|kind| kind[0].text == "local") => None,
            parsed => Some(HbaRule { line, ..parsed.ok().and_then(HbaRule::parse).unwrap_or_default() }),
        };
        Self { revision, hba: (1..).zip(hba).filter_map(rule).collect(), ident: ident.to_vec() }
    }
}

impl HbaRule {
    /// Whether the rule requires a client certificate, and if so whether that must name the user.
    #[must_use]
    pub fn certificate_names_user(&self) -> Option<bool> {
        match self.clientcert.as_deref() {
            _ if self.method == "cert" => Some(true),
            None | Some("0" | "no-verify") => None,
            Some(mode) => Some(!matches!(mode, "1" | "verify-ca")),
        }
    }

    fn parse(fields: Vec<Vec<HbaToken>>) -> Option<Self> {
        let mut fields = fields.into_iter();
        let (kind, databases, users) = (fields.next()?.pop()?.text, fields.next()?, fields.next()?);
        let mut rest = fields.flatten().peekable();
        let address = rest.next()?;
        let mask = rest.next_if(|word| word.text.parse::<std::net::IpAddr>().is_ok()).map(|word| word.text);
        let method = rest.next()?.text;
        let mut rule = Self { kind, databases, users, address, mask, method, ..Self::default() };
        for option in rest {
            match option.text.split_once('=')? {
                ("map", value) => rule.map = Some(value.to_string()),
                ("clientcert", value) => rule.clientcert = Some(value.to_string()),
                ("clientname", value) => rule.clientname = Some(value.to_string()),
                _ => {}
            }
        }
        Some(rule)
    }
}

/// Encodes the routes together with the revision of the `pg_hba.conf` rules. An RDS cluster has no such
/// rules.
#[must_use]
pub fn announce(routes: &Routes, state: &ClusterState) -> Vec<u8> {
    #[derive(Serialize)]
    struct WireForm<'a> {
        #[serde(flatten)]
        routes: &'a Routes,
        hba_revision: Option<u64>,
        checks_logins: bool,
    }
    let hba_revision = state.rds.is_none().then_some(state.settings_since);
    serde_json::to_vec(&WireForm { routes, hba_revision, checks_logins: true }).unwrap_or_default()
}

/// The `pg_hba.conf` revision in an encoded routes message; `None` if the agent offers no rules. Also returns
/// whether the agent understands every [`RelayLogin`].
#[must_use]
pub fn announced(routes: &[u8]) -> (Option<u64>, bool) {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct WireForm {
        hba_revision: Option<u64>,
        checks_logins: bool,
    }
    let form = serde_json::from_slice::<WireForm>(routes).unwrap_or_default();
    (form.hba_revision, form.checks_logins)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_sent_without_secrets() {
        let lines = [
            "# hush",
            "local all all peer",
            "host a, b ,bob 10.0.0.0 255.0.0.0 ldap ldapbindpasswd=\"hush, hush\" clientcert=verify-ca # hush",
            "host all all all radius radiussecrets=\"hush",
        ];
        let rules = HbaRules::new(7, &lines.map(String::from), &[]);
        assert!(!serde_json::to_string(&rules).unwrap().contains("hush"));
        let [ldap, broken] = rules.hba.as_slice() else { panic!("{rules:?}") };
        assert_eq!((ldap.line, ldap.databases.len(), ldap.users[0].text.as_str()), (3, 2, "bob"));
        assert_eq!((ldap.mask.as_deref(), ldap.method.as_str()), (Some("255.0.0.0"), "ldap"));
        assert_eq!(ldap.clientcert.as_deref(), Some("verify-ca"));
        assert_eq!(*broken, HbaRule { line: 4, ..HbaRule::default() });
    }

    #[test]
    fn hba_messages_are_compatible_with_older_agents_and_proxies() {
        assert!(String::from_utf8(HbaRequest::Rules.to_bytes()).is_err());
        assert_eq!(
            HbaRequest::response::<HbaRules>(&crate::verifier::VerifierLookup::NoVerifier.to_bytes()),
            None
        );
        let state = ClusterState { settings_since: 9, ..ClusterState::default() };
        let node = cluster::NodeId::new("n1").unwrap();
        let routes = crate::routes::routes(&state, &Default::default(), &node, Default::default());
        let sent = announce(&routes, &state);
        assert_eq!((announced(&sent), announced(&routes.to_bytes())), ((Some(9), true), (None, false)));
        assert_eq!(Routes::from_bytes(&sent), Some(routes));
    }
}
