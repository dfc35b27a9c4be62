//! Runs the controller's actions on the local server, one at a time.
//!
//! Promises and resignations are on disk before they are reported. The server is probed again after each
//! action, so that the controller decides on current facts.
//!
//! The executor makes no decisions: an action whose precondition no longer holds fails, and the controller
//! decides again.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cluster::command::Change;
use cluster::election_state::{PendingPromotion, RebuildMethod};
use cluster::epoch::Purpose;
use cluster::report::{Progress, RecruitReply};
use cluster::state::{FETCH_LEVEL, Phase};
use cluster::{Action, ClusterState, Command, Lineage, Lsn, MemberId, Position, SyncRule, Term, Time};
use failover::{ActionError, ActionOutcome, ControllerEvent};
use postgres::{Draining, Error, PromoteParams, Result};
use store::Store;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::archive::track_archived_position;
use super::context::{ActionContext, cancelled_error, precedes_replacement};
use super::routing::{grace_ms, is_handed_over};
use super::{readers, slot_copies};
use crate::base::{clock, member_server};
use crate::verification::rebuild_check;
use crate::wal_transfer::{WalRange, fetch};

/// How long a term's first commit (the barrier) waits for standbys to acknowledge it before the controller
/// decides again.
pub const BARRIER_LIMIT: Duration = Duration::from_secs(5);
/// Tanist's database roles are repaired if a term's first commit takes this long. It normally takes
/// milliseconds.
pub const ROLE_REPAIR_DELAY: Duration = Duration::from_secs(1);
/// How long a switchover's shutdown may stall before all server processes are killed.
pub const HAND_OVER_LIMIT: Duration = Duration::from_secs(3);

/// Delays a new primary's first checkpoint, so that waiting clients are served first.
const CHECKPOINT_DELAY: Duration = Duration::from_millis(100);
/// Maximum attempts at the store read that validates a promotion.
const STORE_READS_MAX: u32 = 4;
const STORE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The retry interval of a failing `pre_promote` hook, once every candidate has had its turn.
const HOOK_RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub struct Executor {
    context: ActionContext,
    running: Option<JoinHandle<()>>,
}

impl Executor {
    /// Creates the executor and starts the task that tracks the archived WAL position.
    #[must_use]
    pub fn new(context: ActionContext) -> Self {
        let ActionContext { runtime, local, shared, view, .. } = &context;
        runtime.spawn(track_archived_position(local.clone(), shared.clone(), view.me()));
        Self { context, running: None }
    }

    /// Aborts the running action, if any, and starts `action`.
    pub fn begin(&mut self, action: Action) {
        if let Some(old) = self.running.take() {
            old.abort();
        }
        let context = self.context.clone();
        self.running = Some(self.context.runtime.spawn(async move {
            let draining = context.drain_readers(&action).await;
            let outcome = context.perform(&action).await;
            drop(draining);
            match &outcome {
                Ok(_) => tracing::info!(action = %action.as_ref(), "{action}: done"),
                Err(why) => tracing::warn!(action = %action.as_ref(), %why, "{action}: failed"),
            }
            context.local.failures.note_action(outcome.as_ref().err());
            if failover::retry::is_rebuild(&action) {
                context.local.failures.note_rebuild(outcome.as_ref().err());
            }
            let to_error =
                |e: Error| ActionError { why: e.to_string(), may_be_data_fault: e.is_data_fault() };
            context.report_outcome(action, outcome.map_err(to_error)).await;
        }));
    }
}

impl ActionContext {
    async fn report_outcome(&self, action: Action, outcome: std::result::Result<ActionOutcome, ActionError>) {
        self.send_event(self.election_state_event());
        match &self.wal {
            Some(wal) => self.send_event(ControllerEvent::Probed(Box::new(wal.probe().await.0), None)),
            None => self.probe().await,
        }
        self.send_event(ControllerEvent::Done(Box::new(action), outcome));
    }

    async fn probe(&self) {
        let deliver = |probe| {
            let probe = self.view.name_upstream(probe);
            let leading = probe.leading.map(Box::new);
            self.send_event(ControllerEvent::Probed(Box::new(probe.server), leading));
        };
        self.local.prober.probe_in_order(deliver).await;
    }

    async fn drain_readers(&self, action: &Action) -> Option<Draining> {
        let me = self.view.me();
        if self.wal.is_some() || !readers::is_planned_stop(action, &self.view.state(), &me) {
            return None;
        }
        readers::drain(&self.local, &self.shared, &me, self.probe()).await
    }

    async fn perform(&self, action: &Action) -> Result<ActionOutcome> {
        if let Some(wal) = &self.wal {
            return self.perform_on_wal(wal, action).await;
        }
        self.run_upgrade_sql(action).await;
        match action {
            Action::Initdb => self.local.rebuilder.initdb(&self.initdb).await?,
            Action::StartDisconnected => {
                self.lower_limits().await;
                self.local.lifecycle.start_without_upstream().await?;
                self.create_first_slots();
            }
            Action::Fence { term } => self.fence(*term).await?,
            Action::Recruit { term } => return self.recruit(*term).await.map(ActionOutcome::Recruited),
            Action::HandOver { term } => self.hand_over(*term).await?,
            Action::Prepare { .. } => {
                self.warm_target().await;
                self.local.pg.prepare(|p| self.report_progress(p)).await?;
            }
            Action::FastForward { term, holder, timeline, from, to } => {
                let (holder, timeline) = (holder.clone(), *timeline);
                let range = WalRange { holder, timeline, from: *from, to: *to };
                return self.fast_forward(*term, &range).await.map(ActionOutcome::Recruited);
            }
            Action::Promote { term, .. } => self.promote(*term, action).await?,
            Action::Barrier { rule, .. } => return self.barrier(rule).await.map(ActionOutcome::Proven),
            Action::ChangeRule { term, from, to, rule_number } => {
                self.persist(|v| v.last_rule_seen = Some((*term, *rule_number, to.clone())))?;
                return self.local.sync.change_rule(from, to).await.map(ActionOutcome::Proven);
            }
            Action::Follow { term, leader, restart } => return self.attach(*term, leader, *restart).await,
            Action::Restart { pid, term, leader } => {
                let (snapshot, me) = (self.shared.snapshot(), self.view.me());
                slot_copies::before_restart(&self.local, &self.peers, &snapshot, &me).await;
                self.local.lifecycle.stop_if_postmaster(*pid, |p| self.report_progress(p)).await?;
                self.follow(*term, leader).await?;
            }
            Action::ResumeReplay => {
                tracing::warn!("resuming paused WAL replay because commits are waiting for this standby");
                self.local.follower.resume_replay().await?;
            }
            Action::CheckClone { leader } => self.check_clone(leader).await?,
            Action::Rewind { leader, .. } => self.rebuild(leader, RebuildMethod::Rewind).await?,
            Action::Clone { leader, .. } => self.rebuild(leader, RebuildMethod::Clone).await?,
            Action::Track { term, address, method } => self.track(*term, address, *method).await?,
            Action::Checkpoint { .. } => {
                // Configure the next start as a standby here rather than during the promotion: clients wait
                // for the promotion, and a restarted agent repeats only this action.
                self.local.lifecycle.start_as_standby_next()?;
                sleep(CHECKPOINT_DELAY).await;
                // A member that clones this server waits for the checkpoint, and then needs its role and
                // slot.
                self.local.roles.ensure_roles().await?;
                self.local.keep_slots(&self.view.slots()).await?;
                self.close_archive_gaps().await?;
                self.local.pg.checkpoint().await?;
            }
            Action::Stop => self.local.lifecycle.stop().await?,
            Action::Cutover { id, task } => return Box::pin(self.cut_over(*id, task)).await,
        }
        Ok(ActionOutcome::Done)
    }

    /// Lowering limits such as `max_connections` writes WAL, so only the elected candidate may do it.
    async fn lower_limits(&self) {
        let state = self.view.state();
        let elected = state.leadership.phase == Phase::Elected && state.is_led_by(&self.view.me());
        if !elected {
            return;
        }
        if let Err(why) = self.local.lifecycle.lower_limits().await {
            tracing::warn!(%why, "could not lower limits such as max_connections; the previous values remain");
        }
    }

    /// Waits until the standbys acknowledge the term's first commit. If that is slow, repairs Tanist's roles:
    /// after a manual password change, no standby could log in and no term would ever open.
    async fn barrier(&self, rule: &SyncRule) -> Result<Lsn> {
        let mut proving = pin!(self.local.sync.opening_barrier(rule, BARRIER_LIMIT));
        if let Ok(proven) = timeout(ROLE_REPAIR_DELAY, &mut proving).await {
            return proven;
        }
        // Repair concurrently, so that a slow disk cannot delay returning once the standbys have acknowledged
        // the WAL.
        let repair = async {
            // Configure the next start as a standby now, because the host may lose power while the term's
            // first commit waits for standbys.
            if let Err(why) = self.local.lifecycle.start_as_standby_next() {
                tracing::warn!(%why, "could not configure PostgreSQL to start as a standby; a manual start would make it a primary");
            }
            if let Err(why) = self.local.roles.ensure_roles().await {
                tracing::warn!(%why, "could not repair Tanist's database roles");
            }
            std::future::pending().await
        };
        tokio::select! {
            proven = proving => proven,
            never = repair => never,
        }
    }

    /// Kills all server processes, and records on disk that this member has stepped down before it reports
    /// that. The end of WAL is read later, during the next election.
    async fn fence(&self, term: Term) -> Result<()> {
        self.local.lifecycle.fence().await?;
        self.vips.wait_until_gone().await;
        self.persist(|v| {
            v.resigned = v.resigned.max(term);
            v.resigned_at = None;
            v.resigned_clean = false;
        })
    }

    /// Persists the promise to reject terms before `term` and stops receiving WAL, concurrently. The WAL
    /// position is read only after both have completed.
    async fn recruit(&self, term: Term) -> Result<RecruitReply> {
        let durable_state = self.durable_state.clone();
        let promise =
            tokio::task::spawn_blocking(move || durable_state.persist(|v| v.promise = v.promise.max(term)));
        let cut = self.local.follower.cut().await;
        let promised =
            promise.await.map_err(|_| cancelled_error("writing the election state was interrupted"))?;
        promised.map_err(cancelled_error)?;
        cut?;
        let read = self.local.scanner.wal_end().await;
        let (position, lineage, replay) = match read {
            Ok(end) => (self.view.position_of(&end, self.local_sysid()), end.lineage, end.replay),
            Err(why) => {
                // Without a position, the reply still counts toward blocking the old primary's commits, but
                // not toward finding the newest WAL.
                tracing::warn!(%why, "could not determine the end of the local WAL");
                (None, self.local.pg.lineage(), cluster::Lsn::ZERO)
            }
        };
        Ok(RecruitReply { term, position, lineage, replay })
    }

    /// Fetches the WAL that this candidate lacks from another member, and reports the new position. The WAL
    /// receiver stays off, and only complete records are accepted.
    async fn fast_forward(&self, term: Term, range: &WalRange) -> Result<RecruitReply> {
        self.local.follower.cut().await?;
        let state = self.view.state();
        let holder = state
            .member(&range.holder)
            .ok_or_else(|| cancelled_error("the host that has the missing WAL is not a member"))?;
        let ours = self.local.scanner.wal_end().await?.lineage.timeline;
        let percent = |at: cluster::Lsn| {
            let whole = range.to.bytes_past(range.from).max(1);
            u8::try_from(at.bytes_past(range.from).saturating_mul(100) / whole).ok()
        };
        let progress =
            |at| self.report_progress(Progress::of_fetch(&range.holder.node, range.to, percent(at)));
        let permission = self.announce_fetched(term, range.to);
        fetch(&self.peers, &holder.addresses.peers, range, ours, &self.local, progress, permission).await?;
        self.recruit(term).await
    }

    /// Fails if the election has ended. Its winner may lack the fetched WAL, and the standby could then not follow it.
    async fn announce_fetched(&self, term: Term, to: Lsn) -> Result<()> {
        let state = self.view.state();
        if state.level < FETCH_LEVEL {
            // Older voters reject the announcement, and this member may learn of the election too late.
            let is_electing = state.leadership.phase == Phase::Revoking;
            return if is_electing { Ok(()) } else { Err(cancelled_error("the election has ended")) };
        }
        let node = self.view.me();
        let change = Change::Fetched { term, node: node.clone(), to: Some(to) };
        let command = Command { at_ms: clock::unix_ms(), by: node, change };
        match self.store.submit(command).await {
            Ok(_) => Ok(()),
            Err(why) => Err(Error::Canceled(format!("the fetched WAL was not installed: {why}"))),
        }
    }

    /// The old primary's part of a switchover: drains the proxies, shuts down and persists the final WAL
    /// position.
    async fn hand_over(&self, term: Term) -> Result<()> {
        let held = self.routing.hold(term);
        let grace = Duration::from_millis(grace_ms(&self.view.state()));
        let drain = async {
            self.routing.drain(term).await;
            let moving = self.local.lifecycle.quiesce_for_moving_sessions(grace).await?;
            held.announce_quiesced();
            self.local.lifecycle.await_moving_sessions(grace).await;
            Some(moving)
        };
        let mut agreed = self.store.watch();
        let moving = tokio::select! {
            biased;
            _ = agreed.wait_for(|state| !is_handed_over(state, term)) => {
                return Err(cancelled_error("the switchover was canceled before the shutdown"));
            }
            moving = drain => moving,
        };
        let (moving, _no_commits) = moving.unzip();
        let _paused = self.local.archiver.pause_archiver();
        let state = self.view.state();
        let cutover = match &state.cutover {
            Some(cutover) if state.is_cutting_over() => Some(&cutover.plan.purpose),
            _ => None,
        };
        let catch_up_limit = Duration::from_millis(failover::catch_up_limit_ms(&state));
        let end = self
            .local
            .lifecycle
            .shut_down_for_handover(HAND_OVER_LIMIT, cutover, &successors(&state), catch_up_limit)
            .await?;
        let restarts =
            cutover.is_some_and(Purpose::is_upgrade) && self.view.state().leadership.target.is_none();
        if let Some(sessions) = moving.filter(|_| restarts && end.is_some()) {
            self.local.lifecycle.expect_return(sessions, term.next());
        }
        self.vips.wait_until_gone().await;
        self.persist(|v| {
            v.resigned = v.resigned.max(term);
            v.resigned_at = end.as_ref().map(|e| Position::new(term, e.end));
            v.resigned_lineage = end.as_ref().map(|e| e.lineage.clone());
            v.resigned_clean = end.is_some();
        })?;
        self.routing.resigned(term);
        Ok(())
    }

    /// Promotes the server. A linearizable read confirms the term at the last moment, so that an agent that
    /// was suspended cannot carry out an outdated promotion.
    async fn promote(&self, term: Term, action: &Action) -> Result<()> {
        let Action::Promote { timeline, rule, rule_number, .. } = action else { return Ok(()) };
        if self.durable_state.current().promoting.is_some_and(|p| p.term >= term) {
            return Err(cancelled_error("promotion was already attempted in this term"));
        }
        self.yield_to_promoted_cluster(term).await?;
        self.create_first_slots();
        self.local.roles.forget_written();
        if self.hooks.has_pre_promote() {
            self.run_pre_promote_hook(term).await?;
        }
        self.save_unreadable_wal().await;
        let rule_seen = Some((term, *rule_number, rule.clone()));
        let base = self.view.state().election().map_or(Lsn::ZERO, |election| election.base.lsn);
        let params = PromoteParams { timeline: *timeline, rule: rule.clone(), base };
        let (durable_state, store, me) = (self.durable_state.clone(), self.store.clone(), self.view.me());
        let local = self.local.clone();
        let validate = move |next_xid: u64| async move {
            durable_state
                .persist(|v| {
                    v.promise = v.promise.max(term);
                    v.last_rule_seen = rule_seen;
                    v.promoting = Some(PendingPromotion { term, next_xid });
                })
                .map_err(cancelled_error)?;
            let (began, state) = read_with_retries(&store).await?;
            let mine = state.is_led_by(&me);
            if state.leadership.term != term || state.leadership.phase != Phase::Elected || !mine {
                return Err(cancelled_error("another term has begun"));
            }
            // A newly started guard has no deadline yet, and needs one before the server accepts writes.
            let until = began + failover::fencing::initial_guard_timeout(&state);
            Ok(local.site().guard.arm(Some(clock::boot_ms(until))).await?)
        };
        // Other members wait longer for a candidate that reports progress.
        let (what, detail) = ("pre-promote".to_string(), "waiting for moving sessions".to_string());
        let waiting = || self.report_progress(Progress { what, percent: None, detail });
        let have_returned = self.local.lifecycle.await_return(term, waiting).await;
        let _no_commits = self.local.lifecycle.pause_own_commits();
        self.local.promoter.promote(params, validate).await?;
        // Migrated sessions must repeat their LISTEN commands before the first commit of this term.
        let state = self.view.state();
        if have_returned || state.leadership.target.is_some() {
            self.local.lifecycle.await_moving_sessions(Duration::from_millis(grace_ms(&state))).await;
        }
        Ok(())
    }

    /// Runs the `pre_promote` hook. If it fails, this member resigns so that another can be elected. If this
    /// member is elected again, it retries the hook instead, because each further election would grow the
    /// cluster state.
    async fn run_pre_promote_hook(&self, term: Term) -> Result<()> {
        let (state, me) = (self.view.state(), self.view.me());
        let before = state.elections.iter().rev().nth(1);
        let alone = before.is_some_and(|e| e.opened.is_none() && e.leader.node == me);
        let mut unopened = state.elections.iter().rev().skip(1).take_while(|e| e.opened.is_none());
        let has_failed_before = unopened.any(|e| e.leader.node == me);
        let detail = "running the pre_promote hook".to_string();
        // Other members wait longer for a candidate that reports progress.
        self.report_progress(Progress { what: "pre-promote".to_string(), percent: None, detail });
        while let Err(why) = self.hooks.before_promotion(term, &self.view.state()).await {
            tracing::error!("TAN0663: the pre_promote hook {why}");
            *self.shared.inbox.hook_failure.lock() = Some(why);
            if has_failed_before {
                sleep(HOOK_RETRY_INTERVAL).await;
            }
            if !alone {
                self.fence(term).await?;
                return Err(cancelled_error("the pre_promote hook refused the promotion"));
            }
        }
        self.send_event(ControllerEvent::Progress(None));
        Ok(())
    }

    async fn upstream_address(&self, upstream: &MemberId) -> Result<String> {
        let address = self.view.postgres_address(upstream)?;
        Ok(if self.resolves_upstream { peers::dns::resolvable(address).await } else { address })
    }

    /// Performs `Action::Follow`. If an earlier attempt did not start a stream, also looks for the cause.
    async fn attach(&self, term: Term, leader: &MemberId, restart: bool) -> Result<ActionOutcome> {
        let is_repeated = self.local.follower.follows_in(term);
        if restart {
            tracing::warn!("restarting PostgreSQL because it receives no WAL from {leader}");
            self.local.lifecycle.stop_and_cut_off().await?;
        }
        self.follow(term, leader).await?;
        if is_repeated && self.is_wal_missing_on(&self.upstream_address(leader).await?).await {
            return Ok(ActionOutcome::WalMissing);
        }
        Ok(ActionOutcome::Done)
    }

    async fn follow(&self, term: Term, leader: &MemberId) -> Result<()> {
        self.promise_to_follow(term)?;
        let address = self.upstream_address(leader).await?;
        // The first attempt in a term skips the archive: streaming may suffice, and a failover is waiting.
        let again = self.replica_methods().has_archive() && self.local.follower.follows_in(term);
        self.local.follower.follow(term, &address).await?;
        if again {
            self.catch_up(term, &address).await;
        }
        Ok(())
    }

    async fn check_clone(&self, leader: &MemberId) -> Result<()> {
        let address = self.upstream_address(leader).await?;
        let checked =
            self.local.rebuilder.check_copy(self.clone_params(&address, &self.replica_methods())).await;
        // If the server is down, keep the error that explains why.
        if checked.is_err() && self.local.site().guard.status().await?.postmaster.is_some() {
            self.local.failures.note_rebuild(checked.as_ref().err());
        }
        checked
    }

    /// The timeline history that the promoted primary reports.
    fn lineage_of(&self, leader: &MemberId) -> Result<Lineage> {
        let timeline = self.view.state().election().map(|election| election.tli);
        let snapshot = self.shared.snapshot();
        match snapshot.reports.get(&leader.node).and_then(|(report, _)| report.server.as_ref()) {
            Some(server) if Some(server.lineage.timeline) == timeline => Ok(server.lineage.clone()),
            _ => Err(cancelled_error("the primary has not reported its timeline")),
        }
    }

    async fn rebuild(&self, leader: &MemberId, how: RebuildMethod) -> Result<()> {
        let address = self.upstream_address(leader).await?;
        // Save any unarchived WAL that the primary lacks before `pg_wal` is replaced.
        let kept =
            super::archive::update_position(&self.local, &self.shared.snapshot(), &self.view.me()).await;
        // Accept a gap in the archive only if commits are waiting for this member.
        if self.local.archiver.has_unsaved_backlog()
            && !self.clone_params(&address, &self.replica_methods()).is_needed
        {
            kept?;
        }
        let (snapshot, me) = (self.shared.snapshot(), self.view.me());
        // An interrupted clone has passed this check already.
        if self.durable_state.current().rebuilding != Some(RebuildMethod::Clone) {
            rebuild_check::run((&self.local, &self.peers), &snapshot, (&me, &leader.node), how).await?;
        }
        self.prepare_rebuild(leader, how).await?;
        if let Ok(primary) = self.lineage_of(leader) {
            self.save_diverged_wal(&primary).await;
        }
        let precedes_restore = self.view.state().epoch().is_some_and(|epoch| {
            !epoch.plan.purpose.is_upgrade() && !self.local.pg.lineage().contains(epoch.base.lineage.timeline)
        });
        let (rebuilder, progress) = (&self.local.rebuilder, |p| self.report_progress(p));
        let work = async {
            match how {
                RebuildMethod::Rewind if precedes_restore => {
                    rebuilder.discard_unreplayed_wal(&self.lineage_of(leader)?).await
                }
                RebuildMethod::Rewind => {
                    let dialer = member_server::connect(
                        self.peers.identity().clone(),
                        leader.clone(),
                        address.clone(),
                    );
                    rebuilder
                        .rewind(&address, Some(Box::pin(dialer)), &self.lineage_of(leader)?, progress)
                        .await
                }
                RebuildMethod::Clone => self.clone_primary(&leader.node, &address).await,
            }
        };
        // If a clone fails before replacing the old data directory, allow that directory to be used again,
        // unless an operator requested the re-clone.
        let requested = self.view.state().members.get(&self.view.me()).is_some_and(|m| m.reinit);
        let may_return = how == RebuildMethod::Clone && !requested;
        self.while_rebuilding(how, work, |why| may_return && precedes_replacement(why)).await?;
        self.local.slot_copies.note_rebuild();
        Ok(())
    }
}

/// The standbys that need all WAL of the primary that is shutting down.
fn successors(state: &ClusterState) -> Vec<MemberId> {
    match (&state.leadership.target, &state.cutover) {
        (Some(target), _) => target.to.iter().filter_map(|node| state.member_id(node)).collect(),
        (None, Some(cutover)) if cutover.plan.purpose.is_upgrade() => {
            cutover.plan.participants().cloned().collect()
        }
        (None, _) => Vec::new(),
    }
}

/// Reads the cluster state linearizably, and also returns the time at which the read began. A failed read is
/// retried, because giving up forces another election.
async fn read_with_retries(store: &Store) -> Result<(Time, Arc<ClusterState>)> {
    let mut attempt = 1;
    loop {
        let began = clock::now();
        match store.read().await {
            Ok(state) => return Ok((began, state)),
            Err(why) if attempt == STORE_READS_MAX => return Err(cancelled_error(why)),
            Err(_) => attempt += 1,
        }
        sleep(STORE_RETRY_INTERVAL).await;
    }
}
