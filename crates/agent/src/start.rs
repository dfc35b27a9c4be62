//! Puts an agent together from its configuration.

use std::path::PathBuf;
use std::sync::Arc;

use cluster::Time;
use cluster::command::Kind;
use failover::{Controller, ControllerEvent, LocalState};
use guard::agent_deadline;
use guard::client::Client as Guard;
use guard::protocol::GuardEvent;
use host_config::HostConfig;
use peers::{Identity, Peers, Subscribers};
use postgres::config::{ServerConfig, Transport};
use postgres::{Keyring, LocalServer, Programs, SelectedPrograms, ServerEnvironment};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};

use crate::actions::context::ActionContext;
use crate::actions::hooks::HookRunner;
use crate::actions::routing::RoutePublisher;
use crate::actions::shutdown::ShutdownHandler;
use crate::actions::vip::VipLeaseSender;
use crate::actions::{archive, background_warming, slot_copies};
use crate::backups::service::BackupService;
use crate::base::build;
use crate::base::cluster_view::ClusterView;
use crate::base::context::AgentContext;
use crate::base::durable_state::DurableState;
use crate::base::error::StartError;
use crate::base::member_lock::MemberLock;
use crate::base::paths::{owner, server_dir, wal_dir};
use crate::base::random::random_number;
use crate::base::snapshot::SharedSnapshot;
use crate::cutovers::{self, service::CutoverService};
use crate::dispatch::calls::Dispatcher;
use crate::dispatch::{examination, listener, relay};
use crate::membership::follow::follow_members;
use crate::membership::startup::{leave_cluster, open_or_join};
use crate::membership::{admit, bootstrap, first_commit, removal};
use crate::monitor::disk_watch::DiskWatch;
use crate::monitor::{checkup, overrides, primary_probe, probes, routers, stamp};
use crate::rotations::coordinator;
use crate::run::{Agent, Channels};
use crate::security::certificates::{CertificateManager, ROTATION_LIMIT};
use crate::security::secrets::{SecretManager, SecretStore};
use crate::security::server_tls::{self, own_identity};
use crate::settings;
use crate::settings::proxy::{self, ProxySettingsCheck};
use crate::standby_cluster::StandbyCluster;
use crate::telemetry::{history_log, incidents, proxy_errors, traces};
use crate::verification;
use crate::wal_witness::receiver::WalWitness;
use crate::wal_witness::retention;
use crate::{backups, notifications};

/// Forwards deadlines to the guard, and also enforces them on a separate thread, which a stalled runtime
/// cannot block.
fn keep_deadline(local: Arc<LocalServer>) -> Result<watch::Sender<Option<Time>>, StartError> {
    let (sender, deadline) = watch::channel(None);
    tokio::spawn(probes::arm(local.clone(), deadline));
    let keep = move || agent_deadline::keep(&local.site().guard, &local.site().dir.pgdata());
    let thread = std::thread::Builder::new().name("deadline".into()).spawn(keep);
    let failed = |e: std::io::Error| postgres::Error::Guard {
        request: "start the agent's deadline thread",
        why: e.to_string(),
    };
    thread.map(|_| sender).map_err(|e| failed(e).into())
}

/// An agent whose background tasks run, and whose main loop has not begun.
pub struct AssembledAgent {
    pub dispatcher: Dispatcher,
    agent: Agent,
    channels: Channels,
}

impl AssembledAgent {
    /// Runs the main loop until the process is killed or the member has to leave the cluster.
    pub async fn run(self) -> Result<(), StartError> {
        let AgentContext { config, store, local, .. } = &*self.dispatcher.context;
        self.agent.run(self.channels).await;
        let Some(why) = store.health().unfit else { return Ok(()) };
        Err(leave_cluster(config, &local.site().guard, store, why).await)
    }
}

/// Opens the store and starts the background tasks. Work that may block on a disk or a server runs on `runtime`, so
/// that it delays no heartbeat.
pub async fn assemble(
    config: HostConfig,
    guard: Guard,
    news: mpsc::UnboundedReceiver<GuardEvent>,
    runtime: Handle,
    check_proxy: ProxySettingsCheck,
) -> Result<AssembledAgent, StartError> {
    let identity = own_identity(&config)?;
    let secret_store = Arc::new(SecretStore::open(&config)?);
    let local = Arc::new(local_server(&config, guard, &secret_store.keyring)?);
    let guard_tx = keep_deadline(local.clone())?;
    let initdb = bootstrap::prepare(&config, &local, &runtime).await?;
    let listen = config.listen.peers.clone();
    let (subscribers, lease_rx) = Subscribers::open();
    let wiring = peers::PeersConfig { identity: identity.clone(), listen, subscribers: subscribers.clone() };
    let (peers, incoming) = Peers::start(wiring).await?;
    let (events_tx, events) = mpsc::unbounded_channel();
    let shared = Arc::new(SharedSnapshot::default());
    shared.set_subscribers(subscribers.clone());
    *shared.inbox.ledger.lock() = verification::ledger::load(&config);
    let (store, inbox, durable_state) = open_or_join(&config, &peers, &local.site().guard).await?;
    let view = ClusterView::new(config.name.clone());
    let context = Arc::new(AgentContext { config, store, local, peers, shared, runtime });
    let AgentContext { config, store, local, peers, shared, runtime } = &*context;
    let dispatcher = dispatcher(context.clone(), identity, secret_store, check_proxy);
    let wal = dispatcher.witness.clone();
    spawn_sync_tasks(&dispatcher, &events_tx);
    let (known, asked) = ((store.clone(), shared.clone()), dispatcher.clone());
    tokio::spawn(listener::serve_peers(incoming, inbox, known, config.clone(), asked, events_tx.clone()));
    spawn_membership_tasks(&context);
    let [probe_local, read, probe_primary] = std::array::from_fn(|_| Arc::new(Notify::new()));
    let handler = ShutdownHandler::new(&config.name, local, store, peers, shared);
    tokio::spawn(handler.listen(news, probe_local.clone()));
    tokio::spawn(probes::read_store(store.clone(), read.clone(), events_tx.clone()));
    tokio::spawn(primary_probe::run(view.clone(), shared.clone(), probe_primary.clone(), events_tx.clone()));
    let disk = watch_server(config, local, (&view, shared), (&events_tx, &probe_local), runtime);
    if let Some(wal) = &wal {
        let (wal, view, shared) = (wal.clone(), view.clone(), shared.clone());
        runtime.spawn(retention::probe(wal, view, shared, events_tx.clone(), probe_local.clone()));
    }
    let actions = ActionContext {
        local: local.clone(),
        wal,
        peers: peers.clone(),
        shared: shared.clone(),
        routing: Arc::new(RoutePublisher::new(view.clone(), shared.clone(), subscribers)),
        durable_state,
        hooks: HookRunner::begin(config, store),
        replica: archive::replica_methods(&config.replica),
        initdb,
        resolves_upstream: config.is_declared(),
        disk,
        vips: VipLeaseSender::begin(config, &local.site().guard),
        store: store.clone(),
        view,
        events: events_tx,
        runtime: runtime.clone(),
        cutover_turn: Arc::default(),
    };
    let agent = Agent::new(Controller::new(facts(config, &actions.durable_state)), actions);
    let mut state = store.watch();
    // Make the main loop process the initial state: a new or compacted store might publish no other.
    state.mark_changed();
    let channels = Channels { events, state, probe_primary, probe_local, read, lease_rx, guard: guard_tx };
    Ok(AssembledAgent { dispatcher, agent, channels })
}

fn facts(config: &HostConfig, durable_state: &DurableState) -> LocalState {
    let facts = LocalState::new(config.name.clone(), random_number(), config.kind, durable_state.current());
    LocalState {
        level: build::level(),
        build: build::version(),
        awaited_standbys: first_commit::awaited_standbys(config),
        ..facts
    }
}

fn dispatcher(
    context: Arc<AgentContext>,
    identity: Identity,
    secret_store: Arc<SecretStore>,
    check_proxy: ProxySettingsCheck,
) -> Dispatcher {
    let AgentContext { config, store, local, peers, shared, .. } = &*context;
    let witness = wal_witness(config, &identity, &secret_store.keyring);
    let secrets = SecretManager {
        secret_store,
        local: local.clone(),
        peers: peers.clone(),
        shared: shared.clone(),
        turn: tokio::sync::Mutex::default(),
    };
    let standby = StandbyCluster {
        me: config.name.clone(),
        kind: config.kind,
        local: local.clone(),
        peers: peers.clone(),
        shared: shared.clone(),
    };
    let backups = Arc::new(BackupService::new(
        config.name.clone(),
        local.clone(),
        peers.clone(),
        shared.clone(),
        store.clone(),
    ));
    let certificates = CertificateManager {
        config: config.clone(),
        identity,
        peers: peers.clone(),
        local: local.clone(),
        shared: shared.clone(),
        turn: tokio::sync::Mutex::default(),
        rotation: MemberLock::new(ROTATION_LIMIT),
    };
    Dispatcher {
        cutovers: Arc::new(CutoverService::new(context.clone(), backups.clone())),
        context,
        certificates: Arc::new(certificates),
        secrets: Arc::new(secrets),
        standby,
        witness,
        backups,
        check_proxy,
        in_step: Arc::default(),
        coordinating: Arc::default(),
    }
}

/// Starts the tasks that keep certificates, passwords, settings, slots and backups up to date.
fn spawn_sync_tasks(dispatcher: &Dispatcher, events: &mpsc::UnboundedSender<ControllerEvent>) {
    let AgentContext { config, store, local, peers, shared, runtime } = &*dispatcher.context;
    runtime.spawn(dispatcher.certificates.clone().keep());
    runtime.spawn(dispatcher.secrets.clone().keep());
    runtime.spawn(coordinator::run(dispatcher.clone()));
    runtime.spawn(examination::run(dispatcher.clone()));
    runtime.spawn(dispatcher.standby.clone().watch(store.clone(), events.clone()));
    stamp::watch(config, local, (store, shared), events, runtime);
    if config.kind == Kind::Data {
        let me = &config.name;
        runtime.spawn(settings::keep_applied(local.clone(), shared.clone(), store.clone(), me.clone()));
        runtime.spawn(backups::start(dispatcher.backups.clone()));
        runtime.spawn(verification::coordinator::run(dispatcher.context.clone()));
        runtime.spawn(verification::coordinator::watch_sizes(dispatcher.context.clone()));
        runtime.spawn(verification::ledger::keep(dispatcher.context.clone()));
        runtime.spawn(dispatcher.standby.clone().watch_other_sites(store.clone()));
        runtime.spawn(cutovers::jobs::run(dispatcher.cutovers.clone()));
        runtime.spawn(cutovers::leftovers::run(dispatcher.cutovers.clone()));
        runtime.spawn(cutovers::lost_slots::run(dispatcher.context.clone()));
        runtime.spawn(relay::start(config.clone(), peers.clone(), store.clone()));
        runtime.spawn(proxy::keep_file_current(config.clone(), store.clone()));
        runtime.spawn(slot_copies::synchronize(local.clone(), peers.clone(), shared.clone(), me.clone()));
        runtime.spawn(background_warming::run(local.clone(), peers.clone(), shared.clone(), me.clone()));
    }
}

/// Starts the tasks that admit hosts, follow the membership and report events.
fn spawn_membership_tasks(context: &AgentContext) {
    let AgentContext { config, store, local, peers, shared, runtime } = context;
    first_commit::hold(config, local.clone(), store, runtime);
    if let Some(guests) = peers.take_join_requests() {
        runtime.spawn(admit::serve(guests, config.clone(), store.clone(), shared.clone(), local.clone()));
    }
    // This task reads the address book from a disk that may hang.
    runtime.spawn(removal::watch_membership(config.clone(), peers.clone(), store.clone(), shared.clone()));
    tokio::spawn(follow_members(store.clone(), peers.clone(), local.clone(), config.clone()));
    tokio::spawn(proxy_errors::share(config.name.clone(), peers.clone(), shared.clone()));
    runtime.spawn(routers::watch(config.name.clone(), config.virtual_ips(), store.clone(), shared.clone()));
    tokio::spawn(incidents::record(config.name.clone(), store.clone(), shared.clone()));
    runtime.spawn(history_log::run(store.clone()));
    runtime.spawn(notifications::run(Arc::new(config.clone()), shared.clone()));
    if let Some(collector) = config.traces.clone() {
        tokio::spawn(traces::send(collector, config.name.clone(), store.clone()));
    }
}

/// Starts the tasks that monitor the local server and its volumes.
fn watch_server(
    config: &HostConfig,
    local: &Arc<LocalServer>,
    (view, shared): (&ClusterView, &Arc<SharedSnapshot>),
    (events, probe_local): (&mpsc::UnboundedSender<ControllerEvent>, &Arc<Notify>),
    runtime: &Handle,
) -> Arc<DiskWatch> {
    let disk = DiskWatch::begin(config, local.clone(), view.clone(), shared.clone());
    runtime.spawn(checkup::run(config.clone(), local.clone(), shared.clone(), disk.clone()));
    if config.kind != Kind::Data {
        return disk;
    }
    let known = (view.clone(), shared.clone());
    runtime.spawn(probes::probe(local.clone(), known, events.clone(), probe_local.clone()));
    runtime.spawn(probes::watch_cpu_limit(shared.clone()));
    overrides::watch(local.clone(), runtime.clone());
    runtime.spawn(probes::maintain_slots_and_roles(local.clone(), view.clone(), shared.clone()));
    disk
}

fn wal_witness(config: &HostConfig, identity: &Identity, secrets: &Keyring) -> Option<Arc<WalWitness>> {
    let bytes_max = config.wal_max_mb.saturating_mul(1 << 20);
    (config.kind == Kind::WalWitness)
        .then(|| Arc::new(WalWitness::new(wal_dir(config), identity.clone(), secrets.clone(), bytes_max)))
}

fn local_server(config: &HostConfig, guard: Guard, secrets: &Keyring) -> Result<LocalServer, StartError> {
    // Without an agent, the guard would stop a running server. The checkup reports the file, and tries again.
    if let Err(why) = crate::base::environment::load(config) {
        tracing::error!(%why, "TAN0679: continuing without postgres.environment_file");
    }
    let (bin_dir, port, listen) = match &config.postgres {
        Some(p) => (p.bin_dir.clone(), p.port, p.listen.clone()),
        None => (PathBuf::new(), 0, Vec::new()),
    };
    let dir = server_dir(config)?;
    let run_as = owner(config)?;
    let programs =
        if config.kind == Kind::Data { Programs::for_member(dir.dir(), &bin_dir)? } else { Programs::none() };
    let programs = SelectedPrograms::new(programs, dir.dir(), &bin_dir);
    dir.create(run_as)?;
    let node = config.name.to_string();
    let server = ServerConfig { node, listen, port, members: 3, ..ServerConfig::default() };
    // A server on loopback needs TLS only for relayed connections.
    let offers_tls = server.listens_beyond_loopback() || config.kind == Kind::Data && programs.supports_tls();
    let tls = offers_tls.then(|| server_tls::install(config, &dir, run_as)).transpose()?;
    let ca = dir.secrets().join(server_tls::TRUSTED);
    let transport = if server.listens_beyond_loopback() { Transport::Tls { ca } } else { Transport::Plain };
    let memory_scope = crate::base::sizing::memory_scope(config);
    let server = ServerConfig { tls, memory_scope, capacity: memory_scope.capacity(&dir.pgdata()), ..server };
    let log = dir.log_file();
    let site = ServerEnvironment { dir, programs, run_as, secrets: secrets.clone(), transport, guard, log };
    Ok(LocalServer::new(site, server))
}
