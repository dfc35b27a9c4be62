//! This host's certificates, passwords and tokens.

pub(crate) mod certificates;
pub(crate) mod client_ca;
pub(crate) mod expiries;
pub(crate) mod secrets;
pub(crate) mod server_tls;
pub mod token;
