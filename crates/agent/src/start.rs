//! Puts an agent together from its configuration, and runs it.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use api::HostConfig;
use api::address_book::{self, AddressBook};
use cluster::command::{Kind, Member, MemberState};
use cluster::{ClusterState, NodeId, Time};
use failover::facts::Facts;
use failover::{Controller, Event};
use guard::client::Client as Guard;
use guard::second_hand;
use os::durable;
use peers::{Bearer, Identity, Peers, Subscribers};
use postgres::config::{Floor, ServerConfig, Transport};
use postgres::perform::{Hands, Site};
use postgres::salvage::Shelf;
use postgres::{Keyring, NodeDir, Programs, RunAs};
use store::Store;
use store::embedded::{DiskError, Start, Wire};
use store::record::Unfit;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::block_in_place;

use crate::address::Addresses;
use crate::calls::Callee;
use crate::certificates::{Certificates, ROTATION_LIMIT};
use crate::disk_watch::DiskWatch;
use crate::executor::Tools;
use crate::founding;
use crate::gone;
use crate::hooks::Hooks;
use crate::http;
use crate::keeper::Keeper;
use crate::kept_in;
use crate::other_store::Kept;
use crate::overrides;
use crate::routing::Routing;
use crate::run::{Agent, Wires};
use crate::seat;
use crate::secrets::{Custody, Vault};
use crate::settings::proxy::Check;
use crate::shared::Shared;
use crate::shutdown::Stopper;
use crate::source::Source;
use crate::traces;
use crate::turn::Turn;
use crate::wal_witness::WalHands;
use crate::{build, server_tls};
use crate::{incidents, listen, observer, proxy_troubles, standby, wal_house, watchers, welcome};

/// Why an agent can't start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Certificates, addresses.
    #[error(transparent)]
    Peers(#[from] peers::PeersError),
    /// The server's side.
    #[error(transparent)]
    Postgres(#[from] postgres::Error),
    /// The promises.
    #[error(transparent)]
    Vows(#[from] crate::vows::VowsError),
    /// The HTTP API.
    #[error(transparent)]
    Http(#[from] http::HttpError),
    /// The store.
    #[error("{0}")]
    Store(String),
    /// The certificate is another node's.
    #[error(
        "TAN0605: the certificate in '{path}' is of {found}, and this host is configured as '{name}'. Nothing was started"
    )]
    OtherNode {
        /// The certificate.
        path: String,
        /// Whose it is.
        found: Bearer,
        /// Ours.
        name: NodeId,
    },
    /// The passwords are missing.
    #[error(
        "TAN0606: the cluster's passwords are not in '{0}'. Copy that folder from another member, mode 0600"
    )]
    NoSecrets(PathBuf),
    /// Nobody to ask for a seat.
    #[error(
        "TAN0607: this node has no seat yet, no bootstrap file and nobody to ask: set 'join' to another agent's address"
    )]
    NobodyToAsk,
}

impl From<os::Error> for StartError {
    fn from(e: os::Error) -> StartError {
        StartError::Postgres(e.into())
    }
}

impl From<guard::client::Error> for StartError {
    fn from(e: guard::client::Error) -> StartError {
        StartError::Postgres(e.into())
    }
}

/// Where the guard of this host listens.
#[must_use]
pub fn guard_socket(config: &HostConfig) -> PathBuf {
    let short = config.postgres.as_ref().and_then(|p| p.socket_dir.clone());
    short.unwrap_or_else(|| config.data_dir.join("run")).join("guard.sock")
}

/// The data directory of this host's server.
#[must_use]
pub fn pgdata(config: &HostConfig) -> PathBuf {
    config.data_dir.join("pgdata")
}

/// The guard is told the deadline, and a thread of its own keeps it too, which no runtime that stands still holds up.
fn keep_deadline(hands: Arc<Hands>, deadline: watch::Receiver<Option<Time>>) -> Result<(), StartError> {
    tokio::spawn(watchers::arm(hands.clone(), deadline));
    let keep = move || second_hand::keep(&hands.site().guard, &hands.site().dir.pgdata());
    let thread = std::thread::Builder::new().name("deadline".into()).spawn(keep);
    let failed = |e: std::io::Error| postgres::Error::Guard {
        deed: "have its deadline kept by the agent as well",
        why: e.to_string(),
    };
    thread.map(drop).map_err(|e| failed(e).into())
}

pub(crate) fn own_identity(config: &HostConfig) -> Result<Identity, StartError> {
    let identity = server_tls::identity(config)?;
    if *identity.bearer() == Bearer::Node(config.name.clone()) {
        return Ok(identity);
    }
    let path = config.tls.cert.display().to_string();
    Err(StartError::OtherNode { path, found: identity.bearer().clone(), name: config.name.clone() })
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
    std::fs::create_dir_all(seat::store_dir(&config)).map_err(|e| StartError::Store(e.to_string()))?;
    let (events_tx, events) = mpsc::unbounded_channel();
    let shared = Arc::new(Shared::default());
    shared.set_subscribers(subscribers.clone());
    let (store, wire, keeper, incoming) = take_seat(&config, &peers, &hands.site().guard, incoming).await?;
    let source = Source::new(config.name.clone());
    let callee = callee(&config, (identity, vault), &hands, &peers, &shared, &deeds, check_proxy);
    callee.keep(&store, &shared);
    deeds.spawn(standby::watch(callee.clone(), store.clone(), events_tx.clone()));
    crate::disk_watch::stamp::watch(&config, &callee, (&store, &shared), &events_tx);
    let (known, asked) = ((store.clone(), shared.clone()), callee.clone());
    tokio::spawn(listen::to_peers(incoming, wire, known, config.clone(), asked, events_tx.clone()));
    if let Some(guests) = peers.guests() {
        tokio::spawn(welcome::serve(guests, config.clone(), store.clone(), shared.clone()));
    }
    mind_members(&config, &peers, (&store, &shared), &hands, &deeds);
    let [again, read, look] = std::array::from_fn(|_| Arc::new(Notify::new()));
    tokio::spawn(Stopper::new(&callee, &store).listen(news, again.clone()));
    tokio::spawn(watchers::read_store(store.clone(), read.clone(), events_tx.clone()));
    tokio::spawn(watchers::look_at_leader(source.clone(), look.clone(), events_tx.clone()));
    let disk = match config.kind {
        Kind::Data => watch_server(&config, &hands, (&source, &shared), (&events_tx, &again), &deeds),
        Kind::Witness | Kind::WalWitness => Arc::default(),
    };
    if let Some(wal) = &wal {
        let (wal, source, shared) = (wal.clone(), source.clone(), shared.clone());
        deeds.spawn(wal_house::probe(wal, source, shared, events_tx.clone(), again.clone()));
    }
    http::serve(&config, shared.clone(), store.clone(), callee, peers.clone()).await?;
    let (guard, own, of_store) = (hands.site().guard.clone(), store.clone(), config.clone());
    let tools = Tools {
        hands,
        wal,
        peers,
        shared: shared.clone(),
        routing: Arc::new(Routing::new(source.clone(), shared.clone(), subscribers)),
        keeper,
        hooks: Hooks::begin(&config, &store),
        replica: Arc::new(crate::archive::means(&config.replica)),
        disk,
        addresses: Addresses::begin(&of_store, &guard),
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
    match own.health().unfit {
        Some(why) => Err(no_part(&of_store, &guard, &own, why).await),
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
    let (turn, rotation) = (tokio::sync::Mutex::default(), Turn::new(ROTATION_LIMIT));
    let certificates = Certificates { config, identity, peers, hands: hands.clone(), shared, turn, rotation };
    let (certificates, secrets) = (Arc::new(certificates), Arc::new(secrets));
    Callee { hands, certificates, secrets, deeds: deeds.clone(), check_proxy }
}

/// The store has ended, and with it our part in the cluster, for now or for this life.
async fn no_part(config: &HostConfig, guard: &Guard, store: &Store, why: Unfit) -> StartError {
    let restored = why == Unfit::Restored;
    let why = out_of_service(guard, why.into()).await;
    let anew = if restored { Kept::begin_anew(config, &store.state()) } else { Ok(()) };
    anew.map_or_else(StartError::Store, |()| why)
}

/// Our seat, the others' addresses, instances of RDS, and what is agreed, for whoever collects it.
fn mind_members(
    config: &HostConfig,
    peers: &Peers,
    (store, shared): (&Store, &Arc<Shared>),
    hands: &Arc<Hands>,
    deeds: &Handle,
) {
    deeds.spawn(observer::observe(config.name.clone(), store.clone(), shared.clone()));
    // It reads whom to ask from a disk that may hang.
    deeds.spawn(gone::mind_seat(config.clone(), peers.clone(), store.clone(), shared.clone()));
    tokio::spawn(follow_members(store.clone(), peers.clone(), hands.clone(), config.clone()));
    tokio::spawn(proxy_troubles::share(config.name.clone(), peers.clone(), shared.clone()));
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
    deeds.spawn(watchers::probe(hands.clone(), known, events.clone(), again.clone()));
    overrides::watch(hands.clone(), deeds.clone());
    deeds.spawn(watchers::keep_house(hands.clone(), source.clone(), shared.clone()));
    DiskWatch::begin(config.data_dir.clone(), source.clone())
}

/// Where a witness keeps WAL.
#[must_use]
pub fn wal_dir(config: &HostConfig) -> PathBuf {
    config.data_dir.join("wal")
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

/// Where the WAL is that we may be asked for.
pub(crate) fn shelf(config: &HostConfig) -> postgres::Result<Shelf> {
    if config.kind == Kind::Data {
        Shelf::of_server(&pgdata(config))
    } else {
        Shelf::of_witness(&wal_dir(config))
    }
}

/// The folder of our server, and where its socket is.
pub(crate) fn server_dir(config: &HostConfig) -> Result<NodeDir, postgres::Error> {
    match config.postgres.as_ref().and_then(|p| p.socket_dir.as_ref()) {
        Some(sockets) => NodeDir::with_sockets(&config.data_dir, sockets),
        None => NodeDir::new(&config.data_dir),
    }
}

/// Whose the folder of our server is. A host without PostgreSQL need not have its user.
pub(crate) fn owner(config: &HostConfig) -> Result<RunAs, postgres::Error> {
    RunAs::for_server()
        .or_else(|why| if config.kind == Kind::Data { Err(why.into()) } else { Ok(RunAs::current()) })
}

/// As tells boots, requests and stores apart.
pub(crate) fn random_number() -> u64 {
    let mut bytes = [0u8; 8];
    // Without randomness the time will do.
    let random = getrandom::fill(&mut bytes).map(|()| u64::from_le_bytes(bytes));
    random.unwrap_or_else(|_| crate::clock::unix_ms())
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

type Seat = (Store, Option<Wire>, Arc<Keeper>, mpsc::Receiver<peers::Incoming>);

/// Opens the store, or makes it, or asks for a seat first.
async fn take_seat(
    config: &HostConfig,
    peers: &Peers,
    guard: &Guard,
    incoming: mpsc::Receiver<peers::Incoming>,
) -> Result<Seat, StartError> {
    let dir = seat::store_dir(config);
    // Each wait for the disk lets other tasks go on: the guard kills an agent that is silent for a second.
    block_in_place(|| founding::settle(&dir)).map_err(StartError::Store)?;
    let (vows, kept) = (dir.join("vows"), Kept::of(&dir));
    let mut told = None;
    let start = match block_in_place(|| seat::known_start(config)).map_err(StartError::Store)? {
        Some(start) => start,
        None if config.agents_to_ask().is_empty() && kept.others.is_empty() => {
            return Err(StartError::NobodyToAsk);
        }
        None => {
            // Promises of a life that is over must not be mistaken for ours, and
            // what has no seat has no server.
            let _ = std::fs::remove_file(&vows);
            guard.kill_tree().await?;
            let (seat, state) = seat::ask_for_seat(config, peers, random_number(), &kept).await;
            if kept.life > 0 && seat.incarnation == kept.life {
                kept.restore_promises(&dir).map_err(|e| StartError::Store(e.to_string()))?;
            }
            peers.set_peers(&others(&state, &config.name, &[]));
            told = Some(state);
            Start::Join(seat.raft_id)
        }
    };
    if start == Start::Again && !vows.exists() {
        return Err(crate::vows::VowsError::Damaged(vows).into());
    }
    let keeper = Arc::new(block_in_place(|| Keeper::open(&vows))?);
    let (store, wire) = match block_in_place(|| kept_in::open(config, &dir, &start, told, peers)) {
        Ok(opened) => opened,
        Err(why) => return Err(out_of_service(guard, why).await),
    };
    block_in_place(|| Kept::forget(&dir));
    if seat::makes_cluster(config) {
        let (config, store) = (config.clone(), store.clone());
        tokio::spawn(async move { seat::claim(&config, &store).await });
    }
    Ok((store, wire, keeper, incoming))
}

/// A node whose build may not take part has no server either: it would acknowledge
/// commits that nobody can ask it for.
async fn out_of_service(guard: &Guard, why: DiskError) -> StartError {
    if matches!(why, DiskError::Unfit(_))
        && let Err(why) = guard.kill_tree().await
    {
        tracing::error!(%why, "the server of this node, which must not serve, can't be stopped");
    }
    StartError::Store(why.to_string())
}

/// Everybody with a seat; whoever was taken out and still votes in the store, for it may be
/// needed to agree that it goes; and whoever was declared dead, to hear of it if it lives.
fn others(state: &ClusterState, me: &NodeId, voters: &[u64]) -> BTreeMap<NodeId, String> {
    let told = |m: &Member| m.has_seat() || voters.contains(&m.raft_id) || m.state == MemberState::WrittenOff;
    let present = state.members.iter().filter(|(n, m)| *n != me && told(m));
    present.map(|(n, m)| (n.clone(), m.addresses.peers.clone())).collect()
}

/// For a start on which our store is gone, or knows nobody any more who is there.
async fn remember(config: &HostConfig, book: &mut AddressBook, now: AddressBook) {
    if *book == now {
        return;
    }
    let (file, text) = (config.address_book_file(), serde_json::to_vec_pretty(&now).unwrap_or_default());
    // Tried again with the next change, or at the next start.
    *book = now;
    if let Err(why) =
        postgres::blocking::off_loop(move || Ok(durable::replace(&file, &text, RunAs::current())?)).await
    {
        tracing::warn!(%why, "where the other members are can't be remembered");
    }
}

/// Connections and configuration follow what is agreed.
async fn follow_members(store: Store, peers: Peers, hands: Arc<Hands>, config: HostConfig) {
    let (mut state, mut health) = (store.watch(), store.watch_health());
    let (mut book, mut level) = (config.address_book(), crate::level::noted(&config));
    loop {
        let now = state.borrow_and_update().clone();
        let voters = health.borrow_and_update().voters.clone();
        if now.exists() {
            peers.set_peers(&others(&now, &config.name, &voters));
            hands.set_member(now.member_id(&config.name).filter(|id| id.incarnation > 0));
            let mut server = hands.config();
            server.members = now.members.len().max(3);
            server.parameters = now.settings.parameters.clone();
            server.notice = standby::notice(&now);
            (server.hba, server.ident) = (now.settings.hba.clone(), now.settings.ident.clone());
            server.promotion = now.settings.promotion;
            // Whoever is elected replays at once all that it has, whatever it is tagged with.
            let leads = now.is_led_by(&config.name);
            let tagged = now.members.get(&config.name).map_or(0, |m| m.tags.delay_s);
            server.delay_s = if leads { 0 } else { tagged };
            hands.set_config(server);
            hands.set_copy_rate(now.settings.clone_rate_mb);
            remember(&config, &mut book, address_book::of(&now, &config.name)).await;
            crate::level::note(&config, &mut level, now.level).await;
        }
        let changed = tokio::select! {
            changed = state.changed() => changed,
            changed = health.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}
