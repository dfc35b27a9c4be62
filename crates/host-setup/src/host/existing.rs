//! Recognizes a host that an earlier `init`, `adopt` or `join` set up in the same way.

use std::fs;
use std::path::{Path, PathBuf};

use api::standby::StandbyLink;
use cluster::NodeId;
use cluster::command::Kind;
use cluster::rds::Fleet;
use host_config::HostConfig;
use host_config::store::StoreSection;
use peers::TrustStore;
use wal::control_file::ControlFile;

use super::{CONFIG, HostError, HostLayout};
use agent::base::paths;
use agent::security::token::JoinToken;

/// How a command would make this host a member.
#[derive(Clone, Copy)]
pub enum Origin<'a> {
    /// As the first member of a cluster.
    Init,
    /// As the first member of a standby cluster.
    Standby(&'a StandbyLink),
    /// As the first observer of RDS instances.
    Rds {
        fleet: &'a Fleet,
        /// Whether this host's cluster reports the same primary and policy.
        is_observed: bool,
    },
    /// By adopting the primary in this data directory. `None` matches any data directory.
    Adopt(Option<&'a Path>),
    /// By joining with a token, optionally adopting the existing standby in this directory.
    Join(&'a JoinToken, Option<&'a Path>),
}

/// Returns this host's existing configuration, or `None` if it is missing or unreadable. Fails if it does not
/// match the arguments. If `layout.pg_bin` is `None`, the binary directory is not compared.
pub fn find(
    layout: &HostLayout,
    cluster: &str,
    name: &NodeId,
    origin: Origin<'_>,
) -> Result<Option<HostConfig>, HostError> {
    let path = layout.dir.join(CONFIG);
    let Some(found) = HostConfig::load(&path).ok().filter(|_| path.exists()) else { return Ok(None) };
    let mut layout = layout.clone();
    if let Some(server) = &found.postgres {
        // An adopted server keeps its port and binaries, whatever the options say.
        if matches!(origin, Origin::Adopt(_) | Origin::Join(_, Some(_))) {
            (layout.pg_bin, layout.ports.postgres) = (None, server.port);
        }
        layout.pg_bin.get_or_insert_with(|| server.bin_dir.clone());
    }
    let wanted = layout.config(cluster, name, found.kind)?;
    let server = |host: &HostConfig| host.postgres.clone().map(|p| (p.bin_dir, p.port, p.unit));
    let proxy = |host: &HostConfig| host.proxy.as_ref().filter(|p| p.enabled).map(|p| p.write_port);
    let store = |etcd: &StoreSection| (etcd.endpoints.clone(), etcd.prefix.clone(), etcd.user.clone());
    let joins = matches!(origin, Origin::Join(..));
    let checks = [
        (found.cluster == wanted.cluster, "the cluster name differs"),
        (found.name == wanted.name, "the member name differs"),
        (found.address == wanted.address, "--address differs"),
        (found.data_dir == wanted.data_dir, "--data-dir differs"),
        (found.zone == wanted.zone, "--zone differs"),
        (found.listen.api == wanted.listen.api, "--listen or --api-port differs"),
        (found.listen.peers == wanted.listen.peers, "--listen or --peers-port differs"),
        (server(&found) == server(&wanted), "--pg-bin, --pg-port or --unit differs"),
        (proxy(&found) == proxy(&wanted), "--no-proxy or --proxy-port differs"),
        (joins || found.etcd().map(store) == layout.store.as_ref().map(store), "the state store differs"),
        (
            paths::server_dir(&found).is_ok_and(|dir| dir.secrets().exists()),
            "its files in --data-dir are missing",
        ),
        (
            joins == found.bootstrap.is_none() && has_origin(&found, origin),
            "it does not appear to have been set up by this command from the same source",
        ),
    ];
    let Some((_, why)) = checks.iter().find(|(holds, _)| !holds) else { return Ok(Some(found)) };
    Err(HostError::Refused(format!(
        "TAN0036: this host is already member {} of cluster '{}', but {why}. Compare the options with '{}'. \
         To start over, stop Tanist and move away {} and {}, which holds the database",
        found.name,
        found.cluster,
        path.display(),
        layout.dir.display(),
        found.data_dir.display()
    )))
}

fn has_origin(host: &HostConfig, origin: Origin<'_>) -> bool {
    // Until the first start, the bootstrap file holds the standby link or the RDS instances.
    let pending = host.bootstrap.as_ref().and_then(|file| fs::read(file).ok()).unwrap_or_default();
    let source = serde_json::from_slice::<StandbyLink>(&pending).ok().map(|link| link.source.sysid);
    match origin {
        Origin::Init => host.kind == Kind::Data && source.is_none(),
        Origin::Standby(link) => {
            let cloned = ControlFile::read(&paths::pgdata(host)).ok().map(|control| control.sysid);
            source.or(cloned) == Some(link.source.sysid)
        }
        Origin::Rds { fleet, is_observed } => {
            let is_same = |first: Fleet| first.primary == fleet.primary && first.policy == fleet.policy;
            is_observed || serde_json::from_slice(&pending).is_ok_and(is_same)
        }
        Origin::Adopt(pgdata) => was_adopted(host, pgdata),
        Origin::Join(token, pgdata) => {
            // Two clusters can have the same name.
            let authority = hex::encode(token.authority);
            TrustStore::load(&host.tls.ca).is_ok_and(|cas| cas.all().any(|(print, _)| *print == authority))
                && (pgdata.is_none() || was_adopted(host, pgdata))
        }
    }
}

/// Whether this host has finished adopting the data directory `pgdata`. `None` matches any directory.
fn was_adopted(host: &HostConfig, pgdata: Option<&Path>) -> bool {
    let Ok(former) = fs::read_to_string(host.data_dir.join("before/pgdata")) else { return false };
    paths::pgdata(host).join("PG_VERSION").exists()
        && pgdata.is_none_or(|path| resolve_moved(path) == Some(PathBuf::from(former)))
}

/// The canonical path that a directory had before it was moved.
fn resolve_moved(path: &Path) -> Option<PathBuf> {
    let mut path = std::path::absolute(path).ok()?;
    if let Ok(target) = fs::read_link(&path) {
        path = path.parent()?.join(target);
    }
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}
