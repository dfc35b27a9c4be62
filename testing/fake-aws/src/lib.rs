//! A stateful fake of Amazon RDS and CloudWatch, with a real PostgreSQL behind each instance.
//!
//! It reproduces Amazon's delayed status updates and strict validation, and listens only on loopback.
//! `docs/internals/fake-aws.md` lists the differences.
//!
//! [`FakeAws`] runs it with the given [`Options`]; a [`Fault`] breaks or heals a part of it.
//!
//! ```text
//! SDK ── http ── rds, cloudwatch ── world ── transitions ── server
//! SQL ── listener ───────────────────────────────────────── server ── listener::link ── its source
//! ```

mod cloudwatch;
mod error;
mod fault;
mod http;
mod listener;
mod metrics;
mod names;
mod options;
mod rds;
mod server;
mod signature;
mod tls;
mod transitions;
mod world;

use std::path::PathBuf;
use std::sync::Arc;

use world::Cloud;

pub use error::{Error, Result};
pub use fault::Fault;
pub use options::{Options, Timings};
pub use world::{ApiCall, Datum, InstanceState};

/// The ID of the only AWS account.
pub const ACCOUNT: &str = "123456789012";
/// The only accepted access key. It is not a real credential.
pub const ACCESS_KEY_ID: &str = "testing";
pub const SECRET_ACCESS_KEY: &str = "testing";
/// The master user's password if RDS manages it.
pub const MASTER_PASSWORD: &str = "master-password";
/// The default name of the initial database.
pub const DATABASE: &str = "app";

/// A running fake. Dropping it ends its servers and removes their files.
pub struct FakeAws {
    cloud: Arc<Cloud>,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl FakeAws {
    /// Starts the API server, without any instances.
    pub fn start(options: Options) -> Result<Self> {
        let listener = std::net::TcpListener::bind(("127.0.0.1", options.port))?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let cloud = Arc::new(Cloud::new(options, listener.local_addr()?)?);
        runtime.spawn(http::serve(cloud.clone(), listener));
        if let Some(file) = cloud.read().options.hosts_file.clone() {
            runtime.spawn(names::publish(cloud.clone(), file));
        }
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let thread = std::thread::spawn(move || drop(runtime.block_on(stopped)));
        Ok(Self { cloud, stop: Some(stop), thread: Some(thread) })
    }

    /// The endpoint of both services in every region.
    pub fn url(&self) -> String {
        format!("http://{}", self.cloud.address)
    }

    /// Environment variables that direct an SDK to this fake. The caller must also set the region.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        vec![
            ("AWS_ENDPOINT_URL", self.url()),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY_ID.into()),
            ("AWS_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY.into()),
            ("AWS_EC2_METADATA_DISABLED", "true".into()),
        ]
    }

    /// The PEM file of the CA that signs every endpoint's certificate.
    pub fn root_certificate(&self) -> PathBuf {
        self.cloud.directory.path().join(world::ROOT_FILE)
    }
}

impl Drop for FakeAws {
    /// Stops the tasks first, so that dropping `cloud` stops the servers and removes their directory.
    fn drop(&mut self) {
        self.stop.take();
        self.thread.take().map(std::thread::JoinHandle::join);
    }
}
