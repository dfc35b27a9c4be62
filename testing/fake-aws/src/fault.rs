//! The faults that `POST /fake/fault` can inject and repair.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal::SIGQUIT;

use crate::error::{Error, Result};
use crate::transitions;
use crate::transitions::Transition;
use crate::world::{Cloud, Condition, Instance, InstanceKey};

/// A fault or its repair. The first string names an instance, unless stated otherwise.
///
/// As JSON: `{"lose-host": "shop"}`, `{"silence": ["shop", "observer-1"]}`.
#[derive(Debug, Clone, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Connections and replication hang, and metrics stop. RDS does not react, even with Multi-AZ.
    LoseHost(String),
    /// Ends `LoseHost`. Hanging connections resume.
    RestoreHost(String),
    /// The server exits immediately, and connections are refused.
    Crash(String),
    /// The crashed server recovers.
    Restart(String),
    /// Connections hang if their initial `application_name` contains the second string.
    Silence(String, String),
    /// Ends every `Silence` fault of the instance.
    Unsilence(String),
    /// RDS's own failover of a Multi-AZ instance. The status stays `available`.
    MultiAzFailover(String),
    /// RDS takes a snapshot, during which a Single-AZ instance does not answer.
    BackUp(String),
    /// The replica leaves recovery but stays read-only and listed as a replica, like the green instance of a
    /// blue/green deployment that uses logical replication.
    Logical(String),
    /// A blue/green switchover. The first instance becomes read-only, and its replica is promoted and takes its name.
    BlueGreen(String, String),
    /// Overrides the reported engine version.
    Version(String, String),
    /// The replica stops receiving WAL, without a connection error.
    CutReplication(String),
    RestoreReplication(String),
    /// The replica keeps receiving WAL but does not replay it.
    PauseReplay(String),
    ResumeReplay(String),
    /// Overrides the status that the API reports and validates calls against. `None` removes the override.
    Status(String, Option<String>),
    /// Throttles this number of subsequent calls.
    Throttle(u32),
    /// The named API action fails with `AccessDenied`.
    Deny(String),
    /// The named API action reports success but has no effect.
    Ignore(String),
    /// Ends `Deny` and `Ignore` for the named API action.
    Allow(String),
    /// The next call of the named API action takes effect but returns HTTP 500.
    LoseAnswer(String),
    /// The region's API returns HTTP 503. Its instances keep running.
    RegionDown(String),
    /// This region's API does not answer at all.
    RegionSilent(String),
    /// This region's API works again.
    RegionUp(String),
    /// Describe calls keep returning the current state for this many milliseconds.
    StaleMs(u64),
    /// Limits each response page to this many records or data points.
    PageSize(usize),
    /// Limits the number of instances in each region.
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
            Self::BlueGreen(blue, green) => switch_over(cloud, key(&blue)?, key(&green)?).await?,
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

/// The blue instance keeps running at its address, under another name.
async fn switch_over(cloud: &Arc<Cloud>, blue: InstanceKey, green: InstanceKey) -> Result<()> {
    let Instance { id, server, .. } = cloud.instance(blue);
    server.sql("ALTER SYSTEM SET default_transaction_read_only = on").await?;
    server.sql("SELECT pg_reload_conf()").await?;
    server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE client_port IS NOT NULL AND backend_type = 'client backend' AND pid <> pg_backend_pid()").await?;
    cloud.pause(|timings| timings.modify_ms).await;
    cloud.instance(green).server.promote().await?;
    let mut world = cloud.change();
    world.fleet.instances[blue].id = format!("{id}-old1");
    (world.fleet.instances[green].id, world.fleet.instances[green].source) = (id, None);
    Ok(())
}
