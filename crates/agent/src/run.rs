//! The agent's main loop.
//!
//! One task feeds ticks, reports, state changes and probe results to the `Controller`, and carries out the
//! resulting promises, actions, commands and heartbeats. Slow work runs in other tasks and returns as an
//! event. The loop's only disk access is to the election state. `Pace` decides when it wakes and reports.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::status::EtcdStatus;
use cluster::command::{Change, Command};
use cluster::report::{CopyCondition, Damage, Report};
use cluster::{ClusterState, MemberId, NodeId, Time};
use failover::pace::{Pace, TICK};
use failover::{Controller, ControllerEvent, Effects, fencing};
use guard::protocol::VipLease;
use peers::subscribers::SubscriberLeaseRequest;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::block_in_place;
use tokio::time::Instant;

use crate::actions::context::ActionContext;
use crate::actions::executor::Executor;
use crate::actions::routing;
use crate::base::clock::{self, SUBMIT_LIMIT};
use crate::base::heartbeat;
use crate::base::timer::Timer;
use crate::monitor::store_watch::StoreWatch;

/// The primary's server is probed directly once its last heartbeat is this old.
pub const HEARTBEAT_LATE_AFTER: Duration = Duration::from_millis(180);
/// The primary is also probed if it sends heartbeats but its server has sent nothing for this long. An idle
/// WAL receiver requests a reply after half of its 5 s timeout.
pub const WAL_LATE_AFTER: Duration = Duration::from_millis(2600);
/// The interval between probes of a primary whose server is silent.
pub const PRIMARY_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How often a streaming standby is probed while the primary's heartbeats are late. Its WAL receiver shows
/// whether the primary's server is alive.
pub const FAST_PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Fast probing ends after this long, because by then the failover is waiting for other members.
pub const FAST_PROBE_PERIOD: Duration = Duration::from_secs(10);
/// A loop iteration that begins this late is counted and reported to the controller.
pub const LATE: Duration = Duration::from_millis(100);
/// The minimum interval between snapshots, except after a change.
pub const SNAPSHOT_EVERY: Duration = Duration::from_millis(50);

pub struct Channels {
    /// Events from peers, probes, actions and submitted commands.
    pub events: mpsc::UnboundedReceiver<ControllerEvent>,
    pub state: watch::Receiver<Arc<ClusterState>>,
    /// Requests a probe of the primary's server.
    pub probe_primary: Arc<Notify>,
    /// Requests a probe of the local server, which shows whether WAL is still arriving.
    pub probe_local: Arc<Notify>,
    /// Requests a store read that confirms the current term.
    pub read: Arc<Notify>,
    pub lease_rx: mpsc::Receiver<SubscriberLeaseRequest>,
    /// The guard's next deadline. Each value also proves that the loop is running.
    pub guard: watch::Sender<Option<Time>>,
}

pub struct Agent {
    controller: Controller,
    executor: Executor,
    me: NodeId,
    context: ActionContext,
    reported_at: Time,
    /// When the primary's last heartbeat arrived.
    primary_reported_at: Time,
    /// Like `primary_reported_at`, but ignores heartbeats of a newly started agent that has not received this member's
    /// reports yet.
    primary_confirmed_at: Time,
    last_report: Option<Report>,
    published_at: Time,
    primary_probed_at: Time,
    local_probed_at: Time,
    store_watch: StoreWatch,
}

impl Agent {
    #[must_use]
    pub fn new(controller: Controller, context: ActionContext) -> Self {
        Self {
            controller,
            executor: Executor::new(context.clone()),
            me: context.view.me(),
            context,
            reported_at: Time::default(),
            primary_reported_at: Time::default(),
            primary_confirmed_at: Time::default(),
            last_report: None,
            published_at: Time::default(),
            primary_probed_at: Time::default(),
            local_probed_at: Time::default(),
            store_watch: StoreWatch::default(),
        }
    }

    /// Runs until every sender of events is gone.
    pub async fn run(mut self, mut channels: Channels) {
        let (mut turned, mut tick, mut timer) = (Instant::now(), TICK, Timer::new());
        loop {
            let event = tokio::select! {
                () = timer.sleep_until(turned + tick) => ControllerEvent::Tick,
                changed = channels.state.changed() => {
                    if changed.is_err() { return }
                    self.apply_state(&channels)
                }
                event = channels.events.recv() => {
                    let Some(event) = event else { return };
                    event
                }
                Some(request) = channels.lease_rx.recv() => routing::lease_request_event(&request).unwrap_or(ControllerEvent::Tick),
            };
            let gap = turned.elapsed();
            turned = Instant::now();
            if gap > tick + LATE {
                self.context.shared.late_turns.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(late_ms = gap.as_millis() as u64, "the agent's main loop was delayed");
                self.context.shared.ran_late.notify_one();
                self.step(ControllerEvent::Late(gap - tick), &channels);
            }
            let tick_only = matches!(event, ControllerEvent::Tick);
            if !tick_only {
                self.step(event, &channels);
            }
            // Process queued events before the tick. After a delay, they may include heartbeats that would
            // otherwise appear overdue.
            while let Ok(event) = channels.events.try_recv() {
                self.step(event, &channels);
            }
            if tick_only {
                self.step(ControllerEvent::Tick, &channels);
            }
            self.after_events(&channels);
            tick = self.pace(clock::now()).next_turn();
        }
    }

    fn pace(&self, now: Time) -> Pace {
        let (silent, led) = (now.since(self.reported_at), now.since(self.primary_reported_at));
        let phase = self.context.view.state().leadership.phase;
        Pace { beat: self.heartbeat_interval(), silent, led, leads: self.leads(), phase }
    }

    fn leads(&self) -> bool {
        self.context.view.leads()
    }

    fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.context.view.state().settings.timing.heartbeat_ms)
    }

    /// Applies a new cluster state. If it gives this member a newer `MemberId`, saves that ID to disk.
    fn apply_state(&mut self, channels: &Channels) -> ControllerEvent {
        let state = channels.state.clone().borrow_and_update().clone();
        let before = self.context.view.state();
        if before.exists()
            && (before.leadership.term, before.leadership.phase)
                != (state.leadership.term, state.leadership.phase)
        {
            // Restart the silence timer, as the controller does. Probing a newly elected server only slows
            // its promotion.
            self.primary_confirmed_at = clock::now();
        }
        self.context.view.set(state.clone());
        // Publish routes before the controller runs, because clients are waiting.
        self.context.routing.publish();
        self.published_at = Time::default();
        self.context.local.site().guard.set_silence_timeout(state.settings.timing.agent_silence_ms);
        let member = state.member_id(&self.me).filter(|id| id.incarnation > 0);
        // A store that is catching up may still show the ID that this member had before it rejoined.
        let newer = |id: &MemberId| {
            let stored = self.context.durable_state.current().member;
            stored.is_none_or(|old| old.incarnation < id.incarnation)
        };
        if let Some(id) = member.filter(newer) {
            if let Err(why) = block_in_place(|| self.context.durable_state.persist(|v| v.member = Some(id))) {
                tracing::error!(%why, "could not write the member ID to the election state file");
            }
            self.step(self.context.election_state_event(), channels);
        }
        ControllerEvent::State(state)
    }

    fn step(&mut self, mut event: ControllerEvent, channels: &Channels) {
        if let ControllerEvent::Report(report) = &event {
            let state = self.context.view.state();
            if state.leadership.leader.as_ref() == Some(&report.member) {
                self.primary_reported_at = clock::now();
                // The controller ignores a newly started agent on the primary until that agent has heard from
                // this member. Until then, keep probing the primary's server: if the agent stops again, only
                // these probes show that the primary is alive.
                if report.hears.contains_key(&self.me) || report.up_ms >= state.settings.timing.suspicion_ms {
                    self.primary_confirmed_at = self.primary_reported_at;
                }
            }
        }
        if let ControllerEvent::Probed(server, _) = &mut event {
            let fitness = self.context.shared.inbox.fitness.lock();
            server.cannot_serve.clone_from(&fitness.cannot_serve);
            server.sorts_differently = fitness.sorts_differently;
            server.cannot_lead = fitness.cannot_lead;
            let state = self.context.view.state();
            let copy = self
                .context
                .shared
                .inbox
                .ledger
                .lock()
                .condition(&self.me, &state.settings.accepted_problems);
            if copy.is_damaged {
                server.cannot_serve.get_or_insert_with(|| Damage::CANNOT_SERVE.into());
            }
            server.copy = if copy == CopyCondition::default() { None } else { Some(Box::new(copy)) };
        }
        let effects = self.controller.step(clock::now(), clock::unix_ms(), event);
        self.carry_out(effects, channels);
    }

    fn carry_out(&mut self, effects: Effects, channels: &Channels) {
        if let Some(term) = effects.promise {
            match block_in_place(|| self.context.durable_state.persist(|v| v.promise = v.promise.max(term))) {
                Ok(()) => self.step(self.context.election_state_event(), channels),
                Err(why) => {
                    tracing::error!(%why, "could not write the promised term to the election state file")
                }
            }
        }
        if let Some(action) = effects.perform {
            tracing::info!(action = %action.as_ref(), "{action}: started");
            self.executor.begin(action);
        }
        if let Some(change) = effects.submit {
            self.submit(change);
        }
        for lease in effects.leases {
            self.context.routing.grant_lease(lease);
        }
        if effects.send_report {
            self.published_at = Time::default();
            self.send_heartbeat();
        }
    }

    fn submit(&self, change: Change) {
        let (store, events) = (self.context.store.clone(), self.context.events.clone());
        let command = Command { at_ms: clock::unix_ms(), by: self.me.clone(), change };
        tokio::spawn(async move {
            let answer = tokio::time::timeout(SUBMIT_LIMIT, store.submit(command.clone())).await;
            let answer = match answer {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(why)) => Err(why.to_string()),
                Err(_) => Err("the request to the state store timed out".to_string()),
            };
            if let Err(why) = &answer {
                tracing::debug!(?command, %why, "the state store did not accept the command");
            }
            let _ = events.send(ControllerEvent::Submitted(answer));
        });
    }

    /// Sends a due heartbeat, requests probes, renews the guard's deadline and publishes the snapshot.
    fn after_events(&mut self, channels: &Channels) {
        let now = clock::now();
        for event in self.context.disk.changed_events().into_iter().flatten() {
            self.step(event, channels);
        }
        if self.pace(now).must_report() {
            self.send_heartbeat();
        }
        if !self.leads() && now.since(self.primary_confirmed_at) > HEARTBEAT_LATE_AFTER {
            channels.probe_primary.notify_one();
            // Each probe wakes the loop, which would spin without this interval.
            if now.since(self.primary_confirmed_at) < FAST_PROBE_PERIOD
                && now.since(self.local_probed_at) >= FAST_PROBE_INTERVAL
                && self.controller.view(now, 0).server().is_some_and(|own| own.streaming.is_some())
            {
                self.local_probed_at = now;
                channels.probe_local.notify_one();
            }
        } else if let Some(silent) = self.controller.leader_server_silent(now).filter(|d| *d > WAL_LATE_AFTER)
            && now.since(self.primary_probed_at) >= PRIMARY_PROBE_INTERVAL
        {
            self.primary_probed_at = now;
            // Avoid probing the primary, which logs each probe if it uses TLS. A witness never probes, and a
            // standby checks its own WAL receiver first.
            match self.controller.view(now, 0).server() {
                None => {}
                Some(own) if own.streaming.is_some() && silent < WAL_LATE_AFTER + PRIMARY_PROBE_INTERVAL => {
                    channels.probe_local.notify_one()
                }
                Some(_) => channels.probe_primary.notify_one(),
            }
        }
        // Only a store read can renew the lease on the virtual IPs.
        let has_vips = self.context.vips.exist();
        if fencing::needs_store_read(&self.controller.view(now, 0)) || (has_vips && self.leads()) {
            channels.read.notify_one();
        }
        if has_vips {
            self.context.vips.hold(self.hold(now));
        }
        let (guard, time) = (&self.context.local.site().guard, |ms| Time(Duration::from_millis(ms)));
        self.controller.set_confirmed_deadline(guard.confirmed_deadline_ms().map(time));
        let held = guard.held_deadline_ms().map(time);
        let _ = channels.guard.send(fencing::deadline_to_arm(&self.controller.view(now, 0), held));
        if now.since(self.published_at) >= SNAPSHOT_EVERY {
            self.published_at = now;
            let (state, etcd) = (self.context.view.state(), self.etcd());
            let health = self.context.store.health();
            self.store_watch.observe(&health, now);
            self.context.shared.update(
                &self.controller,
                state,
                self.last_report.clone(),
                etcd,
                health.voters,
            );
            self.context.routing.publish();
        }
    }

    fn hold(&self, now: Time) -> Option<VipLease> {
        let claim = self.controller.address(now)?;
        let server = self.last_report.as_ref()?.server.as_ref()?;
        let postmaster = i32::try_from(server.postmaster_pid).ok()?;
        Some(VipLease { postmaster, until_ms: clock::boot_ms(claim.until), are_free: claim.are_free })
    }

    /// The health of etcd, or `None` with the embedded store.
    fn etcd(&self) -> Option<EtcdStatus> {
        let health = self.context.store.is_external().then(|| self.context.store.health())?;
        Some(EtcdStatus { trouble: health.trouble, versions: health.etcd_versions })
    }

    fn send_heartbeat(&mut self) {
        let now = clock::now();
        self.reported_at = now;
        self.context.shared.periodic.on_heartbeat(now, self.heartbeat_interval());
        if let Some(mut report) = self.controller.next_report(now) {
            report.rds = self.context.shared.inbox.observed().map(|(observation, _)| Box::new(observation));
            report.checkup.clone_from(&self.context.shared.inbox.checkup.lock());
            report.notified.clone_from(&self.context.shared.inbox.notified.lock());
            report.outage.clone_from(&self.context.shared.inbox.outage.lock());
            report.virtual_ips.clone_from(&self.context.shared.inbox.virtual_ips.lock());
            report.silent_routers.clone_from(&self.context.shared.inbox.silent_routers.lock());
            report.store_error.clone_from(&self.store_watch.error);
            report.jobs = self.context.shared.inbox.jobs.report(&self.context.shared.state());
            report.cpu_limited = self.context.shared.inbox.cpu_limited.load(Ordering::Relaxed);
            heartbeat::send(&self.context.peers, &mut report, &self.context.shared.snapshot());
            self.last_report = Some(report);
        } else if let Some(report) = self.controller.withheld_report(now) {
            self.last_report = Some(report);
        }
    }
}
