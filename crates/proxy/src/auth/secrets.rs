//! Where users' secrets come from: `auth.file`, the cluster or a query.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use super::auth_query::LookupCache;
use super::password::Secret;
use super::verifiers::VerifierCache;
use crate::config::Config;
use crate::config::auth::userlist;
use crate::config::file_mode::{OTHERS, open_to};
use crate::config::hba::Hba;
use crate::config::types::{AuthKind, AuthMethod};

/// The largest `auth.file`: about 400,000 users with verifiers.
const LIST_BYTES_MAX: u64 = 64 << 20;

/// What all threads have in common: read from files, or asked for since.
#[derive(Clone)]
pub struct SharedSecrets {
    /// Users that are listed.
    pub list: Arc<BTreeMap<String, Secret>>,
    /// Every name in `auth.file`, including those without a password.
    pub names: Arc<BTreeSet<String>>,
    /// Who may come in, and how; without rules `method` is for all.
    pub hba: Option<Arc<Hba>>,
    /// How, where no rules are.
    pub method: AuthMethod,
    /// What a server was asked for.
    pub answers: Arc<LookupCache>,
}

/// Who is asked for the secrets of users that are not listed.
#[derive(Clone)]
pub enum SecretSource {
    /// Nobody: they have none.
    FileOnly,
    /// The cluster's agents; answers are kept for a while.
    Cluster(VerifierCache),
    /// A server, by a query; answers are kept for a while.
    Query,
}

pub struct Secrets {
    /// What all threads have in common.
    pub common: SharedSecrets,
    /// Who is asked for more.
    pub asks: SecretSource,
    /// What users that do not exist are asked to prove.
    pub mock: [u8; 32],
}

impl SecretSource {
    /// As configured, for a cluster that is asked by `cluster`.
    pub fn of(kind: AuthKind, cluster: Option<VerifierCache>) -> Result<Self, String> {
        match (kind, cluster) {
            (AuthKind::Trust | AuthKind::File, _) => Ok(Self::FileOnly),
            (AuthKind::Query, _) => Ok(Self::Query),
            (AuthKind::Cluster, Some(cluster)) => Ok(Self::Cluster(cluster)),
            (AuthKind::Cluster, None) => {
                Err("auth.kind = \"cluster\" requires a [cluster] section".to_string())
            }
        }
    }
}

impl Secrets {
    /// The same with what was read anew. A cluster is asked if that was so from the start, and else never.
    #[must_use]
    pub fn with(&self, kind: AuthKind, common: SharedSecrets) -> Self {
        let asks = match &self.asks {
            SecretSource::Cluster(cluster) => SecretSource::Cluster(cluster.clone()),
            _ if kind == AuthKind::Query => SecretSource::Query,
            _ => SecretSource::FileOnly,
        };
        Self { common, asks, mock: self.mock }
    }
}

impl SharedSecrets {
    /// Reads them.
    pub fn load(config: &Config) -> Result<Self, String> {
        let auth = &config.auth;
        let (hba, method) = (Hba::load(config.hba_sources())?, auth.method());
        let asks = hba
            .as_ref()
            .map_or(method.needs_secrets(), |hba| hba.rules.iter().any(|rule| rule.method.needs_secrets()));
        if asks && auth.kind == AuthKind::Trust {
            return Err(
                "an access rule requires a password, but auth.kind = \"trust\" provides no passwords"
                    .to_string(),
            );
        }
        // Where clients are not asked, servers may still want a password.
        let path = auth.file.as_deref().filter(|_| auth.kind != AuthKind::Cluster);
        let users = path.map_or(Ok(BTreeMap::new()), list)?;
        let names = Arc::new(users.keys().cloned().collect());
        let list = Arc::new(users.into_iter().filter_map(|(name, secret)| Some((name, secret?))).collect());
        let common = Self { list, names, hba: hba.map(Arc::new), method, answers: Arc::default() };
        common.warn_of_useless();
        Ok(common)
    }

    /// Says once who can't come in by SCRAM, as the client would only be told that its password is wrong.
    fn warn_of_useless(&self) {
        let useless = self.list.values().filter(|secret| secret.verifier().is_none()).count();
        if useless > 0 && self.method == AuthMethod::Scram && self.hba.is_none() {
            tracing::warn!(
                users = useless,
                "users with an MD5 hash cannot log in with SCRAM: set auth.method = \"md5\", or store \
                 SCRAM verifiers for them"
            );
        }
    }
}

fn list(path: &Path) -> Result<BTreeMap<String, Option<Secret>>, String> {
    let at = |why: String| format!("'{}': {why}", path.display());
    let file = File::open(path).map_err(|e| at(e.to_string()))?;
    let bytes = text_file::read_bytes(path, LIST_BYTES_MAX).map_err(|e| at(e.to_string()))?;
    if let Some(mode) = open_to(&file, OTHERS).map_err(|e| at(e.to_string()))? {
        let path = path.display();
        tracing::warn!(
            "password file '{path}' is accessible to all users (mode {mode}): change its mode to 0600"
        );
    }
    let mut list = BTreeMap::new();
    for (name, text) in userlist(&bytes).map_err(at)? {
        let secret = Secret::of(&text).map_err(|e| at(format!("user \"{name}\": {e}")))?;
        list.insert(name, secret);
    }
    Ok(list)
}
