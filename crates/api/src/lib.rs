//! The JSON of `/v1`, once, and its client; and the file that describes a host.
#![forbid(unsafe_code)]

mod access_config;
mod address;
pub mod address_book;
pub mod certificates;
pub mod checkup;
pub mod client;
pub mod exposition;
pub mod hba;
pub mod history;
pub mod host_config;
pub mod host_file;
pub mod hosts;
mod member_problems;
mod notes;
pub mod outlook;
mod problems;
pub mod proxies;
pub mod replica;
pub mod settings;
pub mod standby;
pub mod status;
mod status_over_rds;
pub mod store_config;
pub mod times;
pub mod units;
pub mod upkeep;
pub mod verbs;
pub mod verifier;
pub mod virtual_ip;
pub mod vitals;

pub use checkup::Checkup;
pub use client::{Client, ClientError, Trust};
pub use host_config::HostConfig;
pub use outlook::Outlook;
pub use route::lease;
pub use route::routes::{self, Routes};
pub use status::{Status, status};
pub use vitals::Vitals;
