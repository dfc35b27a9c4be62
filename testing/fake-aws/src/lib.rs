//! A stateful fake of Amazon RDS and CloudWatch, with a real PostgreSQL behind each instance.
//!
//! It is as slow to tell and as quick to refuse as Amazon, so that a client which copes here has few
//! surprises left. `docs/internals/fake-aws.md` lists where it differs. It never leaves loopback.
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

/// The one account.
pub const ACCOUNT: &str = "123456789012";
/// The only access key that is accepted. It opens nothing but this fake.
pub const ACCESS_KEY_ID: &str = "testing";
/// Its secret.
pub const SECRET_ACCESS_KEY: &str = "testing";
/// The master's password, unless the creator gives another.
pub const MASTER_PASSWORD: &str = "master-password";
/// The master's database, unless the creator names another.
pub const DATABASE: &str = "app";

/// A running fake. Dropping it ends its servers and removes their files.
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
        let cloud = Arc::new(Cloud::new(options, listener.local_addr()?)?);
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
}

impl Drop for FakeAws {
    /// Ends the tasks, so that ours is the last reference to the servers and their directory.
    fn drop(&mut self) {
        self.stop.take();
        self.thread.take().map(std::thread::JoinHandle::join);
    }
}
