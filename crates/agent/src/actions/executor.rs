//! Carries out deeds on the own server, one at a time.
//!
//! Every deed is a short story of promises and hands: what must be durable is
//! on disk before the deed goes on (C-4, C-5), and what a deed changed is
//! probed afresh before its end is told, so the thinking part judges facts.
//!
//! Decides nothing: a deed whose ground is gone fails and is judged again.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use cluster::local::{Promoting, Rebuild};
use cluster::report::{Progress, Recruited};
use cluster::state::Phase;
use cluster::{Action, ClusterState, Lsn, MemberId, Position, Rule, Term, Time};
use failover::{Event, Outcome, Setback};
use postgres::Error as HandsError;
use postgres::perform::PromoteOrder;
use store::Store;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::archive::keep_position;
use super::context::{Tools, called_off};
use super::routing::is_handed_over;
use super::slot_copies;
use crate::base::clock;
use crate::wal_transfer::{Stretch, fetch};

/// Longest that a barrier waits before it is judged again.
pub const BARRIER_LIMIT: Duration = Duration::from_secs(5);
/// A barrier that took so long has our roles put right; mostly it takes milliseconds.
pub const ROLES_AFTER: Duration = Duration::from_secs(1);
/// Longest that a switchover's shutdown may stall before the tree is killed.
pub const HAND_OVER_LIMIT: Duration = Duration::from_secs(3);

/// Attempts at the read that validates a promotion, and the pause between two.
const STORE_READS_MAX: u32 = 4;
const STORE_READ_AGAIN: Duration = Duration::from_millis(200);

/// Between two questions to a hook that refuses, on the only host that could lead.
const HOOK_AGAIN: Duration = Duration::from_secs(5);

/// The deed under way.
pub struct Executor {
    tools: Tools,
    running: Option<JoinHandle<()>>,
}

impl Executor {
    /// Nothing under way. Starts the task that tracks the WAL archive.
    #[must_use]
    pub fn new(tools: Tools) -> Executor {
        tools.runtime.spawn(keep_position(tools.hands.clone(), tools.shared.clone(), tools.source.me()));
        Executor { tools, running: None }
    }

    /// Begins `action`, breaking off what runs.
    pub fn begin(&mut self, action: Action) {
        if let Some(old) = self.running.take() {
            old.abort();
        }
        let tools = self.tools.clone();
        self.running = Some(self.tools.runtime.spawn(async move {
            let outcome = tools.perform(&action).await;
            match &outcome {
                Ok(_) => tracing::info!(?action, "done"),
                Err(why) => tracing::warn!(?action, %why, "failed"),
            }
            tools.hands.note_deed(outcome.as_ref().err());
            if failover::retry::is_rebuild(&action) {
                tools.hands.note_rebuild(outcome.as_ref().err());
            }
            let setback = |e: HandsError| Setback { why: e.to_string(), of_the_data: e.is_of_the_data() };
            tools.tell_end(action, outcome.map_err(setback)).await;
        }));
    }
}

impl Tools {
    async fn tell_end(&self, action: Action, outcome: Result<Outcome, Setback>) {
        self.tell(Event::Vows(Box::new(self.keeper.vows())));
        match &self.wal {
            Some(wal) => self.tell(Event::Probed(Box::new(wal.look().await.server), None)),
            None => {
                let deliver = |probe| {
                    let probe = self.source.name_upstream(probe);
                    self.tell(Event::Probed(Box::new(probe.server), probe.leading.map(Box::new)));
                };
                self.hands.probe_in_order(deliver).await;
            }
        }
        self.tell(Event::Done(Box::new(action), outcome));
    }

    async fn perform(&self, action: &Action) -> Result<Outcome, HandsError> {
        if let Some(wal) = &self.wal {
            return self.perform_on_wal(wal, action).await;
        }
        match action {
            Action::Initdb => self.hands.initdb().await?,
            Action::StartCut => {
                self.lower_limits().await;
                self.hands.start_cut().await?;
            }
            Action::Fence { term } => self.fence(*term).await?,
            Action::Recruit { term } => return self.recruit(*term).await.map(Outcome::Recruited),
            Action::HandOver { term } => self.hand_over(*term).await?,
            Action::Prepare { .. } => self.hands.prepare(|p| self.tell(Event::Progress(Some(p)))).await?,
            Action::FastForward { term, holder, timeline, from, to } => {
                let (holder, timeline) = (holder.clone(), *timeline);
                let stretch = Stretch { holder, timeline, from: *from, to: *to };
                return self.fast_forward(*term, &stretch).await.map(Outcome::Recruited);
            }
            Action::Promote { term, .. } => self.promote(*term, action).await?,
            Action::Barrier { rule, .. } => return self.barrier(rule).await.map(Outcome::Proven),
            Action::ChangeRule { term, from, to, sub } => {
                self.vow(|v| v.last_rule_seen = Some((*term, *sub, to.clone())))?;
                return self.hands.change_rule(from, to).await.map(Outcome::Proven);
            }
            Action::Follow { term, leader, afresh } => {
                if *afresh {
                    tracing::warn!("the server gets no WAL of {leader} and is restarted");
                    self.hands.stop_and_cut_off().await?;
                }
                self.follow(*term, leader).await?;
            }
            Action::Restart { pid, term, leader } => {
                slot_copies::before_restart(
                    &self.hands,
                    &self.peers,
                    &self.shared.picture(),
                    &self.source.me(),
                )
                .await;
                self.hands.stop_that(*pid, |p| self.tell(Event::Progress(Some(p)))).await?;
                self.follow(*term, leader).await?;
            }
            Action::Rewind { leader, .. } => self.rebuild(leader, Rebuild::Rewind).await?,
            Action::Clone { leader, .. } => self.rebuild(leader, Rebuild::Clone).await?,
            Action::Track { term, address, deed } => self.track(*term, address, *deed).await?,
            Action::Checkpoint { .. } => {
                // Here, not with the promotion: clients wait for that, and a new agent does this again.
                self.hands.start_as_standby_next()?;
                // Whoever clones from us waits for the checkpoint, and needs role and slot.
                self.hands.ensure_roles().await?;
                self.hands.keep_slots(&self.source.slots()).await?;
                self.close_archive_gaps().await?;
                self.hands.checkpoint().await?;
            }
            Action::Stop => self.hands.stop().await?,
        }
        Ok(Outcome::Done)
    }

    /// Only who was elected may add to the log: nobody succeeds it then.
    async fn lower_limits(&self) {
        let state = self.source.state();
        let elected = state.ctl.phase == Phase::Elected && state.is_led_by(&self.source.me());
        if !elected {
            return;
        }
        if let Err(why) = self.hands.lower_limits().await {
            tracing::warn!(%why, "limits stay as high as they were");
        }
    }

    /// Where nobody acknowledges it for long, somebody may have changed our roles' passwords: no standby could log in
    /// then, and no term would ever open.
    async fn barrier(&self, rule: &Rule) -> Result<Lsn, HandsError> {
        let mut proving = pin!(self.hands.barrier(rule, BARRIER_LIMIT));
        if let Ok(proven) = timeout(ROLES_AFTER, &mut proving).await {
            return proven;
        }
        // Beside the proof, which may come any moment and is not kept waiting by a slow disk.
        let mending = async {
            // The term may not open for long, and this host may lose its power meanwhile.
            if let Err(why) = self.hands.start_as_standby_next() {
                tracing::warn!(%why, "a start by hand would open this server");
            }
            if let Err(why) = self.hands.ensure_roles().await {
                tracing::warn!(%why, "our roles could not be put right");
            }
            std::future::pending().await
        };
        tokio::select! {
            proven = proving => proven,
            never = mending => never,
        }
    }

    /// C-4: the tree is dead and that is on disk before anybody hears of it.
    /// Where the log ends is read when the next term recruits us.
    async fn fence(&self, term: Term) -> Result<(), HandsError> {
        self.hands.kill_tree().await?;
        self.addresses.wait_until_gone().await;
        self.vow(|v| {
            v.resigned = v.resigned.max(term);
            v.resigned_at = None;
            v.resigned_clean = false;
        })
    }

    /// C2 a to c. Promise and cut may overlap; the position is read after both.
    async fn recruit(&self, term: Term) -> Result<Recruited, HandsError> {
        let keeper = self.keeper.clone();
        let promise = tokio::task::spawn_blocking(move || keeper.vow(|v| v.promise = v.promise.max(term)));
        let cut = self.hands.cut().await;
        let promised = promise.await.map_err(|_| called_off("the promise was interrupted"))?;
        promised.map_err(|e| called_off(&e.to_string()))?;
        cut?;
        let read = self.hands.wal_end().await;
        let (position, lineage, replay) = match read {
            Ok(end) => (self.source.position_of(&end), end.lineage, end.replay),
            Err(why) => {
                // It blocks, but discovers nothing (C-3).
                tracing::warn!(%why, "the end of the WAL can't be told");
                (None, self.hands.lineage(), cluster::Lsn::ZERO)
            }
        };
        Ok(Recruited { term, position, lineage, replay })
    }

    /// (a) 5: gets the WAL that we lack and reports again. Our receiver is off since we
    /// were recruited; only whole records are taken.
    async fn fast_forward(&self, term: Term, stretch: &Stretch) -> Result<Recruited, HandsError> {
        self.hands.cut().await?;
        let state = self.source.state();
        let holder = state.member(&stretch.holder).ok_or_else(|| called_off("the holder is no member"))?;
        let ours = self.hands.wal_end().await?.lineage.timeline;
        let percent = |at: cluster::Lsn| {
            let whole = stretch.to.bytes_past(stretch.from).max(1);
            u8::try_from(at.bytes_past(stretch.from).saturating_mul(100) / whole).ok()
        };
        let progress = |at| {
            let what = "fast-forward".to_string();
            let detail = format!("WAL up to {} from {}", stretch.to, stretch.holder.node);
            self.tell(Event::Progress(Some(Progress { what, percent: percent(at), detail })));
        };
        fetch(&self.peers, &holder.addresses.peers, stretch, ours, &self.hands, progress).await?;
        self.recruit(term).await
    }

    /// P0, P1 and P2's first half.
    async fn hand_over(&self, term: Term) -> Result<(), HandsError> {
        let _held = self.routing.hold(term);
        let mut agreed = self.store.watch();
        tokio::select! {
            biased;
            _ = agreed.wait_for(|state| !is_handed_over(state, term)) => {
                return Err(called_off("the switchover was called off before the shutdown"));
            }
            () = self.routing.drain(term) => {}
        }
        let _paused = self.hands.pause_archiver();
        let end = self.hands.shut_down_for_handover(HAND_OVER_LIMIT).await?;
        self.addresses.wait_until_gone().await;
        self.vow(|v| {
            v.resigned = v.resigned.max(term);
            v.resigned_at = end.as_ref().map(|e| Position::new(term, e.end));
            v.resigned_lineage = end.as_ref().map(|e| e.lineage.clone());
            v.resigned_clean = end.is_some();
        })?;
        self.routing.resigned(term);
        Ok(())
    }

    /// C5. The store is read once more, linearizably, when everything else is
    /// ready: a promotion that was queued while we slept must not happen.
    async fn promote(&self, term: Term, action: &Action) -> Result<(), HandsError> {
        let Action::Promote { timeline, rule, sub, .. } = action else { return Ok(()) };
        if self.keeper.vows().promoting.is_some_and(|p| p.term >= term) {
            return Err(called_off("it was asked to promote in this term before"));
        }
        if self.hooks.are_asked() {
            self.may_be_promoted(term).await?;
        }
        self.vow(|v| {
            v.promise = v.promise.max(term);
            v.last_rule_seen = Some((term, *sub, rule.clone()));
        })?;
        let order = PromoteOrder { timeline: *timeline, rule: rule.clone() };
        let (keeper, store, me) = (self.keeper.clone(), self.store.clone(), self.source.me());
        let hands = self.hands.clone();
        let validate = move |next_xid: u64| async move {
            keeper
                .vow(|v| v.promoting = Some(Promoting { term, next_xid }))
                .map_err(|e| called_off(&e.to_string()))?;
            let (began, state) = read_patiently(&store).await?;
            let mine = state.is_led_by(&me);
            if state.ctl.term != term || state.ctl.phase != Phase::Elected || !mine {
                return Err(called_off("another term has begun"));
            }
            // C-25: a guard that was just started has no deadline, and must have one first.
            let until = began + failover::fencing::first_reach(&state);
            Ok(hands.site().guard.arm(Some(clock::boot_ms(until))).await?)
        };
        self.hands.promote(order, validate).await
    }

    /// Asks the operator's hook. One that refuses has us resign, which lets others be elected. Where
    /// that led to nobody but us, it is asked again instead: each new term would be kept for ever.
    async fn may_be_promoted(&self, term: Term) -> Result<(), HandsError> {
        let (state, me) = (self.source.state(), self.source.me());
        let before = state.elections.iter().rev().nth(1);
        let alone = before.is_some_and(|e| e.opened.is_none() && e.leader.node == me);
        let detail = "the hook pre_promote is asked".to_string();
        // Others wait longer for who is at work.
        self.tell(Event::Progress(Some(Progress { what: "pre-promote".to_string(), percent: None, detail })));
        while let Err(why) = self.hooks.before_promotion(term, &self.source.state()).await {
            tracing::error!("TAN0663: the hook pre_promote {why}");
            if !alone {
                self.fence(term).await?;
                return Err(called_off("the hook pre_promote refused it"));
            }
            sleep(HOOK_AGAIN).await;
        }
        self.tell(Event::Progress(None));
        Ok(())
    }

    async fn follow(&self, term: Term, leader: &MemberId) -> Result<(), HandsError> {
        self.vow_to_follow(term)?;
        let address = self.source.postgres_address(leader)?;
        // The first time in a term the stream has not been tried, and a failover waits for us.
        let again = self.replica.has_archive() && self.hands.follows_in(term);
        self.hands.follow(term, &address).await?;
        if again {
            self.catch_up(term, &address).await;
        }
        Ok(())
    }

    /// The mark stands on disk before the first byte is changed: a directory
    /// that was left half made is never started.
    async fn rebuild(&self, leader: &MemberId, how: Rebuild) -> Result<(), HandsError> {
        let address = self.source.postgres_address(leader)?;
        self.vow(|v| v.rebuilding = Some(how))?;
        self.tell(Event::Vows(Box::new(self.keeper.vows())));
        let events = self.events.clone();
        let progress = move |p| {
            let _ = events.send(Event::Progress(Some(p)));
        };
        let sysid = match how {
            Rebuild::Rewind => self.hands.rewind(&address, self.source.switch_lsn(), progress).await?,
            Rebuild::Clone => self.hands.copy_from(self.copy_order(&address), progress).await?,
        };
        self.vow(|v| {
            v.rebuilding = None;
            v.sysid = sysid;
        })?;
        Ok(())
    }
}

/// A linearizable read, and when it began. Giving up costs an election, so a lossy network gets
/// several attempts.
async fn read_patiently(store: &Store) -> Result<(Time, Arc<ClusterState>), HandsError> {
    let mut attempt = 1;
    loop {
        let began = clock::now();
        match store.read().await {
            Ok(state) => return Ok((began, state)),
            Err(why) if attempt == STORE_READS_MAX => return Err(called_off(&why.to_string())),
            Err(_) => attempt += 1,
        }
        sleep(STORE_READ_AGAIN).await;
    }
}
