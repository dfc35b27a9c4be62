//! Puts an agent together from its configuration, and runs it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use api::HostConfig;
use cluster::Time;
use cluster::command::Kind;
use failover::facts::Facts;
use failover::{Controller, Event};
use guard::client::Client as Guard;
use guard::second_hand;
use peers::{Identity, Peers, Subscribers};
use postgres::config::{Floor, ServerConfig, Transport};
use postgres::perform::{Hands, Site};
use postgres::{Keyring, Programs};
use store::Store;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};

use crate::actions::context::Tools;
use crate::actions::hooks::Hooks;
use crate::actions::routing::Routing;
use crate::actions::shutdown::Stopper;
use crate::actions::vip::Addresses;
use crate::actions::{archive, slot_copies};
use crate::base::build;
use crate::base::cluster_view::Source;
use crate::base::durable_state::Keeper;
use crate::base::error::StartError;
use crate::base::member_lock::Turn;
use crate::base::paths::{self, owner, server_dir, wal_dir};
use crate::base::random::random_number;
use crate::base::snapshot::Shared;
use crate::dispatch::calls::Callee;
use crate::dispatch::listener;
use crate::membership::follow::follow_members;
use crate::membership::startup::{no_part, take_seat};
use crate::membership::{admit, removal};
use crate::monitor::disk_watch::DiskWatch;
use crate::monitor::{overrides, probes, stamp};
use crate::run::{Agent, Wires};
use crate::security::certificates::{Certificates, ROTATION_LIMIT};
use crate::security::secrets::{Custody, Vault};
use crate::security::server_tls::{self, own_identity};
use crate::settings::proxy::{self, Check};
use crate::settings::{self};
use crate::standby_cluster::StandbyCluster;
use crate::telemetry::{incidents, proxy_errors, traces};
use crate::wal_witness::receiver::WalHands;
use crate::wal_witness::retention;
use crate::{http, rds_observer};

pub use crate::base::paths::{guard_socket, pgdata};

/// The guard is told the deadline, and a thread of its own keeps it too, which no runtime that stands still holds up.
fn keep_deadline(hands: Arc<Hands>, deadline: watch::Receiver<Option<Time>>) -> Result<(), StartError> {
    tokio::spawn(probes::arm(hands.clone(), deadline));
    let keep = move || second_hand::keep(&hands.site().guard, &hands.site().dir.pgdata());
    let thread = std::thread::Builder::new().name("deadline".into()).spawn(keep);
    let failed = |e: std::io::Error| postgres::Error::Guard {
        deed: "have its deadline kept by the agent as well",
        why: e.to_string(),
    };
    thread.map(drop).map_err(|e| failed(e).into())
}

/// Runs the agent of this host until it is killed. `deeds` runs what may wait
/// for a disk or for a server, so that it delays no heartbeat.
///
/// # Errors
/// Why it could not start.
pub async fn run(config: HostConfig, deeds: Handle, check_proxy: Check) -> Result<(), StartError> {
    let identity = own_identity(&config)?;
    let vault = Arc::new(Vault::open(&config)?);
    let wal = wal_hands(&config, &identity, &vault.keyring)?;
    let (guard, news) = Guard::connect(&guard_socket(&config)).await?;
    let hands = Arc::new(hands(&config, guard, &vault.keyring)?);
    let (guard_tx, guard_rx) = watch::channel(None);
    keep_deadline(hands.clone(), guard_rx)?;
    let listen = config.listen.peers.clone();
    let (subscribers, asks) = Subscribers::open();
    let wiring = peers::Config { identity: identity.clone(), listen, subscribers: subscribers.clone() };
    let (peers, incoming) = Peers::start(wiring).await?;
    std::fs::create_dir_all(paths::store_dir(&config)).map_err(|e| StartError::Store(e.to_string()))?;
    let (events_tx, events) = mpsc::unbounded_channel();
    let shared = Arc::new(Shared::default());
    shared.set_subscribers(subscribers.clone());
    let (store, wire, keeper, incoming) = take_seat(&config, &peers, &hands.site().guard, incoming).await?;
    let source = Source::new(config.name.clone());
    let callee = callee(&config, (identity, vault), &hands, &peers, &shared, &deeds, check_proxy);
    spawn_sync_tasks(&config, &callee, &peers, (&store, &shared));
    deeds.spawn(callee.standby.clone().watch(store.clone(), events_tx.clone()));
    stamp::watch(&config, &hands, (&store, &shared), &events_tx, &deeds);
    let (known, asked) = ((store.clone(), shared.clone()), callee.clone());
    tokio::spawn(listener::to_peers(incoming, wire, known, config.clone(), asked, events_tx.clone()));
    if let Some(guests) = peers.guests() {
        tokio::spawn(admit::serve(guests, config.clone(), store.clone(), shared.clone()));
    }
    mind_members(&config, &peers, (&store, &shared), &hands, &deeds);
    let [again, read, look] = std::array::from_fn(|_| Arc::new(Notify::new()));
    let guard = hands.site().guard.clone();
    let stopper =
        Stopper::new(config.name.clone(), guard.clone(), store.clone(), peers.clone(), shared.clone());
    tokio::spawn(stopper.listen(news, again.clone()));
    tokio::spawn(probes::read_store(store.clone(), read.clone(), events_tx.clone()));
    tokio::spawn(probes::look_at_leader(source.clone(), look.clone(), events_tx.clone()));
    let disk = match config.kind {
        Kind::Data => watch_server(&config, &hands, (&source, &shared), (&events_tx, &again), &deeds),
        Kind::Witness | Kind::WalWitness => Arc::default(),
    };
    if let Some(wal) = &wal {
        let (wal, source, shared) = (wal.clone(), source.clone(), shared.clone());
        deeds.spawn(retention::probe(wal, source, shared, events_tx.clone(), again.clone()));
    }
    http::serve(&config, shared.clone(), store.clone(), callee, peers.clone()).await?;

    let tools = Tools {
        hands,
        wal,
        peers,
        shared: shared.clone(),
        routing: Arc::new(Routing::new(source.clone(), shared.clone(), subscribers)),
        keeper,
        hooks: Hooks::begin(&config, &store),
        replica: Arc::new(archive::means(&config.replica)),
        disk,
        addresses: Addresses::begin(&config, &guard),
        store: store.clone(),
        source,
        events: events_tx.clone(),
        runtime: deeds,
    };
    let agent = Agent::new(Controller::new(facts(&config, &tools.keeper)), tools, shared);
    let mut state = store.watch();
    // What is agreed at the start is news as well: nothing may follow it, as where a store was
    // founded anew or its log is folded.
    state.mark_changed();
    agent.run(Wires { events, events_tx, state, look, again, read, asks, guard: guard_tx }).await;
    match store.health().unfit {
        Some(why) => Err(no_part(&config, &guard, &store, why).await),
        None => Ok(()),
    }
}

/// What we know of ourselves at the start.
fn facts(config: &HostConfig, keeper: &Keeper) -> Facts {
    let facts = Facts::new(config.name.clone(), random_number(), config.kind, keeper.vows());
    Facts { level: build::level(), build: build::version(), ..facts }
}

/// What other agents may ask of this host.
fn callee(
    config: &HostConfig,
    (identity, vault): (Identity, Arc<Vault>),
    hands: &Arc<Hands>,
    peers: &Peers,
    shared: &Arc<Shared>,
    deeds: &Handle,
    check_proxy: Check,
) -> Callee {
    let (config, hands, peers, shared) = (config.clone(), hands.clone(), peers.clone(), shared.clone());
    let secrets = Custody {
        vault,
        hands: hands.clone(),
        peers: peers.clone(),
        shared: shared.clone(),
        turn: tokio::sync::Mutex::default(),
    };
    let standby = StandbyCluster {
        me: config.name.clone(),
        kind: config.kind,
        hands: hands.clone(),
        peers: peers.clone(),
        shared: shared.clone(),
    };
    let (turn, rotation) = (tokio::sync::Mutex::default(), Turn::new(ROTATION_LIMIT));
    let certificates = Certificates { config, identity, peers, hands: hands.clone(), shared, turn, rotation };
    let (certificates, secrets) = (Arc::new(certificates), Arc::new(secrets));
    Callee { hands, certificates, secrets, standby, deeds: deeds.clone(), check_proxy }
}

/// Starts the tasks that keep certificates, passwords, settings and slots up to date.
fn spawn_sync_tasks(
    config: &HostConfig,
    callee: &Callee,
    peers: &Peers,
    (store, shared): (&Store, &Arc<Shared>),
) {
    let Callee { hands, certificates, secrets, deeds, .. } = callee;
    deeds.spawn(certificates.clone().keep());
    deeds.spawn(secrets.clone().keep());
    if config.kind == Kind::Data {
        let me = &config.name;
        deeds.spawn(settings::keep(hands.clone(), shared.clone(), store.clone(), me.clone()));
        deeds.spawn(proxy::keep(config.clone(), store.clone()));
        deeds.spawn(slot_copies::keep(hands.clone(), peers.clone(), shared.clone(), me.clone()));
    }
}

/// Our seat, the others' addresses, instances of RDS, and what is agreed, for whoever collects it.
fn mind_members(
    config: &HostConfig,
    peers: &Peers,
    (store, shared): (&Store, &Arc<Shared>),
    hands: &Arc<Hands>,
    deeds: &Handle,
) {
    deeds.spawn(rds_observer::observe(config.name.clone(), store.clone(), shared.clone()));
    // It reads whom to ask from a disk that may hang.
    deeds.spawn(removal::mind_seat(config.clone(), peers.clone(), store.clone(), shared.clone()));
    tokio::spawn(follow_members(store.clone(), peers.clone(), hands.clone(), config.clone()));
    tokio::spawn(proxy_errors::share(config.name.clone(), peers.clone(), shared.clone()));
    tokio::spawn(incidents::record(config.name.clone(), store.clone(), shared.clone()));
    if let Some(collector) = config.traces.clone() {
        tokio::spawn(traces::send(collector, config.name.clone(), store.clone()));
    }
}

/// All that looks at our own server, and at its disk.
fn watch_server(
    config: &HostConfig,
    hands: &Arc<Hands>,
    (source, shared): (&Source, &Arc<Shared>),
    (events, again): (&mpsc::UnboundedSender<Event>, &Arc<Notify>),
    deeds: &Handle,
) -> Arc<DiskWatch> {
    let known = (source.clone(), shared.clone());
    deeds.spawn(probes::probe(hands.clone(), known, events.clone(), again.clone()));
    overrides::watch(hands.clone(), deeds.clone());
    deeds.spawn(probes::keep_house(hands.clone(), source.clone(), shared.clone()));
    DiskWatch::begin(config.data_dir.clone(), source.clone())
}

fn wal_hands(
    config: &HostConfig,
    identity: &Identity,
    secrets: &Keyring,
) -> Result<Option<Arc<WalHands>>, StartError> {
    if config.kind != Kind::WalWitness {
        return Ok(None);
    }
    let bytes_max = config.wal_max_mb.saturating_mul(1 << 20);
    let hands = WalHands::new(wal_dir(config), identity.clone(), secrets.clone(), bytes_max);
    Ok(Some(Arc::new(hands)))
}

fn hands(config: &HostConfig, guard: Guard, secrets: &Keyring) -> Result<Hands, StartError> {
    let (bin_dir, port, listen) = match &config.postgres {
        Some(p) => (p.bin_dir.clone(), p.port, p.listen.clone()),
        None => (PathBuf::new(), 0, Vec::new()),
    };
    let dir = server_dir(config)?;
    let run_as = owner(config)?;
    let programs = if config.kind == Kind::Data { Programs::find(&bin_dir)? } else { Programs::none() };
    dir.create(run_as)?;
    let server = ServerConfig {
        notice: None,
        node: config.name.to_string(),
        listen,
        port,
        tls: None,
        delay_s: 0,
        members: 3,
        parameters: BTreeMap::new(),
        hba: Vec::new(),
        ident: Vec::new(),
        promotion: cluster::Promotion::Auto,
        floor: Floor::default(),
    };
    let tls = if server.listens_beyond_loopback() {
        Some(server_tls::install(config, &dir, run_as)?)
    } else {
        None
    };
    let ca = dir.secrets().join(server_tls::TRUSTED);
    let transport = if tls.is_some() { Transport::Tls { ca } } else { Transport::Plain };
    let server = ServerConfig { tls, ..server };
    let log = dir.log_file();
    Ok(Hands::new(Site { dir, programs, run_as, secrets: secrets.clone(), transport, guard, log }, server))
}
