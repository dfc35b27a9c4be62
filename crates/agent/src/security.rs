//! This host's certificates, passwords and tokens.

pub mod certificates;
pub(crate) mod client_ca;
pub(crate) mod expiries;
pub mod scrubber;
pub mod secrets;
pub mod server_tls;
pub mod token;
