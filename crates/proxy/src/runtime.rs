//! Starts a proxy: loads its identity, opens the listeners and spawns the threads.

mod clients;
mod cut_off;
mod presence;
pub(crate) mod signals;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

use self::signals::Signals;
use crate::admin::metrics;
use crate::auth::secrets::{SecretSource, Secrets, SharedSecrets};
use crate::auth::verifiers::VerifierCache;
use crate::base::RunError;
use crate::base::mailbox::{Inbox, Mailboxes, THREADS_MAX};
use crate::client::global::GlobalClients;
use crate::config::types::SigtermMode;
use crate::config::{Cluster, Config};
use crate::listener::{Acceptor, ListenerOptions, accept, tcp, unix};
use crate::net::stream::Stream;
use crate::pool::context::PoolContext;
use crate::pool::global::GlobalPools;
use crate::reactor::{Reactor, ReactorMailboxes, SharedState, TlsContexts};
use crate::readiness;
use crate::reload::{client_ca, reload, reload_passwords};
use crate::server::rds_iam;
use crate::server::tls::Connector;
use crate::topology::subscription::TopologySubscriber;

/// The interval between checks for new certificates.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the proxy until it is shut down. The calling thread becomes the first reactor.
pub fn run(config: Config) -> Result<(), RunError> {
    runtime()?.block_on(serve(Arc::new(config)))
}

/// The runtime of one thread. A `LocalSet` would put a second scheduler in the path of every message.
fn runtime() -> Result<LocalRuntime, RunError> {
    let built = Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
    built.map_err(|e| RunError::File(format!("could not create an event loop: {e}")))
}

async fn serve(config: Arc<Config>) -> Result<(), RunError> {
    let mut builder = ReactorBuilder::of(config.clone())?;
    rds_iam::prepare(&config).await?;
    let signals =
        Signals::install().map_err(|e| RunError::File(format!("could not install signal handlers: {e}")))?;
    let listeners = tcp::listen_all(&config).await?;
    let unix = unix::open_all(&config)?;
    let subscriber = builder.subscribe();
    let count = if config.threads == 0 { default_threads() } else { config.threads };
    let (threads, inboxes) = ReactorMailboxes::new(count);
    let (pool_threads, pool_inboxes) = Mailboxes::new(count);
    let (threads, pool_threads, pools) = (Arc::new(threads), Arc::new(pool_threads), GlobalPools::new(count));
    let clients = Arc::new(GlobalClients::new(count, subscriber.clone()));
    let shared = SharedState { threads, pool_threads, pools, clients, subscriber, stops: Arc::default() };
    let mut inboxes = inboxes.into_iter().zip(pool_inboxes).enumerate();
    let (_, (inbox, pool_inbox)) =
        inboxes.next().ok_or_else(|| RunError::File("no worker thread was created".to_string()))?;
    let reactor = builder.reactor(0, &shared)?;
    let others: Vec<JoinHandle<()>> = inboxes
        .map(|(index, inboxes)| builder.clone().begin(index, shared.clone(), inboxes))
        .collect::<Result<_, _>>()?;
    tokio::task::spawn_local(reactor.clone().run(inbox, pool_inbox));
    for (listener, target, balancers) in listeners {
        let acceptor = Acceptor::new(reactor.clone(), ListenerOptions { target, balancers });
        let next = async move || Ok(Stream::Tcp(listener.accept().await?.0));
        let task = tokio::task::spawn_local(accept(next, acceptor));
        reactor.lifecycle.add_listener(task.abort_handle());
    }
    for (socket, target) in unix {
        let acceptor = Acceptor::new(reactor.clone(), ListenerOptions { target, balancers: Arc::default() });
        let task = tokio::task::spawn_local(accept(async move || socket.accept().await, acceptor));
        // A PgBouncer-style shutdown has no time limit, so it leaves the Unix sockets open for the console.
        if config.sigterm == SigtermMode::Drain {
            reactor.lifecycle.add_listener(task.abort_handle());
        }
    }
    metrics::serve(&config, &reactor).await?;
    tokio::task::spawn_local(cut_off::watch(reactor.clone()));
    tokio::task::spawn_local(client_ca::follow(reactor.clone()));
    tokio::task::spawn_local(clients::answer_questions(reactor.clone()));
    let reporting = tokio::task::spawn_local(presence::report_status(reactor.clone()));
    tokio::task::spawn_local(signals.handle_signals(reactor.clone()));
    if config.rds.is_some() {
        tokio::task::spawn_local(follow_passwords(reactor.clone()));
    }
    if let Some(identity) = builder.identity.clone() {
        tokio::task::spawn_local(readiness::watch_certificate(identity.clone(), reactor.clone()));
        tokio::task::spawn_local(follow_files(identity, reactor.clone()));
    }
    reactor.ended().await;
    reporting.abort();
    presence::announce_exit(&reactor).await;
    shared.threads.post_others(0, |reactor| reactor.lifecycle.over.set(true));
    for thread in others {
        // A panic in the thread has already been printed.
        let _ = tokio::task::spawn_blocking(|| thread.join()).await;
    }
    Ok(())
}

/// Reloads the certificates when the host's agent or an operator replaces them.
async fn follow_files(identity: peers::Identity, reactor: Rc<Reactor>) {
    loop {
        tokio::time::sleep(CERTIFICATE_CHECK_INTERVAL).await;
        match identity.refresh() {
            Ok(false) => {}
            // Reload client TLS too, in case it uses the same certificate. `reload` logs its own errors.
            Ok(true) => drop(reload(&reactor)),
            Err(why) => tracing::debug!(%why, "could not reload certificates; keeping the previous ones"),
        }
    }
}

/// Reloads when `auth.file` changes, so that a password that is rotated on RDS needs no signal.
async fn follow_passwords(reactor: Rc<Reactor>) {
    const INTERVAL: Duration = Duration::from_secs(1);
    let stamp = || {
        let file = std::fs::metadata(reactor.config.auth.file.as_ref()?).ok()?;
        Some((file.modified().ok()?, file.len()))
    };
    let (mut loaded, mut seen) = (stamp(), stamp());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let before = std::mem::replace(&mut seen, stamp());
        // A file that has just changed may be incomplete.
        if seen == before && seen != loaded {
            loaded = seen;
            reload_passwords(&reactor);
        }
    }
}

/// The loaded state from which each thread builds its reactor.
#[derive(Clone)]
struct ReactorBuilder {
    config: Arc<Config>,
    identity: Option<peers::Identity>,
    verifiers: Option<VerifierCache>,
    common: SharedSecrets,
    /// All threads share the key for mock verifiers. Differing salts would reveal that a user does not exist.
    mock_key: [u8; 32],
    tls: TlsContexts,
}

impl ReactorBuilder {
    fn of(config: Arc<Config>) -> Result<Self, RunError> {
        let identity = config.cluster.as_ref().map(identity).transpose()?;
        let common = SharedSecrets::load(&config).map_err(RunError::File)?;
        let server_tls = match (&config.rds, &identity, &config.cluster) {
            (Some(rds), _, _) => Some(rds.connector().map_err(RunError::File)?),
            (None, Some(identity), Some(cluster)) if cluster.server_tls => Some(identity.connector()),
            _ => None,
        };
        let mut mock_key = [0; 32];
        getrandom::fill(&mut mock_key)
            .map_err(|e| RunError::File(format!("could not generate random bytes: {e}")))?;
        let tls = config.tls.as_ref().map(client_ca::load).transpose()?;
        let fixed = Connector::load(&config.server_tls).map_err(RunError::File)?;
        let tls = TlsContexts { clients: tls, cluster: server_tls, fixed, identity: identity.clone() };
        Ok(Self { config, identity, verifiers: None, common, mock_key, tls })
    }

    /// Connects to the agents; `None` without a cluster.
    fn subscribe(&mut self) -> Option<Arc<TopologySubscriber>> {
        let identity = self.identity.clone()?;
        let subscriber = TopologySubscriber::start(identity.clone(), &self.config.cluster.as_ref()?.agents);
        self.verifiers = Some(VerifierCache::new(identity, subscriber.agents.clone()));
        Some(Arc::new(subscriber))
    }

    fn reactor(&self, index: usize, shared: &SharedState) -> Result<Rc<Reactor>, RunError> {
        let verifiers = self.verifiers.as_ref().map(VerifierCache::for_thread);
        let source = SecretSource::of(self.config.auth.kind, verifiers).map_err(RunError::File)?;
        let secrets = Secrets { common: self.common.clone(), source, mock_key: self.mock_key };
        Ok(Reactor::new(index, shared.clone(), (*self.config).clone(), secrets, self.tls.clone()))
    }

    /// Spawns a worker thread, which runs its reactor until shutdown.
    fn begin(
        self,
        index: usize,
        shared: SharedState,
        (inbox, pool_inbox): (Inbox<Reactor>, Inbox<PoolContext>),
    ) -> Result<JoinHandle<()>, RunError> {
        let failed = |e: io::Error| RunError::File(format!("could not create thread: {e}"));
        let work = move || {
            let serve = async {
                self.reactor(index, &shared)?.run(inbox, pool_inbox).await;
                Ok(())
            };
            if let Err(why) = runtime().and_then(|runtime| runtime.block_on(serve)) {
                tracing::error!(%why, "could not start a worker thread; exiting");
                shared.stops.notify_one();
            }
        };
        std::thread::Builder::new().name(format!("proxy-{index}")).spawn(work).map_err(failed)
    }
}

fn identity(cluster: &Cluster) -> Result<peers::Identity, RunError> {
    let unusable = |e: peers::PeersError| RunError::File(e.to_string());
    let mut identity = peers::Identity::load(&cluster.ca, &cluster.cert, &cluster.key).map_err(unusable)?;
    if let Some(Err(why)) = cluster.server_ca.as_ref().map(|ca| identity.trust_servers_of(ca)) {
        tracing::error!(%why, "TAN0679: only the cluster's CA is trusted for the servers");
    }
    Ok(identity)
}

/// One thread for every two cores, which leaves the rest to PostgreSQL and applications on the same host.
#[must_use]
fn default_threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (cores / 2).clamp(1, THREADS_MAX)
}
