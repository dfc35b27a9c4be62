//! The cluster under test, accessed through its API and database URLs. In a playground, the drill can also
//! restart processes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api::requests::FaultSupport;
use api::status::{MemberStatus, Role};
use api::{Client, ClientError, Status, endpoints};
use playground::LocalCluster;
use playground::clock;
use playground::volume::WalVolume;

use crate::error::DrillError;
use crate::plan::{Fault, Step};
use crate::server::{ConnectTarget, only};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for a requested switchover to start.
const SWITCHOVER_LIMIT: Duration = Duration::from_secs(60);
/// The timeout for logging in to a healthy cluster.
const LOGIN_LIMIT: Duration = Duration::from_secs(5);
/// How long the cluster must stay healthy to count as recovered, because a status may predate the fault.
const STEADY: Duration = Duration::from_millis(1500);

#[derive(Clone, Debug)]
pub struct TargetCluster {
    /// A client for all agents, with the API token.
    pub client: Client,
    /// Set if the cluster is a playground.
    pub playground: Option<LocalCluster>,
    pub write_url: String,
    pub read_url: String,
    /// An HTTP application, as `http://host:port`, that receives the load instead of the database.
    pub http: Option<String>,
    /// The template for direct connections to members, in which the host is replaced.
    pub direct_url: String,
}

/// The state of the healthy cluster before the drill.
#[derive(Clone, Debug)]
pub struct InitialState {
    pub status: Status,
    /// The faults that each member supports, or why it supports none.
    pub abilities: BTreeMap<String, Result<Vec<FaultSupport>, String>>,
}

impl TargetCluster {
    /// Checks the preconditions of a drill without changing anything.
    pub(crate) async fn survey(&self) -> Result<InitialState, DrillError> {
        let status = self.client.current_status().await?;
        if let Some(why) = missing(&status, status.sync.names.len()) {
            return Err(DrillError::Unhealthy(why));
        }
        if status.paused {
            return Err(DrillError::Unhealthy("automatic failover is paused".to_string()));
        }
        let running = self.client.call(endpoints::show_drill()).await?;
        if let Some(other) = running.filter(|n| n.verdict.is_none()) {
            return Err(DrillError::Another(other.plan));
        }
        let mut abilities = BTreeMap::new();
        for member in &status.members {
            let told = match self.only(member).call(endpoints::list_faults()).await {
                Ok(all) => Ok(all),
                // A missing or invalid token rules out the whole drill.
                Err(ClientError::Refused(p)) if p.code == "TAN0615" => {
                    return Err(ClientError::Refused(p).into());
                }
                Err(ClientError::Refused(p)) if p.code == "TAN0503" => {
                    Err("allow_drills is not enabled in its configuration".to_string())
                }
                Err(why) => Err(why.to_string()),
            };
            abilities.insert(member.name.clone(), told);
        }
        Ok(InitialState { status, abilities })
    }

    /// Adds every agent that can inject faults to the client. Each must receive the drill's progress reports,
    /// because a guard reverts an injected fault when the reports stop.
    pub(crate) fn add_agents(&mut self, survey: &InitialState) {
        let able = |m: &&MemberStatus| survey.abilities.get(&m.name).is_some_and(Result::is_ok);
        for member in survey.status.members.iter().filter(able) {
            let urls = self.only(member).urls;
            if !urls.iter().all(|url| self.client.urls.contains(url)) {
                self.client.urls.extend(urls);
            }
        }
    }

    /// Tests the logins that the drill needs: the write URL, the read URL and every data member.
    pub(crate) async fn try_logins(&self, status: &Status) -> Result<(), DrillError> {
        for url in [&self.write_url, &self.read_url] {
            log_in(url).await.map_err(DrillError::NoWrites)?;
        }
        for m in status.members.iter().filter(|m| !m.role.is_witness()) {
            let unread =
                |why| DrillError::Unread { member: m.name.clone(), address: m.postgres.clone(), why };
            log_in(&self.server_of(m)).await.map_err(unread)?;
        }
        Ok(())
    }

    /// A client for this member's agent only.
    pub(crate) fn only(&self, member: &MemberStatus) -> Client {
        self.client.only(self.client.url_of(&member.api))
    }

    /// The URL of this member's server, whatever its role.
    pub(crate) fn server_of(&self, member: &MemberStatus) -> String {
        only(&self.direct_url, &member.postgres)
    }

    /// Waits until the cluster has been healthy for `STEADY`, and returns when it became healthy. After
    /// `limit`, returns the remaining problem.
    pub(crate) async fn wait_until_healthy(
        &self,
        before: &InitialState,
        limit: Duration,
    ) -> Result<Instant, String> {
        let (began, mut since) = (Instant::now(), None);
        loop {
            let why = match self.client.current_status().await {
                Ok(status) => missing(&status, before.status.sync.names.len()),
                Err(_) => Some("no agent is reachable".to_string()),
            };
            match why.or_else(|| self.playground.as_ref()?.missing_server()) {
                Some(why) if began.elapsed() > limit => return Err(why),
                Some(_) => since = None,
                None => {
                    let first = *since.get_or_insert_with(Instant::now);
                    if first.elapsed() >= STEADY {
                        return Ok(first);
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until a switchover has started a new term or was canceled. Before that, a healthy status does
    /// not mean that it completed.
    pub(crate) async fn wait_for_switchover(&self, before: &Status) {
        let began = Instant::now();
        while began.elapsed() < SWITCHOVER_LIMIT {
            let now = self.client.current_status().await;
            let over =
                |s: &Status| s.term > before.term || s.switchover.is_none() && began.elapsed() > STEADY;
            if now.as_ref().is_ok_and(over) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl InitialState {
    /// The member that `step` would target now.
    #[must_use]
    pub fn target_of(status: &Status, step: &Step) -> Option<MemberStatus> {
        let data = |m: &&MemberStatus| !m.role.is_witness();
        let mut all = status.members.iter().filter(data);
        let found = match step.on.as_str() {
            "leader" => all.find(|m| m.role == Role::Leader),
            "standby" => all.find(|m| m.role == Role::Standby),
            name => status.members.iter().find(|m| m.name == name),
        };
        found.cloned()
    }

    /// Why `step` cannot run on this cluster; `None` if it can.
    pub(crate) fn obstacle(&self, cluster: &TargetCluster, step: &Step) -> Option<String> {
        let Some(node) = Self::target_of(&self.status, step) else {
            return Some(format!("no member matches '{}'", step.on));
        };
        if step.fault.needs_volume() {
            let possible =
                cluster.playground.is_some() && WalVolume::is_supported() && !node.role.is_witness();
            return (!possible).then(|| {
                format!("{} requires a data member of a playground, root and loop devices", step.fault)
            });
        }
        if step.fault == Fault::JumpClock {
            return match (&cluster.playground, clock::library()) {
                (None, _) => Some("jump-clock requires a playground".to_string()),
                (_, None) => Some("libfaketime (package faketime) is not installed".to_string()),
                (Some(_), Some(_)) => None,
            };
        }
        if step.fault == Fault::Switchover && self.status.members.len() < 2 {
            return Some("there is no standby to switch over to".to_string());
        }
        let fault = step.fault.by_guard()?;
        match self.abilities.get(&node.name) {
            Some(Ok(all)) => match all.iter().find(|a| a.fault == fault) {
                Some(ability) => ability.why_not.as_ref().map(|why| format!("{}: {why}", node.name)),
                None => Some(format!("the Tanist version on {} does not support this fault", node.name)),
            },
            Some(Err(why)) => Some(format!("{}: {why}", node.name)),
            None => Some(format!("{} was not queried for supported faults", node.name)),
        }
    }
}

async fn log_in(url: &str) -> Result<(), String> {
    let server = ConnectTarget::new(url)?;
    match server.refusal().await {
        Some(why) => Err(why),
        None => server.reach(LOGIN_LIMIT).await.map(|_| ()),
    }
}

/// Why the cluster is not healthy. `names` is the number of synchronous standbys before the drill.
pub(crate) fn missing(status: &Status, names: usize) -> Option<String> {
    if let Some(why) = status.why_unhealthy() {
        return Some(why);
    }
    if status.degraded {
        return Some("commits are stored only on the primary".to_string());
    }
    let fewer = status.sync.names.len() < names;
    fewer.then(|| format!("the synchronous standbys are only {}", status.sync.names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(states: &[(&str, &str)]) -> Status {
        let member = |(name, state): &(&str, &str)| MemberStatus {
            name: (*name).to_string(),
            role: if *name == "n1" { Role::Leader } else { Role::Standby },
            state: serde_json::from_value((*state).into()).unwrap(),
            standing: api::status::Standing::Voter,
            ..MemberStatus::default()
        };
        let sync = api::status::SyncStatus { names: vec!["n2".into(), "n3".into()], acks: 1 };
        let members = states.iter().map(member).collect();
        Status { writable: true, members, sync, ..Status::default() }
    }

    #[test]
    fn health_requires_all_members_and_synchronous_standbys() {
        let whole = status(&[("n1", "running"), ("n2", "streaming"), ("n3", "streaming")]);
        assert_eq!(missing(&whole, 2), None);
        assert!(missing(&whole, 3).is_some_and(|why| why.contains("n2, n3")));
        let hurt = status(&[("n1", "running"), ("n2", "unreachable")]);
        assert!(missing(&hurt, 2).is_some_and(|why| why.contains("n2 is unreachable")));
        assert!(missing(&Status::default(), 0).is_some());
    }

    #[test]
    fn target_is_selected_by_role_or_name() {
        let whole = status(&[("n1", "running"), ("n2", "streaming")]);
        let target_of = |on: &str| {
            let step =
                Step { fault: Fault::KillNode, name: None, on: on.to_string(), for_s: 0.0, calm_s: 0.0 };
            InitialState::target_of(&whole, &step).map(|m| m.name)
        };
        assert_eq!(target_of("leader").as_deref(), Some("n1"));
        assert_eq!(target_of("standby").as_deref(), Some("n2"));
        assert_eq!((target_of("n2").as_deref(), target_of("n9")), (Some("n2"), None));
    }
}
