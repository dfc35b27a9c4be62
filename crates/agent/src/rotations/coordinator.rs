//! Advances the operations that this agent coordinates, and keeps their records.

use std::sync::Arc;
use std::time::Duration;

use cluster::command::{Change, Command};
use cluster::operation::{
    OPERATION_LEVEL, Operation, OperationChange, OperationKind, Outcome, RotationStep, Step, Update,
};
use cluster::{ClusterState, NodeId};
use failover::operation::{Next, coordinator, next};
use store::SubmitError;
use tokio::time::{Instant, sleep};

use super::members::Members;
use super::{certificates, passwords};
use crate::base::clock;
use crate::base::requester::attributed;
use crate::dispatch::calls::Dispatcher;
use crate::rpc::PeerCall;

/// How long an API request waits for its operation to finish. This is shorter than the client's timeout.
const REQUEST_LIMIT: Duration = Duration::from_secs(3);
/// Limits how often a changing error is written to the Raft log.
const ERROR_INTERVAL: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The iteration limit of `advance`. A rotation takes seven iterations unless members join meanwhile.
const MOVES_MAX: usize = 16;

/// Resumes unfinished operations for as long as the agent runs.
pub(crate) async fn run(dispatcher: Dispatcher) {
    loop {
        dispatcher.context.shared.periodic.rest(Duration::ZERO).await;
        for kind in dispatcher.context.store.state().operations.keys().filter(|kind| !kind.is_cutover()) {
            Coordinator::new(&dispatcher, *kind).advance().await;
        }
    }
}

/// The state of an operation when a request stops waiting for it.
pub enum Waited {
    Completed,
    NeedsOperator,
    /// The operation ended without completing, for this reason.
    Ended(String),
    /// The operation is still in progress, and is waiting for this reason.
    Running(String),
}

pub struct Coordinator<'a> {
    dispatcher: &'a Dispatcher,
    kind: OperationKind,
    /// Holds the operation's record while the compatibility level is below `OPERATION_LEVEL`, because older
    /// members could not read it from the store. An interrupted operation then continues only when the
    /// request is repeated.
    private_state: Option<Arc<ClusterState>>,
}

impl<'a> Coordinator<'a> {
    pub fn new(dispatcher: &'a Dispatcher, kind: OperationKind) -> Self {
        let state = dispatcher.context.store.state();
        let private_state = (state.level < OPERATION_LEVEL)
            .then(|| Arc::new(ClusterState { level: OPERATION_LEVEL, ..(*state).clone() }));
        Self { dispatcher, kind, private_state }
    }

    pub fn is_recorded(&self) -> bool {
        self.private_state.is_none()
    }

    pub fn running(&self) -> Option<Operation> {
        self.state().running_operation(self.kind).cloned()
    }

    /// Records a new operation, then makes the `store_credentials` call to save the new credentials on this
    /// member. If they are not saved, no member has them, and the operation rolls back.
    pub async fn start(
        &mut self,
        change: OperationChange,
        store_credentials: Option<PeerCall>,
    ) -> Result<Operation, SubmitError> {
        let _acting = self.dispatcher.coordinating.lock().await;
        let operation = self.record(change).await?;
        let members = self.members(&operation);
        if let Some(call) = store_credentials
            && let Err(why) = members.tell(vec![members.me().clone()], call).await
        {
            let _ = self.update(&operation, Update::Error(why)).await;
        }
        Ok(operation)
    }

    pub async fn record(&mut self, change: OperationChange) -> Result<Operation, SubmitError> {
        let command = Command {
            at_ms: clock::unix_ms(),
            by: self.me().clone(),
            change: Change::Operation(self.kind, change),
        };
        let state = match &mut self.private_state {
            Some(state) => {
                *state = Arc::new(state.apply(&command).map_err(SubmitError::Refused)?);
                state.clone()
            }
            None => {
                let store = &self.dispatcher.context.store;
                store
                    .submit(Command { change: attributed(&store.state(), command.change), ..command })
                    .await?
            }
        };
        state.operations.get(&self.kind).cloned().ok_or(SubmitError::Unknown)
    }

    /// Advances the operation `id` if this agent coordinates it, and waits briefly for its end.
    pub async fn wait(&mut self, id: u64) -> Waited {
        let began = Instant::now();
        loop {
            self.advance().await;
            let state = self.state();
            let operation = state.operations.get(&self.kind).filter(|operation| operation.id >= id);
            let error = operation.and_then(|operation| operation.error.clone());
            match operation.and_then(|operation| operation.outcome) {
                Some(Outcome::Completed) => return Waited::Completed,
                Some(outcome) => {
                    return Waited::Ended(format!(
                        "{outcome}: {}",
                        error.as_deref().unwrap_or("canceled or interrupted")
                    ));
                }
                None if operation.is_some_and(waits_for_operator) => return Waited::NeedsOperator,
                None if began.elapsed() > REQUEST_LIMIT => {
                    return Waited::Running(error.unwrap_or_else(|| "it is still running".into()));
                }
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// If this agent is the coordinator, runs the operation until it ends or has to wait.
    async fn advance(&mut self) {
        let Ok(mut recorded) = self.dispatcher.coordinating.try_lock() else { return };
        for _ in 0..MOVES_MAX {
            let Some(operation) = self.running().filter(|it| !waits_for_operator(it) && self.coordinates(it))
            else {
                return;
            };
            if let Err(why) = self.make_move(&operation).await {
                let is_due = recorded.is_none_or(|at| at.elapsed() > ERROR_INTERVAL);
                if operation.error.as_ref().is_none_or(|old| is_due && why != *old) {
                    *recorded = Some(Instant::now());
                    tracing::warn!(kind = %self.kind, %why, "an operation cannot continue yet");
                    let _ = self.update(&operation, Update::Error(why)).await;
                }
                return;
            }
        }
    }

    async fn make_move(&mut self, operation: &Operation) -> Result<(), String> {
        if self.kind == OperationKind::CertificateRenewal {
            return self.renew_certificates(operation).await;
        }
        let (members, new) = (self.members(operation), &operation.fingerprint);
        let is_ca = self.kind == OperationKind::CaRotation;
        let adoption = if is_ca {
            certificates::observe(&members, new).await
        } else {
            passwords::observe(&members, new).await
        };
        let rotation = operation.rotation().ok_or("the operation is not a rotation")?;
        match next(rotation, self.me(), &adoption?) {
            Next::Perform(step, nodes) if is_ca => certificates::perform(&members, new, step, nodes).await,
            Next::Perform(step, nodes) => passwords::perform(&members, new, step, nodes).await,
            Next::Record(update) => self.update(operation, update).await,
            Next::WaitForOperator => Ok(()),
        }
    }

    /// Makes every member renew its certificate, in a single step. An unreachable member delays the
    /// operation. A refusal fails it, because the CA's key might be kept outside the cluster.
    async fn renew_certificates(&mut self, operation: &Operation) -> Result<(), String> {
        let members = self.members(operation);
        members.tell(members.names(), PeerCall::Here).await?;
        let outcome = match members.tell(members.names(), PeerCall::Renew { by: None }).await {
            Ok(()) => Outcome::Completed,
            Err(why) => {
                members.tell(members.names(), PeerCall::Here).await?;
                self.update(operation, Update::Error(why)).await.map(|()| Outcome::Failed)?
            }
        };
        self.update(operation, Update::Finish(outcome)).await
    }

    async fn update(&mut self, operation: &Operation, update: Update) -> Result<(), String> {
        let change = OperationChange::Update { step_revision: operation.step_revision, update };
        self.record(change).await.map(drop).map_err(|why| why.to_string())
    }

    fn coordinates(&self, operation: &Operation) -> bool {
        let snapshot = self.dispatcher.context.shared.aged();
        let is_alive = |node: &NodeId| node == self.me() || snapshot.forecast_input().alive(node).is_some();
        coordinator(&self.state(), operation, is_alive) == Some(self.me())
    }

    fn members(&self, operation: &Operation) -> Members<'a> {
        Members {
            step_revision: self.is_recorded().then_some(operation.step_revision),
            ..Members::of(self.dispatcher)
        }
    }

    fn state(&self) -> Arc<ClusterState> {
        self.private_state.clone().unwrap_or_else(|| self.dispatcher.context.store.state())
    }

    fn me(&self) -> &NodeId {
        &self.dispatcher.context.config.name
    }
}

fn waits_for_operator(operation: &Operation) -> bool {
    operation.step == Step::Rotation(RotationStep::AwaitConfirmation) && operation.needs_confirmation
}
