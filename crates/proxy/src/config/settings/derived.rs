//! The values of SHOW CONFIG that are computed from several settings, in PgBouncer's terms.

use super::schema::value::Value;
use super::{Config, DEFAULT_AUTH_QUERY};
use crate::config::types::{AuthKind, AuthMethod, ClientCertMode};
use crate::net::stream::split_address;

pub fn listen_addr(config: &Config) -> String {
    config.listen.iter().map(|address| split_address(address).0).collect::<Vec<_>>().join(",")
}

pub fn listen_port(config: &Config) -> String {
    config.listen.first().map(|address| split_address(address).1.to_string()).unwrap_or_default()
}

pub fn servers(config: &Config) -> String {
    config.servers.show("address")
}

pub fn auth_type(config: &Config) -> String {
    match (config.auth.kind, config.auth.method()) {
        _ if config.auth.hba_file.is_some() || !config.hba.is_empty() => "hba".into(),
        (AuthKind::Cluster, _) => "cluster".into(),
        (_, AuthMethod::Password) => "plain".into(),
        (_, method) => method.show(""),
    }
}

pub fn auth_query(config: &Config) -> String {
    config.auth.query.as_deref().unwrap_or(DEFAULT_AUTH_QUERY).into()
}

pub fn client_tls_sslmode(config: &Config) -> String {
    match &config.tls {
        Some(tls) if tls.verify == ClientCertMode::Required => "verify-full".into(),
        Some(tls) if tls.required => "require".into(),
        Some(_) => "allow".into(),
        None => "disable".into(),
    }
}

pub fn server_tls_sslmode(config: &Config) -> String {
    match (&config.rds, &config.cluster) {
        (Some(_), _) => "verify-full".into(),
        (None, Some(cluster)) if cluster.server_tls => "verify-ca".into(),
        (None, Some(_) | None) => config.server_tls.mode.show(""),
    }
}
