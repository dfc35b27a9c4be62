//! End-to-end tests with real servers, agents and faults.
//!
//! Most tests end by verifying every member's data, before and after a full restart. Speed is left to the
//! benchmarks. One process runs at most two clusters at once. Tests whose names begin with `soak_` run only in `make
//! soak`.

#![allow(clippy::unwrap_used)] // A panic fails the test.

mod access;
mod agents;
mod app;
mod archive;
mod backups;
mod busy;
mod cleanup;
mod clients;
mod company_logins;
mod cutover_faults;
mod damaged_wal;
mod declared;
mod discarded_commits;
mod disk;
mod dns;
mod doctor;
mod drill;
mod etcd;
mod extensions;
mod failover;
mod faults;
mod fitness;
mod guard;
mod harness;
mod hba;
mod host_loss;
mod idempotence;
mod integrations;
mod life;
mod major_upgrade;
mod majors;
mod manual_promotion;
mod members;
mod metrics;
mod mixed_load;
mod network;
mod notifications;
mod offboarding;
mod operations;
mod overrides;
mod proxy;
mod proxy_settings;
mod random;
mod reads;
mod receiver;
mod recovery;
mod refusals;
mod restore_in_place;
mod restore_random;
mod restore_targets;
mod restored;
mod rotations;
mod routes;
mod secrets;
mod self_healing;
#[path = "../../crates/store/tests/servers/mod.rs"]
mod servers;
mod sessions;
mod settings;
mod shared_cluster;
mod shutdown;
mod sizing;
mod slots;
mod slow_work;
mod status;
mod storage;
mod strict;
mod symptoms;
mod terminal;
mod timeouts;
mod tokens;
mod traces;
mod upgrade;
mod upgrade_checks;
mod upgrade_outcomes;
mod virtual_ip;
mod wal_witness;
mod warming;
mod worst;
mod writable;
