//! What the command line does on a host without a running agent: init, join, adopt, release, check.

pub mod host;
pub mod preflight;
