//! Answers the calls of other agents, and of this agent's own HTTP API.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use api::certificates::HostCertificate;
use api::databases::DatabasesBody;
use bytes::Bytes;
use cluster::{ClusterState, NodeId, Settings};
use postgres::Validation;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::diagnostics::{self, Occasion};
use super::{clients, databases, storage};
use crate::backups::{self, service::BackupService};
use crate::base::clock::SUBMIT_LIMIT;
use crate::base::context::AgentContext;
use crate::cutovers::{self, service::CutoverService};
use crate::membership::force_new_store;
use crate::rpc::{CallResult, PeerCall, VerifyCall, call_agent, to_answer};
use crate::security::certificates::CertificateManager;
use crate::security::secrets::SecretManager;
use crate::settings::proxy;
use crate::standby_cluster::StandbyCluster;
use crate::verification;
use crate::wal_witness::receiver::WalWitness;

/// Routes each call to the part of the agent that answers it.
#[derive(Clone)]
pub struct Dispatcher {
    pub context: Arc<AgentContext>,
    pub certificates: Arc<CertificateManager>,
    pub secrets: Arc<SecretManager>,
    pub standby: StandbyCluster,
    pub witness: Option<Arc<WalWitness>>,
    pub backups: Arc<BackupService>,
    pub cutovers: Arc<CutoverService>,
    pub check_proxy: proxy::ProxySettingsCheck,
    /// Keeps a late call from one step of a rotation from taking effect after a call from the next.
    pub in_step: Arc<Mutex<()>>,
    /// Prevents the background task and an API request from advancing rotations at the same time. The value is
    /// the time at which an error was last recorded.
    pub coordinating: Arc<Mutex<Option<Instant>>>,
}

impl Dispatcher {
    pub async fn answer(&self, from: &NodeId, body: &[u8]) -> Bytes {
        let answer = match serde_json::from_slice(body) {
            Ok(call) => self.answer_to(from, &call).await,
            Err(why) => Err(format!("this agent does not support the request: {why}")),
        };
        serde_json::to_vec(&answer).unwrap_or_default().into()
    }

    /// Answers a `Sign` call from a host whose certificate may have expired. Only a current witness is served, because
    /// every other member has the CA's key. The nonce of its join excludes an earlier host of the same name.
    pub fn renew_expired(&self, from: &NodeId, body: &[u8]) -> Bytes {
        let state = self.context.store.state();
        let answer = match (state.members.get(from), serde_json::from_slice::<(u64, PeerCall)>(body)) {
            (Some(member), Ok((nonce, PeerCall::Sign { by, hosts, request })))
                if member.has_membership() && !state.signs(member.kind) && member.nonce == nonce =>
            {
                tracing::warn!(member = %from, "renewing an expired certificate");
                self.certificates.sign(from, &by, &hosts, &request)
            }
            _ => {
                Err(format!("this host is not the current witness {from}, so it needs 'tanist join --renew'"))
            }
        };
        serde_json::to_vec(&answer).unwrap_or_default().into()
    }

    /// Calls a member, which may be this one.
    pub async fn call_member<T: DeserializeOwned>(
        &self,
        state: &ClusterState,
        node: &NodeId,
        call: &PeerCall,
    ) -> Result<T, String> {
        if *node == self.context.config.name {
            return serde_json::from_value(self.answer_to(node, call).await?).map_err(|e| e.to_string());
        }
        let member = state.members.get(node).ok_or("no longer a cluster member")?;
        call_agent(&self.context.peers, &member.addresses.peers, call).await
    }

    pub async fn answer_to(&self, from: &NodeId, call: &PeerCall) -> CallResult {
        let PeerCall::InStep { step_revision, call } = call else { return self.route(from, call).await };
        let _ = timeout(
            SUBMIT_LIMIT,
            self.context.store.watch().wait_for(|state| state.revision >= *step_revision),
        )
        .await;
        let _in_step = self.in_step.lock().await;
        if !failover::operation::is_current(&self.context.store.state(), *step_revision) {
            return Err("the member and the coordinator do not yet agree on the current step".into());
        }
        self.route(from, call).await
    }

    fn begin_rotation(&self, from: &NodeId) -> Result<(), String> {
        let taken = self.certificates.rotation.take(from);
        taken.map_err(|(other, seconds)| format!("{other} started a certificate rotation {seconds} s ago"))
    }

    async fn diagnose(self) -> CallResult {
        to_answer(diagnostics::collect(&self.context, &self.secrets.secret_store, Occasion::Routine).await)
    }

    async fn logical_slots(self) -> CallResult {
        to_answer(self.context.local.slot_copies.logical_slots().await.map_err(|e| e.to_string())?)
    }

    async fn route(&self, from: &NodeId, call: &PeerCall) -> CallResult {
        let AgentContext { config, local, shared, runtime, .. } = &*self.context;
        let certificates = &self.certificates;
        let yes = |()| Value::from(true);
        match call {
            PeerCall::Here => Ok(yes(())),
            PeerCall::Stopping => Ok(shared.inbox.stopping.load(Ordering::Relaxed).into()),
            PeerCall::TroubledProxies(proxies) => {
                shared.inbox.failing_proxies.set(from, proxies);
                Ok(yes(()))
            }
            PeerCall::CannotStart(why) => {
                shared.inbox.note_start_error(from, why);
                Ok(yes(()))
            }
            PeerCall::Diagnostics => self.detached(self.clone().diagnose()).await,
            PeerCall::Certificate => {
                let replaces_secrets = self.secrets.secret_store.known().other.is_some();
                to_answer(HostCertificate { replaces_secrets, ..certificates.host_certificate()? })
            }
            PeerCall::Sign { by, hosts, request } => {
                certificates.sign(from, by, hosts, request).map(Value::from)
            }
            PeerCall::BeginRotation => self.begin_rotation(from).map(yes),
            PeerCall::EndRotation => {
                certificates.rotation.end(from);
                Ok(yes(()))
            }
            PeerCall::Renew { by } => certificates.renew(by.as_ref()).await.map(yes),
            PeerCall::Trust { certificates: these, keys } => {
                certificates.must_sign(from)?;
                certificates.trust(these, keys).await.map(yes)
            }
            PeerCall::ForgetOthers { but } => {
                certificates.must_sign(from)?;
                certificates.forget_others(but).await.map(yes)
            }
            PeerCall::WithdrawCa(ca) => {
                certificates.must_sign(from)?;
                certificates.withdraw(ca).await.map(yes)
            }
            PeerCall::InStep { .. } => Err("calls cannot be nested".into()),
            PeerCall::Secrets(asked) => self.secrets.answer(from, asked).await,
            PeerCall::Standby(asked) => {
                self.detached(self.standby.clone().answer(from.clone(), asked.clone())).await
            }
            PeerCall::LogicalSlots => self.detached(self.clone().logical_slots()).await,
            PeerCall::FailoverSlots => {
                local.failover_slots.failover_slots().await.map(Value::from).map_err(|e| e.to_string())
            }
            PeerCall::SlotNames => {
                local.slot_copies.slot_names().await.map(Value::from).map_err(|e| e.to_string())
            }
            PeerCall::Storage(question) => {
                storage::answer(question.clone(), local.clone(), config, runtime).await
            }
            PeerCall::Backup(asked) => backups::calls::answer(self.backups.clone(), asked.clone()).await,
            PeerCall::Cutover(asked) => cutovers::calls::answer(self.cutovers.clone(), asked.clone()).await,
            PeerCall::Clients(asked) => {
                self.detached(clients::answer(self.context.clone(), asked.clone())).await
            }
            PeerCall::Databases(declared) => self.apply_databases(declared.clone()).await,
            PeerCall::Verify(asked) => self.verify(asked.clone()).await,
            PeerCall::Settings(settings) => self.validate_settings(settings).await,
            PeerCall::Follow { founder } => force_new_store::agree(founder).map(|()| Value::from(true)),
        }
    }

    async fn apply_databases(&self, declared: DatabasesBody) -> CallResult {
        self.detached(databases::answer(self.context.clone(), declared)).await
    }

    async fn verify(&self, call: VerifyCall) -> CallResult {
        self.detached(verification::calls::answer(self.context.clone(), call)).await
    }

    /// Answers outside the heartbeat thread, and completes the work even if the caller disconnects.
    async fn detached(&self, answering: impl Future<Output = CallResult> + Send + 'static) -> CallResult {
        self.context.runtime.spawn(answering).await.map_err(|e| e.to_string())?
    }

    /// Why this host's proxy would not start with `settings`. Only changed proxy settings are checked.
    async fn proxy_objection(&self, settings: &Settings) -> Result<Option<String>, String> {
        let (host, check) = (self.context.config.clone(), self.check_proxy);
        let (old, new) =
            (self.context.shared.snapshot().state.settings.proxy.clone(), settings.proxy.clone());
        if old == new || !host.proxy.as_ref().is_some_and(|proxy| proxy.enabled) {
            return Ok(None);
        }
        let checked = self.context.runtime.spawn_blocking(move || check(Some(&host), &old, &new)).await;
        Ok(checked.map_err(|e| e.to_string())?.err())
    }

    async fn validate_settings(&self, settings: &Settings) -> CallResult {
        if let Some(why) = self.proxy_objection(settings).await? {
            let refused = vec![format!("TAN0630: invalid proxy settings: {why}")];
            return to_answer(Validation { refused, ..Validation::default() });
        }
        let (local, mut asked) = (self.context.local.clone(), self.context.local.pg.config());
        asked.set_parameters(settings);
        (asked.hba, asked.ident) = (settings.hba.clone(), settings.ident.clone());
        asked.archiving = backups::server::archiving(&local, &self.context.shared.state(), &settings.backup);
        asked.promotion = settings.promotion;
        // Validate in a separate task, so that the trial configuration is removed from disk even if the
        // caller disconnects.
        let judged = tokio::spawn(async move { local.settings.validate(asked).await }).await;
        let judged = judged.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
        to_answer(judged)
    }
}
