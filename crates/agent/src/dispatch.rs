//! The serving side of the peer protocol: routes each incoming message to its handler.

pub(crate) mod calls;
pub(crate) mod clients;
pub(crate) mod diagnostics;
pub(crate) mod examination;
pub(crate) mod fan_out;
mod hba;
pub(crate) mod listener;
pub(crate) mod relay;
mod storage;
mod verifier;
