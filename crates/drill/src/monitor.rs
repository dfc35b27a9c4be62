//! Beside a running drill: tells every agent that it runs, once a second, and
//! notes who leads.
//!
//! What guards have done for the drill ends when they hear nothing more of it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use api::requests::DrillProgress;
use api::times::millis;
use api::{Client, ClientError, endpoints};
use serde::Serialize;
use tokio::task::JoinHandle;

use crate::cluster::{LOOK, TargetCluster};

/// Between two notices.
const EVERY: Duration = Duration::from_secs(1);
/// Longest that an agent may take to hear one: the next is due.
const NOTIFY_TIMEOUT: Duration = Duration::from_millis(900);

/// Who led, and whether writes were taken, from a moment on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LeaderSample {
    /// Milliseconds since the load began.
    pub at_ms: u64,
    pub term: u64,
    /// Its leader; none while one is chosen.
    pub leader: Option<String>,
}

/// A drill that is seen, and sees.
pub struct Monitor {
    progress: Arc<Mutex<DrillProgress>>,
    samples: Arc<Mutex<Vec<LeaderSample>>>,
    client: Client,
    tasks: Vec<JoinHandle<()>>,
}

/// Whatever becomes of the drill, nobody says that it runs when it does not.
impl Drop for Monitor {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Monitor {
    /// Begins, for a load that began at `began`.
    pub fn begin(cluster: &TargetCluster, progress: DrillProgress, began: Instant) -> Self {
        let (progress, samples) = (Arc::new(Mutex::new(progress)), Arc::new(Mutex::new(Vec::new())));
        // One that stands still holds up nobody else's.
        let reporters =
            each_agent(&cluster.client).map(|one| tokio::spawn(report_progress(one, progress.clone())));
        let mut tasks: Vec<_> = reporters.collect();
        tasks.push(tokio::spawn(sample_leaders(cluster.clone(), samples.clone(), began)));
        Self { progress, samples, client: cluster.client.clone(), tasks }
    }

    /// What is done now.
    pub fn step(&self, at: u32, step: &str) {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        (progress.at, progress.step) = (at, step.to_string());
    }

    /// Says how it ended, and what was seen.
    pub async fn end(self, verdict: &str) -> Vec<LeaderSample> {
        self.tasks.iter().for_each(JoinHandle::abort);
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner).clone();
        progress.verdict = Some(verdict.to_string());
        notify_agents(&self.client, &progress).await;
        self.samples.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Makes the cluster this drill's. Agents are asked in one order, so of two drills that begin at once the
/// first agent refuses one; both may be, if they know the agents by different names. An agent that is
/// silent, or too old to know the question, has no say.
///
/// # Errors
/// An agent's word that another drill runs.
pub async fn claim(client: &Client, progress: &DrillProgress) -> Result<(), ClientError> {
    let claimant = format!("{}-{}", std::process::id(), progress.began_ms);
    for one in each_agent(client) {
        match one.call(endpoints::claim_drill(&claimant, progress)).await {
            Err(ClientError::Refused(no)) if no.code == "TAN0728" => return Err(ClientError::Refused(no)),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Keeps a claim from lapsing, for as long as it is waited for.
pub async fn keep_telling(client: &Client, progress: &DrillProgress) -> Infallible {
    loop {
        tokio::time::sleep(EVERY).await;
        notify_agents(client, progress).await;
    }
}

/// Tells every agent at once.
pub async fn notify_agents(client: &Client, progress: &DrillProgress) {
    let mut told = tokio::task::JoinSet::new();
    for one in each_agent(client) {
        let progress = progress.clone();
        told.spawn(async move { notify_agent(&one, &progress).await });
    }
    while told.join_next().await.is_some() {}
}

/// A client for each agent alone, in the order of their addresses.
fn each_agent(client: &Client) -> impl Iterator<Item = Client> {
    let urls = BTreeSet::from_iter(&client.urls);
    urls.into_iter().map(|url| client.only(url.clone()))
}

async fn notify_agent(client: &Client, progress: &DrillProgress) {
    let sent = client.call(endpoints::report_drill(progress));
    let _ = tokio::time::timeout(NOTIFY_TIMEOUT, sent).await;
}

async fn report_progress(client: Client, progress: Arc<Mutex<DrillProgress>>) {
    let mut beat = tokio::time::interval(EVERY);
    loop {
        beat.tick().await;
        let now = progress.lock().unwrap_or_else(PoisonError::into_inner).clone();
        notify_agent(&client, &now).await;
    }
}

async fn sample_leaders(cluster: TargetCluster, samples: Arc<Mutex<Vec<LeaderSample>>>, began: Instant) {
    loop {
        if let Ok(status) = cluster.client.current_status().await {
            let at_ms = millis(began.elapsed());
            let mut samples = samples.lock().unwrap_or_else(PoisonError::into_inner);
            let same = |l: &LeaderSample| (l.term, &l.leader) == (status.term, &status.leader);
            // One that is cut off may answer first, with an older term.
            let older = samples.last().is_some_and(|l| l.term > status.term);
            if !older && !samples.last().is_some_and(same) {
                samples.push(LeaderSample { at_ms, term: status.term, leader: status.leader });
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}
