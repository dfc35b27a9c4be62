//! What can be broken and healed: one list for Rust and for `POST /fake/fault`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::SIGQUIT;

use crate::error::{Error, Result};
use crate::transitions;
use crate::transitions::Transition;
use crate::world::{Cloud, Condition, InstanceKey};

/// A fault or its healing. The first text names an instance, unless said otherwise.
///
/// As JSON: `{"lose-host": "shop"}`, `{"silence": ["shop", "observer-1"]}`.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Connections and replication hang, metrics end. RDS notices nothing, even with Multi-AZ.
    LoseHost(String),
    /// The host is back as it was, and what hung goes on.
    RestoreHost(String),
    /// The server ends at once, and connections are refused.
    Crash(String),
    /// The crashed server recovers.
    Restart(String),
    /// Connections hang whose `application_name` at login contains the second text.
    Silence(String, String),
    /// Ends every such silence of the instance.
    Unsilence(String),
    /// RDS's own failover of a Multi-AZ instance. The status stays `available`.
    MultiAzFailover(String),
    /// RDS takes a snapshot, during which a Single-AZ instance does not answer.
    BackUp(String),
    /// This replica leaves recovery and stays read-only and listed, like a green instance that replicates logically.
    Logical(String),
    /// The engine version that is shown.
    Version(String, String),
    /// This replica silently receives nothing more.
    CutReplication(String),
    /// It receives again.
    RestoreReplication(String),
    /// This replica receives and does not replay.
    PauseReplay(String),
    /// It replays again.
    ResumeReplay(String),
    /// The status that is shown and that calls are judged by; `None` for the true one.
    Status(String, Option<String>),
    /// So many of the next calls are throttled.
    Throttle(u32),
    /// This action is answered with `AccessDenied`.
    Deny(String),
    /// This action is answered with success, and nothing is done.
    Ignore(String),
    /// This action is neither denied nor ignored any more.
    Allow(String),
    /// The next call of this action is carried out and answered with 500.
    LoseAnswer(String),
    /// This region's API answers 503. Its instances go on.
    RegionDown(String),
    /// This region's API does not answer at all.
    RegionSilent(String),
    /// This region's API works again.
    RegionUp(String),
    /// For so many milliseconds, instances and clusters are described as they are now.
    StaleMs(u64),
    /// No page holds more records or data points than this.
    PageSize(usize),
    /// The most instances in one region.
    Quota(usize),
    /// Whether clients must use TLS.
    ForceSsl(bool),
}

impl Fault {
    pub(crate) async fn inject(self, cloud: &Arc<Cloud>) -> Result<()> {
        let key = |name: &str| cloud.read().fleet.find_anywhere(name);
        let server = |name: &str| key(name).map(|key| cloud.instance(key).server);
        match self {
            Self::LoseHost(name) => set(cloud, &name, |c| c.lost = true)?,
            Self::RestoreHost(name) => set(cloud, &name, |c| c.lost = false)?,
            Self::Crash(name) => transitions::down(cloud, key(&name)?, SIGQUIT).await,
            Self::Restart(name) => transitions::up(cloud, key(&name)?).await?,
            Self::Silence(name, text) => set(cloud, &name, |c| c.silent_for.extend([text]))?,
            Self::Unsilence(name) => set(cloud, &name, |c| c.silent_for.clear())?,
            Self::MultiAzFailover(name) => fail_over(cloud, key(&name)?)?,
            Self::BackUp(name) => transitions::begin(cloud, key(&name)?, Transition::Snapshot),
            Self::Logical(name) => {
                let server = server(&name)?;
                server.sql("ALTER SYSTEM SET default_transaction_read_only = on").await?;
                server.sql("SELECT pg_reload_conf()").await?;
                server.promote().await?;
            }
            Self::Version(name, version) => {
                cloud.edit(key(&name)?, |instance| instance.settings.version = Some(version));
            }
            Self::CutReplication(name) => set(cloud, &name, |c| c.cut = true)?,
            Self::RestoreReplication(name) => set(cloud, &name, |c| c.cut = false)?,
            Self::PauseReplay(name) => _ = server(&name)?.sql("SELECT pg_wal_replay_pause()").await?,
            Self::ResumeReplay(name) => _ = server(&name)?.sql("SELECT pg_wal_replay_resume()").await?,
            Self::Status(name, status) => set(cloud, &name, |c| c.forced_status = status)?,
            Self::Throttle(count) => cloud.change().faults.throttled = count,
            Self::Deny(action) => _ = cloud.change().faults.denied.insert(action),
            Self::Ignore(action) => _ = cloud.change().faults.ignored.insert(action),
            Self::Allow(action) => {
                cloud.change().faults.denied.remove(&action);
                cloud.change().faults.ignored.remove(&action);
            }
            Self::LoseAnswer(action) => _ = cloud.change().faults.answers_lost.insert(action),
            Self::RegionDown(region) => _ = cloud.change().faults.down.insert(region),
            Self::RegionSilent(region) => _ = cloud.change().faults.silent.insert(region),
            Self::RegionUp(region) => {
                cloud.change().faults.down.remove(&region);
                cloud.change().faults.silent.remove(&region);
            }
            Self::StaleMs(ms) => {
                let mut world = cloud.change();
                world.faults.stale = Some((Instant::now() + Duration::from_millis(ms), world.fleet.clone()));
            }
            Self::PageSize(size) => cloud.change().faults.page_size = Some(size.max(1)),
            Self::Quota(count) => cloud.change().options.instances_max = count,
            Self::ForceSsl(on) => cloud.change().options.allow_plaintext = !on,
        }
        Ok(())
    }
}

fn set(cloud: &Cloud, name: &str, edit: impl FnOnce(&mut Condition)) -> Result<()> {
    let key = cloud.read().fleet.find_anywhere(name)?;
    cloud.edit(key, |instance| edit(&mut instance.condition));
    Ok(())
}

fn fail_over(cloud: &Arc<Cloud>, key: InstanceKey) -> Result<()> {
    let instance = cloud.instance(key);
    if instance.settings.secondary_zone.is_none() || instance.server.turn.try_lock().is_err() {
        return Err(Error::state(format!(
            "{} is not Multi-AZ, or is in the middle of a change.",
            instance.id
        )));
    }
    cloud.edit(key, |instance| instance.condition.lost = true);
    transitions::begin(cloud, key, Transition::Failover { requested: false });
    Ok(())
}
