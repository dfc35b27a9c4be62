//! Lists the files in a host's configuration that expire.

use api::certificates::FileExpiry;
use host_config::HostConfig;
use peers::Contents::{Authorities, Chain, RevocationLists};

/// Blocks on local files.
pub(crate) fn read(config: &HostConfig) -> Vec<FileExpiry> {
    let server = config.postgres_tls.as_ref();
    let clients = config.client_tls.as_ref();
    let store = config.store.as_ref();
    api::certificates::read_expiries(&[
        ("tls.cert", Some(&config.tls.cert), Chain),
        ("tls.ca", Some(&config.tls.ca), Authorities),
        ("api.cert", config.api.cert.as_ref(), Chain),
        ("proxy.cert", config.proxy.as_ref().and_then(|proxy| proxy.cert.as_ref()), Chain),
        ("postgres_tls.cert", server.and_then(|tls| tls.cert.as_ref()), Chain),
        ("postgres_tls.ca", server.map(|tls| &tls.ca), Authorities),
        ("client_tls.ca", clients.map(|tls| &tls.ca), Authorities),
        ("client_tls.crl", clients.and_then(|tls| tls.crl.as_ref()), RevocationLists),
        ("store.cert", store.and_then(|etcd| etcd.cert.as_ref()), Chain),
        ("store.ca", store.and_then(|etcd| etcd.ca.as_ref()), Authorities),
    ])
}
