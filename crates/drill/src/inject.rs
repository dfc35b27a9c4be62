//! Injects faults. Most are delegated to the host's guard, which reverts them even if the drill dies.
//!
//! A guard cannot restart a fully killed member, shift a clock or break a volume. In a playground the drill
//! does these itself, and schedules the repair in a detached process that outlives it.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use api::endpoints;
use api::requests::{FaultBody, SwitchoverBody};
use api::status::MemberStatus;
use api::status::Role;
use api::times::millis;
use playground::clock::Clock;
use playground::volume::WalVolume;
use playground::{HEALTHY_LIMIT, LocalCluster, PlaygroundError};

use crate::cluster::{InitialState, TargetCluster};
use crate::plan::{Fault, Step};

/// How far a clock jumps, in seconds.
const JUMP_S: i64 = 3600;

/// Injects the fault of `step` on `node`, and returns a description of the component that performed it.
pub async fn inject(cluster: &TargetCluster, step: &Step, node: &MemberStatus) -> Result<String, String> {
    let Some(fault) = step.fault.by_guard() else {
        return match &cluster.playground {
            Some(local) if step.fault == Fault::JumpClock => jump(local, node, step.lasts()),
            Some(local) if step.fault.needs_volume() => break_volume(local, node, step),
            Some(_) | None => switch_over(cluster).await,
        };
    };
    let comes_back = step.fault == Fault::KillNode;
    if let Some(local) = cluster.playground.as_ref().filter(|_| comes_back) {
        run_after(step.lasts(), &start_again(local, &node.name)).map_err(|e| e.to_string())?;
    }
    let body = FaultBody { fault, ms: millis(step.lasts()), watched: true };
    let done = cluster.only(node).call(endpoints::inject_fault(&body)).await;
    done.map_err(|e| e.to_string())?;
    Ok(match (comes_back, &cluster.playground) {
        (true, Some(_)) => format!("the guard of {}; the playground restarts the member", node.name),
        (true, None) => format!("the guard of {}; the service manager restarts the member", node.name),
        (false, _) => format!("the guard of {}", node.name),
    })
}

async fn switch_over(cluster: &TargetCluster) -> Result<String, String> {
    let body = SwitchoverBody::default();
    let done = cluster.client.call(endpoints::switchover(&body)).await;
    done.map(|_| "the cluster, on request".to_string()).map_err(|e| e.to_string())
}

/// Restarts the member with a fake clock or a temporary WAL volume, if the fault needs one.
pub async fn prepare(
    cluster: &TargetCluster,
    before: &InitialState,
    step: &Step,
    node: &MemberStatus,
) -> Result<(), String> {
    if let Some(local) = cluster.playground.as_ref().filter(|_| step.fault.needs_volume()) {
        restart(local, &node.name, Vec::new(), WalVolume::attach).await.map_err(|e| e.to_string())?;
        return restore_role(cluster, before, node).await;
    }
    let Some(local) = cluster.playground.as_ref().filter(|_| step.fault == Fault::JumpClock) else {
        return Ok(());
    };
    let clock = Clock::new(&clock_file(local, &node.name)).map_err(|e| e.to_string())?;
    restart(local, &node.name, clock.environment(), |_| Ok(())).await.map_err(|e| e.to_string())?;
    cluster.wait_until_healthy(before, HEALTHY_LIMIT).await.map(|_| ())
}

/// Undoes `prepare` by restarting the member.
pub async fn clean_up(cluster: &TargetCluster, step: &Step, node: &MemberStatus) -> Result<(), String> {
    let Some(local) =
        cluster.playground.as_ref().filter(|_| step.fault == Fault::JumpClock || step.fault.needs_volume())
    else {
        return Ok(());
    };
    restart(local, &node.name, Vec::new(), WalVolume::detach).await.map_err(|e| e.to_string())
}

async fn restart(
    local: &LocalCluster,
    node: &str,
    environment: Vec<(String, String)>,
    while_stopped: fn(&WalVolume) -> Result<(), PlaygroundError>,
) -> Result<(), PlaygroundError> {
    let (local, name) = (local.clone(), node.to_string());
    let restarted = tokio::task::spawn_blocking(move || {
        let node = local.plan.node(&name).ok_or(PlaygroundError::NoNode(name.clone()))?;
        local.stop(node);
        let changed = while_stopped(&WalVolume::of(&local.plan, node));
        local.start_with(node, &environment).and(changed)
    });
    restarted.await.unwrap_or_else(|e| Err(PlaygroundError::Material(e.to_string())))
}

/// Waits for a restarted member, and switches back to it if it was the primary.
async fn restore_role(
    cluster: &TargetCluster,
    before: &InitialState,
    node: &MemberStatus,
) -> Result<(), String> {
    cluster.wait_until_healthy(before, HEALTHY_LIMIT).await?;
    let status = cluster.client.current_status().await.map_err(|e| e.to_string())?;
    if node.role != Role::Leader || status.leader.as_ref() == Some(&node.name) {
        return Ok(());
    }
    let body = SwitchoverBody { to: node.name.parse().ok(), ..SwitchoverBody::default() };
    cluster.client.call(endpoints::switchover(&body)).await.map_err(|e| e.to_string())?;
    cluster.wait_for_switchover(&status).await;
    cluster.wait_until_healthy(before, HEALTHY_LIMIT).await.map(drop)
}

fn break_volume(local: &LocalCluster, node: &MemberStatus, step: &Step) -> Result<String, String> {
    let volume =
        WalVolume::of(&local.plan, local.plan.node(&node.name).ok_or("the member is not in the playground")?);
    run_after(step.lasts(), &volume.repair_command()).map_err(|e| e.to_string())?;
    let broken = if step.fault == Fault::FillWalVolume { volume.fill() } else { volume.freeze() };
    // Schedule the repair again, because the first one may have run before a short fault took effect.
    run_after(step.lasts(), &volume.repair_command()).map_err(|e| e.to_string())?;
    broken.map(|()| "the playground, on a temporary volume".to_string()).map_err(|e| e.to_string())
}

fn clock_file(local: &LocalCluster, node: &str) -> std::path::PathBuf {
    local.plan.dir.join(format!("{node}.clock"))
}

fn jump(local: &LocalCluster, node: &MemberStatus, lasts: Duration) -> Result<String, String> {
    let file = clock_file(local, &node.name);
    let right = vec!["cp".to_string(), text(&file.with_extension("right")), text(&file)];
    let message = |e: PlaygroundError| e.to_string();
    Clock::new(&file.with_extension("right")).map_err(message)?;
    run_after(lasts, &right).map_err(|e| e.to_string())?;
    Clock::new(&file).and_then(|c| c.set(JUMP_S)).map_err(message)?;
    Ok("the playground, using libfaketime".to_string())
}

fn start_again(local: &LocalCluster, node: &str) -> Vec<String> {
    let words = ["playground", "start", node, "--dir"].map(ToString::to_string);
    std::iter::once(text(&local.plan.binary)).chain(words).chain([text(&local.plan.dir)]).collect()
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Runs `command` after `wait` in its own process group, so that it outlives this process.
fn run_after(wait: Duration, command: &[String]) -> std::io::Result<()> {
    let mut shell = Command::new("sh");
    shell.args(["-c", "sleep \"$0\"; exec \"$@\"", &wait.as_secs_f64().to_string()]).args(command);
    shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).current_dir("/");
    shell.spawn().map(|_| ())
}
