//! Integration tests of the proxy against real PostgreSQL servers.

#![allow(clippy::unwrap_used)] // A panic fails the test.

mod administration;
mod applications;
mod budget;
mod cluster;
mod connect_query;
mod console;
mod fairness;
mod follow;
mod forced;
mod freshness;
mod functions;
mod harness;
mod heartbeats;
mod leader;
mod limits;
mod listeners;
mod live;
mod metrics;
mod reads;
mod replication;
mod retry;
mod semantics;
mod single_writes;
mod strict;
mod temporary;
mod threads;
mod timeouts;
mod tls;
mod tls_auth;
mod warm;
