//! Injects faults and tracks the progress of a drill. A fault needs the cluster's token and `allow_drills`,
//! and the guard injects it.

use std::sync::MutexGuard;
use std::time::Duration;

use api::requests::{CommandOutcome, DrillProgress, Fault, FaultBody, FaultSupport};
use axum::http::StatusCode;
use guard::cgroup::throttle;
use guard::fault::network;
use guard::protocol::FaultRequest;
use host_config::HostConfig;
use os::sync::Mutex;
use tokio::time::Instant;

use crate::ApiState;
use crate::reply::{CommandResult, HttpResult, Request, conflict, done, problem};
use agent::base::paths;

/// A drill that has not reported for this long is no longer shown.
pub const NOTICE_AGE_MAX: Duration = Duration::from_secs(5);

const NOTICE_ADVICE: &str = "This route is intended for 'tanist drill'";

#[derive(Debug, Default)]
pub(crate) struct DrillStatus(Mutex<Option<ActiveDrill>>);

#[derive(Debug)]
struct ActiveDrill {
    progress: DrillProgress,
    at: Instant,
    /// Identifies the drill, so that its second claim is accepted if it reaches the same agent through two
    /// addresses.
    claimant: Option<String>,
}

impl DrillStatus {
    pub(crate) fn read(&self) -> Option<DrillProgress> {
        self.lock().as_ref().map(|active| active.progress.clone())
    }

    /// Registers a drill. If another drill is running, the error is the name of that drill's plan.
    fn claim(&self, progress: DrillProgress, claimant: String) -> Result<(), String> {
        let (mut active, claimant) = (self.lock(), Some(claimant));
        if let Some(other) =
            active.as_ref().filter(|p| p.progress.verdict.is_none() && p.claimant != claimant)
        {
            return Err(other.progress.plan.clone());
        }
        *active = Some(ActiveDrill { progress, at: Instant::now(), claimant });
        Ok(())
    }

    /// Locks the active drill, and discards it if its last report has expired.
    fn lock(&self) -> MutexGuard<'_, Option<ActiveDrill>> {
        let mut active = self.0.lock();
        active.take_if(|active| active.at.elapsed() >= NOTICE_AGE_MAX);
        active
    }
}

/// Registers a new drill. If two start at once, one is refused.
pub(crate) async fn claim_drill(api: ApiState, request: Request<DrillProgress>) -> CommandResult {
    let claimant = request.head.uri.query().unwrap_or_default().to_string();
    api.drill.claim(request.required_body(NOTICE_ADVICE)?, claimant).map_err(|plan| {
        let what = format!("another drill ('{plan}') is running on this cluster");
        conflict("TAN0728", &what, "Nothing was changed; wait for that drill to finish")
    })?;
    Ok(CommandOutcome::default())
}

pub(crate) async fn show_drill(api: ApiState, _: Request) -> HttpResult<Option<DrillProgress>> {
    Ok(api.drill.read())
}

pub(crate) async fn report_drill(api: ApiState, request: Request<DrillProgress>) -> CommandResult {
    let progress = request.required_body(NOTICE_ADVICE)?;
    // Tell the guard whether the drill is still running, so that it ends the drill's faults afterward. Ignore
    // errors: an older guard supports neither this call nor faults that end with a drill.
    if api.config.allow_drills {
        let _ = api.guard.drill(progress.verdict.is_none()).await;
    }
    *api.drill.lock() = Some(ActiveDrill { progress, at: Instant::now(), claimant: None });
    Ok(CommandOutcome::default())
}

pub(crate) async fn inject_fault(api: ApiState, request: Request<FaultBody>) -> CommandResult {
    allowed(&api)?;
    let advice = "Send a body such as {\"fault\": \"freeze-agent\", \"ms\": 500}";
    let asked = request.required_body(advice)?;
    if let Some(why) = check_fault(&api, asked.fault).await {
        let what = format!("cannot inject {} on {}: {why}", name(asked.fault), api.config.name);
        let advice = &format!(
            "Nothing was changed; GET {} lists the supported faults",
            api::endpoints::list_faults().target
        );
        return Err(conflict("TAN0510", &what, advice));
    }
    let (fault, spared) = (asked.fault, api_port(&api.config));
    let made = api.guard.fault(FaultRequest { fault, ms: asked.ms, watched: asked.watched, spared }).await;
    made.map_err(|why| conflict(why.code(), &why.to_string(), "Nothing was changed; see the guard's log"))?;
    let said = format!("injecting {:?} on {}", asked.fault, api.config.name);
    Ok(done(&api.shared.snapshot().state, said, false))
}

/// Lists all faults, with the reason for each one that this host cannot inject.
pub(crate) async fn list_faults(api: ApiState, _: Request) -> HttpResult<Vec<FaultSupport>> {
    allowed(&api)?;
    let mut all = Vec::new();
    for fault in Fault::ALL {
        all.push(FaultSupport { fault, why_not: check_fault(&api, fault).await });
    }
    Ok(all)
}

fn allowed(api: &ApiState) -> HttpResult<()> {
    if api.config.allow_drills {
        return Ok(());
    }
    let what = format!("drills are disabled on {}", api.config.name);
    let advice = "Set allow_drills = true in the host's configuration and restart 'tanist run'";
    Err(problem(StatusCode::FORBIDDEN, "TAN0503", &what, advice))
}

/// Why this host cannot inject `fault`, if it cannot. The check reads files and runs programs, so it uses a
/// blocking thread.
async fn check_fault(api: &ApiState, fault: Fault) -> Option<String> {
    let config = api.config.clone();
    let looked = tokio::task::spawn_blocking(move || why_not(&config, fault)).await;
    looked.unwrap_or_else(|e| Some(e.to_string()))
}

fn why_not(config: &HostConfig, fault: Fault) -> Option<String> {
    let serverless = || config.postgres.is_none().then(|| "the member does not run PostgreSQL".to_string());
    match fault {
        Fault::FreezeAgent | Fault::KillAgent | Fault::KillNode => None,
        Fault::FreezePostmaster | Fault::KillPostmaster => serverless(),
        Fault::CutNetwork => network::why_not(&config.address, api_port(config)),
        Fault::SlowDisk => serverless().or_else(|| throttle::why_not(&paths::pgdata(config))),
    }
}

fn api_port(config: &HostConfig) -> Option<u16> {
    config.listen.api.rsplit_once(':').and_then(|(_, port)| port.parse().ok())
}

/// The fault's name in JSON.
fn name(fault: Fault) -> String {
    serde_json::to_string(&fault).unwrap_or_default().trim_matches('"').to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_drill_is_refused_until_the_first_ends() {
        let (drill, progress) =
            (DrillStatus::default(), DrillProgress { plan: "node".into(), ..DrillProgress::default() });
        let claims = ["a", "b", "a"].map(|by| drill.claim(progress.clone(), by.into()));
        assert_eq!(claims, [Ok(()), Err("node".into()), Ok(())]);
        drill.lock().as_mut().unwrap().progress.verdict = Some("pass".into());
        assert_eq!(drill.claim(progress, "b".into()), Ok(()));
    }

    #[test]
    fn fault_names_in_json_are_stable() {
        let released =
            "freeze-agent kill-agent freeze-postmaster kill-postmaster kill-node cut-network slow-disk";
        assert_eq!(Fault::ALL.map(name).join(" "), released);
    }
}
