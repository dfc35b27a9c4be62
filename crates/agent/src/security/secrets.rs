//! Stores the passwords of Tanist's roles and the API token, and replaces them without a restart.
//!
//! Both old and new secrets are valid during a rotation (`secret_rotation`). Secrets are never logged or
//! returned to a caller: they are sent over mutual TLS to a member's registered address. A rotation
//! terminates only sessions that do not belong to members.

mod sync;

use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use cluster::NodeId;
use cluster::command::Kind;
use host_config::HostConfig;
use os::durable;
use peers::Peers;
use postgres::{Keyring, LocalServer, RunAs, Secrets};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::sync::Mutex;

use crate::base::error::StartError;
use crate::base::paths::{self, server_dir};
use crate::base::snapshot::SharedSnapshot;
use crate::rpc::{CallResult, PeerCall, SecretsCall, call_agent, to_answer};
use crate::secret_rotation::state::{KnownSecrets, PendingFetch, SecretSet, SetDigest};

/// How long the standbys may take to acknowledge the new passwords.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(2);

pub struct SecretStore {
    config: HostConfig,
    known: RwLock<Arc<KnownSecrets>>,
    pub keyring: Keyring,
}

impl SecretStore {
    pub fn open(config: &HostConfig) -> Result<Self, StartError> {
        let dir = server_dir(config)?.secrets();
        let kept = durable::read_if_exists(&rotation_file(config))?;
        let known = match kept.and_then(|text| serde_json::from_slice::<KnownSecrets>(&text).ok()) {
            Some(known) => {
                // The previous agent may have crashed before it wrote all derived files.
                derive(config, &known)?;
                known
            }
            None => {
                let secrets = Secrets::load(&dir)?.ok_or(StartError::NoSecrets(dir))?;
                KnownSecrets { used: SecretSet::new(&secrets, &read_token(&config.token_file)?), other: None }
            }
        };
        let keyring = Keyring::new(known.used.secrets()?);
        keyring.replace(known.used.secrets()?, other(&known)?);
        let config = config.clone();
        Ok(Self { config, known: RwLock::new(Arc::new(known)), keyring })
    }

    pub fn known(&self) -> Arc<KnownSecrets> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The digests of the valid API tokens, beginning with the active one.
    pub fn tokens(&self) -> Vec<[u8; 32]> {
        self.known().sets().map(|set| Sha256::digest(set.token.as_bytes()).into()).collect()
    }

    /// Writes the secrets to disk before it activates them.
    fn replace(&self, new: KnownSecrets) -> postgres::Result<()> {
        let (used, other) = (new.used.secrets()?, other(&new)?);
        if new.other.is_some() {
            let text = serde_json::to_vec(&new).unwrap_or_default();
            durable::replace(&rotation_file(&self.config), &text, RunAs::current())?;
        }
        derive(&self.config, &new)?;
        if new.other.is_none() {
            durable::remove(&rotation_file(&self.config))?;
        }
        self.keyring.replace(used, other);
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        Ok(())
    }
}

/// The file that holds the old and new secrets during a rotation. It takes precedence over the other secret
/// files, which are derived from it.
pub fn rotation_file(config: &HostConfig) -> PathBuf {
    config.tls.key.with_file_name("secrets.between")
}

fn other(known: &KnownSecrets) -> postgres::Result<Option<Secrets>> {
    known.other.as_ref().map(|o| o.set.secrets()).transpose()
}

/// Writes the active passwords and API token to their files.
fn derive(config: &HostConfig, known: &KnownSecrets) -> postgres::Result<()> {
    known.used.secrets()?.store(&server_dir(config)?.secrets(), paths::owner(config)?)?;
    let token = format!("{}\n", known.used.token);
    Ok(durable::replace_if_changed(&config.token_file, token.as_bytes(), RunAs::current()).map(drop)?)
}

pub fn read_token(file: &std::path::Path) -> Result<String, StartError> {
    strong_token(file).map_err(|why| StartError::Token { path: file.display().to_string(), why })
}

/// Reads a token, and refuses one that is short enough to be guessed.
pub fn strong_token(file: &std::path::Path) -> Result<String, String> {
    let token = text_file::read_token(file).map_err(|e| e.to_string())?;
    if token.len() < 16 {
        return Err("the token is shorter than 16 characters".to_string());
    }
    Ok(token)
}

/// Handles other agents' requests to inspect and rotate this member's secrets.
pub struct SecretManager {
    pub secret_store: Arc<SecretStore>,
    pub local: Arc<LocalServer>,
    pub peers: Peers,
    pub shared: Arc<SharedSnapshot>,
    /// Serializes changes, and holds this member's outstanding request for secrets.
    pub turn: Mutex<Option<PendingFetch>>,
}

impl SecretManager {
    pub async fn answer(&self, from: &NodeId, asked: &SecretsCall) -> CallResult {
        match asked {
            SecretsCall::Standing => to_answer(self.secret_store.known().to_state()),
            SecretsCall::Superuser if self.config().kind != Kind::Data => Ok(Value::Null),
            SecretsCall::Superuser => {
                to_answer(self.local.roles.superuser().await.map_err(|e| e.to_string())?)
            }
            changing => self.change(from, changing).await.map(|()| Value::from(true)),
        }
    }

    fn config(&self) -> &HostConfig {
        &self.secret_store.config
    }

    /// Handles a call that sends or changes secrets. It checks membership first, because a removed member may
    /// still have a valid certificate.
    async fn change(&self, from: &NodeId, asked: &SecretsCall) -> Result<(), String> {
        if !self.shared.snapshot().state.members.get(from).is_some_and(|m| m.has_membership()) {
            return Err(format!("{from} is not a cluster member"));
        }
        match asked {
            SecretsCall::Standing | SecretsCall::Superuser => Ok(()),
            SecretsCall::Hand { print, to, seen } => {
                let set = self.set(print).ok_or("the requested passwords are no longer available")?;
                self.send(to, SecretsCall::Offer { set, seen: seen.clone() }).await
            }
            SecretsCall::Offer { set, seen } => self.put(|known| known.offered(set.clone(), seen)).await,
            SecretsCall::Use(print) => {
                self.put(|known| known.using(print)).await?;
                self.apply_passwords().await
            }
            SecretsCall::Withdraw(print) => self.put(|known| Ok(known.without_offer(print))).await,
            SecretsCall::Settle(print) => self.settle(print).await,
            SecretsCall::Forget(print) => {
                let known = self.secret_store.known();
                self.put(|known| known.forgetting(print)).await?;
                self.terminate_old_sessions(known.replaces_superuser()).await;
                Ok(())
            }
            SecretsCall::Lack => {
                self.send(from, SecretsCall::Take(Box::new(KnownSecrets::clone(&self.secret_store.known()))))
                    .await
            }
            SecretsCall::Take(theirs) => {
                let wanted = self.turn.lock().await.take().ok_or("the member did not request passwords")?;
                self.put(|known| wanted.given(from, known, KnownSecrets::clone(theirs))).await?;
                self.apply_passwords().await
            }
        }
    }

    fn set(&self, print: &SetDigest) -> Option<SecretSet> {
        self.secret_store.known().sets().find(|set| set.fingerprint() == *print).cloned()
    }

    /// Sends secrets only to the member's registered address, regardless of where the request came from.
    async fn send(&self, to: &NodeId, asked: SecretsCall) -> Result<(), String> {
        if *to == self.config().name {
            return Box::pin(self.change(to, &asked)).await;
        }
        let state = self.shared.state();
        let member =
            state.members.get(to).filter(|m| m.has_membership()).ok_or("no longer a cluster member")?;
        call_agent::<bool>(&self.peers, &member.addresses.peers, &PeerCall::Secrets(asked)).await.map(drop)
    }

    async fn put(
        &self,
        how: impl FnOnce(&KnownSecrets) -> Result<KnownSecrets, String>,
    ) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        let known = self.secret_store.known();
        let new = how(&known)?;
        if new == *known {
            return Ok(());
        }
        let secret_store = self.secret_store.clone();
        postgres::blocking::off_loop(move || secret_store.replace(new)).await.map_err(|e| e.to_string())
    }

    /// Applies the active passwords to the roles on a primary, or to the next replication connection on a
    /// standby.
    async fn apply_passwords(&self) -> Result<(), String> {
        if self.config().kind != Kind::Data {
            return Ok(());
        }
        self.local.follower.renew_credential().await.map_err(|e| e.to_string())?;
        // A stopped server gets the passwords later, through replication or at its promotion.
        if let Err(why) = self.local.roles.settle_roles().await {
            tracing::info!(%why, "postponed setting the new role passwords");
        }
        Ok(())
    }

    async fn settle(&self, print: &SetDigest) -> Result<(), String> {
        if self.secret_store.known().used.fingerprint() != *print {
            return Err("the member uses different passwords".to_string());
        }
        let text = |e: postgres::Error| e.to_string();
        if !self.local.roles.settle_roles().await.map_err(text)? {
            return Err("the member is not the primary yet".to_string());
        }
        // Any future primary must have the new passwords before the members forget the old ones.
        let state = self.shared.state();
        for active in &state.rules {
            self.local.sync.barrier(&active.rule, REPLICATION_TIMEOUT).await.map_err(text)?;
        }
        Ok(())
    }

    /// Terminates non-member sessions that logged in with an old password, which would otherwise stay
    /// connected indefinitely.
    async fn terminate_old_sessions(&self, superusers: bool) {
        if self.config().kind != Kind::Data {
            return;
        }
        let state = self.shared.state();
        let members: Vec<_> = state.members.keys().filter_map(|n| state.member_id(n)).collect();
        match self.local.roles.terminate_foreign_sessions(&members, superusers).await {
            Ok(0) => {}
            Ok(ended) => tracing::info!(ended, "terminated sessions that used an old password"),
            Err(why) => tracing::warn!(%why, "could not terminate sessions that used an old password"),
        }
    }
}
