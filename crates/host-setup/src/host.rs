//! Sets up this host as a member of a new or existing cluster.
//!
//! `init` generates the CA, the passwords and the API token, and `join` obtains them from a member. All
//! checks run before the first file is written, and an existing member's files are never overwritten.

pub mod adopt;
pub mod declared;
mod etcd;
pub mod existing;
mod join;
mod layout;
pub mod release;
pub mod restore;
pub mod unit;

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use api::standby::StandbyLink;
use cluster::NodeId;
use cluster::command::Kind;
use cluster::rds::Fleet;
use host_config::{HostConfig, file};
use os::durable;
use peers::TrustStore;
use peers::certs::{self, CertificateAuthority};
use postgres::secrets::Password;
use postgres::{Programs, RunAs, Secrets};

use agent::base::paths;
use agent::membership::admit::AdmitGrant;
use agent::membership::etcd_access::EtcdAccess;
use agent::security::{secrets, token};

pub use agent::base::sizing::initial_sizing;
pub use join::{join, renew};
pub use layout::{HostLayout, Ports};

pub const CONFIG: &str = "tanist.toml";
/// The file in a member's directory that exists while a restore is in progress.
const RESTORE_RECORD: &str = "restore/record.json";

#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error(transparent)]
    Token(#[from] token::InvalidToken),
    #[error(
        "TAN0036: '{}' already exists, so this host belongs to a cluster. Nothing was changed; start \
         it with 'tanist run'. To start over, stop Tanist and move away {} and {}, which holds the \
         database", .found.display(), .dir.display(), .data_dir.display()
    )]
    AlreadyMember { found: PathBuf, dir: PathBuf, data_dir: PathBuf },
    #[error(
        "TAN0037: could not listen on {address}: {why}. Check that the address belongs to this host \
         and that the port is free. Nothing was changed; --address sets the advertised address, \
         --listen the listen address"
    )]
    Address { address: String, why: String },
    #[error("TAN0038: could not reach a member that can admit this host. Nothing was changed. {0}")]
    NoMemberReachable(String),
    #[error("{0}. Nothing was changed on this host")]
    Refused(String),
    /// A host configured with `seeds` cannot create or join its cluster. The message has an error code.
    #[error("{0}")]
    Declared(String),
    /// A restore was refused or has failed. The message has an error code.
    #[error("{0}")]
    Restore(String),
    /// pgBackRest or recovery failed.
    #[error(transparent)]
    Backup(#[from] backup::Error),
    #[error(
        "TAN0039: could not find a PostgreSQL installation. Install PostgreSQL, or specify its binary \
         directory with --pg-bin"
    )]
    NoPostgres,
    #[error("TAN0092: invalid link: {0}. Nothing was changed")]
    Link(String),
    #[error("TAN0045: {0}. Nothing was changed")]
    OtherHost(String),
    #[error("TAN0051: cannot adopt the PostgreSQL server in '{}': {why}. Nothing was stopped or changed", .pgdata.display())]
    NotAdoptable { pgdata: PathBuf, why: String },
    #[error(
        "TAN0785: adoption would discard the rows of {0}. Nothing was changed. Run ALTER TABLE ... SET LOGGED on the tables to keep, or accept the loss with --discard-unlogged"
    )]
    Unlogged(String),
    #[error(
        "TAN0052: {why}. This host is a member, but its database is still in '{}'. Stop that server, \
         move the directory to '{}', and start Tanist", .pgdata.display(), .to.display()
    )]
    AdoptionIncomplete { pgdata: PathBuf, to: PathBuf, why: String },
    /// A systemd unit cannot be written or used.
    #[error("TAN0842: {0}. Nothing was changed")]
    Unit(String),
    #[error("TAN0843: could not release this host: {0}")]
    NotReleasable(String),
    #[error("TAN0844: Tanist has stopped on this host, but PostgreSQL is not in service yet: {why}. The \
         data in '{}' is intact; see the PostgreSQL log and the reference for this error code", .pgdata.display())]
    ReleaseIncomplete { why: String, pgdata: PathBuf },
    #[error(transparent)]
    Peers(#[from] peers::PeersError),
    #[error(transparent)]
    Postgres(#[from] postgres::Error),
    #[error(transparent)]
    Config(#[from] host_config::ConfigError),
}

impl From<os::Error> for HostError {
    fn from(e: os::Error) -> Self {
        Self::Postgres(e.into())
    }
}

/// The credentials that all members share.
pub(crate) struct SharedFiles {
    authorities: TrustStore,
    secrets: Secrets,
    api_token: String,
    etcd: Option<EtcdAccess>,
}

impl SharedFiles {
    /// Generates the credentials of a new cluster, and the certificate and key of its first member.
    fn generate(config: &HostConfig) -> Result<(Self, String, String), HostError> {
        let authority = CertificateAuthority::create(&config.cluster)?;
        let own = authority.issue(&config.name, std::slice::from_ref(&config.address))?;
        let files = Self {
            authorities: TrustStore::parse(authority.certificate(), authority.key())?,
            secrets: Secrets::generate()?,
            api_token: Password::generate()?.reveal().to_string(),
            etcd: None,
        };
        Ok((files, own.certificate, own.key))
    }

    /// Splits an admission response into the shared credentials and the new member's certificate.
    fn granted(grant: AdmitGrant) -> Result<(Self, String), HostError> {
        let secrets = Secrets::revealed(&grant.passwords)?;
        let authorities = TrustStore::parse(&grant.authorities, &grant.keys)?;
        Ok((Self { authorities, secrets, api_token: grant.api_token, etcd: grant.etcd }, grant.certificate))
    }
}

/// Creates a cluster with this host as its only member, and returns the path of the configuration file.
pub fn init(layout: &HostLayout, cluster: &str, name: &NodeId) -> Result<PathBuf, HostError> {
    create_cluster(layout, cluster, (name, Kind::Data), b"", None)
}

/// Like [`init`], for a standby cluster that replicates from the source in `link`.
pub fn init_standby(
    layout: &HostLayout,
    cluster: &str,
    name: &NodeId,
    link: &StandbyLink,
) -> Result<PathBuf, HostError> {
    if cluster == link.source.cluster {
        return Err(HostError::Link(format!(
            "the source cluster is also named '{cluster}'; choose another name with --cluster"
        )));
    }
    let ours = Programs::find(layout.pg_bin.as_ref().ok_or(HostError::NoPostgres)?)?.version.major();
    if ours != link.major {
        let why = format!(
            "the source runs PostgreSQL {}, but this host has {ours}; select matching binaries with \
             --pg-bin",
            link.major
        );
        return Err(HostError::Link(why));
    }
    let first = serde_json::to_vec(link).map_err(|e| HostError::Link(e.to_string()))?;
    create_cluster(layout, cluster, (name, Kind::Data), &first, None)
}

/// Like [`init`], for an observer of the RDS instances in `fleet`.
pub fn init_over_rds(
    layout: &HostLayout,
    cluster: &str,
    name: &NodeId,
    fleet: &Fleet,
) -> Result<PathBuf, HostError> {
    let first = serde_json::to_vec(fleet).unwrap_or_default();
    create_cluster(layout, cluster, (name, Kind::Witness), &first, None)
}

/// Writes the files of a cluster's first member. `first` is the content of the bootstrap file. `taken` is the
/// port of the running server that is being adopted, if any.
fn create_cluster(
    layout: &HostLayout,
    cluster: &str,
    (name, kind): (&NodeId, Kind),
    first: &[u8],
    taken: Option<u16>,
) -> Result<PathBuf, HostError> {
    layout.must_be_free()?;
    let (config, etcd) = plan_cluster(layout, cluster, (name, kind), taken)?;
    let (files, certificate, key) = SharedFiles::generate(&config)?;
    let files = SharedFiles { etcd, ..files };
    write_files(&config, &layout.dir, &files, (&certificate, &key), first)
}

/// Builds the configuration of a new cluster's first member, and checks its ports and state store. Writes
/// nothing.
fn plan_cluster(
    layout: &HostLayout,
    cluster: &str,
    (name, kind): (&NodeId, Kind),
    taken: Option<u16>,
) -> Result<(HostConfig, Option<EtcdAccess>), HostError> {
    let mut config = layout.config(cluster, name, kind)?;
    config.bootstrap = Some(layout.data_dir.join("bootstrap"));
    let etcd = EtcdAccess::read(layout.store.as_ref()).map_err(HostError::Refused)?;
    config.store = etcd.as_ref().map(|e| e.configured(&layout.dir));
    drop(bind_ports(&config, taken)?);
    etcd::require_unused_name(layout.store.as_ref(), cluster)?;
    Ok((config, etcd))
}

fn restore_in_progress(data_dir: &Path) -> HostError {
    HostError::Restore(format!(
        "TAN1056: '{}' holds an unfinished restore. Nothing was changed; run 'tanist restore' with --resume or \
         --cancel for that --data-dir, or use another directory",
        data_dir.display()
    ))
}

/// Writes the host's files. The configuration comes last, so its presence means that the setup is complete.
fn write_files(
    config: &HostConfig,
    dir: &Path,
    files: &SharedFiles,
    (certificate, key): (&str, &str),
    first: &[u8],
) -> Result<PathBuf, HostError> {
    // Fails before anything is written if the user of PostgreSQL does not exist.
    paths::owner(config)?;
    let own = RunAs::current();
    durable::make_dir(dir, 0o755, own)?;
    save_credentials(config, files, (certificate, key))?;
    if let Some(etcd) = &files.etcd {
        etcd.write(dir)?;
    }
    if let Some(bootstrap) = &config.bootstrap {
        durable::replace(bootstrap, first, own)?;
    }
    let path = dir.join(CONFIG);
    durable::replace(&path, file::text(config).as_bytes(), own)?;
    Ok(path)
}

fn save_credentials(
    config: &HostConfig,
    files: &SharedFiles,
    (certificate, key): (&str, &str),
) -> Result<(), HostError> {
    let server = paths::owner(config)?;
    let home = paths::server_dir(config)?;
    home.create(server)?;
    // A file left by an interrupted rotation would take precedence over the new secrets.
    durable::remove(&secrets::rotation_file(config))?;
    files.secrets.store(&home.secrets(), server)?;
    files.authorities.save(&config.tls.ca)?;
    certs::save_pair(&config.tls.cert, &config.tls.key, certificate, key)?;
    // A token file that the operator provides may be read-only.
    if !text_file::read_token(&config.token_file).is_ok_and(|token| token == files.api_token) {
        durable::replace(&config.token_file, format!("{}\n", files.api_token).as_bytes(), RunAs::current())?;
    }
    Ok(())
}

/// Binds the host's ports, to check that they are free and to let a member test that they are reachable.
fn bind_ports(config: &HostConfig, taken: Option<u16>) -> Result<Vec<TcpListener>, HostError> {
    let free = |address: &String| taken.is_none_or(|port| !address.ends_with(&format!(":{port}")));
    layout::listened_on(config).into_iter().filter(free).map(|address| open(&address)).collect()
}

/// Like `bind_ports`, but ignores failures, because a member's agent or server may already be listening.
fn bind_free_ports(config: &HostConfig) -> Vec<TcpListener> {
    layout::listened_on(config).iter().filter_map(|address| open(address).ok()).collect()
}

fn open(address: &str) -> Result<TcpListener, HostError> {
    let failed = |e: std::io::Error| HostError::Address { address: address.to_string(), why: e.to_string() };
    TcpListener::bind(address).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent::secret_rotation::state::{KnownSecrets, SecretSet};
    use std::os::unix::fs::PermissionsExt;

    pub(crate) fn layout(at: &Path) -> HostLayout {
        let free = || TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let ports = Ports { api: free(), peers: free(), postgres: free(), write: free(), read: free() };
        HostLayout {
            address: "127.0.0.1".into(),
            dir: at.join("etc"),
            data_dir: at.join("var"),
            pg_bin: Some("/usr/bin".into()),
            unit: None,
            listen: Vec::new(),
            ports,
            proxy: true,
            zone: String::new(),
            store: None,
        }
    }

    #[test]
    fn init_writes_private_secrets_and_refuses_to_run_twice() {
        let at = tempfile::tempdir_in("/var/tmp").unwrap();
        let (layout, name) = (layout(at.path()), NodeId::new("db1").unwrap());
        let path = init(&layout, "shop", &name).unwrap();
        let config = HostConfig::load(&path).unwrap();
        assert_eq!((config.cluster.as_str(), &config.name), ("shop", &name));
        peers::Identity::load(&config.tls.ca, &config.tls.cert, &config.tls.key).unwrap();
        for secret in ["ca.key", "node.key", "token"] {
            let mode = std::fs::metadata(layout.dir.join(secret)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{secret}");
        }
        let again = init(&layout, "other", &name).unwrap_err().to_string();
        assert!(again.starts_with("TAN0036"), "{again}");
    }

    #[test]
    fn init_discards_a_leftover_rotation_file() {
        let at = tempfile::tempdir_in("/var/tmp").unwrap();
        let layout = layout(at.path());
        let earlier = KnownSecrets { used: SecretSet::generate(None).unwrap(), other: None };
        std::fs::create_dir(&layout.dir).unwrap();
        std::fs::write(layout.dir.join("secrets.between"), serde_json::to_vec(&earlier).unwrap()).unwrap();
        let path = init(&layout, "shop", &NodeId::new("db1").unwrap()).unwrap();
        let secret_store = secrets::SecretStore::open(&HostConfig::load(&path).unwrap()).unwrap();
        assert_ne!(*secret_store.known(), earlier);
    }

    #[test]
    fn init_with_an_unusable_address_writes_nothing() {
        let at = tempfile::tempdir_in("/var/tmp").unwrap();
        let name = NodeId::new("db1").unwrap();
        for address in
            ["192.0.2.1", "2001:db8::1", "no.such.host.invalid", "a b", "0.0.0.0", "localhost:5432"]
        {
            let layout = HostLayout { address: address.into(), ..layout(at.path()) };
            let why = init(&layout, "shop", &name).unwrap_err().to_string();
            assert!(why.starts_with("TAN0037"), "{why}");
        }
        assert_eq!(std::fs::read_dir(at.path()).unwrap().count(), 0);
    }
}
