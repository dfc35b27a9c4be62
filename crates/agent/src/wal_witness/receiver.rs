//! Receives and stores WAL on a witness, in place of a server.
//!
//! The controller sees a standby that cannot be promoted. It is `Down` while the receiver is stopped,
//! `Standby` while the receiver runs, and `Empty` without stored WAL.

use std::path::PathBuf;
use std::pin::Pin;
use std::time::Duration;

use cluster::report::{ServerReport, ServerState};
use cluster::{Lsn, MemberId};
use peers::Identity;
use postgres::blocking::off_loop;
use postgres::witness::{WalReceiver, WitnessUpstream, init_store};
use postgres::{Error, Keyring, Result, RunAs};
use tokio::sync::Mutex;
use wal::WalPosition;
use wal::witness::WitnessStore;

use crate::base::member_server::{ServerStream, connect};

pub struct WalWitness {
    dir: PathBuf,
    identity: Identity,
    pub secrets: Keyring,
    /// Above this size, the witness reports an error so that it is removed from the synchronous standbys and
    /// can discard WAL.
    bytes_max: u64,
    wal: Mutex<WalState>,
}

enum WalState {
    /// The directory has not been read yet.
    Unread,
    /// The directory is empty or was never fully initialized.
    Nothing,
    Stopped(Box<WitnessStore>, Option<WalPosition>),
    Receiving(WalReceiver),
}

impl WalWitness {
    #[must_use]
    pub fn new(dir: PathBuf, identity: Identity, secrets: Keyring, bytes_max: u64) -> Self {
        Self { dir, identity, secrets, bytes_max, wal: Mutex::new(WalState::Unread) }
    }

    /// Returns the witness's `ServerReport` and the time since the primary last sent anything. An error
    /// reading the WAL appears in the report's `trouble` field.
    pub async fn probe(&self) -> (ServerReport, Option<Duration>) {
        let mut wal = self.wal.lock().await;
        if let Err(why) = self.read(&mut wal) {
            let (state, trouble) = (ServerState::Down, Some(why.to_string()));
            return (ServerReport { state, trouble, ..ServerReport::default() }, None);
        }
        match &*wal {
            WalState::Unread | WalState::Nothing => {
                (ServerReport { state: ServerState::Empty, ..ServerReport::default() }, None)
            }
            WalState::Stopped(store, end) => {
                let end = end.as_ref();
                let server = ServerReport {
                    state: ServerState::Down,
                    sysid: store.origin().sysid,
                    version: store.origin().major * 10_000,
                    lineage: end.map(|e| e.lineage.clone()).unwrap_or_default(),
                    end: end.map_or(Lsn::ZERO, |e| e.end),
                    replay: end.map_or(Lsn::ZERO, |e| e.end),
                    wal_damage: end.and_then(|end| store.damage(end).ok()?),
                    ..ServerReport::default()
                };
                (server, None)
            }
            WalState::Receiving(receiver) => {
                let state = receiver.state();
                let full = state.bytes > self.bytes_max;
                let full =
                    full.then(|| format!("TAN0623: the WAL witness retains {} MB of WAL", state.bytes >> 20));
                let trouble = full.or(state.trouble);
                let server = ServerReport {
                    state: ServerState::Standby,
                    sysid: state.sysid,
                    version: state.major * 10_000,
                    lineage: state.lineage,
                    end: state.flushed,
                    replay: state.flushed,
                    streaming: state.streams.then_some(receiver.term()),
                    trouble,
                    ..ServerReport::default()
                };
                (server, state.heard.filter(|_| state.streams).map(|at| at.elapsed()))
            }
        }
    }

    /// Allows the receiver to remove the WAL before `keep`.
    pub async fn may_drop(&self, keep: Lsn) {
        if let WalState::Receiving(receiver) = &*self.wal.lock().await {
            receiver.may_drop(keep);
        }
    }

    /// The start of the stored WAL, or `None` while the receiver is stopped.
    pub async fn begin(&self) -> Option<Lsn> {
        match &*self.wal.lock().await {
            WalState::Receiving(receiver) => Some(receiver.state().begin),
            WalState::Unread | WalState::Nothing | WalState::Stopped(..) => None,
        }
    }

    fn read(&self, wal: &mut WalState) -> Result<()> {
        if !matches!(wal, WalState::Unread) {
            return Ok(());
        }
        *wal = match WitnessStore::open(&self.dir, RunAs::current())? {
            None => WalState::Nothing,
            Some(store) => {
                let end = store.end()?;
                WalState::Stopped(Box::new(store), end)
            }
        };
        Ok(())
    }

    /// Stops the receiver. No more WAL is acknowledged after this returns.
    pub async fn cut(&self) -> Result<()> {
        let mut wal = self.wal.lock().await;
        if let WalState::Receiving(receiver) = &mut *wal {
            *wal = match receiver.stop().await? {
                Some(store) => WalState::Stopped(Box::new(store), None),
                None => WalState::Unread,
            };
        }
        // Only log a read error, because the receiver was stopped successfully.
        if let Err(why) = self.read(&mut wal) {
            tracing::warn!(%why, "could not read the stored WAL");
        }
        if let WalState::Stopped(store, end) = &mut *wal {
            *end = store.end().unwrap_or_else(|why| {
                tracing::warn!(%why, "could not determine the end of WAL");
                None
            });
        }
        Ok(())
    }

    /// Searches the WAL after `from` for damage, unless the receiver is running.
    pub async fn verify(&self, from: Lsn) -> Result<()> {
        let mut wal = self.wal.lock().await;
        match std::mem::replace(&mut *wal, WalState::Unread) {
            WalState::Stopped(mut store, end) => {
                let verified = off_loop(move || {
                    let verified = store.verify(from).and_then(|()| store.end());
                    Ok((store, verified))
                });
                let (store, verified) = verified.await?;
                *wal = WalState::Stopped(store, verified.as_ref().map_or(end, Clone::clone));
                verified?;
            }
            other => *wal = other,
        }
        Ok(())
    }

    /// The end of the flushed WAL, as read after the receiver stopped.
    pub async fn wal_end(&self) -> Option<WalPosition> {
        match &*self.wal.lock().await {
            WalState::Stopped(_, end) => end.clone(),
            WalState::Unread | WalState::Nothing | WalState::Receiving(_) => None,
        }
    }

    pub async fn follow(&self, up: WitnessUpstream, leader: &MemberId, address: &str) -> Result<()> {
        let again = |k: &WalState| matches!(k, WalState::Receiving(r) if r.term() == up.term && !r.is_dead());
        if again(&*self.wal.lock().await) {
            return Ok(());
        }
        self.cut().await?;
        let mut wal = self.wal.lock().await;
        *wal = match std::mem::replace(&mut *wal, WalState::Unread) {
            WalState::Stopped(store, end) => {
                WalState::Receiving(WalReceiver::start(*store, end, up, self.connector(leader, address))?)
            }
            other => {
                *wal = other;
                return Err(Error::StartFailed("the WAL witness has not stored any WAL yet".to_string()));
            }
        };
        Ok(())
    }

    pub async fn reinitialize(
        &self,
        up: &WitnessUpstream,
        leader: &MemberId,
        address: &str,
        oldest: Option<Lsn>,
    ) -> Result<u64> {
        self.cut().await.or_else(|why| {
            if matches!(why, Error::WalReceiverStillRunning { .. }) { Err(why) } else { Ok(()) }
        })?;
        let mut wal = self.wal.lock().await;
        *wal = WalState::Unread;
        let connect = self.connector(leader, address);
        let store = init_store(&self.dir, RunAs::current(), up, oldest, connect).await?;
        let sysid = store.origin().sysid;
        *wal = WalState::Stopped(Box::new(store), None);
        Ok(sysid)
    }

    fn connector(
        &self,
        leader: &MemberId,
        address: &str,
    ) -> impl Fn() -> Pin<Box<dyn Future<Output = Result<ServerStream>> + Send>> + Send + use<> {
        let (identity, leader, address) = (self.identity.clone(), leader.clone(), address.to_string());
        move || Box::pin(connect(identity.clone(), leader.clone(), address.clone()))
    }
}
