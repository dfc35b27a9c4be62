//! Plays a plan: load first, then one fault after the other, each followed by the
//! wait until the cluster is whole, and the reading back of every member.

use std::time::{Duration, Instant};

use api::requests::DrillProgress;
use api::times::{millis, now_ms};
use itertools::Itertools;

use crate::cluster::{InitialState, LOOK, TargetCluster};
use crate::error::DrillError;
use crate::inject::{clean_up, inject, prepare};
use crate::monitor::{Monitor, claim, keep_telling, notify_agents};
use crate::outcome::assemble::{Recording, assemble, cpu_time};
use crate::outcome::verify::read_back;
use crate::outcome::{DrillReport, SkippedStep, StepResult};
use crate::plan::{Fault, Plan, Step};
use crate::traffic::TrafficLoad;
use crate::traffic::transport::Transport;

/// Longest that a cluster may take to be whole after a fault.
pub(crate) const HEAL_LIMIT: Duration = Duration::from_secs(90);
/// Load alone after the last step.
const TAIL: Duration = Duration::from_secs(2);
/// Longest that tidying up after a drill that was broken off may take.
const LEAVE_LIMIT: Duration = Duration::from_secs(20);
/// So many answers show that clients are at work.
const FLOW: u64 = 50;
/// A load of which nothing is answered for so long is not waited for.
const DEAD: Duration = Duration::from_secs(60);

/// A plan that can be played here, and what of it can't.
pub struct PreparedDrill {
    /// On what.
    pub cluster: TargetCluster,
    /// As it was found.
    pub survey: InitialState,
    /// The plan, with the steps that will be played.
    pub plan: Plan,
    /// The others.
    pub left_out: Vec<SkippedStep>,
    /// Where the load will write; it is taken away in the end.
    pub table: String,
}

/// What is told while it runs.
pub enum Progress {
    /// Something begins, so long after the load did.
    StepStarted(Duration, String),
    /// It ended, and how.
    StepFinished(String),
}

/// Looks whether a plan can be played, and touches nothing. On a cluster that is no
/// playground what destroys is played only if the plan was `named`.
///
/// # Errors
/// Why it can't be.
pub async fn ready(
    mut cluster: TargetCluster,
    mut plan: Plan,
    named: bool,
) -> Result<PreparedDrill, DrillError> {
    let survey = cluster.survey().await?;
    cluster.meet(&survey);
    let is_role = |step: &Step| matches!(step.on.as_str(), "leader" | "standby");
    if let Some(step) =
        plan.steps.iter().find(|s| !is_role(s) && InitialState::aim(&survey.status, s).is_none())
    {
        let why = format!("step {} targets member '{}', which does not exist", step.title(), step.on);
        return Err(DrillError::Wrong { path: plan.name, why });
    }
    let mut left_out = Vec::new();
    let unasked = "outside a playground, a destructive fault runs only if you specify the plan by name";
    plan.steps.retain(|step| {
        let gentle = named || cluster.stage.is_some() || step.fault == Fault::Switchover;
        let why = if gentle { survey.obstacle(&cluster, step) } else { Some(unasked.to_string()) };
        left_out.extend(why.as_ref().map(|why| SkippedStep::new(step, why)));
        why.is_none()
    });
    if plan.steps.is_empty() && !left_out.is_empty() {
        let why = left_out.iter().map(|l| format!("{}: {}", l.name, l.why)).join("; ");
        return Err(DrillError::Nothing { plan: plan.name, why });
    }
    cluster.try_logins(&survey.status).await?;
    Ok(PreparedDrill { cluster, survey, plan, left_out, table: format!("tanist_drill_{}", now_ms()) })
}

/// After a drill that was broken off: guards undo what they did for it as soon as they
/// hear that it is over, and what it wrote goes. Whether that is gone.
pub async fn leave(cluster: &TargetCluster, table: &str) -> bool {
    let notice = DrillProgress { verdict: Some("broken off".to_string()), ..DrillProgress::default() };
    notify_agents(&cluster.client, &notice).await;
    let Ok(transport) = Transport::to(cluster, table.to_string()) else { return false };
    tokio::time::timeout(LEAVE_LIMIT, transport.clean_up()).await.unwrap_or(false)
}

/// Plays it. `again` is the command that does so once more.
///
/// # Errors
/// When the load can't begin. What goes wrong later is in the outcome.
pub async fn play(
    drill: PreparedDrill,
    again: String,
    tell: &dyn Fn(&Progress),
) -> Result<DrillReport, DrillError> {
    let PreparedDrill { cluster, survey, plan, mut left_out, table } = drill;
    let transport = Transport::to(&cluster, table).map_err(DrillError::NoWrites)?;
    let (notice, postgres) = lock_and_prepare(&cluster, &plan, &transport).await?;
    let began_cpu = cpu_time();
    let load = TrafficLoad::start(&transport, &plan.load);
    let began_ms = now_ms();
    let of = notice.of;
    let monitor = Monitor::begin(&cluster, DrillProgress { began_ms, ..notice }, load.began);
    if let Err(why) = flows(&load).await {
        monitor.end("broken off").await;
        transport.clean_up().await;
        return Err(why);
    }
    ramp_up(&load, &plan, tell).await;
    let (mut played, mut undone): (Vec<StepResult>, Vec<SkippedStep>) = Default::default();
    let mut healed = true;
    for (i, step) in (1..).zip(&plan.steps) {
        if !healed {
            left_out.push(SkippedStep::new(step, "the cluster did not recover from an earlier step"));
            continue;
        }
        tokio::time::sleep(Duration::from_secs_f64(step.calm_s)).await;
        monitor.step(i, &step.title());
        match take(&cluster, &survey, step, &load, &format!("{i}/{of}"), tell).await {
            Ok(one) => {
                healed = one.whole_ms.is_some();
                played.push(one);
            }
            Err(why) => {
                tell(&Progress::StepFinished(format!("skipped: {why}")));
                undone.push(SkippedStep::new(step, &why));
            }
        }
    }
    tokio::time::sleep(TAIL).await;
    go_on(&load, &plan).await;
    let took = load.began.elapsed();
    tell(&Progress::StepStarted(took, "verify the data on every member".to_string()));
    let requests = load.finish().await;
    let cpu = cpu_time().saturating_sub(began_cpu);
    let now = cluster.client.current_status().await.unwrap_or_else(|_| survey.status.clone());
    let members = read_back(&cluster, &now, &transport.rows(), &requests).await;
    transport.clean_up().await;
    let read = members.iter().filter(|m| m.unread.is_none()).count();
    tell(&Progress::StepFinished(format!("{read} of {}", members.len())));
    let events = cluster.client.history_since(0).await.unwrap_or_default();
    let recording = Recording { began_ms, took, cpu, requests, members, events, postgres, healed, undone };
    let mut outcome = assemble(&cluster, &now, plan, recording, played, left_out);
    outcome.again = again;
    outcome.terms = monitor.end(outcome.verdict).await;
    outcome.terms.retain(|sample| sample.at_ms <= outcome.took_ms);
    Ok(outcome)
}

/// Keeps other drills out, then makes the table. Gives what the agents were told, and the server's version.
async fn lock_and_prepare(
    cluster: &TargetCluster,
    plan: &Plan,
    transport: &Transport,
) -> Result<(DrillProgress, String), DrillError> {
    let (of, began_ms) = (u32::try_from(plan.steps.len()).unwrap_or(u32::MAX), now_ms());
    let notice =
        DrillProgress { plan: plan.name.clone(), step: "load".into(), at: 0, of, began_ms, verdict: None };
    claim(&cluster.client, &notice).await?;
    // It may wait for a standby for longer than a claim lasts.
    let prepared = tokio::select! {
        prepared = transport.prepare() => prepared,
        never = keep_telling(&cluster.client, &notice) => match never {},
    };
    match prepared {
        Ok(postgres) => Ok((notice, postgres)),
        Err(why) => {
            notify_agents(&cluster.client, &DrillProgress { verdict: Some("broken off".into()), ..notice })
                .await;
            Err(DrillError::NoWrites(why))
        }
    }
}

/// One step, from the fault until the cluster is whole.
async fn take(
    cluster: &TargetCluster,
    before: &InitialState,
    step: &Step,
    load: &TrafficLoad,
    place: &str,
    tell: &dyn Fn(&Progress),
) -> Result<StepResult, String> {
    let status = cluster.client.current_status().await.map_err(|e| e.to_string())?;
    let node = InitialState::aim(&status, step).ok_or(format!("no member matches '{}'", step.on))?;
    let (at, what) = (load.began.elapsed(), step.fault.describe(&node.name));
    tell(&Progress::StepStarted(at, format!("{place} {what}")));
    let made = match prepare(cluster, before, step, &node).await {
        Ok(()) => inject(cluster, step, &node).await,
        Err(why) => Err(why),
    };
    if made.is_err() {
        clean_up(cluster, step, &node).await?;
    }
    let by = made?;
    tokio::time::sleep(step.lasts()).await;
    if step.fault == Fault::Switchover {
        cluster.wait_handed_over(&status).await;
    }
    let mut whole = cluster.wait_whole(before, HEAL_LIMIT).await;
    if step.fault == Fault::JumpClock || step.fault.needs_volume() {
        clean_up(cluster, step, &node).await?;
        whole = cluster.wait_whole(before, HEAL_LIMIT).await;
    }
    let now = cluster.client.current_status().await.map_err(|e| e.to_string())?;
    let stayed = step.fault == Fault::Switchover && now.leader == status.leader;
    let trouble = match &whole {
        Err(why) => Some(format!("not recovered within {} s: {why}", HEAL_LIMIT.as_secs())),
        Ok(_) if stayed => Some(format!("the switchover was canceled; {} is still the primary", node.name)),
        Ok(_) => None,
    };
    let whole = whole.ok().map(|at| at.saturating_duration_since(load.began));
    let leader = now.leader.unwrap_or_else(|| "none".to_string());
    let gap = load.gap_since(at).as_secs_f64();
    let healed = whole.map_or("NOT recovered".to_string(), |w| {
        format!("recovered after {:.1} s", w.saturating_sub(at).as_secs_f64())
    });
    tell(&Progress::StepFinished(format!("write downtime {gap:.2} s, primary {leader}, {healed}")));
    Ok(StepResult {
        name: step.title(),
        what,
        node: node.name,
        by,
        at_ms: millis(at),
        whole_ms: whole.map(millis),
        trouble,
        ..StepResult::default()
    })
}

/// Until clients are at work: a fault before that would show nothing.
async fn flows(load: &TrafficLoad) -> Result<(), DrillError> {
    while load.answered() < FLOW {
        if load.began.elapsed() > DEAD {
            return Err(DrillError::NoWrites(format!("too few responses within {} s", DEAD.as_secs())));
        }
        tokio::time::sleep(LOOK).await;
    }
    Ok(())
}

/// Until all clients have come: the verdict speaks of the plan's whole load.
async fn ramp_up(load: &TrafficLoad, plan: &Plan, tell: &dyn Fn(&Progress)) {
    if plan.load.ramp_s > 0.0 {
        tell(&Progress::StepStarted(load.began.elapsed(), "ramp up the clients".to_string()));
        tokio::time::sleep_until(load.whole.into()).await;
        tell(&Progress::StepFinished(format!("{} running", plan.load.clients)));
    }
}

/// Until the load has lasted and asked as much as the plan wants.
async fn go_on(load: &TrafficLoad, plan: &Plan) {
    let (mut answered, mut since) = (0, Instant::now());
    while load.began.elapsed().as_secs_f64() < plan.load.duration_s || load.answered() < plan.load.requests {
        if load.answered() != answered {
            (answered, since) = (load.answered(), Instant::now());
        }
        if since.elapsed() > DEAD {
            return;
        }
        tokio::time::sleep(LOOK).await;
    }
}
