//! The loop of an agent: report, think, act, repeat.
//!
//! ```text
//!   tick, peers, store, probes, results ──▶ Controller ──▶ promise, action, command, heartbeat
//! ```
//! One task, one queue in; everything slow runs beside it and sends its result
//! back as an event. The loop itself touches no disk but for a bare promise.
//!
//! When it turns and when it speaks is `pace`'s to say.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::status::EtcdStatus;
use cluster::command::{Change, Command};
use cluster::report::Report;
use cluster::{ClusterState, Durability, MemberId, NodeId, Time};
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
use crate::base::build;
use crate::base::clock::{self, SUBMIT_LIMIT};
use crate::base::timer::Timer;

/// A leader whose heartbeat is this late is looked at directly.
pub const LOOK_AFTER: Duration = Duration::from_millis(180);
/// A leader that speaks, while its PostgreSQL has sent nothing for so long, is looked at
/// as well: a walreceiver that gets nothing asks for a word after half of its timeout of 5 s.
pub const LOOK_AFTER_WAL: Duration = Duration::from_millis(2600);
/// Between two such looks.
pub const LOOK_AGAIN: Duration = Duration::from_millis(250);
/// While the leader is silent the own server is probed this often: what its receiver hears tells of the leader's.
pub const PROBE_CLOSELY: Duration = Duration::from_millis(20);
/// For so long: whoever has waited longer waits for others, and probes as often as while anything moves.
pub const CLOSELY: Duration = Duration::from_secs(10);
/// A turn that begins this much late is counted as lateness (decision 8).
pub const LATE: Duration = Duration::from_millis(100);
/// What people and probes see is made anew on every change, and else this often while anything turns.
pub const SNAPSHOT_EVERY: Duration = Duration::from_millis(50);

/// What the loop is wired to.
pub struct Channels {
    /// From probes, actions and submissions.
    pub events: mpsc::UnboundedReceiver<ControllerEvent>,
    pub state: watch::Receiver<Arc<ClusterState>>,
    /// Asks for a look at the leader's PostgreSQL.
    pub look: Arc<Notify>,
    /// Asks for a probe of our own, which tells whether WAL still comes in.
    pub again: Arc<Notify>,
    /// Asks for a read of the store that proves our term.
    pub read: Arc<Notify>,
    /// Proxies' questions for leases.
    pub asks: mpsc::Receiver<SubscriberLeaseRequest>,
    /// The guard's deadline and sign of life.
    pub guard: watch::Sender<Option<Time>>,
}

pub struct Agent {
    controller: Controller,
    executor: Executor,
    me: NodeId,
    context: ActionContext,
    spoke: Time,
    led: Time,
    /// As `led`, but for a leader whose agent has only just begun.
    assured: Time,
    said: Option<Report>,
    published: Time,
    looked: Time,
    probed: Time,
}

impl Agent {
    /// An agent with everything it needs.
    #[must_use]
    pub fn new(controller: Controller, context: ActionContext) -> Self {
        Self {
            controller,
            executor: Executor::new(context.clone()),
            me: context.view.me(),
            context,
            spoke: Time::default(),
            led: Time::default(),
            assured: Time::default(),
            said: None,
            published: Time::default(),
            looked: Time::default(),
            probed: Time::default(),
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
                    self.learn(&channels)
                }
                event = channels.events.recv() => {
                    let Some(event) = event else { return };
                    event
                }
                Some(said) = channels.asks.recv() => routing::asked(&said).unwrap_or(ControllerEvent::Tick),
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
            // Whatever else is waiting is taken in before anything is said, and
            // before time is judged by: it may have waited as long as we did.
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
        let (silent, led) = (now.since(self.spoke), now.since(self.led));
        let phase = self.context.view.state().ctl.phase;
        Pace { beat: self.heartbeat_interval(), silent, led, leads: self.leads(), phase }
    }

    fn leads(&self) -> bool {
        self.context.view.leads()
    }

    fn heartbeat_interval(&self) -> Duration {
        Duration::from_millis(self.context.view.state().settings.timing.heartbeat_ms)
    }

    /// A new agreed state: our seat may have changed with it.
    fn learn(&mut self, channels: &Channels) -> ControllerEvent {
        let state = channels.state.clone().borrow_and_update().clone();
        let before = self.context.view.state();
        if before.exists() && (before.ctl.term, before.ctl.phase) != (state.ctl.term, state.ctl.phase) {
            // Silence counts from here, as in the controller. Checking a newly elected server only slows its promotion.
            self.assured = clock::now();
        }
        self.context.view.set(state.clone());
        // Before anything is thought about it: clients are waiting.
        self.context.routing.publish();
        self.published = Time::default();
        self.context.local.site().guard.set_silence_timeout(state.settings.timing.agent_silence_ms);
        let member = state.member_id(&self.me).filter(|id| id.incarnation > 0);
        // What a member of the store begins with may be from before our present life.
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

    fn step(&mut self, event: ControllerEvent, channels: &Channels) {
        if let ControllerEvent::Report(report) = &event {
            let state = self.context.view.state();
            if state.ctl.leader.as_ref() == Some(&report.member) {
                self.led = clock::now();
                // One that hears nobody yet is not counted as heard (`on_leader_report`): should it fall silent
                // again, what its server said meanwhile is all that speaks for it.
                if report.hears.contains_key(&self.me) || report.up_ms >= state.settings.timing.suspicion_ms {
                    self.assured = self.led;
                }
            }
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
            tracing::info!(?action, "action started");
            self.executor.begin(action);
        }
        if let Some(change) = effects.submit {
            self.submit(change);
        }
        for lease in effects.leases {
            self.context.routing.give(lease);
        }
        if effects.speak {
            self.published = Time::default();
            self.speak();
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

    /// Heartbeat, guard, and what people see.
    fn after_events(&mut self, channels: &Channels) {
        let now = clock::now();
        for event in self.context.disk.news().into_iter().flatten() {
            self.step(event, channels);
        }
        if self.pace(now).must_report() {
            self.speak();
        }
        if !self.leads() && now.since(self.assured) > LOOK_AFTER {
            channels.look.notify_one();
            // Each probe turns the loop: without a pause this would be all that it does.
            if now.since(self.assured) < CLOSELY && now.since(self.probed) >= PROBE_CLOSELY {
                self.probed = now;
                channels.again.notify_one();
            }
        } else if let Some(silent) = self.controller.leader_server_silent(now).filter(|d| *d > LOOK_AFTER_WAL)
            && now.since(self.looked) >= LOOK_AGAIN
        {
            self.looked = now;
            // A primary with TLS logs each look. A witness needs none, and a standby first asks its own receiver.
            match self.controller.view(now, 0).server() {
                None => {}
                Some(own) if own.streaming.is_some() && silent < LOOK_AFTER_WAL + LOOK_AGAIN => {
                    channels.again.notify_one()
                }
                Some(_) => channels.look.notify_one(),
            }
        }
        // The virtual addresses are ours by what the store shows alone.
        let floats = self.context.vips.exist();
        if self.needs_read() || (floats && self.leads()) {
            channels.read.notify_one();
        }
        if floats {
            self.context.vips.hold(self.hold(now));
        }
        let (guard, time) = (&self.context.local.site().guard, |ms| Time(Duration::from_millis(ms)));
        self.controller.set_confirmed_deadline(guard.confirmed_deadline_ms().map(time));
        let held = guard.held_deadline_ms().map(time);
        let _ = channels.guard.send(fencing::deadline_to_arm(&self.controller.view(now, 0), held));
        if now.since(self.published) >= SNAPSHOT_EVERY {
            self.published = now;
            let (state, etcd) = (self.context.view.state(), self.etcd());
            self.context.shared.update(&self.controller, state, self.said.clone(), etcd);
            self.context.routing.publish();
        }
    }

    fn hold(&self, now: Time) -> Option<VipLease> {
        let claim = self.controller.address(now)?;
        let server = self.said.as_ref()?.server.as_ref()?;
        let postmaster = i32::try_from(server.postmaster_pid).ok()?;
        Some(VipLease { postmaster, until_ms: clock::boot_ms(claim.until), are_free: claim.are_free })
    }

    /// How the etcd fares that keeps what is agreed, if one does.
    fn etcd(&self) -> Option<EtcdStatus> {
        let health = self.context.store.is_external().then(|| self.context.store.health())?;
        Some(EtcdStatus { trouble: health.trouble, versions: health.etcd_versions })
    }

    /// Whether nothing but the store can say that we still lead.
    fn needs_read(&self) -> bool {
        let state = self.context.view.state();
        let asynchronous = state.rules.iter().any(|r| r.mode == Durability::Async);
        self.leads() && (asynchronous || !self.context.shared.snapshot().grants)
    }

    fn speak(&mut self) {
        let now = clock::now();
        self.spoke = now;
        self.context.shared.periodic.on_heartbeat(now, self.heartbeat_interval());
        if let Some(mut report) = self.controller.next_report(now) {
            report.rds = self.context.shared.observed().map(|(observation, _)| Box::new(observation));
            report.checkup.clone_from(&self.context.shared.checkup.lock());
            report.cpu_limited = self.context.shared.cpu_limited.load(Ordering::Relaxed);
            self.context.peers.broadcast(peers::FrameKind::Report, &build::write(&report).into());
            self.said = Some(report);
        } else if let Some(report) = self.controller.withheld_report(now) {
            self.said = Some(report);
        }
    }
}
