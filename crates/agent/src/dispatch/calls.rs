//! What one agent asks of another about that one's own host, and the answers.
//!
//! Both are JSON, so that agents of two builds understand each other: what the other does
//! not know it says so, and does nothing.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::certificates::HostCertificate;
use api::proxies::ProxyStatus;
use bytes::Bytes;
use cluster::command::Kind;
use cluster::{ClusterState, NodeId, Settings};
use peers::Peers;
use postgres::perform::{Hands, Judgement};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::Store;

use crate::certificates::{Certificates, Print};
use crate::secrets::{self, Custody};
use crate::shared::Shared;
use crate::{founding, settings, slot_copies};

/// A question.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Call {
    /// What its server says of these settings: a `postgres::perform::Judgement`.
    Settings(Box<Settings>),
    /// Whether it agrees that `founder` founds the store anew: `true`, or why not.
    Follow {
        /// Who does.
        founder: NodeId,
    },
    /// Whether it is there: `true`.
    Here,
    /// Whether its service is being stopped: `true` or `false`.
    Stopping,
    /// These proxies have told the caller that their clients are not served: `true`.
    TroubledProxies(Vec<ProxyStatus>),
    /// What it shows and believes: an `api::certificates::HostCertificate`.
    Certificate,
    /// A certificate for whoever asks, PEM, if it has the key.
    Sign {
        /// The print of the authority.
        by: Print,
        /// The hosts that it is good for.
        hosts: Vec<String>,
        /// The request, PEM.
        request: String,
    },
    /// Let whoever asks, and nobody else, give everybody new certificates: `true`.
    BeginRotation,
    /// It is through with that: `true`.
    EndRotation,
    /// Have a new certificate: `true`.
    Renew {
        /// Of this authority; without it that of the old one.
        by: Option<Print>,
    },
    /// Believe this authority as well: `true`.
    Believe {
        /// Its certificate, PEM.
        certificates: String,
        /// Its key, PEM.
        keys: String,
    },
    /// Believe one authority alone: `true`.
    ForgetOthers {
        /// Its print.
        but: Print,
    },
    /// About its passwords and its token.
    Secrets(secrets::Ask),
    /// About a cluster that ours follows, or that is to follow ours.
    Standby(crate::standby::Ask),
    /// Of the leader: a list of `postgres::perform::LogicalSlot`.
    LogicalSlots,
    /// Of the leader: the names of its logical slots with `failover`.
    FailoverSlots,
    /// The names of its logical slots that are to outlive a change of leaders, or of its copies of them.
    SlotNames,
    /// About the data that it stores.
    Storage(crate::archive::Question),
}

/// What a called agent uses.
#[derive(Clone)]
pub(crate) struct Callee {
    pub hands: Arc<Hands>,
    pub certificates: Arc<Certificates>,
    pub secrets: Arc<Custody>,
    pub deeds: tokio::runtime::Handle,
    pub check_proxy: settings::proxy::Check,
}

type Answer = Result<Value, String>;

/// Asks the agent at `address`.
///
/// # Errors
/// Why there is no answer, in words.
pub async fn ask<T: DeserializeOwned>(peers: &Peers, address: &str, call: &Call) -> Result<T, String> {
    let body = serde_json::to_vec(call).map_err(|e| e.to_string())?;
    let (_, answer) = peers.call(address, Bytes::from(body)).await.map_err(|e| e.to_string())?;
    let answer: Answer = serde_json::from_slice(&answer).map_err(|e| e.to_string())?;
    serde_json::from_value(answer?).map_err(|e| e.to_string())
}

impl Callee {
    /// Begins the tasks that keep up what can be asked about: certificates, passwords, settings and slots.
    pub fn keep(&self, store: &Store, shared: &Arc<Shared>) {
        self.deeds.spawn(self.certificates.clone().keep());
        self.deeds.spawn(self.secrets.clone().keep());
        let host = &self.certificates.config;
        if host.kind == Kind::Data {
            self.deeds.spawn(settings::keep(
                self.hands.clone(),
                shared.clone(),
                store.clone(),
                host.name.clone(),
            ));
            self.deeds.spawn(settings::proxy::keep(host.clone(), store.clone()));
            self.deeds.spawn(slot_copies::keep(self.clone(), shared.clone(), host.name.clone()));
        }
    }

    /// The answer to a call of another agent.
    pub async fn answer(&self, from: &NodeId, body: &[u8]) -> Bytes {
        let answer = match serde_json::from_slice(body) {
            Ok(call) => self.answer_to(from, &call).await,
            Err(why) => Err(format!("this agent does not know that question: {why}")),
        };
        serde_json::to_vec(&answer).unwrap_or_default().into()
    }

    /// The answer of a member, which may be this one.
    ///
    /// # Errors
    /// Why there is none, in words.
    pub async fn ask_member<T: DeserializeOwned>(
        &self,
        state: &ClusterState,
        node: &NodeId,
        call: &Call,
    ) -> Result<T, String> {
        if *node == self.certificates.config.name {
            return serde_json::from_value(self.answer_to(node, call).await?).map_err(|e| e.to_string());
        }
        let member = state.members.get(node).ok_or("it is no member any more")?;
        ask(&self.certificates.peers, &member.addresses.peers, call).await
    }

    /// The same for ourselves.
    pub async fn answer_to(&self, from: &NodeId, call: &Call) -> Answer {
        let certificates = &self.certificates;
        let yes = |()| Value::from(true);
        match call {
            Call::Here => Ok(yes(())),
            Call::Stopping => Ok(certificates.shared.stopping.load(Ordering::Relaxed).into()),
            Call::TroubledProxies(proxies) => {
                certificates.shared.proxy_troubles.set(from, proxies);
                Ok(yes(()))
            }
            Call::Certificate => {
                let replaces_secrets = self.secrets.vault.known().other.is_some();
                let told = HostCertificate { replaces_secrets, ..certificates.tell()? };
                serde_json::to_value(told).map_err(|e| e.to_string())
            }
            Call::Sign { by, hosts, request } => certificates.sign(from, by, hosts, request).map(Value::from),
            Call::BeginRotation => {
                let taken = certificates.rotation.take(from).map(yes);
                taken.map_err(|(other, seconds)| format!("{other} began to rotate them {seconds} s ago"))
            }
            Call::EndRotation => {
                certificates.rotation.end(from);
                Ok(yes(()))
            }
            Call::Renew { by } => certificates.renew(by.as_ref()).await.map(yes),
            Call::Believe { certificates: these, keys } => {
                certificates.must_sign(from)?;
                certificates.believe(these, keys).await.map(yes)
            }
            Call::ForgetOthers { but } => {
                certificates.must_sign(from)?;
                certificates.forget_others(but).await.map(yes)
            }
            Call::Secrets(asked) => self.secrets.answer(from, asked).await,
            Call::Standby(asked) => {
                let answering = crate::standby::answer(self.clone(), from.clone(), asked.clone());
                self.deeds.spawn(answering).await.map_err(|e| e.to_string())?
            }
            Call::LogicalSlots => {
                // Not on the thread of the heartbeats: it reads and writes files.
                let hands = self.hands.clone();
                let slots = self.deeds.spawn(async move { hands.logical_slots().await }).await;
                let slots = slots.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
                serde_json::to_value(slots).map_err(|e| e.to_string())
            }
            Call::FailoverSlots => {
                self.hands.failover_slots().await.map(Value::from).map_err(|e| e.to_string())
            }
            Call::SlotNames => self.hands.slot_names().await.map(Value::from).map_err(|e| e.to_string()),
            Call::Storage(question) => question.clone().answer(self).await,
            Call::Settings(settings) => self.judge(settings).await,
            Call::Follow { founder } => founding::agree(founder).map(|()| Value::from(true)),
        }
    }

    /// Why the proxy of this host would not start with `settings`, if they change its part.
    async fn proxy_objection(&self, settings: &Settings) -> Result<Option<String>, String> {
        let (host, check) = (self.certificates.config.clone(), self.check_proxy);
        let (old, new) =
            (self.certificates.shared.picture().state.settings.proxy.clone(), settings.proxy.clone());
        if old == new || !host.proxy.as_ref().is_some_and(|proxy| proxy.enabled) {
            return Ok(None);
        }
        let checked = self.deeds.spawn_blocking(move || check(Some(&host), &old, &new)).await;
        Ok(checked.map_err(|e| e.to_string())?.err())
    }

    async fn judge(&self, settings: &Settings) -> Answer {
        if let Some(why) = self.proxy_objection(settings).await? {
            let refused = vec![format!("TAN0630: invalid proxy settings: {why}")];
            return serde_json::to_value(Judgement { refused, restart: Vec::new() })
                .map_err(|e| e.to_string());
        }
        let (hands, mut asked) = (self.hands.clone(), self.hands.config());
        asked.parameters = settings.parameters.clone();
        (asked.hba, asked.ident) = (settings.hba.clone(), settings.ident.clone());
        asked.promotion = settings.promotion;
        // A task of its own: what it puts on disk to be judged is taken back also if nobody waits any more.
        let judged = tokio::spawn(async move { hands.judge(asked).await }).await;
        let judged = judged.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        serde_json::to_value(judged).map_err(|e| e.to_string())
    }
}
