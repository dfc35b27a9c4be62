//! Deeds on the own server, each one short, bounded and whole.
//!
//! `Hands` is what an agent acts with. Every deed may be repeated, and one that
//! was broken off leaves a state from which the next can go on.

mod configure;
mod failover_slots;
mod failure;
mod in_force;
mod judge;
mod life;
mod limits;
mod log_end;
mod opening;
mod pacing;
mod passwords;
mod pending;
mod probe;
mod promotion;
mod rebuild;
mod repair;
mod replay;
mod replica;
mod replies;
mod rule;
mod slot_copies;
mod slots;
mod stream;
mod trial;
mod unobserved;
pub mod vitals;

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::AtomicI32;
use std::sync::{Arc, Mutex, PoisonError};

use cluster::MemberId;
use guard::client::Client;
use os::RunAs;

use crate::config::{ServerConfig, Transport};
use crate::error::{Error, Result};
use crate::installed::Installed;
use crate::keyring::Keyring;
use crate::layout::NodeDir;
use crate::perform::pending::Pending;
use crate::programs::Programs;
use crate::sql::Sql;
use crate::wal_end::WalEnd;

pub use judge::{Judgement, Waits};
pub use opening::PromoteOrder;
pub use passwords::Superuser;
pub use probe::Probe;
pub use replica::{Access, Archived, CopyOrder, Means, Method, PausedArchiver};
pub use slot_copies::LogicalSlot;
pub use slots::SlotNeed;

/// What a host's server is made of.
pub struct Site {
    /// Where everything is.
    pub dir: NodeDir,
    /// PostgreSQL's programs.
    pub programs: Programs,
    /// Whom they run as.
    pub run_as: RunAs,
    /// The cluster's passwords.
    pub secrets: Keyring,
    /// How standbys and clones connect to a leader.
    pub transport: Transport,
    /// What kills and starts.
    pub guard: Client,
    /// The guard's data directory, as the server knows it.
    pub log: PathBuf,
}

/// The hands of an agent.
pub struct Hands {
    site: Site,
    config: Mutex<ServerConfig>,
    me: Mutex<Option<MemberId>>,
    /// The way to the cluster that ours follows.
    access: Mutex<Option<Access>>,
    /// End of the WAL of a server that is down; read once.
    still: Mutex<Option<WalEnd>>,
    /// Where the next scan of the WAL resumes.
    scans: log_end::Scans,
    /// Progress of a server that replays its own WAL or shuts down.
    recovery: Mutex<Option<replay::Recovery>>,
    /// What is known of a server that can no longer be queried.
    last_seen: Mutex<unobserved::LastSeen>,
    /// The fingerprint of our roles as they were last written.
    roles_written: Mutex<Option<String>>,
    /// Why the server or a deed failed last; nothing once the server works again.
    failure: Mutex<failure::Failure>,
    /// The server may not have been told yet that settings of ours were put right on disk.
    /// Holds at first: an agent before this one may have died between the two.
    reload_owed: AtomicBool,
    /// The commit rule that the server must run with.
    in_force: Mutex<Option<in_force::InForce>>,
    /// Conversations that are kept: the probe's, and that about slots. Not one for both, as
    /// a server that is slow to make a slot would seem to hang.
    probing: tokio::sync::Mutex<Option<Sql>>,
    /// Held from the start of a probe until its result is delivered.
    probe_order: tokio::sync::Mutex<()>,
    /// A running server has been probed before.
    has_probed: AtomicBool,
    /// Pid of the postmaster that answered the last probe, or 0.
    answered: AtomicI32,
    keeping: tokio::sync::Mutex<Option<Sql>>,
    /// Held while the log of a server that is down is being cut, also by a deed that
    /// nobody waits for any more: until then nothing starts or replaces the directory.
    cutting: Arc<tokio::sync::Mutex<()>>,
    /// How far the WAL has been archived.
    archiving: replica::Archiving,
    /// Held while WAL from the archive is put into `pg_wal`.
    feeding: Mutex<()>,
    /// Held while configuration files are written, and from then until a start has read them.
    configuring: tokio::sync::Mutex<()>,
    /// Held while our roles are given their passwords.
    minding_roles: tokio::sync::Mutex<()>,
    /// Who may connect may stand on disk as it was only to be judged.
    access_owed: AtomicBool,
    /// How evenly copies of the database are sent.
    pacing: Mutex<pacing::Pacing>,
    /// What waits for a restart, as last seen.
    pending: Mutex<Pending>,
    /// The leader's logical slots of which the next restart makes copies.
    uncopied: Mutex<slot_copies::Uncopied>,
    /// The leader's failover slots of which PostgreSQL has made no copy here yet.
    unsynced: Mutex<Vec<String>>,
    /// When standbys last replied, where the server does not tell.
    replies: Mutex<replies::Replies>,
    /// Which programs the next start takes.
    installed: Installed,
}

impl Hands {
    /// Hands on the server of `site`.
    #[must_use]
    pub fn new(site: Site, config: ServerConfig) -> Hands {
        Hands {
            archiving: replica::Archiving::load(&site.dir),
            site,
            config: Mutex::new(config),
            me: Mutex::default(),
            access: Mutex::default(),
            still: Mutex::default(),
            scans: log_end::Scans::default(),
            recovery: Mutex::default(),
            last_seen: Mutex::default(),
            roles_written: Mutex::default(),
            failure: Mutex::default(),
            reload_owed: AtomicBool::new(true),
            in_force: Mutex::default(),
            probe_order: tokio::sync::Mutex::default(),
            has_probed: AtomicBool::new(false),
            answered: AtomicI32::new(0),
            probing: tokio::sync::Mutex::default(),
            keeping: tokio::sync::Mutex::default(),
            cutting: Arc::default(),
            feeding: Mutex::default(),
            configuring: tokio::sync::Mutex::default(),
            minding_roles: tokio::sync::Mutex::default(),
            access_owed: AtomicBool::new(false),
            pacing: Mutex::default(),
            pending: Mutex::default(),
            uncopied: Mutex::default(),
            unsynced: Mutex::default(),
            replies: Mutex::default(),
            installed: Installed::default(),
        }
    }

    /// Who we are, once we know.
    pub fn set_member(&self, me: Option<MemberId>) {
        *self.me.lock().unwrap_or_else(PoisonError::into_inner) = me;
    }

    /// What the cluster's settings say, for the next start or reload.
    pub fn set_config(&self, config: ServerConfig) {
        *self.config.lock().unwrap_or_else(PoisonError::into_inner) = config;
    }

    /// The server's configuration, as it is to be.
    #[must_use]
    pub fn config(&self) -> ServerConfig {
        self.config.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What the host's server is made of.
    #[must_use]
    pub fn site(&self) -> &Site {
        &self.site
    }

    fn me(&self) -> Result<MemberId> {
        let me = self.me.lock().unwrap_or_else(PoisonError::into_inner).clone();
        me.ok_or_else(|| Error::CalledOff("this node has no seat in the cluster yet".to_string()))
    }

    fn port(&self) -> u16 {
        self.config.lock().unwrap_or_else(PoisonError::into_inner).port
    }

    async fn sql(&self) -> Result<Sql> {
        Sql::connect(&self.site.dir, self.port()).await
    }
}

/// `host:port` taken apart; IPv6 addresses stand in brackets.
///
/// # Errors
/// `BadAnswer` when it is neither.
pub fn split_address(address: &str) -> Result<(String, u16)> {
    let bad = || Error::BadAnswer(format!("'{address}' is no host:port"));
    cluster::address::host_and_port(address).map(|(host, port)| (host.to_string(), port)).ok_or_else(bad)
}
