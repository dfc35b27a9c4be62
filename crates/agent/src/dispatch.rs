//! The serving side of the peer protocol: routes each incoming message to its handler.

pub mod calls;
pub mod clients;
pub mod databases;
pub mod diagnostics;
pub(crate) mod examination;
pub mod fan_out;
mod hba;
pub(crate) mod listener;
pub(crate) mod relay;
mod statements;
mod storage;
mod verifier;
