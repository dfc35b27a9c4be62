//! PostgreSQL's wire protocol, for both ends of a connection and without I/O. Parsers take the bytes received so
//! far, and encoders append to a buffer. The caller supplies sockets, clocks and random numbers.
//!
//! | Phase | Modules | Main types |
//! |---|---|---|
//! | Startup | [`proxy_header`], [`start`] | [`start::Startup`], [`start::Version`] |
//! | Authentication | [`scram`], [`md5`](mod@crate::md5) | [`scram::Verifier`], [`back::Authentication`] |
//! | Queries | [`front`] (from clients), [`back`] (from servers) | [`front::Parse`], [`back::Diagnostic`] |
//! | Framing, below the others | [`frame`] (reading), [`put`] (writing) | [`frame::Header`] |
//!
//! No allocation is sized by an untrusted length field, and no error message or `Debug` output contains a secret.
#![no_std]
#![forbid(unsafe_code)]
extern crate alloc;

pub mod back;
pub mod frame;
pub mod front;
pub mod md5;
pub mod proxy_header;
pub mod put;
pub mod scram;
pub mod start;
