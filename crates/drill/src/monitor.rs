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
    notice: Arc<Mutex<DrillProgress>>,
    looks: Arc<Mutex<Vec<LeaderSample>>>,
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
    pub fn begin(cluster: &TargetCluster, notice: DrillProgress, began: Instant) -> Monitor {
        let (notice, looks) = (Arc::new(Mutex::new(notice)), Arc::new(Mutex::new(Vec::new())));
        // One that stands still holds up nobody else's.
        let heralds = each_agent(&cluster.client).map(|one| tokio::spawn(herald(one, notice.clone())));
        let mut tasks: Vec<_> = heralds.collect();
        tasks.push(tokio::spawn(look(cluster.clone(), looks.clone(), began)));
        Monitor { notice, looks, client: cluster.client.clone(), tasks }
    }

    /// What is done now.
    pub fn step(&self, at: u32, step: &str) {
        let mut notice = self.notice.lock().unwrap_or_else(PoisonError::into_inner);
        (notice.at, notice.step) = (at, step.to_string());
    }

    /// Says how it ended, and what was seen.
    pub async fn end(self, verdict: &str) -> Vec<LeaderSample> {
        self.tasks.iter().for_each(JoinHandle::abort);
        let mut notice = self.notice.lock().unwrap_or_else(PoisonError::into_inner).clone();
        notice.verdict = Some(verdict.to_string());
        notify_agents(&self.client, &notice).await;
        self.looks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Makes the cluster this drill's. Agents are asked in one order, so of two drills that begin at once the
/// first agent refuses one; both may be, if they know the agents by different names. An agent that is
/// silent, or too old to know the question, has no say.
///
/// # Errors
/// An agent's word that another drill runs.
pub async fn claim(client: &Client, notice: &DrillProgress) -> Result<(), ClientError> {
    let claimant = format!("{}-{}", std::process::id(), notice.began_ms);
    for one in each_agent(client) {
        match one.call(endpoints::claim_drill(&claimant, notice)).await {
            Err(ClientError::Refused(no)) if no.code == "TAN0728" => return Err(ClientError::Refused(no)),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Keeps a claim from lapsing, for as long as it is waited for.
pub async fn keep_telling(client: &Client, notice: &DrillProgress) -> Infallible {
    loop {
        tokio::time::sleep(EVERY).await;
        notify_agents(client, notice).await;
    }
}

/// Tells every agent at once.
pub async fn notify_agents(client: &Client, notice: &DrillProgress) {
    let mut told = tokio::task::JoinSet::new();
    for one in each_agent(client) {
        let notice = notice.clone();
        told.spawn(async move { notify_agent(&one, &notice).await });
    }
    while told.join_next().await.is_some() {}
}

/// A client for each agent alone, in the order of their addresses.
fn each_agent(client: &Client) -> impl Iterator<Item = Client> {
    let urls = BTreeSet::from_iter(&client.urls);
    urls.into_iter().map(|url| client.only(url.clone()))
}

async fn notify_agent(client: &Client, notice: &DrillProgress) {
    let sent = client.call(endpoints::report_drill(notice));
    let _ = tokio::time::timeout(NOTIFY_TIMEOUT, sent).await;
}

async fn herald(client: Client, notice: Arc<Mutex<DrillProgress>>) {
    let mut beat = tokio::time::interval(EVERY);
    loop {
        beat.tick().await;
        let now = notice.lock().unwrap_or_else(PoisonError::into_inner).clone();
        notify_agent(&client, &now).await;
    }
}

async fn look(cluster: TargetCluster, looks: Arc<Mutex<Vec<LeaderSample>>>, began: Instant) {
    loop {
        if let Ok(status) = cluster.client.current_status().await {
            let at_ms = millis(began.elapsed());
            let mut looks = looks.lock().unwrap_or_else(PoisonError::into_inner);
            let same = |l: &LeaderSample| (l.term, &l.leader) == (status.term, &status.leader);
            // One that is cut off may answer first, with an older term.
            let older = looks.last().is_some_and(|l| l.term > status.term);
            if !older && !looks.last().is_some_and(same) {
                looks.push(LeaderSample { at_ms, term: status.term, leader: status.leader });
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}
