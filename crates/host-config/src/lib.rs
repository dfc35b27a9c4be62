//! The configuration of one host.
//!
//! [`HostConfig`] is the parsed and validated TOML file. [`mod@file`] writes that file with comments, as `tanist init` and
//! `tanist join` do, and [`address_book`] stores the last known addresses of the other members beside it. Settings
//! that apply to the whole cluster are part of the cluster state, not of this crate.
//!
//! A configuration with `seeds` is a declaration: its keys have defaults and may come from environment variables.
#![forbid(unsafe_code)]

mod access;
mod address;
pub mod address_book;
pub mod environment;
pub mod file;
mod first_start;
mod host;
mod installed;
mod log;
mod notifications;
#[cfg(test)]
mod reference;
pub mod replica;
mod restore;
mod seeds;
pub mod store;
mod variables;
mod virtual_ip;

pub use access::{ApiAccess, ClientTls, PostgresTls};
pub use address::{check_address, wildcard_address};
pub use first_start::{FirstStart, NAME_BYTES_MAX, is_reserved_database, is_reserved_role};
pub use host::declaration::{DEFAULT_PATH, cluster_name};
pub use host::{
    ConfigError, Hooks, HostConfig, InitialMember, ListenAddresses, PostgresSection, ProxyPorts, TlsFiles,
    check_unit, host_port, split_addresses, wal_max_mb,
};
pub use installed::{find_postgres, find_postgres_preferring, note_on_newer_postgres};
pub use log::{LogFormat, LogSection};
pub use notifications::NotificationSection;
pub use restore::RestoreSection;
pub use variables::UnknownVariable;
pub use virtual_ip::{VipAddress, VirtualIp};
