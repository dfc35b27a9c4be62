//! Runs a workload directly, then through the proxy, and reports the first difference.
//!
//! The direct run fixes the order: a step is postponed while other clients may hold all server connections. Any
//! selection of steps is therefore a valid workload, which shrinking relies on.

use std::fmt;

use crate::allowed::{ALLOWED, Verdict, compare};
use crate::client::{Client, Reply};
use crate::harness::WAIT_TIMEOUT;
use crate::history::{History, has_any};
use crate::servers::{DATABASE, POOL_SIZE, Servers, wait_until};
use crate::workload::{Action, CLIENTS, Message, Request, Step, Workload};

pub struct Difference {
    /// The steps that ran, up to the one that differed.
    pub workload: Workload,
    pub subject: &'static str,
    direct: Vec<Reply>,
    proxied: Vec<Reply>,
}

#[derive(Default)]
pub struct Counts {
    pub workloads: u64,
    pub steps: u64,
    /// Workloads that were compared only up to an allowed difference.
    pub diverged: u64,
    pub allowed: [u64; ALLOWED.len()],
}

/// A step of the direct run.
struct ExpectedStep {
    step: Step,
    replies: Vec<Reply>,
    history: History,
    /// The locks that remain after the step; `None` unless the step ended a session.
    locks: Option<Vec<Reply>>,
}

pub fn check(servers: &mut Servers, workload: &Workload, counts: &mut Counts) -> Option<Difference> {
    servers.reset();
    let expected = run_directly(servers, workload);
    servers.end_sessions();
    let contents = servers.contents();
    servers.reset();
    let mut clients = Clients { port: servers.proxy_port, user: &workload.user, all: Default::default() };
    let mut ran = Workload { user: workload.user.clone(), steps: Vec::new() };
    let (mut found, mut diverged) = (None, false);
    for ExpectedStep { step, replies, history, locks } in expected {
        let proxied = clients.perform(servers, &step);
        let verdict = compare(&history, &replies, &proxied, &mut counts.allowed);
        ran.steps.push(step);
        counts.steps += 1;
        match verdict {
            Verdict::Same => found = locks.and_then(|locks| wait_until_released(servers, locks)),
            Verdict::Diverged => diverged = true,
            Verdict::Different => found = Some(("the replies to the last step", replies, proxied)),
        }
        if diverged || found.is_some() {
            break;
        }
    }
    drop(clients);
    servers.end_sessions();
    counts.workloads += 1;
    counts.diverged += u64::from(diverged);
    if !diverged && found.is_none() {
        let proxied = servers.contents();
        found = (proxied != contents).then_some(("the final data", contents, proxied));
    }
    found.map(|(subject, direct, proxied)| Difference { workload: ran, subject, direct, proxied })
}

fn run_directly(servers: &mut Servers, workload: &Workload) -> Vec<ExpectedStep> {
    let mut clients = Clients { port: servers.postgres.port, user: &workload.user, all: Default::default() };
    let mut histories: [History; CLIENTS] = Default::default();
    let mut pending = workload.steps.clone();
    let mut expected = Vec::new();
    loop {
        let free = histories.iter().filter(|history| history.holds_server()).count() < POOL_SIZE;
        let next = pending.iter().position(|step| free || histories[step.client].holds_server());
        let Some(next) = next else { return expected };
        let step = pending.remove(next);
        let pid = clients.all[step.client].as_ref().map(Client::pid);
        let replies = clients.perform(servers, &step);
        let now = clients.all[step.client].as_ref().map(Client::pid);
        histories[step.client].record(&step.action, &replies);
        let history = histories[step.client].clone();
        if history.texts.iter().any(|text| has_any(text, &["ALTER ", "DROP ", "CREATE ", "TEMP"])) {
            histories.iter_mut().for_each(History::tables_changed);
        }
        if now.is_none() {
            histories[step.client] = History::default();
        }
        let locks = (now.is_none() || pid.is_some_and(|_| pid != now)).then(|| {
            let alive = format!("SELECT FROM pg_stat_get_activity({})", pid.unwrap_or(0));
            assert!(
                wait_until(WAIT_TIMEOUT, || servers.admin.rows(&alive).is_empty()),
                "a session does not end"
            );
            servers.locks()
        });
        let locks = locks.filter(|_| !histories.iter().any(|history| history.described_in_block));
        expected.push(ExpectedStep { step, replies, history, locks });
    }
}

/// Waits for the server's locks to match those of the direct run, since a session's locks outlast its client
/// briefly. Returns the difference on a timeout.
fn wait_until_released(
    servers: &mut Servers,
    direct: Vec<Reply>,
) -> Option<(&'static str, Vec<Reply>, Vec<Reply>)> {
    let released = wait_until(servers.release_timeout, || servers.locks() == direct);
    (!released).then(|| ("the locks after the last step", direct, servers.locks()))
}

struct Clients<'a> {
    port: u16,
    user: &'a str,
    all: [Option<Client>; CLIENTS],
}

impl Clients<'_> {
    /// Runs one step and returns its replies. A client that is not connected connects first, without startup
    /// parameters.
    fn perform(&mut self, servers: &mut Servers, step: &Step) -> Vec<Reply> {
        let connect =
            |parameters: &[String]| Client::connect(self.port, self.user, DATABASE, parameters).unwrap();
        let slot = &mut self.all[step.client];
        if let Action::Connect(parameters) = &step.action {
            *slot = None;
            *slot = Some(connect(parameters));
        }
        let client = slot.get_or_insert_with(|| {
            let mut client = connect(&[]);
            client.take_replies();
            client
        });
        client.send(step.action.requests());
        match &step.action {
            Action::Connect(_) | Action::Send(_) => {}
            Action::CopyIn { extended, rows, fail } => {
                client.copy_in(*extended, rows, *fail);
                close_unnamed(client);
            }
            Action::Cancel(_) => {
                if wait_until_asleep(servers, client, "") {
                    client.cancel();
                }
                close_unnamed(client);
            }
            Action::Terminate(_) => drop(wait_until_asleep(servers, client, "pg_terminate_backend(pid)")),
        }
        client.finish();
        let replies = client.take_replies();
        if client.closed {
            *slot = None;
        }
        replies
    }
}

/// Closes the unnamed statement. Running it again later would wait for COPY data or a cancel request that
/// never comes.
fn close_unnamed(client: &mut Client) {
    client.finish();
    client.send(&[Request::Extended(vec![Message::CloseStatement(String::new())])]);
}

/// Waits until the client's backend is in `pg_sleep`, and evaluates `columns` on its activity row. Returns
/// false if the request ended first.
fn wait_until_asleep(servers: &mut Servers, client: &mut Client, columns: &str) -> bool {
    // The proxy also sleeps on the server, while it waits for the function catalog.
    let query = format!(
        "SELECT {columns} FROM pg_stat_get_activity(NULL) WHERE wait_event = 'PgSleep' AND query LIKE '%pg_sleep(600)%'"
    );
    let mut asleep = false;
    wait_until(WAIT_TIMEOUT, || {
        asleep = !servers.admin.rows(&query).is_empty();
        asleep || !client.is_running()
    });
    asleep
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  difference in {}:", self.workload, self.subject)?;
        // Long results are shown from shortly before the first reply that differs.
        let same = self.direct.iter().zip(&self.proxied).take_while(|(a, b)| a == b).count();
        let from = same.saturating_sub(4);
        for (label, replies) in [("direct: ", &self.direct), ("proxied:", &self.proxied)] {
            let shown: Vec<String> = replies.iter().skip(from).take(12).map(Reply::to_string).collect();
            write!(f, "\n    {label} {}{}", if from > 0 { "..., " } else { "" }, shown.join(", "))?;
        }
        Ok(())
    }
}
