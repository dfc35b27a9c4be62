//! Switches over from a primary, or drains a standby, whose guard has been told to stop.
//!
//! `Shutdown` in the `failover` crate chooses the steps. This task performs them and keeps telling the guard
//! what to wait for, until the guard terminates the agent.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::command::{Change, Command};
use cluster::{ClusterState, NodeId};
use failover::shutdown::{Shutdown, ShutdownStep};
use guard::log::wait_until_written;
use guard::protocol::{GuardEvent, ShutdownWait};
use peers::Peers;
use postgres::LocalServer;
use store::Store;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::readers;
use crate::base::clock::{self, SUBMIT_LIMIT};
use crate::base::snapshot::SharedSnapshot;
use crate::rpc::{PeerCall, call_agent};

const STEP_INTERVAL: Duration = Duration::from_millis(50);
/// The longest interval between messages that tell the guard what to wait for.
const ANSWER_EVERY: Duration = Duration::from_millis(250);
/// The timeout for asking the switchover target whether it is stopping too.
const CALL_LIMIT: Duration = Duration::from_secs(2);
/// How long the shutdown waits for the proxy's clients while the cluster accepts no writes. A failover fits
/// within this time.
const OUTAGE_LIMIT: Duration = Duration::from_secs(5);

pub(crate) struct ShutdownHandler {
    me: NodeId,
    local: Arc<LocalServer>,
    store: Store,
    peers: Peers,
    shared: Arc<SharedSnapshot>,
}

impl ShutdownHandler {
    pub fn new(
        me: &NodeId,
        local: &Arc<LocalServer>,
        store: &Store,
        peers: &Peers,
        shared: &Arc<SharedSnapshot>,
    ) -> Self {
        let (me, local, store) = (me.clone(), local.clone(), store.clone());
        Self { me, local, store, peers: peers.clone(), shared: shared.clone() }
    }

    /// Starts the shutdown when the guard sends `Stopping`. Any other event triggers a probe through `probe`.
    pub async fn listen(self, mut events: mpsc::UnboundedReceiver<GuardEvent>, probe: Arc<Notify>) {
        let mut handler = Some(self);
        while let Some(event) = events.recv().await {
            if event != GuardEvent::Stopping {
                if let GuardEvent::PostmasterEnded { pid, how } = &event {
                    // This also happens in every switchover, where the agent kills the postmaster after the
                    // shutdown checkpoint.
                    tracing::info!(pid, how, "the postmaster has ended");
                } else {
                    tracing::warn!(?event, "received an event from the guard");
                }
                probe.notify_one();
            } else if let Some(handler) = handler.take() {
                tokio::spawn(handler.run(probe.clone()));
            }
        }
    }

    async fn run(self, probe: Arc<Notify>) {
        self.shared.inbox.stopping.store(true, Ordering::Relaxed);
        let (answer, mut current) = watch::channel(ShutdownWait::Switchover);
        // Keep answering the guard while the shutdown steps run, because a step may wait for the store longer
        // than the guard's timeout.
        let answering = async {
            loop {
                let what = *current.borrow_and_update();
                if let Err(why) = self.local.site().guard.wait_for(what).await {
                    tracing::warn!(%why, "could not make the guard wait for this agent at shutdown");
                }
                let _ = timeout(ANSWER_EVERY, current.changed()).await;
            }
        };
        tokio::select! {
            () = answering => {}
            () = self.take_steps(&answer, &probe) => {}
        }
    }

    async fn take_steps(&self, answer: &watch::Sender<ShutdownWait>, probe: &Notify) {
        let _draining =
            readers::drain(&self.local, &self.shared, &self.me, async { probe.notify_one() }).await;
        let (mut shutdown, mut served) = (Shutdown::default(), Instant::now());
        loop {
            let snapshot = self.shared.aged();
            let input = snapshot.forecast_input();
            let step = shutdown.step(input, &self.me, clock::now(), clock::unix_ms());
            let status = snapshot.status();
            if status.has_open_primary() || status.source.is_some() || !matches!(step, ShutdownStep::Stop(_))
            {
                served = Instant::now();
            }
            let what = match step {
                ShutdownStep::Stop(_) if served.elapsed() < OUTAGE_LIMIT => ShutdownWait::Clients,
                ShutdownStep::Stop(_) => ShutdownWait::Nothing,
                ShutdownStep::Wait | ShutdownStep::SwitchTo(_) | ShutdownStep::Cancel(_) => {
                    ShutdownWait::Switchover
                }
            };
            if let ShutdownStep::Stop(why) = step
                && *answer.borrow() == ShutdownWait::Switchover
            {
                tracing::info!("ready to stop: {why}");
                // Flush the log first, because the guard may end this process as soon as it has the answer.
                let _ = spawn_blocking(wait_until_written).await;
            }
            answer.send_if_modified(|old| std::mem::replace(old, what) != what);
            match step {
                ShutdownStep::SwitchTo(to) => self.switch_to(&snapshot.state, to).await,
                ShutdownStep::Cancel(why) => self.submit(Change::CancelSwitchover { why }).await,
                ShutdownStep::Stop(_) | ShutdownStep::Wait => {}
            }
            sleep(STEP_INTERVAL).await;
        }
    }

    async fn switch_to(&self, state: &ClusterState, to: NodeId) {
        let address = state.members.get(&to).map_or("", |m| m.addresses.peers.as_str());
        if timeout(CALL_LIMIT, self.is_available(address)).await.unwrap_or(false) {
            tracing::info!("the primary is being stopped: switching over to {to}");
            self.submit(Change::Switchover { to: Some(to), at_ms: None, grace_ms: None }).await;
        } else {
            tracing::info!("skipping switchover to {to}: that member is stopping or unreachable");
        }
    }

    /// Whether the agent at `address` answers and is not being stopped.
    async fn is_available(&self, address: &str) -> bool {
        match call_agent::<bool>(&self.peers, address, &PeerCall::Stopping).await {
            Ok(stopping) => !stopping,
            // Older versions do not support the `Stopping` call.
            Err(_) => call_agent::<bool>(&self.peers, address, &PeerCall::Here).await.is_ok(),
        }
    }

    /// Submits `change` and waits until the snapshot includes it, so that the next shutdown step sees it.
    async fn submit(&self, change: Change) {
        let command = Command { at_ms: clock::unix_ms(), by: self.me.clone(), change };
        match timeout(SUBMIT_LIMIT, self.store.submit(command)).await {
            Ok(Ok(state)) => {
                self.shared.wait_for(SUBMIT_LIMIT, |p| p.state.revision >= state.revision).await;
            }
            Ok(Err(why)) => tracing::warn!(%why, "the switchover request was not accepted"),
            Err(_) => tracing::warn!("the switchover request timed out in the state store"),
        }
    }
}
