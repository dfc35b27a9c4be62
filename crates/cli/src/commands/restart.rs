//! What is done to a cluster that is well: restarts, maintenance, reloads, pauses, and what of
//! it is planned.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use api::history::{self, Entry};
use api::upkeep::{MaintenanceBody, PlanStatus, RestartBody, WhenBody};
use api::verbs::Done;
use api::{Client, Status};
use cluster::{NodeId, Reason};

use super::change::{current, tell};
use super::moment;
use crate::say;
use crate::when::Clock;

/// Between two looks.
const LOOK: Duration = Duration::from_millis(200);
/// Longest that nothing new is heard of a restart before we stop looking: a server may have
/// much to recover.
const NEWS_LIMIT: Duration = Duration::from_secs(600);
/// Longest that maintenance takes to begin: another has to take over from a leader first.
const BEGIN_LIMIT: Duration = Duration::from_secs(90);

#[derive(clap::Args)]
pub struct RestartArgs {
    /// Whose servers; all if none is named.
    nodes: Vec<NodeId>,
    /// Not before this moment: +90s, +10m, +2h, 2026-11-24T02:00:00Z or Unix milliseconds.
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    at: Option<u64>,
    /// The leader's first: where a limit such as max_connections falls.
    #[arg(long)]
    leader_first: bool,
    /// Those that have not been restarted yet are not to be.
    #[arg(long, conflicts_with_all = ["at", "nodes", "leader_first"])]
    cancel: bool,
    /// Only say what would happen.
    #[arg(long)]
    dry_run: bool,
    /// Do not wait until it is done.
    #[arg(long)]
    no_wait: bool,
}

#[derive(clap::Args)]
pub struct MaintenanceArgs {
    /// Which member.
    node: NodeId,
    /// Whether it begins or ends.
    #[arg(value_enum)]
    deed: OnOff,
    /// Not before this moment: +90s, +10m, +2h, 2026-11-24T02:00:00Z or Unix milliseconds.
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    at: Option<u64>,
    /// It ends by itself after so long: 90s, 10m, 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = moment::span)]
    lasts: Option<u64>,
    /// Only say what would happen.
    #[arg(long)]
    dry_run: bool,
    /// Do not wait until it has begun.
    #[arg(long)]
    no_wait: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OnOff {
    On,
    Off,
}

#[derive(clap::Args)]
pub struct WhenArgs {
    /// Not before this moment: +90s, +10m, +2h, 2026-11-24T02:00:00Z or Unix milliseconds.
    #[arg(long, value_name = "TIME", value_parser = moment::parse)]
    at: Option<u64>,
}

#[derive(clap::Args)]
pub struct PauseArgs {
    #[command(flatten)]
    when: WhenArgs,
    /// It ends by itself after so long: 90s, 10m, 2h.
    #[arg(long = "for", value_name = "TIME", value_parser = moment::span)]
    lasts: Option<u64>,
}

#[derive(clap::Args)]
pub struct ScheduleArgs {
    #[command(subcommand)]
    deed: Option<ScheduleDeed>,
}

#[derive(clap::Subcommand)]
enum ScheduleDeed {
    /// Call one off.
    Cancel {
        /// Its number, or 'switchover'.
        id: String,
    },
}

pub async fn pause(client: &Client, args: &PauseArgs, json: bool) -> Result<ExitCode> {
    let body = WhenBody { at_ms: args.when.at, for_ms: args.lasts };
    tell(&client.send("POST", "/v1/pause", &body).await?, json)
}

/// `resume` and `reload`.
pub async fn plain(client: &Client, path: &str, when: &WhenArgs, json: bool) -> Result<ExitCode> {
    let body = WhenBody { at_ms: when.at, for_ms: None };
    tell(&client.send("POST", path, &body).await?, json)
}

pub async fn restart(client: &Client, args: &RestartArgs, yes: bool, json: bool) -> Result<ExitCode> {
    if args.cancel {
        return tell(&client.send("DELETE", "/v1/restart", &()).await?, json);
    }
    let before = current(client).await?;
    let body = RestartBody {
        nodes: args.nodes.iter().cloned().collect(),
        leader_first: args.leader_first,
        anyway: yes,
        at_ms: args.at,
        dry_run: args.dry_run,
    };
    let done: Done = client.send("POST", "/v1/restart", &body).await?;
    if args.dry_run || args.no_wait || args.at.is_some() {
        return tell(&done, json);
    }
    if !json {
        say::out(&format!("{}.", done.said));
    }
    tell(&restarted(client, before.revision, json).await?, json)
}

/// Follows a restart to its end, and tells each step as it happens.
async fn restarted(client: &Client, mut seen: u64, json: bool) -> Result<Done> {
    let (began, mut news) = (Instant::now(), Instant::now());
    let (mut asked, mut done) = (BTreeSet::new(), BTreeSet::new());
    let mut last = String::new();
    while news.elapsed() < NEWS_LIMIT {
        tokio::time::sleep(LOOK).await;
        // While leaders change an agent may have nothing to say.
        let Ok(now) = current(client).await else { continue };
        let Ok(told) = history::since(client, seen).await else { continue };
        if now.members.iter().any(|m| m.progress.is_some()) {
            news = Instant::now();
        }
        asked.extend(now.restarts.iter().cloned());
        asked.extend(told.iter().filter_map(whose_restart));
        done.extend(told.iter().filter_map(whose_restart));
        for entry in &told {
            (seen, news, last) = (entry.revision, Instant::now(), entry.what.clone());
            if !json {
                say::out(&format!("  {}  {}", say::clock(entry.at_ms), entry.what));
            }
        }
        if !now.restarts.is_empty() || asked.is_empty() {
            continue;
        }
        if asked != done {
            bail!(
                "TAN0047: not every server was restarted: {last}. Nothing was lost; once 'tanist status' shows every server up, 'tanist restart' goes on with the rest"
            );
        }
        let names = done.into_iter().collect::<Vec<String>>().join(", ");
        let said = format!(
            "restarted {names} in {}",
            say::span(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX))
        );
        return Ok(Done { said, term: now.term, dry_run: false });
    }
    bail!(
        "TAN0047: nothing has been heard of the restart for {NEWS_LIMIT:?}. It may go on; 'tanist status' tells"
    )
}

/// Whose server an event says was restarted.
fn whose_restart(entry: &Entry) -> Option<String> {
    let name = entry.what.strip_prefix("the server of ")?.split(' ').next()?;
    let node = NodeId::new(name).ok()?;
    (entry.what == Reason::Restarted(node).to_string()).then(|| name.to_string())
}

pub async fn maintenance(client: &Client, args: &MaintenanceArgs, json: bool) -> Result<ExitCode> {
    let on = args.deed == OnOff::On;
    let body = MaintenanceBody { on, at_ms: args.at, for_ms: args.lasts, dry_run: args.dry_run };
    let path = format!("/v1/members/{}/maintenance", args.node);
    let mut done: Done = client.send("POST", &path, &body).await?;
    if on && !args.dry_run && !args.no_wait && args.at.is_none() {
        done = begun(client, &args.node).await?;
    }
    tell(&done, json)
}

/// Waits until whatever is done to the member hurts nobody.
async fn begun(client: &Client, node: &NodeId) -> Result<Done> {
    let began = Instant::now();
    while began.elapsed() < BEGIN_LIMIT {
        tokio::time::sleep(LOOK).await;
        let Ok(now) = current(client).await else { continue };
        let member = now.members.iter().find(|m| m.name == node.as_str());
        let free = member.is_some_and(|m| m.maintenance && !m.sync && m.role != "leader");
        if free && (now.writable || now.source.is_some()) {
            let said =
                format!("maintenance of {node} has begun: it may be stopped, and nothing waits for it");
            return Ok(Done { said, term: now.term, dry_run: false });
        }
        if !free && !is_underway(&now, node) {
            let told = history::since(client, 0).await.unwrap_or_default();
            let why = told.last().map_or(String::new(), |e| format!(": {}", e.what));
            bail!(
                "TAN0048: maintenance of {node} did not begin{why}. Nothing was lost; 'tanist status' tells how things are"
            );
        }
    }
    bail!(
        "TAN0048: maintenance of {node} has not begun within {BEGIN_LIMIT:?}. It may still; 'tanist maintenance {node} off' calls it off"
    )
}

/// Agreed, or still planned for as soon as another leads.
fn is_underway(now: &Status, node: &NodeId) -> bool {
    let begins = cluster::plan::Task::Maintain { node: node.clone(), on: true }.to_string();
    let agreed = now.members.iter().any(|m| m.name == node.as_str() && m.maintenance);
    agreed || now.plans.iter().any(|p| p.what == begins)
}

pub async fn schedule(client: &Client, args: &ScheduleArgs, json: bool) -> Result<ExitCode> {
    if let Some(ScheduleDeed::Cancel { id }) = &args.deed {
        let path = if id == "switchover" { "/v1/switchover".into() } else { format!("/v1/plans/{id}") };
        return tell(&client.send("DELETE", &path, &()).await?, json);
    }
    let plans = current(client).await?.plans;
    if json {
        say::out(&serde_json::to_string(&plans)?);
    } else if plans.is_empty() {
        say::out("Nothing is planned.");
    } else {
        say::out(&say::table(&rows(&plans, &Clock::here())));
    }
    Ok(ExitCode::SUCCESS)
}

fn rows(plans: &[PlanStatus], clock: &Clock) -> Vec<Vec<String>> {
    let head = vec!["number".to_string(), format!("when ({})", clock.zone(clock.now_ms)), "what".to_string()];
    let row = |p: &PlanStatus| {
        let id = p.id.map_or("switchover".to_string(), |id| id.to_string());
        vec![id, clock.moment(p.at_ms), p.what.clone()]
    };
    std::iter::once(head).chain(plans.iter().map(row)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_restart_that_was_done_counts() {
        let entry = |what: &str| Entry { what: what.to_string(), ..Entry::default() };
        assert_eq!(whose_restart(&entry("the server of n2 was restarted")), Some("n2".to_string()));
        assert_eq!(whose_restart(&entry("the servers of n1, n2 are to be restarted")), None);
        assert_eq!(whose_restart(&entry("the server of n2 was killed")), None);
    }

    #[test]
    fn plans_stand_in_a_table() {
        let plans = [
            PlanStatus { id: Some(3), at_ms: 50_602_000, what: "restart n1".into() },
            PlanStatus { id: None, at_ms: 90_000_000, what: "switch over to n2".into() },
        ];
        let said = say::table(&rows(&plans, &Clock::utc(50_000_000)));
        assert!(said.contains("3           1970-01-01 14:03:22  restart n1"), "{said}");
        assert!(said.contains("switchover  1970-01-02 01:00:00  switch over to n2"), "{said}");
    }
}
