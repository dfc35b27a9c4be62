//! The event loop of `top`: handles keys and poll results, and draws frames.
//!
//! An action that changes the cluster is previewed first, and runs only after the user presses `y`.

use std::process::ExitCode;

use anyhow::{Result, bail};
use api::operations::ScheduleBody;
use api::requests::SwitchoverBody;
use api::{Client, endpoints};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::activity::{self, Activity};
use super::frame::{frame, text};
use super::poll::{POLL_INTERVAL, PollResult, Poller};
use super::screen::{self, Key, Screen};
use super::state::TopState;
use crate::output::{self, Clock, sentence, terminal};

/// The number of events scrolled by an arrow key and by a page key.
const STEP: usize = 1;
const PAGE: usize = 8;
/// How long a message stays on the screen.
const MESSAGE_MS: u64 = 8_000;
/// The capacity of the reply queue. Normally only one request is pending.
const REPLIES_MAX: usize = 4;

/// What is shown below the members at first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    History,
    Activity,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyAction {
    Switchover,
    Pause,
    Resume,
}

enum ActionReply {
    /// The preview that the user must confirm.
    DryRun(KeyAction, String),
    /// The result or the error to display.
    Done(String),
}

/// Runs the interactive dashboard until the user quits.
pub async fn run(client: Client, section: Section) -> Result<ExitCode> {
    if !screen::is_interactive() {
        bail!(
            "TAN0020: 'tanist top' requires an interactive terminal. Use 'tanist top --once' to print one frame as text"
        );
    }
    let state = TopState::new(Clock::local(), screen::is_ascii_only());
    let replies = mpsc::channel(REPLIES_MAX);
    let mut top = Top { client, state, pending: None, message_ms: 0, replies, activity: JoinSet::new() };
    if section == Section::Activity {
        top.toggle_activity();
    }
    top.event_loop(&mut Screen::take()?).await?;
    Ok(ExitCode::SUCCESS)
}

/// Prints one frame as text. It polls twice, because rates need two samples.
pub async fn once(client: Client, section: Section, json: bool) -> Result<ExitCode> {
    let mut state = TopState::new(Clock::local(), screen::is_ascii_only());
    state.keys = false;
    if section == Section::Activity {
        state.activity = Some(Ok(client.call(endpoints::show_activity()).await?));
    }
    let mut poller = Poller::new(client);
    let first = poller.round().await;
    let measures = !first.vitals.is_empty();
    if let Err(why) = first.status {
        return Err(why.into());
    }
    apply_poll(&mut state, first);
    if measures {
        tokio::time::sleep(POLL_INTERVAL).await;
        apply_poll(&mut state, poller.round().await);
    }
    state.clock = state.clock.tick();
    if json {
        let vitals: Vec<_> =
            state.status.iter().flat_map(|s| &s.members).filter_map(|m| state.rates.of(&m.name)).collect();
        let mut document =
            serde_json::json!({ "status": state.status, "history": state.events, "vitals": vitals });
        if let Some(Ok(activity)) = &state.activity {
            document["activity"] = serde_json::to_value(activity)?;
        }
        output::print(&document.to_string());
        return Ok(ExitCode::SUCCESS);
    }
    let (width, mut height) = terminal::size();
    // Printed text cannot be scrolled, so the frame grows.
    if let Some(activity) = &state.activity {
        height += activity::lines(activity, width).len();
    }
    output::print(text(&frame(&state, width, height)).join("\n").trim_end());
    Ok(ExitCode::SUCCESS)
}

fn apply_poll(state: &mut TopState, round: PollResult) {
    state.clock = state.clock.tick();
    match round.status {
        Ok(status) => {
            state.rates.take(round.vitals, status.leader.as_deref());
            (state.status, state.updated_ms, state.drill) = (Some(status), state.clock.now_ms, round.drill);
        }
        Err(why) => state.error = format!("{why}."),
    }
    // Keep a scrolled view on the same events when new ones arrive.
    if state.scroll > 0 && state.activity.is_none() {
        state.scroll += round.events.iter().filter(|e| e.short_line().is_some()).count();
    }
    state.events.extend(round.events);
    let many = state.events.len().saturating_sub(cluster::state::HISTORY_MAX);
    state.events.drain(..many);
}

struct Top {
    client: Client,
    state: TopState,
    /// The action that awaits confirmation.
    pending: Option<KeyAction>,
    /// When the current message was first shown, in Unix milliseconds.
    message_ms: u64,
    replies: (mpsc::Sender<ActionReply>, mpsc::Receiver<ActionReply>),
    /// The pending request for the activity, while that is shown.
    activity: JoinSet<Activity>,
}

impl Top {
    /// Runs until the user quits, a signal arrives or the terminal closes.
    async fn event_loop(&mut self, screen: &mut Screen) -> Result<()> {
        let mut keys = screen::keys();
        let mut rounds = Poller::new(self.client.clone()).start();
        let mut ends = [SignalKind::terminate(), SignalKind::hangup(), SignalKind::interrupt()].map(signal);
        let [Ok(terminate), Ok(hangup), Ok(interrupt)] = &mut ends else {
            bail!("could not install signal handlers")
        };
        let mut second = tokio::time::interval(POLL_INTERVAL);
        second.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            self.state.clock = self.state.clock.tick();
            if self.state.clock.now_ms.saturating_sub(self.message_ms) > MESSAGE_MS {
                self.state.message = None;
            }
            let (width, height) = terminal::size();
            screen.show(frame(&self.state, width, height))?;
            tokio::select! {
                key = keys.recv() => match key {
                    None => bail!("TAN0020: could not read from the terminal. Use 'tanist top --once' to print one frame as text"),
                    Some(Key::Resized) => screen.invalidate(),
                    Some(key) if !self.on_key(key) => return Ok(()),
                    Some(_) => {}
                },
                Some(round) = rounds.recv() => apply_poll(&mut self.state, round),
                Some(reply) = self.replies.1.recv() => self.on_reply(reply),
                Some(Ok(activity)) = self.activity.join_next() => {
                    self.state.activity = Some(activity);
                    self.activity.spawn(activity::fetch_again(self.client.clone()));
                }
                _ = second.tick() => {}
                _ = terminate.recv() => return Ok(()),
                _ = hangup.recv() => return Ok(()),
                _ = interrupt.recv() => return Ok(()),
            }
        }
    }

    /// Handles a key. Returns `false` to quit.
    fn on_key(&mut self, key: Key) -> bool {
        let pending = self.pending.take();
        let (before, paused) = (self.state.scroll, self.state.status.as_ref().is_some_and(|s| s.paused));
        (self.state.prompt, self.state.message) = (None, None);
        match (key, pending) {
            (Key::Quit, _) => return false,
            (Key::Letter('y' | 'Y'), Some(action)) => self.send_request(action, false),
            (_, Some(_)) => self.show_message("Nothing was changed."),
            (Key::Escape, None) if self.state.help => self.state.help = false,
            (Key::Escape | Key::Letter('q'), None) => return false,
            (Key::Letter('?' | 'h'), None) => self.state.help = !self.state.help,
            (Key::Letter('a'), None) => self.toggle_activity(),
            (Key::Letter('s'), None) => self.send_request(KeyAction::Switchover, true),
            (Key::Letter('p'), None) if paused => {
                self.show_prompt(KeyAction::Resume, "Automatic failover will be resumed.")
            }
            (Key::Letter('p'), None) => {
                self.show_prompt(
                    KeyAction::Pause,
                    "Automatic failover will be paused: if the primary fails, no standby is promoted.",
                );
            }
            (Key::Up | Key::Letter('k'), None) => self.state.scroll = before.saturating_sub(STEP),
            (Key::Down | Key::Letter('j'), None) => self.state.scroll = before + STEP,
            (Key::PageUp, None) => self.state.scroll = before.saturating_sub(PAGE),
            (Key::PageDown, None) => self.state.scroll = before + PAGE,
            (Key::Home, None) => self.state.scroll = 0,
            (Key::Letter(_) | Key::Resized, None) => {}
        }
        let length = match &self.state.activity {
            Some(activity) => activity::lines(activity, terminal::size().0).len(),
            None => self.state.history().count(),
        };
        self.state.scroll = self.state.scroll.min(length.saturating_sub(1));
        true
    }

    fn toggle_activity(&mut self) {
        // This cancels the pending request.
        self.activity = JoinSet::new();
        self.state.scroll = 0;
        if self.state.activity.take().is_none() {
            self.state.activity = Some(Err("Asking the servers.".into()));
            let client = self.client.clone();
            self.activity.spawn(async move { activity::fetch(&client).await });
        }
    }

    fn show_message(&mut self, what: &str) {
        (self.state.message, self.message_ms) = (Some(what.to_string()), self.state.clock.now_ms);
    }

    fn show_prompt(&mut self, action: KeyAction, what: &str) {
        self.pending = Some(action);
        self.state.prompt = Some(format!("{what} Continue?"));
    }

    /// Sends the request in the background. `on_reply` receives the response.
    fn send_request(&mut self, action: KeyAction, dry_run: bool) {
        self.show_message("Sending the request.");
        let (client, to) = (self.client.clone(), self.replies.0.clone());
        tokio::spawn(async move {
            let done = match action {
                KeyAction::Switchover => {
                    let body = SwitchoverBody { dry_run, ..SwitchoverBody::default() };
                    client.call(endpoints::switchover(&body)).await
                }
                KeyAction::Pause => client.call(endpoints::pause(&ScheduleBody::default())).await,
                KeyAction::Resume => client.call(endpoints::resume(&ScheduleBody::default())).await,
            };
            let reply = match done {
                Ok(done) if dry_run => ActionReply::DryRun(action, sentence(&done.said)),
                Ok(done) => ActionReply::Done(sentence(&done.said)),
                Err(why) => ActionReply::Done(format!("{why}.")),
            };
            let _ = to.send(reply).await;
        });
    }

    fn on_reply(&mut self, reply: ActionReply) {
        self.state.message = None;
        match reply {
            ActionReply::DryRun(action, what) => self.show_prompt(action, &what),
            ActionReply::Done(what) => self.show_message(&what),
        }
    }
}
