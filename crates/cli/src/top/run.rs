//! `top` as people use it: keys and news in, frames out.
//!
//! What changes the cluster is foretold first, and done only after a `y`.

use std::process::ExitCode;

use anyhow::{Result, bail};
use api::verbs::{Done, SwitchoverBody};
use api::{Client, ClientError};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use super::frame::{Scene, frame};
use super::screen::{self, Key, Screen};
use super::watch::{ROUND, Round, Watch};
use crate::output::{self, Clock, sentence, terminal};

/// Events that one key passes, and a page of them.
const STEP: usize = 1;
const PAGE: usize = 8;
/// How long words stand that were true when they were said.
const SAID_MS: u64 = 8_000;
/// Answers that may wait: one question is asked at a time.
const ANSWERS_MAX: usize = 4;

/// What a key may ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Switchover,
    Pause,
    Resume,
}

/// What came of asking.
enum Answer {
    /// It would be done so.
    Foretold(Action, String),
    /// It was done, or refused.
    Told(String),
}

/// Runs the interactive dashboard until the user quits.
pub async fn run(client: Client) -> Result<ExitCode> {
    if !screen::is_there() {
        bail!(
            "TAN0020: there is no terminal here that 'tanist top' could draw on. 'tanist top --once' prints one frame as text"
        );
    }
    let mut top = Top::new(client);
    let mut screen = Screen::take()?;
    let ended = top.live(&mut screen).await;
    drop(screen);
    ended?;
    Ok(ExitCode::SUCCESS)
}

/// One frame as text. Rates take two looks.
pub async fn once(client: Client, json: bool) -> Result<ExitCode> {
    let mut scene = Scene::new(Clock::local(), screen::is_plain());
    scene.keys = false;
    let mut watch = Watch::new(client);
    let first = watch.round().await;
    let measures = !first.measured.is_empty();
    if let Err(why) = first.status {
        return Err(why.into());
    }
    take(&mut scene, first);
    if measures {
        tokio::time::sleep(ROUND).await;
        take(&mut scene, watch.round().await);
    }
    scene.clock = scene.clock.tick();
    if json {
        let vitals: Vec<_> =
            scene.status.iter().flat_map(|s| &s.members).filter_map(|m| scene.pulse.of(&m.name)).collect();
        let document =
            serde_json::json!({ "status": scene.status, "history": scene.events, "vitals": vitals });
        output::print(&document.to_string());
        return Ok(ExitCode::SUCCESS);
    }
    let (width, height) = terminal::size();
    let lines = frame(&scene, width, height);
    output::print(lines.iter().map(|l| l.text()).collect::<Vec<_>>().join("\n").trim_end());
    Ok(ExitCode::SUCCESS)
}

/// Puts news into the scene.
fn take(scene: &mut Scene, round: Round) {
    scene.clock = scene.clock.tick();
    match round.status {
        Ok(status) => {
            scene.pulse.take(round.measured, status.leader.as_deref());
            (scene.status, scene.heard_ms, scene.drill) = (Some(status), scene.clock.now_ms, round.drill);
        }
        Err(why) => scene.trouble = format!("{why}."),
    }
    // Who reads old events goes on reading them.
    if scene.back > 0 {
        scene.back += round.events.len();
    }
    scene.events.extend(round.events);
    let many = scene.events.len().saturating_sub(cluster::state::HISTORY_MAX);
    scene.events.drain(..many);
}

struct Top {
    client: Client,
    scene: Scene,
    /// What `y` would do.
    asked: Option<Action>,
    /// When the last words were said, Unix milliseconds: what was under way then may be done.
    said_ms: u64,
    answers: (mpsc::Sender<Answer>, mpsc::Receiver<Answer>),
}

impl Top {
    fn new(client: Client) -> Top {
        let scene = Scene::new(Clock::local(), screen::is_plain());
        Top { client, scene, asked: None, said_ms: 0, answers: mpsc::channel(ANSWERS_MAX) }
    }

    /// Until somebody has seen enough, or the terminal is gone.
    async fn live(&mut self, screen: &mut Screen) -> Result<()> {
        let mut keys = screen::keys();
        let mut rounds = Watch::new(self.client.clone()).start();
        let mut ends = [SignalKind::terminate(), SignalKind::hangup(), SignalKind::interrupt()].map(signal);
        let [Ok(terminate), Ok(hangup), Ok(interrupt)] = &mut ends else { bail!("signals can't be had") };
        let mut second = tokio::time::interval(ROUND);
        second.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            self.scene.clock = self.scene.clock.tick();
            if self.scene.clock.now_ms.saturating_sub(self.said_ms) > SAID_MS {
                self.scene.said = None;
            }
            let (width, height) = screen.size();
            screen.show(frame(&self.scene, width, height))?;
            tokio::select! {
                key = keys.recv() => match key {
                    None => bail!("TAN0020: the terminal gives no keys any more. 'tanist top --once' prints one frame as text"),
                    Some(Key::Resized) => screen.measure(),
                    Some(key) if !self.press(key) => return Ok(()),
                    Some(_) => {}
                },
                Some(round) = rounds.recv() => take(&mut self.scene, round),
                Some(answer) = self.answers.1.recv() => self.hear(answer),
                _ = second.tick() => {}
                _ = terminate.recv() => return Ok(()),
                _ = hangup.recv() => return Ok(()),
                _ = interrupt.recv() => return Ok(()),
            }
        }
    }

    /// Does what a key means; `false` ends us.
    fn press(&mut self, key: Key) -> bool {
        let asked = self.asked.take();
        let (before, paused) = (self.scene.back, self.scene.status.as_ref().is_some_and(|s| s.paused));
        (self.scene.asked, self.scene.said) = (None, None);
        match (key, asked) {
            (Key::Quit, _) => return false,
            (Key::Letter('y' | 'Y'), Some(action)) => self.begin(action, false),
            (_, Some(_)) => self.say("Nothing was changed."),
            (Key::Escape, None) if self.scene.help => self.scene.help = false,
            (Key::Escape | Key::Letter('q'), None) => return false,
            (Key::Letter('?' | 'h'), None) => self.scene.help = !self.scene.help,
            (Key::Letter('s'), None) => self.begin(Action::Switchover, true),
            (Key::Letter('p'), None) if paused => {
                self.ask(Action::Resume, "Automatic failover goes on again.")
            }
            (Key::Letter('p'), None) => {
                self.ask(
                    Action::Pause,
                    "Automatic failover stops: if the leader fails, writes stay away until somebody acts.",
                );
            }
            (Key::Up | Key::Letter('k'), None) => self.scene.back = before.saturating_sub(STEP),
            (Key::Down | Key::Letter('j'), None) => self.scene.back = before + STEP,
            (Key::PageUp, None) => self.scene.back = before.saturating_sub(PAGE),
            (Key::PageDown, None) => self.scene.back = before + PAGE,
            (Key::Home, None) => self.scene.back = 0,
            (Key::Letter(_) | Key::Resized, None) => {}
        }
        self.scene.back = self.scene.back.min(self.scene.events.len().saturating_sub(1));
        true
    }

    fn say(&mut self, what: &str) {
        (self.scene.said, self.said_ms) = (Some(what.to_string()), self.scene.clock.now_ms);
    }

    fn ask(&mut self, action: Action, what: &str) {
        self.asked = Some(action);
        self.scene.asked = Some(format!("{what} Do it?"));
    }

    /// Sends it on its way, as a rehearsal or for real; the answer comes to `hear`.
    fn begin(&mut self, action: Action, dry_run: bool) {
        self.say("Asking the agent.");
        let (client, to) = (self.client.clone(), self.answers.0.clone());
        tokio::spawn(async move {
            let done: Result<Done, ClientError> = match action {
                Action::Switchover => {
                    let body = SwitchoverBody { dry_run, ..SwitchoverBody::default() };
                    client.send("POST", "/v1/switchover", &body).await
                }
                Action::Pause => client.send("POST", "/v1/pause", &()).await,
                Action::Resume => client.send("POST", "/v1/resume", &()).await,
            };
            let answer = match done {
                Ok(done) if dry_run => Answer::Foretold(action, sentence(&done.said)),
                Ok(done) => Answer::Told(sentence(&done.said)),
                Err(why) => Answer::Told(format!("{why}.")),
            };
            let _ = to.send(answer).await;
        });
    }

    fn hear(&mut self, answer: Answer) {
        self.scene.said = None;
        match answer {
            Answer::Foretold(action, what) => self.ask(action, &what),
            Answer::Told(what) => self.say(&what),
        }
    }
}
