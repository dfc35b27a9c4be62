//! A stateful fake of Amazon RDS and CloudWatch, with a real PostgreSQL behind each instance.
//!
//! It is as slow to tell and as quick to refuse as Amazon, so that a client which copes here has few
//! surprises left. `docs/fake-aws.md` lists where it differs. It never leaves loopback.
//!
//! ```text
//! SDK ── http ── rds, cloudwatch ── world ── transitions ── server
//! SQL ── door ───────────────────────────────────────────── server ── door::link ── its source
//! ```

mod cloudwatch;
mod door;
mod error;
mod fault;
mod http;
mod measure;
mod options;
mod rds;
mod server;
mod signature;
mod tls;
mod transitions;
mod world;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

pub use cloudwatch::Datum;
pub use error::{Error, Result};
pub use fault::Fault;
pub use options::{Options, Timings};
pub use world::{Call, Truth};

use world::Cloud;

/// The one account.
pub const ACCOUNT: &str = "123456789012";
/// The only access key that is accepted. It opens nothing but this fake.
pub const ACCESS_KEY_ID: &str = "testing";
/// Its secret.
pub const SECRET_ACCESS_KEY: &str = "testing";
/// The master user, unless the creator names another.
pub const MASTER_USER: &str = "master";
/// The master's password, unless the creator gives another.
pub const MASTER_PASSWORD: &str = "master-password";
/// The master's database, unless the creator names another.
pub const DATABASE: &str = "app";

/// The longest that a method of [`FakeAws`] blocks.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// A running fake. Dropping it ends its servers and removes their files.
///
/// Methods block, and may be called inside another runtime. An `instance` is an ARN, an identifier, or
/// the identifier from before a rename. `extra` are parameters by their names on the wire, such as
/// `("MultiAZ", "true")`. What is done through these methods meets no fault and is not among the calls.
pub struct FakeAws {
    cloud: Arc<Cloud>,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl FakeAws {
    /// Listens, with no instances yet.
    pub fn start(options: Options) -> Result<Self> {
        let listener = std::net::TcpListener::bind(("127.0.0.1", options.port))?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let cloud = Arc::new(Cloud::new(options, listener.local_addr()?, runtime.handle().clone())?);
        runtime.spawn(http::serve(cloud.clone(), listener));
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let thread = std::thread::spawn(move || drop(runtime.block_on(stopped)));
        Ok(Self { cloud, stop: Some(stop), thread: Some(thread) })
    }

    /// Where both services answer, for every region.
    pub fn url(&self) -> String {
        format!("http://{}", self.cloud.address)
    }

    /// The environment that leads an SDK here. The region is the caller's to add.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ENDPOINT_URL", self.url()),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID.into()),
            ("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY.into()),
            ("AWS_EC2_METADATA_DISABLED", "true".into()),
        ]
    }

    /// The PEM file of the root that signs every endpoint's certificate.
    pub fn root_certificate(&self) -> PathBuf {
        self.cloud.directory.path().join(world::ROOT_FILE)
    }

    /// Creates a primary and waits until it is available; returns its endpoint.
    pub fn create_primary(&self, region: &str, id: &str, extra: &[(&str, &str)]) -> Result<SocketAddr> {
        let own = [("DBInstanceIdentifier", id), ("DBInstanceClass", "db.t4g.micro")];
        self.call(region, "CreateDBInstance", &[&DEFAULTS[..], &own, extra].concat())?;
        self.wait_until_status(&world::arn(region, "db", id), "available").map(|truth| truth.endpoint)
    }

    /// Creates a replica in `region` of an instance in any, and waits until it is available.
    pub fn create_replica(
        &self,
        region: &str,
        id: &str,
        source: &str,
        extra: &[(&str, &str)],
    ) -> Result<SocketAddr> {
        let source = self.instance(source)?.arn;
        let own = [("DBInstanceIdentifier", id), ("SourceDBInstanceIdentifier", &source)];
        self.call(region, "CreateDBInstanceReadReplica", &[&own, extra].concat())?;
        self.wait_until_status(&world::arn(region, "db", id), "available").map(|truth| truth.endpoint)
    }

    /// Creates a Multi-AZ DB cluster of `ID-instance-1` to `-3` and waits; returns the writer endpoint.
    pub fn create_cluster(&self, region: &str, id: &str, extra: &[(&str, &str)]) -> Result<SocketAddr> {
        let own = [("DBClusterIdentifier", id), ("DBClusterInstanceClass", "db.m6gd.large")];
        self.call(region, "CreateDBCluster", &[&DEFAULTS[..], &own, extra].concat())?;
        for number in 1..=3 {
            self.wait_until_status(
                &world::arn(region, "db", &format!("{id}-instance-{number}")),
                "available",
            )?;
        }
        let world = self.cloud.read();
        Ok(world.fleet.clusters[world.fleet.find_cluster(region, id)?].endpoint)
    }

    /// Any call of RDS, as by another operator; returns the XML of its result.
    pub fn call(&self, region: &str, action: &str, parameters: &[(&str, &str)]) -> Result<String> {
        let parameters = parameters.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        let request = rds::Request { region: region.into(), action: action.into(), parameters };
        self.block(|cloud| async move { rds::answer(&cloud, &request) })
    }

    /// Injects or heals a fault, which holds when this returns.
    pub fn inject(&self, fault: Fault) -> Result<()> {
        self.block(|cloud| async move { fault.inject(&cloud).await })
    }

    /// Changes the timings of the steps that begin from now on.
    pub fn set_timings(&self, timings: Timings) {
        self.cloud.change().options.timings = timings;
    }

    /// What is true of an instance now, whatever Describe says.
    pub fn instance(&self, instance: &str) -> Result<Truth> {
        let world = self.cloud.read();
        Ok(world.fleet.truth(world.fleet.find_anywhere(instance)?))
    }

    /// The same of all that are not deleted.
    pub fn instances(&self) -> Vec<Truth> {
        self.cloud.read().fleet.truths()
    }

    /// Waits for a status; an error if the instance ends as `failed` instead.
    pub fn wait_until_status(&self, instance: &str, status: &str) -> Result<Truth> {
        let key = self.cloud.read().fleet.find_anywhere(instance)?;
        let status = status.to_owned();
        self.block(move |cloud| async move {
            cloud.until(|world| [&status, "failed"].contains(&world.fleet.status(key))).await;
            let truth = cloud.read().fleet.truth(key);
            if truth.status == status {
                Ok(truth)
            } else {
                Err(Error::internal(format!("{} failed", truth.id)))
            }
        })
    }

    /// Every changing call received over HTTP, oldest first.
    pub fn calls(&self) -> Vec<Call> {
        self.cloud.read().calls.clone()
    }

    /// What `PutMetricData` has stored, oldest first.
    pub fn custom_metrics(&self) -> Vec<Datum> {
        self.cloud.read().metrics.iter().filter(|datum| datum.namespace != "AWS/RDS").cloned().collect()
    }

    /// Runs SQL as superuser in the master's database, even on a lost or fenced host. NULL is empty.
    pub fn sql(&self, instance: &str, sql: &str) -> Result<Vec<Vec<String>>> {
        let key = self.cloud.read().fleet.find_anywhere(instance)?;
        let (instance, sql) = (self.cloud.instance(key), sql.to_owned());
        self.block(|_| async move { instance.server.sql_in(&instance.settings.database, &sql).await })
    }

    fn block<T: Send + 'static, F>(&self, work: impl FnOnce(Arc<Cloud>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel();
        let work = work(self.cloud.clone());
        self.cloud.runtime.spawn(async move { sender.send(work.await) });
        receiver.recv_timeout(WAIT_MAX).map_err(Error::internal)?
    }
}

const DEFAULTS: [(&str, &str); 3] =
    [("Engine", "postgres"), ("MasterUsername", MASTER_USER), ("MasterUserPassword", MASTER_PASSWORD)];

impl Drop for FakeAws {
    /// Ends the tasks, so that ours is the last reference to the servers and their directory.
    fn drop(&mut self) {
        self.stop.take();
        self.thread.take().map(std::thread::JoinHandle::join);
    }
}
